"""A node's knowledge of the members, the clocks and its own disk, apart from routes."""

from collections.abc import Callable

from msgspec import UNSET, UnsetType

from meshd.base.waits import REAL_TIME, Pace
from meshd.cluster.clocks import ClockOffsets
from meshd.cluster.conditions import OBSTACLES, NodeCondition, Role
from meshd.cluster.directory import Directory
from meshd.cluster.local_health import LocalHealth
from meshd.cluster.outages import Outages
from meshd.cluster.own_disk import OwnDisk
from meshd.cluster.steady_clock import SteadyClock
from meshd.orbits.geometry import Geometry, PlanGeometry
from protocols.types import Instant, NodeId

TenantOf = Callable[..., str | UnsetType]


class Cluster:
    """One node's view of its mesh. Any machine may read it, and it computes no route.

    Args:
        directory: The directory of a node in a lattice. By default, sites come from a contact plan.
    """

    def __init__(
        self, me: NodeId, pace: Pace = REAL_TIME, directory: Directory | None = None
    ) -> None:
        self.me = me
        self.directory = directory or Directory(me, PlanGeometry())
        self.pace = pace
        """Stretches this node's waits for software."""
        self.clocks = ClockOffsets()
        self.steady = SteadyClock()
        self.outages = Outages(me, pace, self.clocks)
        self.local_health = LocalHealth(pace)
        self.own_disk = OwnDisk()
        self.identity_of: Callable[[str], NodeId] = NodeId
        """Returns the id that stands for the operator of a key, which may have several."""
        self.tenant_of: TenantOf = lambda party, *nodes: UNSET
        """The node's `Ownership.tenant_of`."""

    @property
    def geometry(self) -> Geometry:
        """The places of the constellation's sites. It is replaced whenever the contact plan is."""
        return self.directory.geometry

    def obstacle(
        self, node: NodeId, role: Role, now: Instant | None = None
    ) -> NodeCondition | None:
        """Return the first condition that bars a node from a role, or None if none does.

        Args:
            now: The time. Without it, a retirement that is still ahead does not count.
        """
        for condition in OBSTACLES[role]:
            if self._has(node, condition, now):
                return condition
        return None

    def conditions(self, node: NodeId, now: Instant | None = None) -> set[NodeCondition]:
        """Return all conditions of a node, for code that ranks or describes nodes."""
        return {each for each in NodeCondition if self._has(node, each, now)}

    def _has(self, node: NodeId, condition: NodeCondition, now: Instant | None) -> bool:
        rule = condition.rule
        if rule.is_planned is not None:
            return rule.is_planned(self.outages, node, now)
        if rule.verdict:
            verdicts = self.directory.verdicts
            return node in verdicts and verdicts[node] == rule.verdict
        return node in self.directory.announced[condition]
