"""Earliest-finish-time scheduling in contact time.

`EarliestFinish` takes the delays of the moment, which is right for nodes that stay in contact and
otherwise a lower bound. `AcrossPasses` checks the best candidate against a `Forecast`, corrects it,
and chooses again until the best has been checked. A connected mesh thus costs one check per shard.
"""

from collections.abc import Mapping, Sequence

import numpy as np

from meshd.cluster.tolerances import PLACEMENT
from meshd.scheduler.placement.candidates import NEVER_NS, CandidateTable, Floats, Longs
from meshd.scheduler.placement.earliest_finish import EarliestFinish
from meshd.scheduler.placement.forecast import Booking
from meshd.scheduler.placement.queue_room import QUEUE_MAX
from meshd.scheduler.placement.request import Lot
from protocols.bounds import PUSHED_BYTES_MAX
from protocols.types import SECOND, Duration, NodeId

ELSEWHERE_MAX = 8
"""Number of the best nodes that are checked for a shard that reads blobs of other nodes."""

TIE_NS = SECOND // 2
"""Difference below which two results that wait for a pass count as arriving together."""


class AcrossPasses(EarliestFinish):
    """A tentative schedule in which offers, inputs and results wait for their contacts.

    The arguments are those of `EarliestFinish`, and the table must have a forecast.
    """

    def __init__(
        self,
        table: CandidateTable,
        wait_ns: Longs,
        free: Longs,
        speed: Floats,
        begin_ns: Duration | Longs = 0,
        since_ns: Duration = 0,
        known: Mapping[int, list[int]] | None = None,
    ) -> None:
        assert table.forecast is not None
        self._forecast = forecast = table.forecast
        self._widths = table.widths
        known = known or away_slots(table)
        super().__init__(table, wait_ns, free, speed, begin_ns, since_ns, known)
        self._now = forecast.now + since_ns
        self._booked: dict[NodeId, Sequence[Booking]] = dict(forecast.bookings)
        self._lot = Lot(0)
        self._origins: set[NodeId] = set()
        """The nodes that have published or produced blobs of the current lot."""
        self._checked: dict[int, Booking] = {}
        """The predicted times of the current lot on each row that has been checked."""
        self._corrected: set[int] = set()
        """The checked rows whose results come clearly later than the delays of the moment say."""

    def ends_of(self, lot: Lot, refused: Sequence[int] = (), *, is_exact: bool = False) -> Longs:
        ends = super().ends_of(lot, refused).copy()
        self._lot = lot
        self._origins = {blob.origin for blob in lot.blobs if blob.origin}
        self._checked = {}
        self._corrected = set()
        if self._origins and not is_exact:  # Each other node would cost searches of its own.
            largest = sorted(lot.blobs, key=lambda blob: -blob.size_bytes)[:ELSEWHERE_MAX]
            usual = {self._forecast.me, self._forecast.sink, *(blob.origin for blob in largest)}
            others = np.argsort(ends, kind="stable")[ELSEWHERE_MAX:].tolist()
            ends[[row for row in others if self._nodes[row] not in usual]] = NEVER_NS
        for row in np.flatnonzero(ends < NEVER_NS).tolist() if is_exact else ():
            self._correct(row, ends)
        return ends

    def starts_ns(self, size_bytes: int = 0) -> Longs:
        starts = super().starts_ns(size_bytes)
        for row, booking in self._checked.items():
            if row in self._corrected:
                starts[row] = max(starts[row], booking.ready_at - self._now)
        return starts

    def choose(self, work_ns: Duration, ends_ns: Longs, last_ns: Duration = 0) -> int | None:
        """Choose as `EarliestFinish` does, and correct the entries of `ends_ns` that matter."""
        while (row := super().choose(work_ns, ends_ns, last_ns)) is not None:
            if row in self._checked:
                is_late = row in self._corrected and ends_ns[row] > self._patience_ns()
                return None if is_late else self._without_queueing(row, ends_ns)
            nodes = (self._nodes[row], *sorted(self._origins))
            is_near = all(self._forecast.is_connected(node, int(ends_ns[row])) for node in nodes)
            if is_near and not self._forecast.depends_on_rates(self._lot):
                return row
            self._correct(row, ends_ns)
        return None

    def _without_queueing(self, row: int, ends_ns: Longs) -> int:
        """Return `row`, or a node that runs the shard sooner for a result in the same pass.

        All results that wait for one pass arrive together, so a queue seems to cost nothing. But
        idle nodes would steal from it, without regard to their batteries.
        """
        is_queued = self._now + int(self._begin[row]) > self._checked[row].ready_at
        if not is_queued or row not in self._corrected or self._origins:
            return row
        tied = [each for each in sorted(self._corrected) if ends_ns[each] <= ends_ns[row] + TIE_NS]
        return min(tied, key=lambda each: self._checked[each].ends_at + int(self._cost_ns[each]))

    def _correct(self, row: int, ends_ns: Longs) -> None:
        """Replace the estimate for one candidate by the forecast, if that is clearly later."""
        node = self._nodes[row]
        lot = self._lot
        forecast = self._forecast
        booked = self._booked.get(node, ())
        sent_bytes = self.sent_bytes(row, lot.size_bytes)
        transfers = (
            self._fetches.transfers(self.fetch, node) if self._fetches and self.fetch else []
        )
        backlog_ns = int(self._queue[row])
        ready_at = forecast.ready_at(node, sent_bytes, transfers, booked, self._now, backlog_ns)
        starts_at = max(ready_at, self._now + int(self._begin[row]))
        ends_at = starts_at + round(lot.work_ns / float(self.speed[row]))
        booking = Booking(ready_at, ends_at, forecast.arrives_at(node, lot, booked, ends_at))
        safe_at = forecast.safe_arrival(node, lot, booked, booking)
        arrives_ns = safe_at - self._now + int(self._cost_ns[row])
        tolerance_ns = 0 if self._origins or node in forecast.slot_times else PLACEMENT.limit_ns
        self._checked[row] = booking
        if arrives_ns > ends_ns[row] + tolerance_ns:
            ends_ns[row] = arrives_ns
            self._corrected.add(row)

    def _patience_ns(self) -> Duration:
        """Return the time until a result beyond which the shard had better wait for another node.

        That is the time in which the nodes in contact whose queues are full could finish the whole
        job. Rather than miss the deadline, a shard also waits to retry a node that refused it.
        """
        forecast = self._forecast
        room = dict(zip(self._nodes, self._room.tolist(), strict=True))
        room |= dict.fromkeys(self._lot.refused, 0)
        full = [speed for node, speed in forecast.fillable.items() if room.get(node, 0) <= 0]
        work_ns = len(full) * QUEUE_MAX * self._lot.work_ns + forecast.backlog_ns
        drained_ns = round(work_ns / sum(full)) if full else NEVER_NS
        if forecast.deadline is None or not self._lot.refused:
            return drained_ns
        return min(drained_ns, forecast.deadline - self._now)

    def runner_up(self, ends_ns: Longs, chosen: int) -> tuple[int, Duration]:
        while True:
            row, arrives_ns = super().runner_up(ends_ns, chosen)
            if arrives_ns >= NEVER_NS or row in self._checked:
                return row, arrives_ns
            self._correct(row, ends_ns)

    def reserve(self, row: int, work_ns: Duration, size_bytes: int) -> int:
        lot = self._lot
        node = self._nodes[row]
        run_ns = round(work_ns / float(self.speed[row]))
        booking = self._checked.get(row)
        if booking is None or row not in self._corrected:
            starts_at = self._now + int(self._begin[row])
            back_ns = int(self.after_ns[row]) - int(self._cost_ns[row])
            ready_at = booking.ready_at if booking else self._now + int(self._ready[row])
            booking = Booking(ready_at, starts_at + run_ns, starts_at + run_ns + back_ns)
        brought = tuple(blob.cid for blob in lot.blobs)
        if self.fetch is not None:
            brought = self.fetch.brought(row)
            ready_at = max(booking.ready_at, self._now + int(self.inputs_ns()[row]))
            booking = booking._replace(ready_at=ready_at)
        self._begin[row] = booking.ends_at - run_ns - self._now
        booked = self._booked.get(node, ())
        sent_bytes = self.sent_bytes(row, lot.size_bytes)
        is_large = max(sent_bytes, lot.size_bytes) > PUSHED_BYTES_MAX and row in self._checked
        self.booking = booking._replace(
            offer_at=self._forecast.offer_at(node, booked, booking.ready_at) if is_large else 0,
            input_bytes=sent_bytes if self.fetch else lot.size_bytes - lot.shared_bytes,
            output_bytes=lot.delivered_bytes,
            priority=self._forecast.priority,
            brought=brought,
            slots=1 if self._widths is None else int(self._widths[row]),
            has_other_sources=self._has_other_sources(node),
        )
        self._booked[node] = (*booked, self.booking)
        return super().reserve(row, work_ns, size_bytes)

    def _has_other_sources(self, node: NodeId) -> bool:
        """Return whether a node may wait for blobs that do not come from the coordinator.

        A blob of another origin counts even without a transfer, as an earlier shard may bring it.
        """
        if any(blob.origin not in (None, self._forecast.me, node) for blob in self._lot.blobs):
            return True
        return bool(self._fetches and self.fetch and self._fetches.transfers(self.fetch, node))


def schedule_of(table: CandidateTable, wanted: int, begin_ns: Duration = 0) -> EarliestFinish:
    """Build a schedule like `from_beacons`, in contact time if the table has a forecast."""
    kind = EarliestFinish if table.forecast is None else AcrossPasses
    return kind(table, table.wait_ns, np.minimum(table.free, wanted), table.speed, begin_ns)


def away_slots(table: CandidateTable) -> dict[int, list[int]]:
    """Return the time until each further shard can start, for the rows out of contact."""
    times = table.forecast.slot_times if table.forecast else {}
    rows = range(table.in_contact, len(table.nodes)) if times else ()
    slots = {row: list(times[table.nodes[row]]) for row in rows}
    if table.widths is not None:
        for row, free_ns in slots.items():
            width = min(int(table.widths[row]), len(free_ns))
            slots[row] = free_ns[width - 1 :: width]
    return slots
