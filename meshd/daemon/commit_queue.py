"""The write-ahead order of a node's effects: rows are committed before what follows them."""

from collections.abc import Awaitable, Callable
from functools import partial

import trio

from meshd.core import (
    Effect,
    Persist,
    RowsRead,
)
from meshd.core.commits import Row, defer_releases, split_commit
from meshd.core.ports import StoreBlocked, StorePort
from meshd.daemon.disk_watch import DiskWatch
from meshd.daemon.node_ports import NodePorts
from meshd.host.adapters.threads import run_in_thread

RETRY_COMMIT_S = 0.5
"""Delay before a commit is retried when the disk is full or the store is locked."""

UNCOMMITTED_BYTES_MAX = 64 << 20
"""Total size of the effects waiting for a commit at which links stop being read.

Neighbours then hear no replies from this node and route around it.
"""

EFFECT_BYTES = 256
"""Overhead counted for each effect that waits for a commit, on top of the size of its row."""


class CommitQueue:
    """Holds back the effects that follow a `Persist`, and writes their rows by group commit.

    Args:
        disk: The watch that is told how long each commit takes, and why one is refused.
        perform_one: Performs an effect that waits for no row.
        on_committed: Is called after each commit, once its deferred effects have been performed.
    """

    def __init__(
        self,
        disk: DiskWatch,
        perform_one: Callable[[Effect], None],
        on_committed: Callable[[], None],
    ) -> None:
        self.begun = 0
        """Number of lists of effects that have been deferred to a commit."""
        self.done = 0
        """Number of those whose rows are on disk."""
        self._disk = disk
        self._perform_one = perform_one
        self._on_committed = on_committed
        self._uncommitted: list[list[Effect]] = []
        self._uncommitted_bytes = 0
        self._to_commit = trio.Event()
        self._is_disk_full = False

    @property
    def is_busy(self) -> bool:
        """Whether any row waits for its commit."""
        return bool(self._uncommitted)

    @property
    def is_full(self) -> bool:
        """Whether the deferred effects have reached `UNCOMMITTED_BYTES_MAX`."""
        return self._uncommitted_bytes >= UNCOMMITTED_BYTES_MAX

    def is_unstored(self, key: str) -> bool:
        """Return whether a write of a row still waits for its commit."""
        held = (each for effects in self._uncommitted for each in effects)
        return any(type(each) is Persist and each.key == key for each in held)

    def perform(self, effects: list[Effect]) -> None:
        """Perform effects in order up to the first `Persist`, and defer the rest to its commit."""
        if self._uncommitted and not self._is_disk_full:
            effects = defer_releases(effects, self._uncommitted[-1])
        for index, effect in enumerate(effects):
            if isinstance(effect, Persist):
                self._uncommitted.append(effects[index:])
                self._uncommitted_bytes += sum(map(_held_bytes, effects[index:]))
                self.begun += 1
                self._to_commit.set()
                return
            self._perform_one(effect)

    async def flush(self, store: StorePort) -> None:
        """Commit all pending rows before `run` has begun. A blocked store raises `StoreBlocked`."""
        while self._uncommitted:
            await self._commit_waiting(store.commit)

    async def run(self, ports: NodePorts) -> None:
        """Run the commit loop, which writes pending rows in order and releases deferred effects."""
        while True:
            await self._to_commit.wait()
            await self._commit_waiting(partial(self._commit_with_retry, ports))

    async def _commit_with_retry(self, ports: NodePorts, rows: list[Row]) -> None:
        """Commit rows, retrying for as long as the disk is full or the store is locked.

        Meanwhile the node keeps handling events, but acknowledges nothing that depends on a row.
        """
        self._disk.on_use()
        while True:
            began_s = trio.current_time()
            try:
                if ports.blobs.has_unflushed:  # a row may refer to an unflushed blob
                    await run_in_thread(ports.blobs.flush)
                flush_s = trio.current_time() - began_s
                return await self._disk.time_commit(ports.store.commit(rows), flush_s)
            except StoreBlocked as error:
                self._is_disk_full = error.code == "disk-full"
                self._disk.on_refused(error)
            await trio.sleep(RETRY_COMMIT_S)

    async def _commit_waiting(self, commit: Callable[[list[Row]], Awaitable[None]]) -> None:
        """Write all pending rows as one group commit, then perform the effects deferred to it."""
        size = self._uncommitted_bytes
        waiting = self._uncommitted.copy()  # `read_rows` needs them until they are on disk.
        self._to_commit = trio.Event()
        await commit([row for effects in waiting for row in split_commit(effects)[0]])
        self._is_disk_full = False
        del self._uncommitted[: len(waiting)]
        self._uncommitted_bytes -= size
        for effects in waiting:  # Releases may have joined them during the commit.
            for effect in effects:
                if type(effect) is not Persist:
                    self._perform_one(effect)
        self.done += len(waiting)
        self._on_committed()

    async def read_rows(self, keys: tuple[str, ...], store: StorePort) -> RowsRead:
        """Read rows from the store, with the writes that wait for their commit applied."""
        written = dict(row for effects in self._uncommitted for row in split_commit(effects)[0])
        read = partial(store.read, keys)
        stored = await (self._disk.unless_stalled(read) if self._uncommitted else read())
        return RowsRead(tuple((key, written.get(key, stored.get(key))) for key in keys))


def _held_bytes(effect: Effect) -> int:
    """Return the size that a deferred effect counts towards `UNCOMMITTED_BYTES_MAX`."""
    return EFFECT_BYTES + (len(effect.value or b"") if isinstance(effect, Persist) else 0)
