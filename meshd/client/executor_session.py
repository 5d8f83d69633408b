"""The threads and connections behind a `MeshExecutor`, which drive its sans-I/O `Dispatcher`.

One thread reads the daemon's reports about workers, and each worker has a `WorkerLink`. Another
thread runs the `ExecutorMonitor`. One lock guards the dispatcher. Futures are completed outside
that lock, because their callbacks may submit.
"""

import gc
import logging
import os
import pickle
import threading
import time
import weakref
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Future, InvalidStateError
from contextlib import suppress
from functools import cache, partial
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import msgspec

from meshd.apps.executor.dispatch import (
    KILLS_MAX,
    Action,
    Call,
    CloseWorker,
    Dispatcher,
    FailCall,
    SendBatch,
    StopCalls,
)
from meshd.apps.executor.errors import BrokenMeshExecutor, CallStopped, WorkerLost, exception_of
from meshd.apps.executor.inheritance import Inheritance
from meshd.apps.executor.own_modules import OwnModules
from meshd.apps.executor.pickling import Pickled, pickled
from meshd.apps.executor.schema import ExecutorReport
from meshd.apps.executor.script_folder import ScriptFolder
from meshd.apps.executor.worker.frames import (
    INDEX_VARIABLE,
    NODE_VARIABLE,
    FrameKind,
    Outcome,
    frame,
)
from meshd.client.connection import Client
from meshd.client.executor_monitor import ExecutorMonitor
from meshd.client.worker_link import PendingCall, WorkerLink
from protocols.errors import MeshError

FAILED_STARTS_MAX = 3
"""Number of workers in a row that may fail to start before an executor without any gives up."""

HELD_BYTES_MAX = 512 << 20
"""Size of the arguments of unfinished calls above which `submit` waits (backpressure)."""

_NO_FAULT = ("released", "worker-lost", "cancelled", "deadline")
"""The codes of a worker's end that do not suggest that the next worker will fail to start too."""

_log = logging.getLogger("meshd")


