"""The objects that the machines of one node share, which the node creates once."""

from __future__ import annotations

from dataclasses import dataclass

from meshd.base.waits import Pace
from meshd.cluster.blob_holders import BlobHolders
from meshd.cluster.blob_traffic import BlobTraffic
from meshd.cluster.clocks import ClockOffsets
from meshd.cluster.cluster import Cluster
from meshd.cluster.directory import Directory
from meshd.cluster.local_health import LocalHealth
from meshd.cluster.outages import Outages
from meshd.cluster.steady_clock import SteadyClock
from meshd.network.blobs.holds import Holds
from meshd.network.blobs.pins import PinSet
from meshd.network.retries import RetryQueues
from meshd.routing.availability import Absences
from meshd.routing.router import Router
from protocols.transfer_budget import DEFAULT_BUDGET, TransferBudget
from protocols.types import NodeId


@dataclass(frozen=True, slots=True)
class NodeContext:
    """The state of which a node must have only one copy.

    No machine has a default for any of it. Private holds, for example, would protect no blob.
    """

    me: NodeId
    router: Router
    cluster: Cluster
    directory: Directory
    clocks: ClockOffsets
    steady: SteadyClock
    pace: Pace
    budget: TransferBudget
    outages: Outages
    absences: Absences
    local_health: LocalHealth
    pins: PinSet
    holds: Holds
    blob_holders: BlobHolders
    blob_traffic: BlobTraffic
    retry_queues: RetryQueues


def new_context(router: Router, budget: TransferBudget = DEFAULT_BUDGET) -> NodeContext:
    """Return the context of a node that has this router and no blobs yet."""
    router.cluster.directory.budgets[router.cluster.directory.me] = budget
    pins = PinSet(router.cluster.steady)
    return NodeContext(
        me=router.cluster.directory.me,
        router=router,
        cluster=router.cluster,
        directory=router.cluster.directory,
        clocks=router.cluster.clocks,
        steady=router.cluster.steady,
        pace=router.cluster.pace,
        budget=budget,
        outages=router.cluster.outages,
        absences=Absences(router),
        local_health=router.cluster.local_health,
        pins=pins,
        holds=pins.holds,
        blob_holders=BlobHolders(),
        blob_traffic=BlobTraffic(router.cluster.directory),
        retry_queues=RetryQueues(),
    )
