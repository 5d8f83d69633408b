"""The conditions that a node must meet to become a guardian."""

from collections.abc import Iterable
from itertools import islice
from typing import NamedTuple

from meshd.cluster.cluster import Cluster
from meshd.cluster.tolerances import PASS_TOLERANCE_NS
from meshd.routing.router import Router
from meshd.scheduler.jobs.states import JobRow
from meshd.scheduler.placement.constraints import advertised_by, belongs_to, refuses_our_work
from meshd.scheduler.placement.job_keys import needed_features
from meshd.scheduler.placement.replicas import stays_in_contact
from protocols.bounds import GUARDIANS_MAX
from protocols.types import Instant, NodeId


class GuardianNeeds(NamedTuple):
    """The conditions under which a node may become a guardian of one job."""

    operator: str = ""
    """The operator to which the job is confined, or "" if it may use any."""
    home: NodeId | None = None
    """The node at which the job was submitted, which may guard it whatever its operator."""
    features: tuple[str, ...] = ()
    """The features without which a node cannot decode the job."""

    @classmethod
    def from_row(cls, row: JobRow) -> GuardianNeeds:
        return cls(row.spec.placement.operator, row.home, tuple(needed_features(row.spec)))

    def admits(self, cluster: Cluster, node: NodeId) -> bool:
        """Return whether a node meets the conditions, according to its presence."""
        if self.features and not {*self.features} <= {*advertised_by(cluster, node)}:
            return False
        if self.operator and node != self.home and not belongs_to(cluster, node, self.operator):
            return False
        return node == self.home or not refuses_our_work(cluster, node)


def steady_guardians(
    router: Router,
    cluster: Cluster,
    leader: NodeId,
    nodes: Iterable[NodeId],
    ends_at: Instant,
    now: Instant,
) -> list[NodeId]:
    """Return the first `GUARDIANS_MAX` nodes that stay in contact with a leader until `ends_at`.

    Jobs and services both choose by this rule. The leader itself qualifies if it is among `nodes`.
    """
    until = ends_at + PASS_TOLERANCE_NS  # A pass may end early, and take the quorum with it.
    steady = (
        n for n in nodes if n == leader or stays_in_contact(router, cluster, leader, n, until, now)
    )
    return list(islice(steady, GUARDIANS_MAX))
