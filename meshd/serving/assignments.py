"""The seats of a model over one place: who holds each, who follows, and when.

A seat is a stage of a decoder, or one replica of a whole model. It goes to the satellite that stays
longest over the place; while none is free there, to the nearest node.
"""

from __future__ import annotations

from collections.abc import Callable, Container
from typing import Literal, NamedTuple, TypeAlias

from msgspec.structs import replace

from meshd.placement.succession import AHEAD_NS, longest_stay
from meshd.serving.coverage import PlaceCoverage
from protocols.serve import ReplicaAssignment
from protocols.types import MILLISECOND, SECOND, Instant, NodeId

LOADING_NS = 15 * SECOND
"""Real time that a successor is given to load, if that is more than AHEAD_NS of the sky."""

MARGIN_NS = SECOND // 2
"""Clients turn to the successor so much real time before a satellite sets, where they see both: its
last answers still come straight down.
"""

NEARER_NS = 5 * MILLISECOND
"""Where none is overhead, a seat moves to a node that is half as far, and nearer by this much."""

Reason: TypeAlias = Literal["begun", "left", "lost"]
IsReady: TypeAlias = Callable[[NodeId, int], bool]


class Handover(NamedTuple):
    at: Instant
    place: str
    stage: int
    before: NodeId | None
    after: NodeId
    why: Reason


class ReplicaAssigner:
    """With `spares` each seat always has a successor, else only before its holder leaves."""

    def __init__(self, place: str, stages: list[int], *, spares: bool, pace: int = 1) -> None:
        self.assignments = [ReplicaAssignment(place, stage) for stage in stages]
        self._keeps_standbys = spares
        self._ahead_ns = max(AHEAD_NS, LOADING_NS * pace)
        self._margin_ns = MARGIN_NS * pace

    def advance(self, outlook: PlaceCoverage, is_ready: IsReady, now: Instant) -> list[Handover]:
        changes = []
        for index, seat in enumerate(self.assignments):
            if seat.successor not in outlook.delays:
                seat = replace(seat, successor=None, switch_at=None)
            heir, why = self._next_holder(seat, outlook, is_ready, now)
            if heir is not None:
                at = seat.switch_at if why == "left" and seat.switch_at is not None else now
                changes.append(Handover(at, seat.place, seat.stage, seat.holder, heir, why))
                seat = ReplicaAssignment(seat.place, seat.stage, heir)
            self.assignments[index] = seat
        for index, seat in enumerate(self.assignments):
            if seat.holder is not None:
                self.assignments[index] = self._with_successor(seat, outlook, now)
        return changes

    def _next_holder(
        self, seat: ReplicaAssignment, outlook: PlaceCoverage, is_ready: IsReady, now: Instant
    ) -> tuple[NodeId | None, Reason]:
        """The node that takes the seat now. A lost holder keeps it while no other node could."""
        successor = seat.successor
        warm = successor if successor is not None and is_ready(successor, seat.stage) else None
        if seat.holder in outlook.delays:
            is_due = seat.switch_at is not None and seat.switch_at <= now
            return warm if is_due else None, "left"
        holders = {each.holder for each in self.assignments if each.holder is not None}
        rivals = {
            each.holder for each in self.assignments if each.holder and each.stage == seat.stage
        }
        heir = warm or longest_stay(outlook.stays(now), holders) or outlook.nearest(holders)
        heir = heir or self._least_used(outlook, rivals)
        return heir, "begun" if seat.holder is None else "lost"

    def _with_successor(
        self, seat: ReplicaAssignment, outlook: PlaceCoverage, now: Instant
    ) -> ReplicaAssignment:
        stay = outlook.pass_at(seat.holder, now)
        if seat.switch_at is not None and self._is_still_planned(seat, outlook, now):
            return seat
        others = [each for each in self.assignments if each is not seat]
        taken = {each.holder for each in self.assignments if each.holder is not None}
        taken |= {each.successor for each in others if each.successor and each.switch_at}
        leaves_at = now if stay is None else stay[1]
        planned = self._next_overhead(outlook, leaves_at, taken, now)
        if planned is None and stay is None:
            planned = _much_nearer(seat, outlook, taken, now)
        if planned is not None:
            return replace(seat, successor=planned[1], switch_at=planned[0])
        spare = seat.successor if self._keeps_standbys else None
        if self._keeps_standbys and spare is None:
            taken |= {each.successor for each in others if each.successor is not None}
            spare = outlook.nearest(taken) or self._least_used(outlook, [seat.holder])
        return replace(seat, successor=spare, switch_at=None)

    def _is_still_planned(
        self, seat: ReplicaAssignment, outlook: PlaceCoverage, now: Instant
    ) -> bool:
        """Not if the holder has risen meanwhile, or the successor has set before it was ready."""
        assert seat.switch_at is not None
        stay = outlook.pass_at(seat.holder, now)
        if stay is not None and stay[1] - self._margin_ns > seat.switch_at:
            return False
        is_missed = outlook.pass_at(seat.successor, seat.switch_at) is not None
        return (
            not is_missed or outlook.pass_at(seat.successor, max(now, seat.switch_at)) is not None
        )

    def _next_overhead(
        self, outlook: PlaceCoverage, leaves_at: Instant, taken: set[NodeId], now: Instant
    ) -> tuple[Instant, NodeId] | None:
        if leaves_at - now > self._ahead_ns:
            return None
        stays = outlook.stays(leaves_at)
        early = outlook.stays(leaves_at - 2 * self._margin_ns)
        linked = {node: until for node, until in stays.items() if node in early}  # by the switch
        node = longest_stay(linked, taken) or longest_stay(stays, taken)
        if node is not None and (span := outlook.pass_at(node, leaves_at)):
            return max(span[0], leaves_at - self._margin_ns, now), node
        rise = outlook.next_to_rise(leaves_at, taken)
        return rise if rise is not None and rise[0] - now <= self._ahead_ns else None

    def _least_used(self, outlook: PlaceCoverage, barred: Container[object]) -> NodeId | None:
        """Where nodes are fewer than seats, they share."""
        used = [node for seat in self.assignments for node in (seat.holder, seat.successor)]
        return min((n for n in outlook.delays if n not in barred), key=used.count, default=None)


def _much_nearer(
    seat: ReplicaAssignment, outlook: PlaceCoverage, taken: set[NodeId], now: Instant
) -> tuple[Instant, NodeId] | None:
    node = outlook.nearest(taken)
    if node is None or seat.holder is None or seat.holder not in outlook.delays:
        return None
    near_ns = outlook.delays[node]
    far_ns = outlook.delays[seat.holder]
    return (now, node) if max(2 * near_ns, near_ns + NEARER_NS) < far_ns else None
