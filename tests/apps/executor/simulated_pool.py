"""A seeded discrete-event simulation of a `Dispatcher` and its workers, with faults and invariants.

The workers follow `meshd/apps/executor/worker/main.py`: they run calls in order, answer at the end
of a batch or after each call of a careful one, and hand back waiting calls when a batch is overdue.
Messages to and from a worker are delayed but stay in order, as on a stream.
"""

import heapq
import itertools
from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial
from random import Random

from meshd.apps.executor import dispatch
from meshd.apps.executor.dispatch import (
    Action,
    Call,
    CloseWorker,
    Dispatcher,
    FailCall,
    SendBatch,
    StopCalls,
)
from protocols.types import MILLISECOND, SECOND

WATCH_NS = 50 * MILLISECOND
"""Interval at which a worker checks its running batch."""

START_NS = 200 * MILLISECOND
"""Time that a replacement worker takes to start."""

EVENTS_MAX = 200_000
"""Number of events after which a run counts as a livelock."""


@dataclass(eq=False)
class ModelWorker:
    """The state of a worker process."""

    number: int
    delay_ns: int
    batches: deque[tuple[SendBatch, deque[Call]]] = field(default_factory=deque)
    answers: list[tuple[int, int]] = field(default_factory=list)
    calls_taken: int = 0
    """The number of calls that were sent to the worker and have not been handed back."""
    batch_begun_at: int = 0
    call_begun_at: int | None = None
    is_ready: bool = False
    is_retiring: bool = False
    is_alive: bool = True
    is_connected: bool = True
    """Whether the dispatcher still knows the worker and receives its messages."""


@dataclass(slots=True, eq=False)
class ModelSpan(Call):
    """A span that keeps the pool's table of each number's record up to date when it is split."""

    records: list[Call] = field(default_factory=list)

    def split(self, count: int) -> ModelSpan:
        assert 0 < count < self.count
        rest = Call.split(self, count)
        self.records[rest.number : rest.number + rest.count] = [rest] * rest.count
        return rest


def numbers_of(*calls: Call) -> list[int]:
    return [call.number + offset for call in calls for offset in range(call.count)]


