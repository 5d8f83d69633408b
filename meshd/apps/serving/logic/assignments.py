"""Assign the replicas of a served model to nodes, and plan their handovers, for one place.

There is one replica assignment for each stage of a language model, or for each replica of a whole
model. An assignment names the node that serves now (the holder), the node that will take over (the
successor) and the time of the handover. It goes to the satellite that stays over the place longest,
or to the nearest node if no satellite overhead is free. Handover is make-before-break: the holder
keeps serving until its successor has loaded the model. With a radius, `proximity` narrows the
choice to near satellites.
"""

from collections.abc import Callable, Container
from typing import Literal, NamedTuple, TypeAlias

from msgspec.structs import replace

from meshd.apps.serving.logic.coverage import PlaceCoverage
from meshd.base.waits import REAL_TIME, Pace
from meshd.scheduler.placement.succession import AHEAD_NS, PlacePasses
from protocols.serve import ReplicaAssignment
from protocols.types import MILLISECOND, SECOND, Instant, NodeId

LOADING_NS = 15 * SECOND
"""Real time that a successor is given to load the model.

A successor is chosen this long before the handover, or `AHEAD_NS` of mission time before it if that
is longer. This limit matters only when the mission clock runs faster than real time.
"""

MARGIN_NS = SECOND // 2
"""Real time by which a handover precedes the setting of the old satellite.

The margin applies when both satellites are in view. It lets the old satellite's last responses
reach the client over the direct link.
"""

NEARER_NS = 5 * MILLISECOND
"""Minimum gain in one-way delay for moving a replica while no satellite is overhead.

The new node's delay must also be less than half of the current holder's.
"""

Reason: TypeAlias = Literal["begun", "left", "lost"]
"""Cause of a handover: first assignment ("begun"), planned move ("left") or failure ("lost")."""

IsReady: TypeAlias = Callable[[NodeId, int], bool]
"""Predicate that tells whether a node has a given stage of the model loaded."""


class Handover(NamedTuple):
    """A record of one replica assignment passing from one node to another."""

    at: Instant
    """Mission time of the handover."""
    place: str
    stage: int
    before: NodeId | None
    """The previous holder, or None if this is the first assignment."""
    after: NodeId
    """The new holder."""
    why: Reason


