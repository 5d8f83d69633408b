"""The one answer to "can this node count on that one?", and how long each role is waited for.

Failure detection alone cannot tell. A live node may lie behind a failed relay, a suspect may be
between two passes, and a node that was declared dead may only be restarting. `Absences` combines
routes, verdicts, passes, planned outages and certificates into one `Availability`. The code for
sinks, inputs, second copies and services acts on that, and reads no verdict itself.
"""

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, auto

from meshd.cluster.tolerances import PLACEMENT
from meshd.core import Effect, Event, NodeForgotten, TrustRevoked, VerdictChanged
from meshd.routing.router import Router
from protocols.types import HOUR, MINUTE, Duration, Instant, NodeId


class Reachability(Enum):
    """The four states in which another node can be, as this node sees it."""

    IN_REACH = auto()
    """A route leads to the node without a gap."""
    EXPECTED = auto()
    """A pass or the end of a planned outage should bring the node back."""
    OUT_OF_REACH = auto()
    """Nothing predicts the node's return, but a restart or a repair may bring it back."""
    LOST = auto()
    """The node's certificate is revoked, or its site is retired."""


@dataclass(frozen=True, slots=True)
class Availability:
    """Whether and when this node can reach another. Times are on this node's mission clock."""

    state: Reachability
    expected_at: Instant | None = None
    """The time at which a message could arrive, or None if no plan shows one."""
    missed_since: Instant | None = None
    """The time since which the node has been suspected or dead.

    It is None if passes or outages may explain the suspicion, or if nobody has reported the node,
    as when it lies behind a failed relay.
    """
    has_route: bool = False
    """Whether a route leads to the node, now or after a gap. A retired node may still have one."""


class AwaitedRole(Enum):
    """The reason for which a node is waited for."""

    SINK = auto()
    """The node receives a job's results. After the wait, the coordinator replaces it."""
    INPUT_HOLDER = auto()
    """The node has the only copy of a shard's input. After the wait, the shard fails."""
    OUTPUT_HOLDER = auto()
    """The node has a copy of published outputs. After the wait, that copy counts as lost."""
    SECOND_HOLDER = auto()
    """The node could keep the second copy for a finished run, which then stops counting on it."""
    SERVICE_HOST = auto()
    """A service's turn has failed on the node. The service moves at once, and may return later."""


@dataclass(frozen=True, slots=True)
class Patience:
    """The wait for a node in one role. The longest of the times that apply counts."""

    restart_ns: Duration
    """The time that is allowed for a restart. It is stretched under a fast clock."""
    pass_ns: Duration = 0
    """The time that is allowed if only a pass can show that the node is back."""
    deadline_share: float = 0.0
    """The part of a job's deadline that is allowed, if the job would fail without the node."""


PATIENCE: dict[AwaitedRole, Patience] = {
    AwaitedRole.SINK: Patience(2 * MINUTE),
    AwaitedRole.INPUT_HOLDER: Patience(5 * MINUTE, pass_ns=24 * HOUR, deadline_share=0.5),
    AwaitedRole.OUTPUT_HOLDER: Patience(5 * MINUTE, deadline_share=0.5),
    AwaitedRole.SECOND_HOLDER: Patience(2 * MINUTE),
    AwaitedRole.SERVICE_HOST: Patience(MINUTE),
}
"""The wait for each role. It is the longer, the more it costs to give the node up."""


