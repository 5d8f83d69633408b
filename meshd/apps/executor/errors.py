"""The exceptions that an executor's futures raise, besides those of the calls themselves."""

import pickle
from concurrent.futures import CancelledError
from concurrent.futures.process import BrokenProcessPool
from contextlib import suppress
from typing import Any

from protocols.errors import MeshError


class WorkerLost(MeshError, BrokenProcessPool):
    """A call's worker was lost, and the call is not run again.

    The code is "worker-lost" if the call was bound to that worker or had no retries left. It is
    "worker-killed" if three workers died while running the call. It is a `BrokenProcessPool`, as
    in a process pool whose worker has died, but the executor goes on running other calls.
    """

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.code, self.message)


class BrokenMeshExecutor(MeshError, BrokenProcessPool):
    """The executor cannot run any more calls, for example because its initializer has failed."""

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.code, self.message)


class CallStopped(CancelledError):
    """A call was stopped after it had been sent to a worker, so it may have had effects."""


class RemoteTraceback(Exception):
    """The `__cause__` of an exception that a call raised: its traceback and its node."""

    def __init__(self, node: str, text: str) -> None:
        super().__init__(node, text)
        self.node = node
        """The name of the node."""
        self.text = text
        """The traceback, as Python would have printed it on the worker."""

    def __str__(self) -> str:
        return f"on node {self.node}\n{self.text.rstrip()}"


class RemoteError(Exception):
    """The substitute for an exception of a call that cannot be pickled, or be unpickled here."""


def exception_of(failure: tuple[bytes | None, str, str], node: str) -> BaseException:
    """Rebuild the exception that a worker reported, with its remote traceback as its cause."""
    data, summary, text = failure
    error: BaseException = RemoteError(summary)
    with suppress(Exception):  # Unpickling runs the user's code, which can raise anything.
        if data is not None and isinstance(loaded := pickle.loads(data), BaseException):
            error = loaded
    remote = RemoteTraceback(node, text)
    remote.__cause__ = error.__cause__  # The call's own cause stays in the chain.
    # The base class's setter also works for exceptions that are frozen dataclasses.
    BaseException.__setattr__(error, "__cause__", remote)
    return error