class ExecutorSession:
    """One open executor: its workers, and its unfinished calls.

    Args:
        client: The connection to the daemon.
        retries: How often a call is rerun after the loss of a worker, or None for no limit.
        initializer: The pickled initializer and its arguments, or None.
        inheritance: The source of the settings that workers take over.
        calls_max: The number of calls after which a worker is replaced, or None for no limit.
    """

    def __init__(
        self,
        client: Client,
        retries: int | None,
        initializer: Pickled | None,
        inheritance: Inheritance,
        calls_max: int | None = None,
    ) -> None:
        self.id = ""
        self.pid = os.getpid()
        self.client: Client = _UninheritedClient(client)
        self.links: dict[int, WorkerLink] = {}
        self.changed = threading.Condition(threading.RLock())
        """The lock of all state, which is notified when workers change or calls finish."""
        self.broken: BrokenMeshExecutor | None = None
        self.has_waited = False
        """Whether the daemon has reported that it found no slot for some seconds."""
        self.is_shut_down = False
        self.is_closed = False
        """Whether the daemon's reports have ended, and with them all workers."""
        self.dispatcher = Dispatcher(retries, self._may_start, calls_max)
        self.monitor = ExecutorMonitor(self)
        self._waiting_threads = 0
        self._retries = retries
        self._initializer = initializer
        self._inheritance = inheritance
        self._folder = ScriptFolder(inheritance.warn)
        self._first_settings = b""
        """The frame with the settings under which the initializer runs."""
        self._later_settings = b""
        """The frame with the changes up to the first call, when a process pool would fork."""
        self._modules = OwnModules()
        self._names: frozenset[str] = frozenset()
        self._calls: dict[int, PendingCall] = {}
        self._held_bytes = 0
        self._failed_starts = 0
        self._has_had_worker = False
        self._is_released = False
        self._cancels_unsent_calls = False
        self._own_thread = threading.local()

    def open(self, request: dict[str, Any]) -> None:
        """Ask the daemon for workers, and start the thread that follows its reports.

        Raises:
            MeshError: The daemon's reason for refusing the executor.
        """
        self._names = self._modules.names()
        if self._initializer is not None:
            settings = self._inheritance.snapshot(self._modules, is_final=False)
            self._first_settings = frame(FrameKind.SETTINGS, settings)
        self._folder.open()
        rows = self.client.lines_of("/v1/executors", **request)
        opened = next(rows, None)
        if opened is None:
            raise MeshError("daemon-gone", "the daemon stopped before the executor was open")
        self.id = opened["executor"]
        if warning := opened.get("message"):
            _log.warning(warning)
        self._start_thread(partial(self._follow, rows))
        self._start_thread(self.monitor.run)

    def _start_thread(self, task: Callable[[], None]) -> None:
        def run() -> None:
            self._own_thread.is_marked = True
            task()

        threading.Thread(target=run, name="meshd", daemon=True).start()

    @property
    def is_own_thread(self) -> bool:
        """Whether the current thread delivers results, and so must not wait for any."""
        return hasattr(self._own_thread, "is_marked")

    def check(self) -> None:
        """Raise the error that the standard executors raise when they accept no more calls."""
        if self.broken is not None:
            raise _copy_of(self.broken)
        if self.is_shut_down:
            raise RuntimeError("cannot schedule new futures after shutdown")

    def wait_for_workers(self, is_enough: Callable[[], object], timeout: float | None) -> bool:
        """Ask for more workers until a condition holds, and return False if the time runs out."""
        with self.changed:
            self._waiting_threads += 1
            self.monitor.wake()
            try:
                return bool(self.changed.wait_for(is_enough, timeout))
            finally:
                self._waiting_threads -= 1

    def demand(self) -> str:
        """Return the state of the calls, as the daemon takes it. The caller must hold the lock."""
        if self._waiting_threads or self.dispatcher.has_queue:
            return "waiting"
        return "running" if self._calls else "none"

    def submit(self, calls: Sequence[PendingCall]) -> None:
        """Queue calls, after waiting if unfinished calls hold too much memory."""
        names = self._modules.names()
        if not self._later_settings:
            self._inherit(names)
        elif not self._calls:
            self._folder.refresh()
        mark = self._folder.mark()
        with self.changed:
            while self._held_bytes > HELD_BYTES_MAX and not self.is_own_thread:
                self.changed.wait()
            self.check()
            self._names = names
            self.monitor.wake()
            for call in calls:
                call.mark = mark
                if call.is_blocked:
                    self._watch_inputs(call)
                self._calls[call.number] = call
                self._held_bytes += call.size_bytes
            failed = self._perform(self.dispatcher.on_submitted(calls, time.monotonic_ns()))
        self._fail(failed, "it has ended")

    def add_rest(self, span: PendingCall, rest: PendingCall) -> None:
        """Add the part that has been split from a span. The caller must hold the lock."""
        if span.number not in self._calls:  # The executor has been aborted.
            rest.future.cancel()
            return
        self._calls[rest.number] = rest
        if rest.is_started:
            rest.future.set_running_or_notify_cancel()
        elif self._cancels_unsent_calls:
            rest.future.cancel()

    def _inherit(self, names: frozenset[str]) -> None:
        """Send all workers what they would inherit if they were forked now."""
        with self.changed:
            if self._later_settings:
                return
            settings = self._inheritance.snapshot(self._modules, is_final=True)
            self._later_settings = frame(FrameKind.SETTINGS, settings)
            for link in self.links.values():
                link.prepare(names, ())
                link.send(self._later_settings)
            with suppress(OSError):  # The working directory has been deleted.
                self._folder.root = Path.cwd()
            self._folder.refresh(is_forced=True)
        self._inheritance.warn_of_what_stays()

    def stop(self, numbers: Iterable[int]) -> None:
        """Cancel the unfinished ones of these calls, or interrupt them if they have been sent."""
        if os.getpid() != self.pid:
            return
        with self.changed:
            calls = [self._calls[number] for number in numbers if number in self._calls]
        self._cancel(calls)
        with self.changed:
            sent = [call for call in calls if call.is_started and not call.is_stopped]
            failed = self._perform(self.dispatcher.on_stopped(sent))
        self._fail(failed)
        self._release_if_done()

    def drop(self, cid: str) -> None:
        """Free a stored value on the workers and in the daemon."""
        with self.changed:
            for link in self.links.values():
                link.drop(cid)
        with suppress(MeshError):  # The value is released with the executor too.
            self.client.post(f"/v1/executors/{self.id}/values/{cid}/drop")

    def shut_down(self, *, cancel_futures: bool) -> None:
        """Accept no more calls, and release the workers once the unfinished calls are done."""
        with self.changed:
            self.is_shut_down = True
            self._cancels_unsent_calls |= cancel_futures
            calls = list(self._calls.values())
        self._cancel(calls if cancel_futures else [c for c in calls if c.future.cancelled()])
        self._release_if_done()

    def _cancel(self, calls: list[PendingCall]) -> None:
        """Cancel and forget those of the calls that have not been sent."""
        for call in calls:
            call.future.cancel()
        with self.changed:
            for call in calls:
                if call.future.cancelled() and call.number in self._calls:
                    self._may_start(call)

    def abort(self, error: BrokenMeshExecutor) -> None:
        """Fail all unfinished calls, and release the workers at once."""
        with self.changed:
            self.broken = self.broken or error
            calls = list(self._calls.values())
            self._calls.clear()
            self._held_bytes = 0
            self.changed.notify_all()
        for call in calls:
            if call.is_started or call.future.set_running_or_notify_cancel():
                _settle(call, None, _copy_of(error))
        self._release_if_done()

    def _release_if_done(self) -> None:
        with self.changed:
            is_ending = self.is_shut_down or self.broken is not None
            if not is_ending or self._calls or self._is_released:
                return
            self._is_released = True
        with suppress(MeshError):  # A daemon that is gone has no workers to release.
            self.client.post(f"/v1/executors/{self.id}/close")

    # --- futures as arguments -------------------------------------------------------------------

    def _watch_inputs(self, call: PendingCall) -> None:
        """Unblock a call when all of its inputs have results, one has none, or it is cancelled.

        The monitor's thread does that, so a failure passes down a long chain without recursion.
        """
        blocked = [call]  # A future keeps its callbacks, which must not keep the call for ever.
        missing = set(call.inputs)

        def review(future: Future[Any]) -> None:
            has_result = not future.cancelled() and future.exception() is None
            missing.discard(future)
            if blocked and not (has_result and missing):
                missing.clear()
                self._unblock(blocked.pop(), None if has_result else future)

        for future in (*call.inputs, call.future):
            future.add_done_callback(lambda done: self.monitor.defer(partial(review, done)))

    def _unblock(self, call: PendingCall, failed_input: Future[Any] | None) -> None:
        """Queue a call with the results of its inputs, or end it in the way that an input ended."""
        error: BaseException | None = None
        if failed_input is None:
            error = self._add_results(call)
        elif failed_input.cancelled():
            self._cancel([call])
        else:
            error = failed_input.exception()
        call.inputs = ()
        call.mark = call.mark._replace(changes=self._folder.mark().changes)
        with self.changed:
            is_failing = error is not None and self._may_start(call)
            if is_failing:
                self._forget(call)
            self.monitor.wake()
            self._perform(self.dispatcher.on_unblocked(call, time.monotonic_ns()))
        if is_failing:
            _settle(call, None, error)
        self._release_if_done()

    def _add_results(self, call: PendingCall) -> Exception | None:
        """Add the results of a call's inputs to its arguments, or return why that is impossible."""
        try:
            results = pickled([future.result() for future in call.inputs])
        except Exception as error:  # noqa: BLE001 (pickling runs the user's code)
            return error
        with self.changed:
            if call.number in self._calls:
                assert isinstance(call.arguments, bytes)
                call.arguments = [call.arguments, results.data]
                call.needs += results.needs
                call.size_bytes += len(results.data)
                self._held_bytes += len(results.data)
        return None

    # --- the dispatcher's effects ---------------------------------------------------------------

    def _may_start(self, call: Call) -> bool:
        """Mark a call's future as running, or forget the call if it has been cancelled."""
        pending = self._calls.get(call.number)
        if pending is None:
            return False
        if pending.future.set_running_or_notify_cancel():
            return True
        self._forget(pending)
        return False

    def _forget(self, call: PendingCall) -> None:
        del self._calls[call.number]
        self._held_bytes -= call.size_bytes
        if self._held_bytes + call.size_bytes > HELD_BYTES_MAX:
            self.changed.notify_all()

    def _perform(self, actions: list[Action]) -> list[tuple[PendingCall, str]]:
        """Perform effects under the lock, and return the calls to fail outside it, with reasons."""
        failed: list[tuple[PendingCall, str]] = []
        for action in actions:
            match action:
                case SendBatch(worker=worker, calls=calls):
                    needs = [
                        v for call in calls if isinstance(call, PendingCall) for v in call.needs
                    ]
                    link = self.links[worker]
                    link.batches += 1
                    # Calls may change what the initializer has built, which cannot be seen.
                    if calls[0].worker is not None or self._initializer is not None:
                        link.has_state = True
                    link.prepare(self._names, needs)
                    link.send(action)
                case StopCalls(worker=worker, numbers=numbers):
                    self.links[worker].send(frame(FrameKind.STOP, numbers))
                case CloseWorker(worker=worker):
                    self.links.pop(worker).close()
                case FailCall(call=call, reason=reason):
                    if call.number in self._calls and (call.is_started or self._may_start(call)):
                        failed.append((self._calls[call.number], reason))
                        self._forget(self._calls[call.number])
        return failed

    def _fail(self, failed: list[tuple[PendingCall, str]], why: str = "", worker: str = "") -> None:
        for call, reason in failed:
            if reason == "stopped":
                _settle(call, None, CallStopped("the call was stopped"))
                continue
            message = f"{worker or 'the worker'} was lost: {why}"
            if reason == "kills":
                message = f"{KILLS_MAX} workers died while running this call; the last, {message}"
            elif reason == "retries":
                message += f"; the call is not run again, because retries={self._retries}"
            code = "worker-killed" if reason == "kills" else "worker-lost"
            _settle(call, None, WorkerLost(code, message))

    # --- the daemon's reports -------------------------------------------------------------------

    def _follow(self, rows: Iterator[Any]) -> None:
        links: dict[int | None, WorkerLink] = {}
        error = BrokenMeshExecutor("daemon-gone", "the daemon stopped while the executor was open")
        try:
            for row in rows:
                self._on_report(msgspec.convert(row, ExecutorReport), links)
        except MeshError as lost:
            error = BrokenMeshExecutor(lost.code, lost.message)
        finally:
            if not self._is_released:
                self.abort(error)
            for link in links.values():
                link.ending.set_result(ExecutorReport("ended", self.id, code="released"))
            with self.changed:
                self.is_closed = True
                self.changed.notify_all()

    def _on_report(self, report: ExecutorReport, links: dict[int | None, WorkerLink]) -> None:
        match report.event:
            case "started":
                links[report.worker] = link = WorkerLink(
                    report, self._modules, self._inheritance, self._folder
                )
                self._add(link)
            case "retiring":
                self._on_retiring(report, links[report.worker])
            case "ended" if report.worker in links:
                links.pop(report.worker).ending.set_result(report)
            case "ended":
                self._on_failed_start(report)
            case "waiting" if INDEX_VARIABLE in os.environ and not self._has_had_worker:
                reason = "the calls that wait for it may hold all slots"
                self.abort(_nesting_error(f"{reason} ({report.message})"))
            case "waiting":
                gc.collect()  # An executor that only a reference cycle keeps may hold the slots.
                _log.warning("the executor is waiting for a worker: %s", report.message)
                with self.changed:
                    self.has_waited = True
                    self.changed.notify_all()
            case "failed":
                self.abort(BrokenMeshExecutor(report.code, report.message))

    def _add(self, link: WorkerLink) -> None:
        started = link.started
        environment = {INDEX_VARIABLE: str(started.index), NODE_VARIABLE: started.node_name}
        initializer = self._initializer
        with self.changed:
            link.prepare(self._names, ())
            link.send(self._first_settings)
            link.send(self._folder.opened)
            link.send(frame(FrameKind.SETUP, (environment, initializer and initializer.data)))
            link.send(self._later_settings)
            self.links[link.number] = link
            self._has_had_worker = True
            self.dispatcher.on_started(link.number)
            self.changed.notify_all()
        self._start_thread(partial(self._serve, link))

    def _on_retiring(self, report: ExecutorReport, link: WorkerLink) -> None:
        with self.changed:
            # A worker may have had a call since it was reported as idle.
            if report.code != "idle" or self.monitor.is_spare(link):
                self._perform(self.dispatcher.on_retiring(link.number, time.monotonic_ns()))
        if report.code == "wall-limit" and not link.is_ready:
            why = "it was not ready after half of its time limit, so raise wall_s"
            self._on_failed_start(msgspec.structs.replace(report, message=why))

    def _on_failed_start(self, report: ExecutorReport) -> None:
        """Give up if workers keep dying before they are ready, and none is working."""
        if report.code in _NO_FAULT:
            return
        where = f" on {report.node_name}" if report.node_name else ""
        message = f"a worker could not start{where}: {report.message} [{report.code}]"
        with self.changed:
            self._failed_starts += 1
            is_working = any(link.is_ready for link in self.links.values())
            is_hopeless = self._failed_starts >= FAILED_STARTS_MAX and not is_working
        if is_hopeless:
            self.abort(BrokenMeshExecutor("worker-start-failed", message))
        elif is_working:
            _log.warning(message)

    # --- the workers' messages ------------------------------------------------------------------

    def _serve(self, link: WorkerLink) -> None:
        """Read a worker's messages until its pipe ends, then retry or fail its calls."""
        try:
            link.run(self.client, self._on_message)
        finally:
            link.close()
            link.files.discard()
            ended = link.ending.result()
            with self.changed:
                self.links.pop(link.number, None)
                now = time.monotonic_ns()
                has_crashed = ended.crashed and not link.is_killed
                lost = self.dispatcher.on_lost(link.number, now, has_crashed=has_crashed)
                failed = self._perform(lost)
                self.changed.notify_all()
            name = f"worker {link.started.index} on {link.started.node_name}"
            why = "it was killed to stop another call" if link.is_killed else ended.message
            self._fail(failed, why, name)
            if not link.is_ready:
                self._on_failed_start(ended)
            self._release_if_done()

    def _on_message(self, link: WorkerLink, kind: int, message: Any) -> None:
        now = time.monotonic_ns()
        if kind == FrameKind.ANSWERS:
            if link.files.has_news:
                message = [self._with_files(link, *answer) for answer in message]
            if link.lost_writes:
                failure = _raised(RuntimeError(link.lost_writes))
                message = [
                    (*x[:2], *(x[2:] if x[2] == Outcome.RAISED else failure)) for x in message
                ]
                link.lost_writes = ""
            self._on_answers(link, message, now)
        elif kind == FrameKind.SPLIT:
            with self.changed:
                self._perform(self.dispatcher.on_split(link.number, message))
        elif kind == FrameKind.HANDED_BACK:
            numbers, took_ns = message
            with self.changed:
                actions = self.dispatcher.on_handed_back(link.number, numbers, took_ns, now)
                failed = self._perform(actions)
            self._fail(failed)
        elif message is not None:
            node = link.started.node_name
            text = f"the initializer failed on {node}: {message[1]}"
            error = BrokenMeshExecutor("initializer-failed", text)
            error.__cause__ = exception_of(message, node)
            self.abort(error)
        elif lost := self._folder.commit(link.files, None, self._folder.opened):
            text = f"the initializer failed on {link.started.node_name}: {lost}"
            self.abort(BrokenMeshExecutor("initializer-failed", text))
        else:
            with self.changed:
                link.is_ready = True
                if link.number in self.links:
                    self._failed_starts = 0
                    self._perform(self.dispatcher.on_ready(link.number, now))
                self.changed.notify_all()
        if self.is_shut_down:
            self._release_if_done()

    def _with_files(self, link: WorkerLink, number: int, took_ns: int, *outcome: Any) -> Any:
        """Commit the files of a call, and return its answer, which fails if a file is lost."""
        call = self._calls.get(number)
        error = None if call is None else self._folder.commit(link.files, number, call.mark)
        if error is not None and outcome[0] == Outcome.RAISED:
            self._inheritance.warn(str(error))
        elif error is not None:
            outcome = _raised(error)
        return number, took_ns, *outcome

    def _on_answers(self, link: WorkerLink, answers: list[Any], now: int) -> None:
        with self.changed:
            times = [(number, took_ns) for number, took_ns, _, _ in answers]
            self._perform(self.dispatcher.on_answered(link.number, times, now))
            calls = [self._calls.get(number) for number, _ in times]
        for call, (number, _, outcome, value) in zip(calls, answers, strict=True):
            parts = link.parts.pop(number, None)
            if call is None:
                continue
            if call.is_stopped:
                self._fail([(call, "stopped")])
            elif outcome == Outcome.PLAIN:
                _settle(call, value, None)
            else:
                _settle(call, *_unpickled(outcome, value, parts, link.started.node_name))
        with self.changed:  # Forget them only now, so that a shutdown waits for their results.
            for call in calls:
                if call is not None and call.number in self._calls:
                    self._forget(call)


