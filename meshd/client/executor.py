"""`MeshExecutor`, a `concurrent.futures.Executor` whose workers run on the nodes of a mesh."""

import atexit
import itertools
import os
import pickle
import sys
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Executor
from dataclasses import dataclass, field
from functools import partial
from typing import Any, ClassVar, NamedTuple, NoReturn, cast

from meshd.apps.executor.errors import BrokenMeshExecutor
from meshd.apps.executor.pickling import (
    FunctionCache,
    Need,
    StoredValue,
    duration_key,
    pack_value,
    pickled,
    stored_values,
)
from meshd.apps.executor.worker.frames import is_plain
from meshd.client.connection import CHUNK_BYTES
from meshd.client.dask_shuffle import is_dask_batch, submit_dask_batch
from meshd.client.executor_futures import MeshFuture, pickle_arguments
from meshd.client.executor_map import SPAN_CALLS_MAX, ChunkFunction, MapResults, MapSubmitter
from meshd.client.executor_session import ExecutorSession
from meshd.client.worker_link import PendingCall
from protocols.bounds import BLOB_BYTES_MAX
from protocols.cid import Hasher
from protocols.errors import InputError

STORED_FUNCTION_BYTES = 1 << 20
"""Size from which a pickled function is stored like a value, instead of going with each batch."""


_sessions: weakref.WeakSet[ExecutorSession] = weakref.WeakSet()
"""The sessions to wait for at exit. A session's threads keep it alive until it is closed."""


class _Function(NamedTuple):
    """A function that is ready to be sent."""

    key: Any
    code: tuple[bytes, bool]
    needs: tuple[Need, ...]


@dataclass(frozen=True)
class PoolWorker:
    """One worker process of an executor. Its replacement is a new object with the same index."""

    index: int
    """A number from 0 that no other live worker has. Calls read it in `MESHD_WORKER_INDEX`."""
    node: str
    """The name of the node that runs the worker."""
    node_id: str = field(repr=False)
    """The id of that node."""
    job: str
    """The id of the job whose only shard is this worker."""
    _number: int = field(repr=False)
    _executor: MeshExecutor = field(repr=False)

    def submit[**P, T](
        self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs
    ) -> MeshFuture[T]:
        """Run a call on this worker, after the earlier calls that were submitted to it.

        The call never moves. Its future raises `WorkerLost` if the worker ends first.
        """
        return self._executor._submit(fn, args, kwargs, self._number)


