"""Batches an executor's calls for its workers, and retries the calls of a lost worker (sans-I/O).

Batching is adaptive. A batch holds about `BATCH_NS` of work, estimated from earlier calls of the
same function, so quick calls share a packet and slow calls go out one by one. A worker gets its
next batch while it runs the current one (prefetch), which hides the round trip. If a batch takes
much longer than its estimate, the worker hands back the calls that it has not started.

A worker runs its calls in the order in which they were sent. It normally answers a batch as a
whole, so any call of the batch may have caused a crash. Retried calls therefore travel in careful
batches, in which each answer is sent before the next call starts. After a crash, the first
unanswered call of a careful batch is known to be the one that was running.

One `Call` may stand for a span of calls with consecutive numbers. A span is split where only a
part fits into a batch, and where its worker has answered or handed back only a part.
"""

import math
from collections import deque
from collections.abc import Callable, Hashable, Iterable, Sequence
from dataclasses import dataclass, field, replace
from itertools import islice
from typing import Literal, Self, TypeAlias

from protocols.types import MILLISECOND, Duration, Instant

BATCH_NS = 10 * MILLISECOND
"""Estimated run time at which a batch is full, unless the round trip to its worker is longer."""

BATCH_CALLS_MAX = 2_048
"""Maximum number of calls in one batch, where a span counts as one."""

BATCH_BYTES = 1 << 20
"""Total size of the arguments at which a batch is full."""

BATCHES_IN_FLIGHT = 2
"""Number of unanswered batches that a worker may have: the running one and a prefetched one."""

PREFETCH_TRIPS = 100
"""Run time of a call, in round trips, above which a prefetch would gain less than 1%."""

PATIENCE_NS = 100 * MILLISECOND
"""Time beyond twice its estimate after which a batch is overdue, and calls are handed back."""

SHARED_FROM_NS = MILLISECOND
"""Estimated run time from which a batch is also limited to one worker's share of the queue."""

COUNTED_SPANS = 64
"""Number of records at the front of the queue whose spans count in full towards a share."""

KILLS_MAX = 3
"""Number of workers that may die while running one call before that call fails."""

ESTIMATES_MAX = 1_024
"""Maximum number of functions whose run times are remembered. The oldest is forgotten first."""


@dataclass(slots=True, eq=False)
class Call:
    """One function call, as far as batching and retries are concerned."""

    number: int
    function: Hashable
    """The key under which the call's run time is estimated."""
    size_bytes: int = 0
    worker: int | None = None
    """The only worker that may run the call, or None if any worker may."""
    is_started: bool = False
    """Whether the call has been sent at least once, after which it cannot be cancelled."""
    losses: int = 0
    """Number of workers that were lost while they may have been running the call."""
    kills: int = 0
    """Number of those workers whose process died, possibly because of the call."""
    is_blocked: bool = False
    """Whether the call waits for the results of other calls, which are among its arguments."""
    is_stopped: bool = False
    """Whether the caller has stopped the call, which is then never sent again."""
    count: int = 1
    """The number of calls in the span that this record stands for."""

    def split(self, count: int) -> Self:
        """Keep the first `count` calls of a span, and return a record for the others."""
        rest = replace(self, number=self.number + count, count=self.count - count)
        self.size_bytes = self.size_bytes * count // self.count
        self.count = count
        rest.size_bytes -= self.size_bytes
        return rest


@dataclass(frozen=True, slots=True)
class SendBatch:
    """An instruction to send calls to a worker, which runs them in order."""

    worker: int
    calls: list[Call]
    is_careful: bool
    """Whether the worker must send each answer before it starts the next call."""
    patience_ns: Duration
    """Run time of the batch after which the worker hands back the calls that have not started."""


@dataclass(frozen=True, slots=True)
class FailCall:
    """An instruction to fail a call that will not be retried."""

    call: Call
    reason: Literal["pinned", "retries", "kills", "stopped"]
    """The call was bound to a lost worker, has no retries left, kills workers, or was stopped."""


@dataclass(frozen=True, slots=True)
class StopCalls:
    """An instruction for a worker to interrupt these calls, or to hand them back if they wait."""

    worker: int
    numbers: list[int]


@dataclass(frozen=True, slots=True)
class CloseWorker:
    """An instruction to release a retiring worker, which has answered all of its calls."""

    worker: int


Action: TypeAlias = SendBatch | FailCall | StopCalls | CloseWorker
"""Any effect that a `Dispatcher` returns."""