def check_daemon_in_call(client: Client) -> None:
    """Raise "nested-executor" if this process is a worker and cannot reach the client's daemon."""
    try:
        if INDEX_VARIABLE in os.environ:
            client.get("/v1/status")
    except MeshError as error:
        raise _nesting_error("its worker has no access to a daemon") from error


def _nesting_error(reason: str) -> BrokenMeshExecutor:
    advice = "submit the inner calls from the main program, and pass their futures as arguments"
    message = f"an executor cannot be opened inside a call, because {reason}; {advice}"
    return BrokenMeshExecutor("nested-executor", message)


def _raised(error: BaseException) -> tuple[Any, ...]:
    """Return the outcome and the value with which a call fails although it has returned."""
    return Outcome.RAISED, (pickle.dumps(error), str(error), "The call had returned.")


def _unpickled(
    outcome: int, value: Any, parts: bytearray | None, node: str
) -> tuple[Any, BaseException | None]:
    """Return the result of a call, or the exception that it or the loading of its result raised."""
    if outcome == Outcome.RAISED:
        return None, exception_of(value, node)
    if parts is not None:
        parts += value
    try:
        return pickle.loads(parts or value), None
    except BaseException as error:  # noqa: BLE001 (unpickling runs the user's code)
        error.add_note(f"The call returned on node {node}, but its result cannot be loaded here.")
        return None, error