class SimulatedPool:
    """A dispatcher with modelled workers. Its methods assert the invariants as events occur."""

    def __init__(
        self,
        retries: int | None = None,
        kind: type[Dispatcher] = Dispatcher,
        calls_max: int | None = None,
    ) -> None:
        self.now = 0
        self.retries = retries
        self.dispatcher = kind(retries, self._may_start, calls_max)
        self.calls_max = calls_max
        self.stopped: set[int] = set()
        self.workers: dict[int, ModelWorker] = {}
        self.calls: list[Call] = []
        self.durations: list[int] = []
        self.poisoned: set[int] = set()
        self.cancelled: set[int] = set()
        self.outcomes: dict[int, str] = {}
        self.runs: Counter[int] = Counter()
        self.kills: Counter[int] = Counter()
        self.batches: list[SendBatch] = []
        self.finished_at = 0
        self._last_pinned: dict[int, int] = {}
        self._events: list[tuple[int, int, Callable[[], None]]] = []
        self._order = itertools.count()

    def after(self, delay_ns: int, event: Callable[[], None]) -> None:
        heapq.heappush(self._events, (self.now + delay_ns, next(self._order), event))

    def run(self) -> None:
        """Run until nothing is left to happen, and check that every call has ended."""
        for _ in range(EVENTS_MAX):
            if not self._events:
                break
            self.now, _, event = heapq.heappop(self._events)
            event()
        assert len(self.outcomes) == len(self.calls), "a call never ended"

    # --- the caller -----------------------------------------------------------------------------

    def submit(
        self,
        durations: list[int],
        function: str = "f",
        worker: int | None = None,
        blocked_ns: int = 0,
    ) -> None:
        """Submit calls. With `blocked_ns`, the first one waits that long for its inputs."""
        first = len(self.calls)
        calls = [Call(first + i, function, worker=worker) for i in range(len(durations))]
        self.calls += calls
        self.durations += durations
        if blocked_ns:
            calls[0].is_blocked = True
            self.after(
                blocked_ns, lambda: self._perform(self.dispatcher.on_unblocked(calls[0], self.now))
            )
        self._perform(self.dispatcher.on_submitted(calls, self.now))

    def submit_span(self, durations: list[int], function: str = "f") -> None:
        span = ModelSpan(len(self.calls), function, count=len(durations), records=self.calls)
        self.calls += [span] * span.count
        self.durations += durations
        self._perform(self.dispatcher.on_submitted([span], self.now))

    def cancel(self, number: int) -> None:
        if not self.calls[number].is_started and number not in self.outcomes:
            self.cancelled.update(numbers_of(self.calls[number]))

    def stop(self, calls: list[Call]) -> None:
        sent = [call for call in calls if call.is_started and call.number not in self.outcomes]
        self.stopped.update(numbers_of(*sent))
        self._perform(self.dispatcher.on_stopped(sent))

    def _may_start(self, call: Call) -> bool:
        if call.number in self.cancelled:
            self._end(call, "cancelled")
        return call.number not in self.cancelled

    def _end(self, call: Call, outcome: str) -> None:
        for number in numbers_of(call):
            assert number not in self.outcomes, "a call ended twice"
            self.outcomes[number] = outcome
        self.finished_at = self.now

    def _perform(self, actions: list[Action]) -> None:
        for action in actions:
            match action:
                case SendBatch():
                    worker = self.workers[action.worker]
                    assert len(action.calls) <= dispatch.BATCH_CALLS_MAX
                    assert not worker.is_retiring or action.calls[0].worker is not None
                    self._check_batch(worker, action.calls)
                    self.batches.append(action)
                    owner = action.calls[0].worker
                    calls = [Call(n, "", worker=owner) for n in numbers_of(*action.calls)]
                    expanded = replace(action, calls=calls)
                    self.after(worker.delay_ns, partial(self._receive, worker, expanded))
                case StopCalls(worker=number, numbers=numbers):
                    worker = self.workers[number]
                    stopped = numbers_of(*(self.calls[each] for each in numbers))
                    self.after(worker.delay_ns, partial(self._receive_stop, worker, stopped))
                case FailCall(call=call, reason="stopped"):
                    assert call.number in self.stopped
                    self._end(call, "stopped")
                case FailCall(call=call, reason=reason):
                    is_guilty = self.poisoned.issuperset(numbers_of(call))
                    assert reason != "kills" or is_guilty, "an innocent call was blamed"
                    assert reason != "retries" or self.retries is not None
                    assert (reason == "pinned") == (call.worker is not None)
                    self._end(call, reason)
                case CloseWorker(worker=number):
                    worker = self.workers[number]
                    assert worker.call_begun_at is None, "a busy worker was closed"
                    worker.is_alive = False
                    self._replace(worker)
        held = self.dispatcher.view()
        available = (w for w in self.workers.values() if w.is_connected and w.is_ready)
        is_idle = any(not held[w.number] and not w.is_retiring for w in available)
        assert not (is_idle and held[None]), "a worker idles while calls wait"

    def _check_batch(self, worker: ModelWorker, calls: list[Call]) -> None:
        assert not any(call.is_blocked for call in calls), "a blocked call was sent"
        assert not any(call.number in self.stopped for call in calls), "a stopped call was sent"
        worker.calls_taken += len(numbers_of(*calls))
        if self.calls_max is not None and calls[0].worker is None:
            assert worker.calls_taken <= self.calls_max, "a worker got too many calls"

    def _on_answers(self, worker: ModelWorker, answers: list[tuple[int, int]]) -> None:
        if worker.is_connected:
            times = []
            for call in self._split_around(worker, [number for number, _ in answers]):
                self._end(call, "answered")
                times.append((call.number, sum(self.durations[n] for n in numbers_of(call))))
            self._perform(self.dispatcher.on_answered(worker.number, times, self.now))

    def _on_handed_back(self, worker: ModelWorker, numbers: list[int], took_ns: int) -> None:
        if worker.is_connected:
            worker.calls_taken -= len(numbers)
            firsts = [call.number for call in self._split_around(worker, numbers)]
            self._perform(self.dispatcher.on_handed_back(worker.number, firsts, took_ns, self.now))

    def _split_around(self, worker: ModelWorker, numbers: list[int]) -> list[Call]:
        """Report the splits that give these calls records of their own, and return the records."""
        for edge in sorted(set(numbers) ^ {number + 1 for number in numbers}):
            if edge < len(self.calls) and (first := self.calls[edge].number) < edge:
                self._perform(self.dispatcher.on_split(worker.number, [(first, edge - first)]))
        return list(dict.fromkeys(self.calls[number] for number in numbers))

    # --- workers and faults ---------------------------------------------------------------------

    def add_worker(self, delay_ns: int) -> None:
        worker = ModelWorker(len(self.workers), delay_ns)
        self.workers[worker.number] = worker
        self.dispatcher.on_started(worker.number)
        self.after(2 * delay_ns, partial(self._on_ready, worker))

    def _on_ready(self, worker: ModelWorker) -> None:
        if worker.is_connected:
            worker.is_ready = True
            self._perform(self.dispatcher.on_ready(worker.number, self.now))

    def retire(self, worker: ModelWorker) -> None:
        worker.is_retiring = True
        self._perform(self.dispatcher.on_retiring(worker.number, self.now))

    def disconnect(self, worker: ModelWorker, killer: int | None = None) -> None:
        """Tell the dispatcher of a crash, or of a lost node, whose worker may still be running."""
        if worker.is_connected:
            self._replace(worker)
            if killer is not None:
                self.kills[killer] += 1
                assert self.kills[killer] <= 3, "a call killed more than three workers"
            has_crashed = killer is not None
            self._perform(self.dispatcher.on_lost(worker.number, self.now, has_crashed=has_crashed))

    def _replace(self, worker: ModelWorker) -> None:
        worker.is_connected = False
        self.after(START_NS, partial(self.add_worker, worker.delay_ns))

    def _receive(self, worker: ModelWorker, batch: SendBatch) -> None:
        worker.batches.append((batch, deque(batch.calls)))
        if worker.is_alive and worker.call_begun_at is None:
            self._begin_batch(worker)

    def _receive_stop(self, worker: ModelWorker, numbers: list[int]) -> None:
        """Hand back the stopped calls that wait. A running one ends in its own time."""
        returned = []
        for _, waiting in worker.batches if worker.is_alive else ():
            for call in [call for call in waiting if call.number in numbers]:
                waiting.remove(call)
                returned.append(call.number)
        if returned:
            self.after(worker.delay_ns, partial(self._on_handed_back, worker, returned, 0))

    def _begin_batch(self, worker: ModelWorker) -> None:
        worker.batch_begun_at = self.now
        self.after(WATCH_NS, partial(self._watch, worker, worker.batches[0][0]))
        self._next_call(worker)

    def _next_call(self, worker: ModelWorker) -> None:
        worker.call_begun_at = None
        batch, waiting = worker.batches[0]
        if batch.is_careful or not waiting:
            self._flush(worker)
        if not waiting:
            worker.batches.popleft()
            return self._begin_batch(worker) if worker.batches else None
        call = waiting.popleft()
        self._check_start(worker, call)
        worker.call_begun_at = self.now
        self.after(self.durations[call.number], partial(self._finish_call, worker, call))

    def _check_start(self, worker: ModelWorker, call: Call) -> None:
        self.runs[call.number] += 1
        is_allowed = self.retries is None or self.runs[call.number] <= self.retries + 1
        assert is_allowed, "a call ran more often than its retries allow"
        assert call.number not in self.cancelled, "a cancelled call ran"
        if call.worker is not None:
            assert call.worker == worker.number, "a pinned call moved"
            assert call.number > self._last_pinned.get(worker.number, -1), "pinned calls overtook"
            self._last_pinned[worker.number] = call.number

    def _finish_call(self, worker: ModelWorker, call: Call) -> None:
        if call.number in self.poisoned:
            worker.is_alive = False
            self.after(worker.delay_ns, partial(self.disconnect, worker, call.number))
        else:
            worker.answers.append((call.number, self.durations[call.number]))
            self._next_call(worker)

    def _flush(self, worker: ModelWorker) -> None:
        if worker.answers:
            self.after(worker.delay_ns, partial(self._on_answers, worker, worker.answers))
            worker.answers = []

    def _watch(self, worker: ModelWorker, batch: SendBatch) -> None:
        if not worker.is_alive or not worker.batches or worker.batches[0][0] is not batch:
            return
        self.after(WATCH_NS, partial(self._watch, worker, batch))
        self._flush(worker)
        if self.now - worker.batch_begun_at < batch.patience_ns:
            return
        numbers = []
        for sent, waiting in worker.batches:
            if sent.calls[0].worker is None:
                numbers += [call.number for call in waiting]
                waiting.clear()
        if numbers:
            took_ns = self.now - (worker.call_begun_at or self.now)
            self.after(worker.delay_ns, partial(self._on_handed_back, worker, numbers, took_ns))


