"""The objects that the machines of one node share, which the node creates once."""

from dataclasses import dataclass

from meshd.cluster.blob_holders import BlobHolders
from meshd.cluster.blob_traffic import BlobTraffic
from meshd.cluster.cluster import Cluster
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
    budget: TransferBudget
    absences: Absences
    pins: PinSet
    holds: Holds
    blob_holders: BlobHolders
    blob_traffic: BlobTraffic
    retry_queues: RetryQueues


def new_context(
    router: Router, cluster: Cluster, budget: TransferBudget = DEFAULT_BUDGET
) -> NodeContext:
    """Return the context of a node that has this router and no blobs yet."""
    cluster.directory.budgets[cluster.me] = budget
    pins = PinSet(cluster.steady)
    return NodeContext(
        me=cluster.me,
        router=router,
        cluster=cluster,
        budget=budget,
        absences=Absences(router),
        pins=pins,
        holds=pins.holds,
        blob_holders=BlobHolders(),
        blob_traffic=BlobTraffic(cluster.directory),
        retry_queues=RetryQueues(),
    )
