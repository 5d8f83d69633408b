"""The worker's main loop, which runs batches of calls in order and answers them.

Calls run on the main thread. A second thread reads the pipe, and ends the process as soon as the
caller is gone. A third watches long batches: it sends the answers and the output so far, and hands
back waiting calls when a batch is overdue.
"""

from __future__ import annotations

import os
import pickle
import queue
import sys
import threading
import time
import traceback
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any

from .environment import GUARD, EnvironmentRules
from .folder import WorkerFolder
from .frames import FrameKind, FrameReader, Outcome, is_plain
from .importer import CallerImporter
from .inputs import RESULTS
from .logs import RecordForwarder
from .lookups import Lookups
from .pipe import CapturedOutput, Pipe
from .remote_caller import RemoteCaller, Variables
from .results import failure_of, pickle_result
from .settings import apply_settings
from .shared_memory import COPIES, take_writes
from .spans import RunningSpan, SpanItems, restored
from .start_method import fork_by_default
from .state import SCRIPT, VALUES
from .stopping import Interrupter
from .stray_files import move_private_folders

if TYPE_CHECKING:
    from .variables import ChangedVariables

WATCH_S = 0.05
"""Interval at which a running batch is checked, and its answers and output so far are sent."""

UNSENT_BYTES_MAX = 1 << 20
"""Total size of the waiting answers at which they are sent before the end of their batch."""


@dataclass(slots=True)
class Batch:
    """A batch of calls, as described by `FrameKind.BATCH`."""

    functions: list[tuple[bytes, bool]]
    """Each pickled function, and whether one loaded copy may serve consecutive calls."""
    calls: deque[tuple[int, int, Any]]
    """The calls that have not started. `_load_arguments` describes their arguments.

    A span has the pickle of its `SpanItems` in a `bytearray` instead.
    """
    is_careful: bool
    is_movable: bool
    patience_ns: int
    begun_at: int | None = None


