"""The futures of an executor, which can be stopped and can be the arguments of other calls."""

import operator
import threading
from collections.abc import Iterable
from concurrent.futures import Future
from contextvars import ContextVar
from typing import Any, Protocol

from meshd.apps.executor.pickling import Named, Pickled, pickled
from meshd.apps.executor.worker.frames import PACKAGE


class CallOwner(Protocol):
    """The executor's session, as its futures see it."""

    def stop(self, numbers: Iterable[int]) -> None:
        """Cancel or interrupt the calls with these numbers."""


_inputs: ContextVar[list[MeshFuture[Any]]] = ContextVar("inputs")
"""The futures that have been found so far, while the arguments of a call are being pickled."""


class MeshFuture[T](Future[T]):
    """The future of a call on the mesh. An interrupt while waiting for it stops the call.

    As an argument of another call, or inside one, it is replaced by its result. That call starts
    when the result is there. It fails with this future's exception, and is cancelled with it.
    """

    _waiters: _Waiters

    def __init__(self, session: CallOwner, number: int) -> None:
        Future.__init__(self)
        self._waiters = waiters = _Waiters()
        waiters.session = session
        waiters.number = number

    def stop(self) -> bool:
        """Cancel the call, or interrupt it if it has been sent. Return False if it was done.

        This does not wait. A running call gets `KeyboardInterrupt`, and its worker is replaced if
        it does not end within a few seconds. The future then raises `CallStopped`.
        """
        was_done = self.done()
        stop_calls([self])
        return not was_done

    def result(self, timeout: float | None = None) -> T:
        try:
            return Future.result(self, timeout)
        except KeyboardInterrupt:
            self.stop()
            raise
        finally:
            del self  # The traceback of the call's exception must not form a cycle with its future.

    def exception(self, timeout: float | None = None) -> BaseException | None:
        try:
            return Future.exception(self, timeout)
        except KeyboardInterrupt:
            self.stop()
            raise

    def __reduce__(self) -> tuple[Any, ...]:
        inputs = _inputs.get(None)
        if inputs is None:
            raise TypeError("a future can be sent only among the arguments of a call")
        inputs.append(self)
        return operator.getitem, (Named(f"{PACKAGE}.inputs:RESULTS"), len(inputs) - 1)


def stop_calls(futures: Iterable[MeshFuture[Any]]) -> None:
    """Stop the calls of these futures, with one request to each of their executors."""
    _stop([future._waiters for future in futures])


def pickle_arguments(args: tuple[Any, ...], kwargs: Any) -> tuple[Pickled, list[MeshFuture[Any]]]:
    """Pickle the arguments of a call, and return them with the futures that occur in them."""
    inputs: list[MeshFuture[Any]] = []
    token = _inputs.set(inputs)
    try:
        return pickled((args, kwargs)), inputs
    finally:
        _inputs.reset(token)


class _Waiters(list[Any]):
    """A future's list of waiters, which also identifies its call.

    `wait` and `as_completed` call no method of a future. They append a waiter to this list and then
    block on the waiter's event, so that event is the only place where their interrupt shows.
    """

    __slots__ = ("number", "session")
    number: int
    session: CallOwner

    def append(self, waiter: Any) -> None:
        # The locks of all the waiter's futures are held, so its event has not been set yet.
        if not isinstance(waiter.event, _StoppingEvent):
            waiter.event = _StoppingEvent()
        waiter.event.calls.append(self)
        super().append(waiter)


class _StoppingEvent(threading.Event):
    """An event that stops calls if the wait for it is interrupted."""

    def __init__(self) -> None:
        super().__init__()
        self.calls: list[_Waiters] = []

    def wait(self, timeout: float | None = None) -> bool:
        try:
            return super().wait(timeout)
        except KeyboardInterrupt:
            _stop(self.calls)
            raise


def _stop(calls: list[_Waiters]) -> None:
    for session in dict.fromkeys(call.session for call in calls):
        session.stop([call.number for call in calls if call.session is session])
