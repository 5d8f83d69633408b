"""The rules about other nodes that both sides of a resident program share."""

from meshd.cluster.cluster import Cluster
from meshd.core.residents import ResidentNodeView
from meshd.core.trust.trust import Trust
from meshd.scheduler.placement.constraints import advertised_by
from protocols.features import sandbox_in
from protocols.resident import ResidentReport, ResidentState
from protocols.types import Duration, NodeId


def operator_refusal(trust: Trust, me: NodeId, node: NodeId) -> str:
    """Return an error code unless a node is trusted and has the same operator as `me`, or none."""
    is_foreign = trust.operator_of(node) != trust.operator_of(me)
    return trust.distrust_reason(node) or ("foreign-operator" if is_foreign else "")


def node_view(
    cluster: Cluster, node: NodeId, report: ResidentReport | None, age_ns: Duration
) -> ResidentNodeView:
    """Return what a node's latest report, if there is one, shows to a user."""
    sandbox = sandbox_in(advertised_by(cluster, node))
    if report is None:
        return ResidentNodeView(node, ResidentState.ORDERED, 0, 0, "", "", sandbox, None)
    return ResidentNodeView(
        node,
        report.state,
        report.version,
        report.restarts,
        report.error,
        report.log,
        sandbox,
        age_ns,
        metrics=report.metrics,
        rollback=report.rollback,
    )