@dataclass(slots=True, eq=False)
class _Batch:
    """A batch that a worker has not answered completely."""

    calls: dict[int, Call]
    """The unanswered calls by number, in the order in which the worker runs them."""
    is_careful: bool
    work_ns: Duration | None
    """The estimated run time, or None if the batch has a function that has never run."""
    sent_at: Instant | None
    """The time of sending if the worker was idle then, so that the answer measures a round trip."""


@dataclass(slots=True, eq=False)
class _Worker:
    """The dispatcher's record of one worker."""

    number: int
    calls_left: float
    """The number of calls that the worker may still take before it is replaced, or infinity."""
    pinned: deque[Call] = field(default_factory=deque)
    """The unsent calls that only this worker may run."""
    batches: deque[_Batch] = field(default_factory=deque)
    min_rtt_ns: Duration | None = None
    is_ready: bool = False
    is_retiring: bool = False
    is_overdue: bool = False
    """Whether the worker has handed back calls, and gets no others until it is idle."""

    @property
    def is_leaving(self) -> bool:
        """Whether the worker takes no more shared calls, and is closed when it has no others."""
        return self.is_retiring or self.calls_left <= 0


class Dispatcher:
    """The state machine that owns an executor's unfinished calls. It has no timers.

    Args:
        retries: How often a call is rerun after the loss of a worker, or None for no limit.
        may_start: Asked once for each call, just before it is first sent. It returns False if the
            call has been cancelled, and the call is then dropped.
        calls_max: The number of calls after which a worker is closed, or None for no limit.
    """

    def __init__(
        self, retries: int | None, may_start: Callable[[Call], bool], calls_max: int | None = None
    ) -> None:
        self._calls_max = calls_max or math.inf
        self._retries = retries
        self._may_start = may_start
        self._queue: deque[Call] = deque()
        self._workers: dict[int, _Worker] = {}
        self._estimates: dict[Hashable, Duration] = {}

    def view(self) -> dict[int | None, list[Call]]:
        """Return the unfinished calls of each worker, and under None those in the shared queue."""
        held: dict[int | None, list[Call]] = {None: list(self._queue)}
        for number, worker in self._workers.items():
            sent = [call for batch in worker.batches for call in batch.calls.values()]
            held[number] = [*sent, *worker.pinned]
        return held

    @property
    def has_queue(self) -> bool:
        """Whether calls are waiting for any worker that has room."""
        return bool(self._queue)

    def is_idle(self, worker: int) -> bool:
        """Return whether a worker is ready and has no calls."""
        state = self._workers.get(worker)
        return state is not None and state.is_ready and not state.batches and not state.pinned

    def is_running_stopped_call(self, worker: int) -> bool:
        """Return whether the call that a worker is running may be one that has been stopped."""
        state = self._workers.get(worker)
        return state is not None and any(call.is_stopped for call in self._possibly_running(state))

    # --- calls ----------------------------------------------------------------------------------

    def on_submitted(self, calls: Iterable[Call], now: Instant) -> list[Action]:
        """Queue new calls. A call that is pinned to a worker that has ended fails at once.

        A blocked call waits for `on_unblocked`. If it is pinned, it keeps its place in the order of
        its worker's calls meanwhile.
        """
        failed: list[Action] = []
        for call in calls:
            if call.worker is None:
                if not call.is_blocked:
                    self._queue.append(call)
            elif call.worker in self._workers:
                self._workers[call.worker].pinned.append(call)
            else:
                failed.append(FailCall(call, "pinned"))
        return failed + self._dispatch(now)

    def on_unblocked(self, call: Call, now: Instant) -> list[Action]:
        """Allow a blocked call to be sent, or to be dropped if `may_start` refuses it."""
        call.is_blocked = False
        if call.worker is None:
            self._queue.append(call)
        return self._dispatch(now)

    def on_stopped(self, calls: Iterable[Call]) -> list[Action]:
        """Stop calls that have been sent. Those that wait to be sent again fail at once."""
        numbers = set()
        for call in calls:
            call.is_stopped = True
            numbers.add(call.number)
        actions: list[Action] = [FailCall(c, "stopped") for c in self._queue if c.is_stopped]
        if actions:
            self._queue = deque(call for call in self._queue if not call.is_stopped)
        for worker in self._workers.values():
            if sent := [n for batch in worker.batches for n in batch.calls if n in numbers]:
                actions.append(StopCalls(worker.number, sent))
        return actions

    def on_split(self, worker: int, splits: Iterable[tuple[int, int]]) -> list[Action]:
        """Split the running span as a worker has, each time by its number and the calls it keeps.

        A worker may have made the split before it learned that the span was stopped.
        """
        batch = self._workers[worker].batches[0]
        places = {number: place for place, number in enumerate(batch.calls)}
        stopped = []
        for number, count in splits:
            rest = batch.calls[number].split(count)
            batch.calls[rest.number] = rest
            places[rest.number] = places[number]
            if rest.is_stopped:
                stopped.append(rest.number)
        batch.calls = dict(sorted(batch.calls.items(), key=lambda item: (places[item[0]], item[0])))
        return [StopCalls(worker, stopped)] if stopped else []

    def on_answered(
        self, worker: int, answers: Sequence[tuple[int, Duration]], now: Instant
    ) -> list[Action]:
        """Remove the calls that a worker has answered, each given by its number and run time."""
        state = self._workers[worker]
        batch = state.batches[0]
        if batch.sent_at is not None:
            rtt_ns = max(1, now - batch.sent_at - sum(took_ns for _, took_ns in answers))
            state.min_rtt_ns = min(rtt_ns, state.min_rtt_ns or rtt_ns)
            batch.sent_at = None
        estimates = self._estimates
        span_end = None
        for number, took_ns in answers:
            call = batch.calls.pop(number)
            # A span's last call is answered alone, and its time includes the whole span's overhead.
            if number != span_end or call.count > 1:
                each_ns = took_ns // call.count
                before_ns = estimates.get(call.function, each_ns)
                estimates[call.function] = (3 * before_ns + each_ns) // 4
            span_end = number + call.count if call.count > 1 else None
        while len(estimates) > ESTIMATES_MAX:
            del estimates[next(iter(estimates))]
        if not batch.calls:
            state.batches.popleft()
        return self._dispatch(now)

    def on_handed_back(
        self, worker: int, numbers: Iterable[int], running_ns: Duration, now: Instant
    ) -> list[Action]:
        """Requeue the calls that an overdue worker has not started, or fail them if stopped.

        Args:
            running_ns: The time for which the worker's current call has been running.
        """
        state = self._workers[worker]
        returned = set(numbers)
        calls = []
        for batch in state.batches:
            calls += [batch.calls.pop(number) for number in list(batch.calls) if number in returned]
        failed: list[Action] = [FailCall(call, "stopped") for call in calls if call.is_stopped]
        self._queue.extendleft(call for call in reversed(calls) if not call.is_stopped)
        state.calls_left += sum(call.count for call in calls)
        state.batches = deque(batch for batch in state.batches if batch.calls)
        state.is_overdue = True
        if state.batches:
            function = next(iter(state.batches[0].calls.values())).function
            self._estimates[function] = max(running_ns, self._estimates.get(function, 0))
        return failed + self._dispatch(now)

    # --- workers --------------------------------------------------------------------------------

    def on_started(self, worker: int) -> None:
        """Add a worker that is still running its initializer. Pinned calls wait for it."""
        self._workers[worker] = _Worker(worker, self._calls_max)

    def on_ready(self, worker: int, now: Instant) -> list[Action]:
        """Start to send calls to a worker whose initializer has returned."""
        self._workers[worker].is_ready = True
        return self._dispatch(now)

    def on_retiring(self, worker: int, now: Instant) -> list[Action]:
        """Send a worker no more shared calls, and close it once it has answered the others."""
        if worker in self._workers:
            self._workers[worker].is_retiring = True
        return self._dispatch(now)

    def on_lost(self, worker: int, now: Instant, *, has_crashed: bool) -> list[Action]:
        """Retry or fail the unanswered calls of a worker that has ended.

        Args:
            has_crashed: Whether the worker's process died and everything that it sent has arrived.
                Otherwise its node was lost or took the slot back, which is not the fault of a call,
                and any call that was sent may have run.
        """
        state = self._workers.pop(worker, None)
        if state is None:
            return []
        sent = [call for batch in state.batches for call in batch.calls.values()]
        for call in self._possibly_running(state) if has_crashed else sent:
            call.losses += 1
            call.kills += has_crashed
        failed: list[Action] = []
        retried = []
        for call in [*sent, *state.pinned]:
            if call.is_stopped:
                failed.append(FailCall(call, "stopped"))
            elif call.worker is not None:
                failed.append(FailCall(call, "pinned"))
            elif self._retries is not None and call.losses > self._retries:
                failed.append(FailCall(call, "retries"))
            elif call.kills >= KILLS_MAX:
                failed.append(FailCall(call, "kills"))
            else:
                retried.append(call)
        self._queue.extendleft(reversed(retried))
        return failed + self._dispatch(now)

    def _possibly_running(self, worker: _Worker) -> list[Call]:
        """Return the unanswered calls that a worker may have started."""
        if not worker.batches:
            return []
        calls = list(worker.batches[0].calls.values())
        return calls[:1] if worker.batches[0].is_careful else calls

    # --- batches --------------------------------------------------------------------------------

    def _dispatch(self, now: Instant) -> list[Action]:
        """Fill the idle workers, nearest first, then the busy ones, and close the retired ones."""
        actions: list[Action] = []
        hungry = [w for w in self._workers.values() if len(w.batches) < BATCHES_IN_FLIGHT]
        if not hungry:
            return actions
        hungry.sort(key=lambda worker: (worker.min_rtt_ns or 0, worker.number))
        for depth in range(BATCHES_IN_FLIGHT):
            for worker in hungry:
                has_room = worker.is_ready and len(worker.batches) == depth
                if has_room and (worker.pinned or self._queue):
                    actions += self._fill(worker, now)
        for worker in hungry:
            if worker.is_leaving and not worker.batches and not worker.pinned:
                del self._workers[worker.number]
                actions.append(CloseWorker(worker.number))
        return actions

    def _fill(self, worker: _Worker, now: Instant) -> list[Action]:
        """Send a worker one batch, of its pinned calls if it has any, or else of shared ones."""
        worker.is_overdue &= bool(worker.batches)
        calls, work_ns = self._take(worker.pinned, worker, len(worker.pinned))
        if not calls and self._may_share(worker):
            share = -(-self._queued_calls() // (BATCHES_IN_FLIGHT * len(self._workers)))
            calls, work_ns = self._take(self._queue, worker, share)
        if not calls:
            return []
        worker.calls_left -= sum(call.count for call in calls)
        is_careful = self._retries is not None or any(call.losses for call in calls)
        sent_at = None if worker.batches else now
        numbered = {call.number: call for call in calls}
        worker.batches.append(_Batch(numbered, is_careful, work_ns, sent_at))
        return [SendBatch(worker.number, calls, is_careful, PATIENCE_NS + 2 * (work_ns or 0))]

    def _may_share(self, worker: _Worker) -> bool:
        """Return whether a worker may take calls from the shared queue now.

        A busy worker prefetches only if it will soon be free, and not at the end of the queue,
        where another worker may be free sooner.
        """
        if not self._queue or worker.is_leaving or worker.is_overdue:
            return False
        if not worker.batches:
            return True
        work_ns = worker.batches[-1].work_ns
        if work_ns is None or work_ns > PATIENCE_NS + PREFETCH_TRIPS * (worker.min_rtt_ns or 0):
            return False
        return work_ns < BATCH_NS or self._queued_calls() >= len(self._workers)

    def _queued_calls(self) -> int:
        """Return the number of calls in the shared queue, or a lower bound if the queue is long."""
        return len(self._queue) + sum(call.count - 1 for call in islice(self._queue, COUNTED_SPANS))

    def _take(
        self, queue: deque[Call], worker: _Worker, share: int
    ) -> tuple[list[Call], Duration | None]:
        """Take one batch from the front of a queue, and return it with its estimated run time.

        A call of a function that has never run travels alone, and has no estimate.
        """
        full_ns = max(BATCH_NS, worker.min_rtt_ns or 0)
        calls: list[Call] = []
        work_ns = 0
        size_bytes = 0
        taken = 0
        calls_max = max(1, worker.calls_left)
        while queue and len(calls) < BATCH_CALLS_MAX and size_bytes < BATCH_BYTES:
            if queue[0].is_blocked:
                break
            estimate_ns = self._estimates.get(queue[0].function)
            room = 0.0
            if estimate_ns is not None:
                each_ns = max(1, estimate_ns)
                fair = max(share - taken, -((work_ns - SHARED_FROM_NS) // each_ns))
                room = min(calls_max - taken, (full_ns - work_ns) // each_ns, fair)
            if calls and room < 1:
                break
            call = self._take_first(queue, max(1, int(room)))
            if call is None:
                continue
            calls.append(call)
            if estimate_ns is None:
                return calls, None
            taken += call.count
            work_ns += estimate_ns * call.count
            size_bytes += call.size_bytes
        return calls, work_ns

    def _take_first(self, queue: deque[Call], count_max: int) -> Call | None:
        """Start a queue's first call or the front of its span, or drop it if it is cancelled.

        Calls whose losses are counted leave their span one by one, so that no other is blamed.
        """
        call = queue.popleft()
        if not call.is_started and not self._may_start(call):
            return None
        if call.losses or self._retries is not None:
            count_max = 1
        if call.count > count_max:
            queue.appendleft(call.split(count_max))
        call.is_started = True
        return call
