"""Assign the replicas of a served model to nodes, and plan their handovers, for one place.

There is one replica assignment for each stage of a language model, or for each replica of a whole
model. An assignment names the node that serves now (the holder), the node that will take over (the
successor) and the time of the handover. It goes to the satellite that stays over the place longest,
or to the nearest node if no satellite overhead is free. Handover is make-before-break: the holder
keeps serving until its successor has loaded the model. With a radius, `proximity` narrows the
choice to near satellites.

A slow start and a long answer move the handover earlier. An *isolated* satellite, which reaches no
other, can load nothing before it rises and can finish no answer after it sets.
"""

from collections.abc import Callable, Container, Iterator
from typing import Literal, NamedTuple, TypeAlias

from msgspec.structs import replace

from meshd.apps.serving.logic.coverage import PlaceCoverage
from meshd.base.waits import REAL_TIME, Pace
from meshd.scheduler.placement.succession import AHEAD_NS, FORESIGHT_NS, PlacePasses
from protocols.serve import ReplicaAssignment
from protocols.types import MILLISECOND, SECOND, Duration, Instant, NodeId

LOADING_NS = 15 * SECOND
"""Minimum real time that a successor is given to load the model.

A successor is chosen this long before the handover, or `AHEAD_NS` of mission time before it if that
is longer. This limit matters only when the mission clock runs faster than real time.
"""

START_FACTOR = 2
"""Multiple of the measured start time that a successor is given to load the model."""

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


class HandoverNeeds(NamedTuple):
    """The circumstances that decide how early the handovers of a model must be."""

    start_ns: Duration = 0
    """Time that a replica takes to load."""
    drain_ns: Duration = 0
    """Time for which the old holder should stay in view after a handover."""
    is_isolated: bool = False
    """Whether satellites cannot reach each other, so that one of them must run all stages."""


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
        self.needs = HandoverNeeds()
        self.resizes_at: Instant = 0
        """The earliest time at which autoscaling may change the number of assignments."""
        self.busy_at: Instant = 0
        """The last time at which the load needed all assignments."""
        self._ahead_min_ns = max(AHEAD_NS, pace.stretch(LOADING_NS))
        self._margin_ns = pace.stretch(MARGIN_NS)

    @property
    def early_ns(self) -> Duration:
        """The time by which a slow start and a long answer move the choice of a successor."""
        loading_ns = max(0, START_FACTOR * self.needs.start_ns - self._ahead_min_ns)
        return min(loading_ns + self.needs.drain_ns, FORESIGHT_NS)

    @property
    def ahead_ns(self) -> Duration:
        """The time before the holder leaves at which its successor is chosen."""
        return self._ahead_min_ns + self.early_ns

    def _last_request_at(self, leaves_at: Instant) -> Instant:
        """Return the time from which a holder that leaves should get no new requests."""
        return leaves_at - self._margin_ns - self.needs.drain_ns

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
            if lasting := self._lasting(coverage, assignment, is_ready, now):
                allowed = allowed.among(lasting)
            holders = [each.holder for each in self._rivals(assignment)]
            is_taken = assignment.switch_at is not None and assignment.successor in holders
            if is_taken or assignment.successor not in allowed.delays:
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
            elif lasting and assignment.holder not in lasting:
                assignment = ReplicaAssignment(assignment.place, assignment.stage)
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

    def _lasting(
        self, coverage: PlaceCoverage, own: ReplicaAssignment, is_ready: IsReady, now: Instant
    ) -> set[NodeId]:
        """Return the isolated satellites that stay for a whole answer, if one is a ready rival.

        A holder that sets then leaves its requests to that replica, even without a successor.
        """
        stays = coverage.stays(now) if self.needs.is_isolated else {}
        lasting = {node for node, until in stays.items() if self._last_request_at(until) > now}
        holders = {each.holder for each in self._rivals(own) if each is not own}
        return lasting if any(is_ready(n, own.stage) for n in lasting & holders) else set()

    def _rivals(self, own: ReplicaAssignment) -> list[ReplicaAssignment]:
        """Return the assignments that should have different nodes, including the given one."""
        is_shared = self.needs.is_isolated
        return [each for each in self.assignments if each.stage == own.stage or not is_shared]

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
        holders = {each.holder for each in self._rivals(assignment) if each.holder is not None}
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
        leaves_at = coverage.leaves_at(assignment.holder, now)
        if assignment.switch_at is not None and self._is_still_planned(assignment, coverage, now):
            span = coverage.pass_at(assignment.successor, assignment.switch_at)
            if span is None or leaves_at == now:
                return assignment
            switch_at = max(span[0], self._last_request_at(leaves_at), now)  # Answers may grow.
            return replace(assignment, switch_at=min(switch_at, assignment.switch_at))
        rivals = self._rivals(assignment)
        others = [each for each in rivals if each is not assignment]
        taken = {each.holder for each in rivals if each.holder is not None}
        taken |= {each.successor for each in others if each.successor and each.switch_at}
        planned = self._next_overhead(coverage, leaves_at, taken, now)
        if planned is None and leaves_at == now:
            planned = _much_nearer(assignment, coverage, taken, now)
        if planned is not None and planned[1] in coverage.delays:  # Or else it has yet to rise.
            return replace(assignment, successor=planned[1], switch_at=planned[0])
        keeps_standby = self._keeps_standbys and not self.needs.is_isolated
        standby = assignment.successor if keeps_standby else None
        if keeps_standby and standby is None:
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
        if stay is not None and self._last_request_at(stay[1]) > assignment.switch_at:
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

        The choice is the free satellite that stays longest after `leaves_at`, or after a start that
        outlasts the holder's pass, or else the next one to rise. Return None if there is no such
        satellite, or if it is too early to choose.
        """
        if leaves_at - now > self.ahead_ns:
            return None
        at = max(leaves_at, now + self.needs.start_ns)
        for stays in self._shortlists(coverage, at, now):
            if (node := coverage.choose(stays, taken, at)) and (span := coverage.pass_at(node, at)):
                return max(span[0], self._last_request_at(leaves_at), now), node
        rise = coverage.next_to_rise(at, taken)
        return rise if rise is not None and rise[0] - now <= self.ahead_ns else None

    def _shortlists(
        self, coverage: PlaceCoverage, at: Instant, now: Instant
    ) -> Iterator[dict[NodeId, Instant]]:
        """Yield the stays of the satellites overhead at `at`, first of those that rise in time.

        A satellite should have its link up by the handover, and an isolated one should also have
        loaded the model. That counts only if it outstays the holder, so that replicas do not churn.
        """
        start_ns, drain_ns, is_isolated = self.needs
        stays = coverage.stays(at)
        leads = (START_FACTOR * start_ns + drain_ns, start_ns + drain_ns, start_ns, 0)
        for lead_ns in leads if is_isolated else [0]:
            early = coverage.stays(max(now, at - lead_ns) - 2 * self._margin_ns)
            enough = at + min(lead_ns, AHEAD_NS)
            yield {node: until for node, until in stays.items() if node in early and until > enough}
        yield stays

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