class Absences:
    """The state machine that judges the availability of other nodes.

    No query changes any state, so all of them may be made between events. `availability` searches
    for a route. Loops over many nodes or shards use `is_dead` or `is_presumed_lost`, which do not.

    Attributes:
        is_revoked: Returns whether a node's certificate is revoked. The node connects it.
        is_excluded: Returns whether it is revoked or has expired. The node connects it too.
    """

    def __init__(self, router: Router) -> None:
        self._me = router.directory.me
        self._router = router
        self.is_revoked: Callable[[NodeId], bool] = lambda node: False
        self.is_excluded: Callable[[NodeId], bool] = lambda node: False
        self._suspected_at: dict[NodeId, Instant] = {}
        """The steady time of the first verdict on each member that is not considered alive."""
        self._excluded_at: dict[NodeId, Instant] = {}
        """The steady time at which each node's certificate last became invalid."""

    def handle(self, event: Event, now: Instant) -> list[Effect]:
        match event:
            case VerdictChanged(node=node, verdict="alive"):
                self._suspected_at.pop(node, None)
            case VerdictChanged(node=node):
                self._suspected_at.setdefault(node, self._router.cluster.steady.read(now))
            case TrustRevoked(node=node):
                self._excluded_at[node] = self._router.cluster.steady.read(now)
            case _:
                assert isinstance(event, NodeForgotten)
                self._excluded_at.pop(event.node, None)
        return []

    def next_deadline(self) -> Instant | None:
        return None

    # --- queries --------------------------------------------------------------------------------

    def availability(self, node: NodeId, now: Instant) -> Availability:
        """Return whether a node is in reach, expected, out of reach or lost."""
        router = self._router
        if node == self._me:
            return Availability(Reachability.IN_REACH, now, has_route=True)
        since = self._missed_since(node, now)
        if self.is_lost(node, now):
            route = None if self.is_revoked(node) else router.predict(self._me, node, now)
            return Availability(Reachability.LOST, None, since, has_route=route is not None)
        route = None if self.is_dead(node) else router.predict(self._me, node, now)
        if route is not None:
            is_gap = PLACEMENT.is_gap(route.wait_ns)
            state = Reachability.EXPECTED if is_gap else Reachability.IN_REACH
            return Availability(state, route.arrive, since, has_route=True)
        if router.cluster.outages.is_away(node, now) and not self.is_excluded(node):
            back_at = router.cluster.outages.excused_until(node, now)
            return Availability(Reachability.EXPECTED, back_at, since)
        is_expected = self._may_have_later_contact(node, now)
        state = Reachability.EXPECTED if is_expected else Reachability.OUT_OF_REACH
        return Availability(state, None, since)

    def is_lost(self, node: NodeId, now: Instant) -> bool:
        """Return whether a node's state is `Reachability.LOST`."""
        is_retired = self._router.cluster.outages.is_retired
        return node != self._me and (self.is_revoked(node) or is_retired(node, now))

    def is_dead(self, node: NodeId) -> bool:
        """Return whether another node was declared dead, has left or has no valid certificate."""
        return node != self._me and (self._router.directory.is_gone(node) or self.is_excluded(node))

    def is_suspected(self, node: NodeId) -> bool:
        """Return whether a node has fallen silent, but has not been declared dead yet."""
        return node in self._router.directory.suspects

    def is_presumed_lost(self, node: NodeId, now: Instant) -> bool:
        """Return whether a node is lost, or is dead or unknown without a planned outage.

        An unknown node counts only where gossip reaches all nodes. In a lattice it may be far away.
        """
        router = self._router
        if node == self._me:
            return False
        if self.is_lost(node, now) or self.is_excluded(node):
            return True
        is_unknown = router.gossip_hops is None and node not in router.directory.members
        return (is_unknown or self.is_dead(node)) and not router.cluster.outages.is_away(node, now)

    def is_excused(self, node: NodeId, now: Instant) -> bool:
        """Return whether a node is in a planned outage, or this node may be the one cut off."""
        directory = self._router.directory
        gone = sum(each in directory.members for each in directory.gone)
        return 2 * gone >= len(directory.members) or self._router.cluster.outages.is_away(node, now)

    def patience_ns(
        self, role: AwaitedRole, node: NodeId, now: Instant, deadline_ns: Duration = 0
    ) -> Duration:
        """Return how long an absent node is waited for, according to `PATIENCE`.

        A lost node gets only `Patience.restart_ns`, in which other copies of its data may turn up.

        Args:
            deadline_ns: The whole time that the waiting job may take.
        """
        patience = PATIENCE[role]
        restart_ns = self._router.cluster.pace.stretch(patience.restart_ns)
        if self.is_lost(node, now):
            return restart_ns
        needs_pass = patience.pass_ns and self._router.is_intermittent(node, now)
        share_ns = round(patience.deadline_share * deadline_ns)
        return max(restart_ns, share_ns, patience.pass_ns if needs_pass else 0)

    def _missed_since(self, node: NodeId, now: Instant) -> Instant | None:
        router = self._router
        since = (self._excluded_at if self.is_excluded(node) else self._suspected_at).get(node)
        if since is None:
            return None
        is_excused = not self.is_dead(node) and (
            node in router.cluster.outages.schedules or router.awaits_pass(node, now)
        )
        return None if is_excused else router.cluster.steady.mission_time(since)

    def _may_have_later_contact(self, node: NodeId, now: Instant) -> bool:
        """Return whether a node without a route may only be waiting for a contact beyond the plan.

        That holds too for a suspect that has missed the last pass that the plan covers.
        """
        router = self._router
        directory = router.directory
        if directory.site(node) is None or self.is_dead(node):
            return False
        # The end of a short pass over a lost neighbour must not end the wait that began in it.
        memory_ns = self.patience_ns(AwaitedRole.SINK, node, now)
        if router.is_stranded(node, now, memory_ns):
            return False
        return node not in directory.suspects or router.awaits_pass(node, now)