class CallRunner:
    """Runs the calls that arrive on a pipe."""

    def __init__(
        self,
        pipe: Pipe,
        outputs: list[CapturedOutput],
        importer: CallerImporter,
        folder: WorkerFolder,
    ) -> None:
        self._folder = folder
        self._refusals: dict[str, str] = {}
        """The message of each setting that has failed, and without which no call may run."""
        self._pipe = pipe
        self._outputs = outputs
        self._importer = importer
        self._inbox: queue.SimpleQueue[Callable[[], None]] = queue.SimpleQueue()
        """The tasks of the main thread, in the order of their frames."""
        self._batches: deque[Batch] = deque()
        """The running batch, followed by those that wait."""
        self._answers: list[tuple[int, int, int, Any]] = []
        self._unsent_bytes = 0
        self._lock = threading.RLock()
        """Guards the calls of the batches and the answers."""
        self._call_begun_at = 0
        self._function: tuple[bytes, Callable[..., Any]] | None = None
        """The pickle and the loaded copy of the last function, if that copy may be reused."""
        self._fetching = ""
        self._latest: int | None = None
        """The number of the call that was started last."""
        self._span: RunningSpan | None = None
        self._splits: list[tuple[int, int]] = []
        """The splits of spans that have not been sent, as `FrameKind.SPLIT` describes them."""
        self._reported: int | None = None
        """The number of the last call that a report of the worker's state has covered."""
        self._interrupter = Interrupter()
        self._forwarder = RecordForwarder(pipe)

    @cached_property
    def _variables(self) -> ChangedVariables:
        from .variables import ChangedVariables  # A script without modules saves compiling it.

        return ChangedVariables(self._importer)

    # --- the main thread ------------------------------------------------------------------------

    def run(self) -> None:
        """Run the initializer, then every batch, until the reading thread ends the process."""
        while True:
            self._inbox.get()()

    def _run_batch(self, batch: Batch) -> None:
        batch.begun_at = self._call_begun_at = time.monotonic_ns()
        while self._run_next(batch):
            if batch.is_careful or self._unsent_bytes >= UNSENT_BYTES_MAX:
                self._finish_calls()
        self._finish_calls()
        with self._lock:
            self._batches.popleft()

    def _inherit(
        self,
        settings: dict[str, bytes | str],
        environment: tuple[Any, ...],
        variables: tuple[Any, ...],
    ) -> None:
        GUARD.install(EnvironmentRules(*environment))
        self._refusals = {name: why for name, why in self._refusals.items() if name not in settings}
        self._refusals |= apply_settings(settings)
        if warning := self._refusals.pop("signal handlers", ""):  # The signal ends the worker.
            self._pipe.send(FrameKind.WARNING, warning)
        try:
            caller = RemoteCaller(self._importer.request, Variables(*variables))
            outline = caller.outline()
            if outline.imported or outline.libraries or not outline.is_final:
                self._variables.receive(outline, caller)
        except Exception as error:  # noqa: BLE001 (imports and properties run the user's code)
            self._refusals["variables"] = f"a worker cannot repeat the script's changes: {error!r}"

    def _set_up(self, environment: dict[str, str], initializer: bytes | None) -> None:
        os.environ.update(environment)
        failure = None
        try:
            if initializer is not None:
                function, arguments = SCRIPT.loads(initializer)
                function(*arguments)
                SCRIPT.own_all()
        except BaseException as error:  # noqa: BLE001 (the caller receives it)
            failure = failure_of(error)
        self._folder.send_changes(None)
        self._finish_calls()
        self._pipe.send(FrameKind.READY, failure)

    def _run_next(self, batch: Batch) -> bool:
        """Run the next call of a batch and keep its answer. Return False if none is left."""
        with self._lock:
            if not batch.calls:
                return False
            number, index, arguments = batch.calls.popleft()
            self._latest = number
        self._call_begun_at = time.monotonic_ns()
        try:
            function = self._load(*batch.functions[index])
            keywords: dict[str, Any] = {}
            if type(arguments) is bytearray:
                arguments = SpanItems(pickle.loads(arguments))
            if type(arguments) is SpanItems:
                self._span = RunningSpan(number, index, arguments)
                arguments = (function,)
                function = self._span.run
            elif type(arguments) is not tuple:
                arguments, keywords = _load_arguments(arguments)
            try:
                self._interrupter.running = number
                value = function(*arguments, **keywords)
            finally:
                self._interrupter.running = None
                if self._span is not None:
                    number = self._end_span(self._span)
            outcome = Outcome.PLAIN.value
            if not is_plain(value):
                outcome = Outcome.PICKLED.value
                value = pickle_result(self._pipe, number, value)
                self._unsent_bytes += len(value)
        except BaseException as error:  # noqa: BLE001 (it belongs to the call)
            outcome = Outcome.RAISED.value
            value = failure_of(error)
        self._folder.send_changes(number)
        with self._lock:
            took_ns = time.monotonic_ns() - self._call_begun_at
            self._answers.append((number, took_ns, outcome, value))
        return True

    def _end_span(self, span: RunningSpan) -> int:
        """Reduce a span that has returned or raised to its last call, and return that number."""
        with self._lock:
            self._folder.send_changes(span.number)
            self._split_off_waiting(span)
            self._split_off_finished(span, span.finished)
            self._span = None
        return span.number

    def _split_off_waiting(self, span: RunningSpan) -> list[int]:
        """Return the unstarted part of a span to its batch, and list its number if there is one."""
        number, items = span.take_waiting()
        if not items:
            return []
        self._splits.append((span.number, number - span.number))
        self._batches[0].calls.appendleft((number, span.function_index, SpanItems(items)))
        return [number]

    def _split_off_finished(self, span: RunningSpan, count: int) -> None:
        """Answer the finished part of a span, with a list of snapshots or with a single result."""
        number, results = span.take_finished(count)
        if results:
            took_ns = (
                (time.monotonic_ns() - self._call_begun_at) * len(results) // (len(results) + 1)
            )
            self._call_begun_at += took_ns
            data = pickle.dumps(results if len(results) > 1 else restored(results)[0])
            self._unsent_bytes += len(data)
            self._splits.append((number, len(results)))
            self._answers.append((number, took_ns, Outcome.PICKLED.value, data))

    def _load(self, data: bytes, is_reusable: bool) -> Callable[..., Any]:
        if self._refusals:
            raise RuntimeError("; ".join(self._refusals.values()))
        if is_reusable and self._function is not None and self._function[0] == data:
            return self._function[1]
        self._function = None
        function: Callable[..., Any] = SCRIPT.loads(data)
        if is_reusable:
            self._function = (data, function)
        return function

    def _finish_calls(self) -> None:
        """Send what the finished calls have printed, and then their answers."""
        for output in self._outputs:
            output.flush()
        self._send_answers()

    def _send_answers(self) -> None:
        with self._lock:
            if self._splits:
                self._pipe.send(FrameKind.SPLIT, self._splits)
                self._splits = []
            if self._answers:
                for writes in take_writes() if COPIES else ():
                    self._pipe.send(FrameKind.WRITES, writes)
                self._pipe.send(FrameKind.ANSWERS, self._answers)
                self._answers = []
                self._unsent_bytes = 0

    # --- the other threads ----------------------------------------------------------------------

    def read(self) -> None:
        """Handle the caller's frames until the pipe closes."""
        frames = FrameReader(self._pipe.read)
        while (received := frames.next_frame()) is not None:
            self._on_frame(*received)
            del received  # Do not hold a dropped value until the next frame arrives.

    def _on_frame(self, kind: int, payload: bytearray) -> None:
        match kind:
            case FrameKind.BATCH:
                functions, calls, *settings = pickle.loads(payload)
                batch = Batch(functions, deque(calls), *settings)
                self._batches.append(batch)
                self._inbox.put(partial(self._run_batch, batch))
            case FrameKind.SETUP | FrameKind.SETTINGS | FrameKind.FILES:
                tasks: dict[int, Callable[..., None]] = {
                    FrameKind.SETUP: self._set_up,
                    FrameKind.SETTINGS: self._inherit,
                    FrameKind.FILES: self._folder.receive,
                }
                self._inbox.put(partial(tasks[kind], *pickle.loads(payload)))
            case FrameKind.FETCH:
                self._fetching = payload.decode()
            case FrameKind.BLOB:
                VALUES.add(self._fetching, payload)
            case FrameKind.NO_BLOB:
                VALUES.add(self._fetching, payload.decode())
            case FrameKind.DROP:
                VALUES.drop(payload.decode())
            case FrameKind.MODULES:
                self._importer.names = frozenset(pickle.loads(payload))
            case FrameKind.SOURCE:
                self._importer.on_source(*pickle.loads(payload))
            case FrameKind.STOP:
                self._stop(set(pickle.loads(payload)))
            case FrameKind.LOGGING:
                self._forwarder.configure(pickle.loads(payload))

    def _stop(self, numbers: set[int]) -> None:
        """Hand back those of the calls that have not started, and interrupt the running one."""
        with self._lock:
            is_running = (self._span.number if self._span else self._latest) in numbers
            if is_running and self._span is not None:
                numbers.update(self._split_off_waiting(self._span))
            self._send_answers()
            waiting = []
            for batch in self._batches:
                waiting += [call[0] for call in batch.calls if call[0] in numbers]
                batch.calls = deque(call for call in batch.calls if call[0] not in numbers)
            if waiting:
                self._pipe.send(FrameKind.HANDED_BACK, (waiting, 0))
            if is_running:
                self._interrupter.stopped = self._latest
        self._interrupter.interrupt_if_due()

    def watch(self) -> None:
        """Report on the running batch at intervals, for as long as the process lives."""
        while True:
            latest = self._latest
            time.sleep(WATCH_S)
            self._interrupter.interrupt_if_due()
            for output in self._outputs:
                output.forward()
            with self._lock:
                if self._span is not None:
                    self._report_span(self._span)
                self._send_answers()
                self._hand_back_if_overdue()
                if not self._batches and self._latest == latest:
                    self._report_state()

    def _report_span(self, span: RunningSpan) -> None:
        """Answer the finished calls of a span, unless their files must be sent first.

        The running call may have written half a file, so the span then ends after that call.
        """
        finished = span.finished
        if self._folder.is_quiet():
            self._split_off_finished(span, finished)
        else:
            self._split_off_waiting(span)

    def _report_state(self) -> None:
        """Tell the caller whether calls have left state, once for each pause between calls."""
        if self._reported != self._latest:
            self._reported = self._latest
            self._pipe.send(FrameKind.STATE, SCRIPT.has_call_state())

    def _hand_back_if_overdue(self) -> None:
        batches = self._batches.copy()
        now = time.monotonic_ns()
        if not batches or now - (batches[0].begun_at or now) < batches[0].patience_ns:
            return
        if self._span is not None:
            self._split_off_waiting(self._span)
            self._send_answers()
        numbers = []
        for batch in batches:
            if batch.is_movable:
                numbers += [number for number, _, _ in batch.calls]
                batch.calls.clear()
        if numbers:
            self._pipe.send(FrameKind.HANDED_BACK, (numbers, now - self._call_begun_at))