class MeshExecutor(Executor):
    """Runs Python calls on a pool of workers in the mesh. `Mesh.executor` creates one.

    It is thread-safe. Leaving its `with` block waits for all calls and releases the workers. On
    Ctrl-C, the workers are released at once. An executor that is no longer referenced finishes its
    calls and shuts down.
    """

    _open: ClassVar[weakref.WeakValueDictionary[int, MeshExecutor]] = weakref.WeakValueDictionary()
    """The executors of this process that have not been shut down, by `id`, oldest first."""

    def __init__(self, session: ExecutorSession, workers: int) -> None:
        self._session = session
        self._max_workers = workers
        """The upper bound on workers, under the name by which Dask reads it."""
        self._functions = FunctionCache()
        self._numbers = itertools.count(step=SPAN_CALLS_MAX)  # A span takes a range of numbers.
        self._values: weakref.WeakValueDictionary[str, StoredValue] = weakref.WeakValueDictionary()
        self._unused: deque[str] = deque()
        """The CIDs of stored values whose last reference has gone."""
        self._storing = threading.RLock()

    def start(self, request: dict[str, Any]) -> None:
        """Open the executor on its daemon, and wait until its first worker has started.

        If it must wait for a slot while another executor of this process has workers, it returns
        early. In a notebook, the assignment of the new executor is what releases the old one.
        """
        session = self._session
        may_return_early = not request["wait_s"] and any(other.links for other in _sessions)
        session.open(request)
        self._open[id(self)] = self
        _sessions.add(session)
        # The garbage collector may run under any lock, so another thread shuts the session down.
        shut_down = partial(session.shut_down, cancel_futures=False)
        weakref.finalize(self, session.monitor.defer, shut_down).atexit = False
        try:
            session.wait_for_workers(
                lambda: (
                    session.links or session.broken or (may_return_early and session.has_waited)
                ),
                None,
            )
            if session.broken and session.broken.code != "initializer-failed":
                session.check()
        except BaseException:
            self.terminate()
            raise

    @classmethod
    def newest(cls) -> MeshExecutor | None:
        """Return the executor that this process opened last and has not shut down, if any."""
        return next(reversed(list(cls._open.values())), None)

    @property
    def workers(self) -> list[PoolWorker]:
        """The workers that are running now, in the order of their indexes.

        An idle worker keeps its slot for as long as its `PoolWorker` is referenced.
        """
        workers = []
        with self._session.changed:
            for number, link in self._session.links.items():
                started = link.started
                worker = PoolWorker(
                    started.index or 0, started.node_name, started.node, started.job, number, self
                )
                link.handles[id(worker)] = worker
                workers.append(worker)
        return sorted(workers, key=lambda worker: worker.index)

    def wait_for_workers(self, count: int, timeout: float | None = None) -> list[PoolWorker]:
        """Wait until at least `count` workers have run their initializer, and return `workers`.

        Raises:
            ValueError: If `count` is above the executor's upper bound.
            TimeoutError: If there are still too few after `timeout` seconds.
        """
        if count > self._max_workers:
            raise ValueError(f"the executor has at most {self._max_workers} workers, not {count}")
        session = self._session

        def has_enough() -> bool:
            session.check()
            return sum(link.is_ready for link in session.links.values()) >= count

        with session.changed:
            if not session.wait_for_workers(has_enough, timeout):
                message = f"fewer than {count} workers were ready after {timeout:g} s"
                raise TimeoutError(f"{message}; `meshd nodes` shows the free slots")
            return self.workers

    def submit[**P, T](
        self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs
    ) -> MeshFuture[T]:
        """Schedule `fn(*args, **kwargs)` on any worker, and return its future.

        The function and its arguments are pickled before this returns, so later changes to them do
        not affect the call. If they cannot be pickled, the future holds that error. A future
        among the arguments is replaced by its result, for which the call waits.

        Raises:
            RuntimeError: If the executor has been shut down.
            BrokenMeshExecutor: If it can run no more calls.
        """
        if is_dask_batch(fn):
            return cast("MeshFuture[T]", submit_dask_batch(self.submit, fn, args))
        return self._submit(fn, args, kwargs, None)

    def map[T](
        self,
        fn: Callable[..., T],
        *iterables: Iterable[Any],
        timeout: float | None = None,
        chunksize: int = 1,
        buffersize: int | None = None,
    ) -> Iterator[T]:
        """Schedule a call for each item at once, and return an iterator over the results in order.

        The function is pickled once. Closing the iterator cancels the calls that were not sent,
        and an interrupt while it waits stops all of its calls.

        Args:
            fn: The function, which receives one item of each iterable.
            iterables: The arguments. The shortest one ends the map, as in the built-in `map`.
            timeout: Seconds after this call at which waiting for a result raises `TimeoutError`.
            chunksize: Above 1, the number of items that are pickled together and run as one call,
                as in a process pool. Otherwise batches adapt to the duration of the calls.
            buffersize: The number of chunks that may be submitted before their results are read,
                so that the iterables may be endless. Each item is then a call of its own.
        """
        if chunksize < 1:
            raise ValueError("chunksize must be >= 1.")
        if buffersize is not None:
            return super().map(fn, *iterables, timeout=timeout, buffersize=buffersize * chunksize)
        self._check()
        deadline = None if timeout is None else time.monotonic() + timeout
        function = self._prepare(ChunkFunction(fn) if chunksize > 1 else fn, is_shared=True)
        if chunksize > 1:
            function = function._replace(key=(duration_key(fn), chunksize))
        results = MapResults(self._session, is_chunked=chunksize > 1)
        submitter = MapSubmitter(results, partial(self._call, function, kwargs={}, worker=None))
        submitter.submit(zip(*iterables, strict=False), chunksize)
        return results.iterate(deadline)

    def put(self, value: object) -> Any:
        """Store a large value once, and return a `StoredValue` to use in its place in calls.

        The value crosses to each node once, when a call there first needs it. All calls on a worker
        share one copy, so they must not change it, and its NumPy arrays are read-only.

        Raises:
            InputError: "blob-too-large" if the pickled value exceeds 1 GiB.
            MeshError: "store-full" or "disk-full" if the daemon has no room for it.
        """
        self._check()
        pieces, needs, uses = pack_value(value)
        size = sum(map(len, pieces))
        if size > BLOB_BYTES_MAX:
            message = f"the value has {size:,} bytes, and the limit is {BLOB_BYTES_MAX:,}"
            raise InputError("blob-too-large", f"{message}; store it in several parts")
        hasher = Hasher()
        for piece in pieces:
            hasher.update(piece)
        with self._storing:
            stored = self._values.get(hasher.cid())
            if stored is None:
                self._drop_unused()
                path = f"/v1/executors/{self._session.id}/values"
                answer = self._session.client.request("PUT", path, _chunks(pieces))
                if hasher.cid().encode() not in answer:
                    raise InputError("hash-mismatch", "the value changed while it was being stored")
                stored = StoredValue(hasher.cid(), size, self._session.id, needs, uses)
                self._values[stored.cid] = stored
                # The garbage collector may run under any lock, so it only leaves a note.
                weakref.finalize(stored, self._unused.append, stored.cid)
        return stored

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Accept no more calls, and release the workers when the unfinished calls are done.

        Args:
            wait: Whether to return only when that has happened.
            cancel_futures: Whether to cancel the calls that have not been sent to a worker.
        """
        session = self._session
        if os.getpid() != self._session.pid:
            return
        self._open.pop(id(self), None)
        session.shut_down(cancel_futures=cancel_futures)
        if wait and not session.is_own_thread:
            _join(session)

    def __reduce__(self) -> NoReturn:
        raise TypeError("an executor cannot be sent to a call; pass futures as arguments instead")

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if isinstance(error, KeyboardInterrupt):
            self.terminate()
        else:
            self.shutdown()

    def terminate(self) -> None:
        """Cancel or fail every unfinished call, and release the workers without waiting."""
        self.shutdown(wait=False, cancel_futures=True)
        _abort(self._session)

    # --- calls ----------------------------------------------------------------------------------

    def _check(self) -> None:
        if os.getpid() != self._session.pid:
            raise RuntimeError("a forked process cannot use its parent's executor; open a new one")
        self._session.check()
        if self._unused:
            self._drop_unused()

    def _drop_unused(self) -> None:
        with self._storing:
            while self._unused:
                cid = self._unused.popleft()
                if cid not in self._values:
                    self._session.drop(cid)

    def _submit[T](
        self, fn: Callable[..., T], args: tuple[Any, ...], kwargs: Any, worker: int | None
    ) -> MeshFuture[T]:
        self._check()
        try:
            call = self._call(self._prepare(fn, is_shared=False), args, kwargs, worker)
        except Exception as error:  # noqa: BLE001 (pickling runs the user's code)
            return self._failed(error)
        self._session.submit([call])
        return call.future

    def _failed(self, error: Exception) -> MeshFuture[Any]:
        future: MeshFuture[Any] = MeshFuture(self._session, next(self._numbers))
        future.set_exception(error)
        return future

    def _prepare(self, fn: Any, *, is_shared: bool) -> _Function:
        """Pickle a function. With `is_shared`, its calls may share a copy even if it has state."""
        function, is_stateless = self._functions.pickled(fn)
        is_reusable = is_shared or is_stateless
        if len(function.data) >= STORED_FUNCTION_BYTES:
            needs = function.needs
            function = pickled(_LoadedFrom(self.put(function.data)))
            function = function._replace(needs=needs + function.needs)
        return _Function(duration_key(fn), (function.data, is_reusable), function.needs)

    def _call(
        self, function: _Function, args: tuple[Any, ...], kwargs: Any, worker: int | None
    ) -> PendingCall:
        arguments: tuple[Any, ...] | bytes = args
        needs = function.needs
        inputs: Sequence[MeshFuture[Any]] = ()
        size_bytes = 0
        if kwargs or not all(map(is_plain, args)):
            (arguments, more), inputs = pickle_arguments(args, kwargs)
            needs += more
            size_bytes = len(arguments)
        if needs and any(value.executor != self._session.id for value in stored_values(needs)):
            raise ValueError("a stored value belongs to another executor; call put on this one")
        if not function.code[1]:
            size_bytes += len(function.code[0])
        number = next(self._numbers)
        return PendingCall(
            number,
            function.key,
            size_bytes,
            worker,
            is_blocked=bool(inputs),
            code=function.code,
            arguments=arguments,
            inputs=inputs,
            needs=needs,
            future=MeshFuture(self._session, number),
        )


@dataclass(frozen=True)
class _LoadedFrom:
    """An object that is unpickled as the object whose pickle is a stored value."""

    stored: StoredValue

    def __reduce__(self) -> tuple[Any, ...]:
        return pickle.loads, (self.stored,)


def _join(session: ExecutorSession) -> None:
    """Wait until a session that has been shut down is closed. An interrupt aborts it."""
    try:
        with session.changed:
            session.changed.wait_for(lambda: session.is_closed)
    except KeyboardInterrupt:
        session.shut_down(cancel_futures=True)
        _abort(session)
        raise


def _abort(session: ExecutorSession) -> None:
    session.abort(BrokenMeshExecutor("stopped", "the executor was interrupted"))
    _sessions.discard(session)


@atexit.register
def _finish_calls() -> None:
    """Finish all calls before the interpreter exits, as the standard executors do."""
    if isinstance(getattr(sys, "last_value", None), KeyboardInterrupt):
        return
    sessions = [session for session in _sessions if session.pid == os.getpid()]
    for session in sessions:
        session.shut_down(cancel_futures=False)
    for session in sessions:
        _join(session)


def _chunks(pieces: list[memoryview]) -> Iterator[bytes]:
    for piece in pieces:
        for offset in range(0, len(piece), CHUNK_BYTES):
            yield bytes(piece[offset : offset + CHUNK_BYTES])