def run_seed(seed: int, kind: type[Dispatcher] = Dispatcher) -> SimulatedPool:
    """Run a random workload under random faults. A broken invariant raises `AssertionError`."""
    rng = Random(seed)
    pool = SimulatedPool(rng.choice([None, None, 0, 1]), kind, rng.choice([None, None, 7]))
    for _ in range(rng.randint(1, 4)):
        pool.add_worker(rng.choice([1, 5, 40]) * MILLISECOND)

    def some_worker() -> ModelWorker:
        return rng.choice(list(pool.workers.values()))

    def submit() -> None:
        usual_ns = rng.choice([10_000, MILLISECOND, 30 * MILLISECOND])
        count = rng.choice([1, 10, 60])
        durations = [400 * MILLISECOND if rng.random() < 0.03 else usual_ns for _ in range(count)]
        first = len(pool.calls)
        pool.poisoned.update(first + i for i in range(count) if rng.random() < 0.02)
        worker = some_worker().number if count == 10 else None
        function = rng.choice("fg")
        blocked_ns = rng.choice([0, 0, 50 * MILLISECOND])
        if seed % 3 == 2 and worker is None and not blocked_ns:
            pool.submit_span(durations, function)
        else:
            pool.submit(durations, function, worker, blocked_ns)
        for _ in range(rng.randrange(3)):
            pool.cancel(rng.randrange(len(pool.calls)))

    def stop() -> None:
        pool.stop([call for call in pool.calls if rng.random() < 0.5])

    faults = [lambda: pool.disconnect(some_worker()), lambda: pool.retire(some_worker()), stop]
    for event in [*[submit] * 5, *rng.choices(faults, k=rng.randrange(8))]:
        pool.after(rng.randrange(SECOND), event)
    pool.run()
    return pool
