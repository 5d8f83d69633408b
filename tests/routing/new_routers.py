"""The router and the cluster of a node that knows nothing yet, for machines that take both."""

from meshd.base.waits import REAL_TIME, Pace
from meshd.cluster.cluster import Cluster
from meshd.routing.plan_router import PlanRouter
from protocols.types import NodeId


def router_and_cluster(me: NodeId, pace: Pace = REAL_TIME) -> tuple[PlanRouter, Cluster]:
    cluster = Cluster(me, pace)
    return PlanRouter(cluster), cluster
