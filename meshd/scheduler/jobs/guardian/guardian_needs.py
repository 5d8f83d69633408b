"""The conditions that a job sets for the nodes that replicate it."""

from __future__ import annotations

from typing import NamedTuple

from meshd.routing.router import Router
from meshd.scheduler.jobs.states import JobRow
from meshd.scheduler.placement.constraints import missing_features, operator_of
from protocols.features import guardian_features
from protocols.types import NodeId


class GuardianNeeds(NamedTuple):
    """The conditions under which a node may become a guardian of one job."""

    features: frozenset[str] = frozenset()
    """The protocol features that the node must support."""
    operator: str = ""
    """The operator to which the job is confined, or "" if it may use any."""
    home: NodeId | None = None
    """The node at which the job was submitted, which may guard it whatever its operator."""

    @classmethod
    def from_row(cls, row: JobRow) -> GuardianNeeds:
        return cls(guardian_features(row.spec), row.spec.placement.operator, row.home)

    def admits(self, router: Router, node: NodeId) -> bool:
        """Return whether a node meets the conditions, according to its presence."""
        if self.operator and node != self.home and operator_of(router, node) != self.operator:
            return False
        return not missing_features(router, node, self.features)