class ReplicaAssigner:
    """Chooses the holder and the successor of each replica assignment for one place.

    Args:
        place: Name of the place that the replicas serve.
        stages: The stage index of each assignment. Replicas of a whole model all have stage 0.
        keeps_standbys: If true, each assignment always has a successor, as a warm standby.
            Otherwise a successor is chosen only shortly before a planned handover.
    """

    def __init__(
        self, place: str, stages: list[int], *, keeps_standbys: bool, pace: Pace = REAL_TIME
    ) -> None:
        self.assignments = [ReplicaAssignment(place, stage) for stage in stages]
        self._keeps_standbys = keeps_standbys
        self.ahead_ns = max(AHEAD_NS, pace.stretch(LOADING_NS))
        """Time before a handover at which the successor is chosen."""
        self._margin_ns = pace.stretch(MARGIN_NS)

    def advance(self, coverage: PlaceCoverage, is_ready: IsReady, now: Instant) -> list[Handover]:
        """Perform the handovers that are due, plan the next ones, and return those performed.

        Args:
            coverage: The nodes that can serve the place. A holder that is not among them is treated
                as lost.
            is_ready: Tells whether a node has loaded a stage. A planned handover waits for this.
            now: The current mission time.
        """
        changes = []
        for index, assignment in enumerate(self.assignments):
            allowed = self._spread(coverage, index)
            if assignment.successor not in allowed.delays:
                assignment = replace(assignment, successor=None, switch_at=None)
            new_holder, why = self._next_holder(assignment, allowed, is_ready, now)
            if new_holder is not None:
                at = (
                    assignment.switch_at
                    if why == "left" and assignment.switch_at is not None
                    else now
                )
                why = "left" if assignment.holder in coverage.delays else why
                changes.append(
                    Handover(
                        at, assignment.place, assignment.stage, assignment.holder, new_holder, why
                    )
                )
                assignment = ReplicaAssignment(assignment.place, assignment.stage, new_holder)
            self.assignments[index] = assignment
        for index, assignment in enumerate(self.assignments):
            if assignment.holder is not None:
                allowed = self._spread(coverage, index)
                self.assignments[index] = self._with_successor(assignment, allowed, now)
        return changes

    def is_settled(self, passes: PlacePasses, now: Instant) -> bool:
        """Return whether `advance` would choose no node, provided that all assigned ones may stay.

        That is so while each holder is overhead, and its handover is far off or is planned.
        """

        def can_wait(each: ReplicaAssignment) -> bool:
            left_ns = passes.leaves_at(each.holder, now) - now
            if each.switch_at is None:
                return left_ns > self.ahead_ns and not self._keeps_standbys
            is_ahead = left_ns > 0 and each.switch_at > now and each.successor in passes.passes
            return is_ahead and self._is_still_planned(each, passes, now)

        return all(map(can_wait, self.assignments))

    def _spread(self, coverage: PlaceCoverage, index: int) -> PlaceCoverage:
        """Return the nodes that keep one assignment apart from the others, if they are spread."""
        others = self.assignments[:index] + self.assignments[index + 1 :]
        return coverage.apart_from(
            {n for each in others for n in (each.holder, each.successor) if n}
        )

    def _next_holder(
        self,
        assignment: ReplicaAssignment,
        coverage: PlaceCoverage,
        is_ready: IsReady,
        now: Instant,
    ) -> tuple[NodeId | None, Reason]:
        """Return the node that takes over an assignment now, and the reason.

        The node is None if the holder stays. Even a lost holder keeps its assignment while no other
        node can take it.
        """
        successor = assignment.successor
        warm = (
            successor if successor is not None and is_ready(successor, assignment.stage) else None
        )
        if assignment.holder in coverage.delays:
            is_due = assignment.switch_at is not None and assignment.switch_at <= now
            return warm if is_due else None, "left"
        holders = {each.holder for each in self.assignments if each.holder is not None}
        rivals = {
            each.holder
            for each in self.assignments
            if each.holder and each.stage == assignment.stage
        }
        new_holder = warm or coverage.choose(coverage.stays(now), holders, now)
        new_holder = new_holder or coverage.nearest(holders) or self._least_used(coverage, rivals)
        return new_holder, "begun" if assignment.holder is None else "lost"

    def _with_successor(
        self, assignment: ReplicaAssignment, coverage: PlaceCoverage, now: Instant
    ) -> ReplicaAssignment:
        """Return the assignment with its planned successor, or else its standby, brought up to
        date.
        """
        if assignment.switch_at is not None and self._is_still_planned(assignment, coverage, now):
            return assignment
        others = [each for each in self.assignments if each is not assignment]
        taken = {each.holder for each in self.assignments if each.holder is not None}
        taken |= {each.successor for each in others if each.successor and each.switch_at}
        leaves_at = coverage.leaves_at(assignment.holder, now)
        planned = self._next_overhead(coverage, leaves_at, taken, now)
        if planned is None and leaves_at == now:
            planned = _much_nearer(assignment, coverage, taken, now)
        if planned is not None:
            return replace(assignment, successor=planned[1], switch_at=planned[0])
        standby = assignment.successor if self._keeps_standbys else None
        if self._keeps_standbys and standby is None:
            taken |= {each.successor for each in others if each.successor is not None}
            standby = coverage.nearest(taken) or self._least_used(coverage, [assignment.holder])
        return replace(assignment, successor=standby, switch_at=None)

    def _is_still_planned(
        self, assignment: ReplicaAssignment, coverage: PlacePasses, now: Instant
    ) -> bool:
        """Return whether the handover planned for an assignment should still take place.

        The plan is dropped if the holder has come into view and stays beyond the handover time, or
        if the successor has set before it finished loading the model.
        """
        assert assignment.switch_at is not None
        stay = coverage.pass_at(assignment.holder, now)
        if stay is not None and stay[1] - self._margin_ns > assignment.switch_at:
            return False
        is_overhead_at_switch = (
            coverage.pass_at(assignment.successor, assignment.switch_at) is not None
        )
        return (
            not is_overhead_at_switch
            or coverage.pass_at(assignment.successor, max(now, assignment.switch_at)) is not None
        )

    def _next_overhead(
        self, coverage: PlaceCoverage, leaves_at: Instant, taken: set[NodeId], now: Instant
    ) -> tuple[Instant, NodeId] | None:
        """Return the handover time and the satellite that should follow the current holder.

        The choice is the free satellite that stays longest after `leaves_at`, or else the next one
        to rise. Return None if there is no such satellite, or if it is too early to choose.
        """
        if leaves_at - now > self.ahead_ns:
            return None
        stays = coverage.stays(leaves_at)
        early = coverage.stays(leaves_at - 2 * self._margin_ns)
        # Prefer satellites that rise early enough to have their link up by the handover.
        linked = {node: until for node, until in stays.items() if node in early}
        node = coverage.choose(linked, taken, leaves_at) or coverage.choose(stays, taken, leaves_at)
        if node is not None and (span := coverage.pass_at(node, leaves_at)):
            return max(span[0], leaves_at - self._margin_ns, now), node
        rise = coverage.next_to_rise(leaves_at, taken)
        return rise if rise is not None and rise[0] - now <= self.ahead_ns else None

    def _least_used(self, coverage: PlaceCoverage, excluded: Container[object]) -> NodeId | None:
        """Return the node with the fewest assignments, for when there are too few nodes to go
        round.
        """
        used = [
            node
            for assignment in self.assignments
            for node in (assignment.holder, assignment.successor)
        ]
        return min((n for n in coverage.delays if n not in excluded), key=used.count, default=None)


def _much_nearer(
    assignment: ReplicaAssignment, coverage: PlaceCoverage, taken: set[NodeId], now: Instant
) -> tuple[Instant, NodeId] | None:
    """Return `now` and the nearest free node, if it is so much nearer that the replica should move.

    The node's delay must be less than half of the holder's, and lower by more than `NEARER_NS`.
    Otherwise return None.
    """
    node = coverage.nearest(taken)
    if node is None or assignment.holder is None or assignment.holder not in coverage.delays:
        return None
    near_ns = coverage.delays[node]
    far_ns = coverage.delays[assignment.holder]
    return (now, node) if max(2 * near_ns, near_ns + NEARER_NS) < far_ns else None