def _load_arguments(pickles: bytes | list[bytes]) -> Any:
    """Return the positional and keyword arguments of a call whose arguments are not a plain tuple.

    Args:
        pickles: Their pickle. If they contain futures, a list of it and the pickled results.
    """
    if isinstance(pickles, bytes):
        return SCRIPT.loads(pickles)
    arguments, results = pickles
    RESULTS[:] = SCRIPT.loads(results)
    try:
        return SCRIPT.loads(arguments)
    finally:
        RESULTS.clear()


def main() -> None:
    """Serve the caller on the socket that is this process's standard input."""
    fork_by_default()
    pipe = Pipe(os.dup(0))
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    log = os.dup(2)  # The job's log, whose end explains a crash.
    private = move_private_folders()
    importer = CallerImporter(pipe)
    folder = WorkerFolder(pipe, Lookups(importer), private)
    folder.install()
    sys.addaudithook(folder.audit)
    outputs = [CapturedOutput(pipe, 1), CapturedOutput(pipe, 2)]
    for output in outputs:
        output.install()
    sys.meta_path.insert(0, importer)
    SCRIPT.install()
    runner = CallRunner(pipe, outputs, importer, folder)
    for task in (runner.read, runner.watch):
        threading.Thread(target=_run_and_exit, args=(task, log), daemon=True).start()
    _run_and_exit(runner.run, log)


def _run_and_exit(task: Callable[[], None], log: int) -> None:
    """Run one of the worker's loops, and end the process when it returns or fails."""
    status = 1
    try:
        task()
        status = 0
    except BaseException:  # noqa: BLE001 (the job's log receives it)
        os.write(log, traceback.format_exc().encode())
    finally:
        os._exit(status)