def _settle(call: PendingCall, result: Any, error: BaseException | None) -> None:
    try:
        if error is None:
            call.future.set_result(result)
        else:
            call.future.set_exception(error)
    except InvalidStateError:  # The executor was aborted meanwhile.
        return


def _copy_of(error: BrokenMeshExecutor) -> BrokenMeshExecutor:
    """Return a fresh exception, so that the tracebacks of different calls do not accumulate."""
    copy = BrokenMeshExecutor(error.code, error.message)
    copy.__cause__ = error.__cause__
    return copy


class _UninheritedClient(Client):
    """A client whose connections are closed in forked children.

    The daemon notices the caller's death by its connections closing, which a child that outlives
    the caller would otherwise prevent.
    """

    def __init__(self, client: Client) -> None:
        vars(self).update(vars(client))

    def _connection(self, answer_s: float | None) -> tuple[HTTPConnection, dict[str, str]]:
        connection, headers = super()._connection(answer_s)
        _connections().add(connection)
        return connection, headers


@cache
def _connections() -> weakref.WeakSet[HTTPConnection]:
    """Return the set of connections that a forked child replaces with the null device."""
    connections: weakref.WeakSet[HTTPConnection] = weakref.WeakSet()

    def disconnect() -> None:
        null = os.open(os.devnull, os.O_RDWR)
        for connection in list(connections):
            if connection.sock is not None and connection.sock.fileno() >= 0:
                os.dup2(null, connection.sock.fileno(), inheritable=False)
        os.close(null)

    os.register_at_fork(after_in_child=disconnect)
    return connections
