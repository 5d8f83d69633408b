"""The objects that the machines of one node share, which the node creates once."""

from __future__ import annotations

from dataclasses import dataclass

from meshd.base.waits import Pace
from meshd.network.blobs.holds import Holds
from meshd.network.blobs.pins import PinSet
from meshd.network.retries import RetryQueues
from meshd.routing.availability import Absences
from meshd.routing.blob_holders import BlobHolders
from meshd.routing.blob_traffic import BlobTraffic
from meshd.routing.clocks import ClockOffsets
from meshd.routing.directory import Directory
from meshd.routing.local_health import LocalHealth
from meshd.routing.outages import Outages
from meshd.routing.router import Router
from meshd.routing.steady_clock import SteadyClock
from protocols.transfer_budget import DEFAULT_BUDGET, TransferBudget
from protocols.types import NodeId


@dataclass(frozen=True, slots=True)
class NodeContext:
    """The state of which a node must have only one copy.

    No machine has a default for any of it. Private holds, for example, would protect no blob.
    """

    me: NodeId
    router: Router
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
    router.directory.budgets[router.directory.me] = budget
    pins = PinSet(router.steady)
    return NodeContext(
        me=router.directory.me,
        router=router,
        directory=router.directory,
        clocks=router.clocks,
        steady=router.steady,
        pace=router.pace,
        budget=budget,
        outages=router.outages,
        absences=Absences(router),
        local_health=router.local_health,
        pins=pins,
        holds=pins.holds,
        blob_holders=BlobHolders(),
        blob_traffic=BlobTraffic(router.directory),
        retry_queues=RetryQueues(),
    )
