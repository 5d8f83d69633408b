"""The driver through which a daemon's handlers and applications reach a simulated node."""

from collections.abc import Awaitable, Callable

import trio

from meshd.core import (
    BlobsHeld,
    BlobStored,
    Effect,
    ElementsReceived,
    Event,
    GpusReleased,
    GrantGpus,
    Note,
    RowsRead,
    SkyVersionsHeld,
    TimerFired,
)
from meshd.core.ports import StoreBlocked
from meshd.daemon.disk_watch import DiskWatch
from meshd.daemon.driver import STORE_TIMEOUT_S, Driver, Observed
from protocols.types import SECOND
from sim.engine.host import Host
from sim.world import World

FIRST_REQUEST = 1 << 40
"""The first id of a handler's requests. Those of the scenario count from 0."""


class HostDriver(Driver):
    """A daemon's `Driver` for one life of a host. The simulator runs the node in its place."""

    def __init__(self, world: World, host: Host) -> None:
        super().__init__(host.running)
        self._world = world
        self._host = host
        self._posted = self._taken = FIRST_REQUEST
        self.disk = _HostDiskWatch(self, host)

    @property
    def store_blocked(self) -> StoreBlocked | None:
        sickness = self._host.disk.sickness
        return sickness.blockage(self._host.name) if sickness else None

    def post(self, event: Event) -> None:
        if self._host.node is not self.node:  # Tasks still clean up after a crash.
            return
        if isinstance(event, BlobsHeld):
            self._host.model_blobs.update(event.cids)
        elif isinstance(event, GpusReleased) and self._host.gpus:
            self._host.gpus.take_back(event.claim)
        self._enqueue(event)
        if isinstance(event, BlobStored):  # A release spares the blobs of injected events.
            self._world.inject(self._host, event)
        else:
            self._world.post(self._host, event)

    def on_event(self, event: Event) -> None:
        """Follow an event that the simulator is about to give to the node."""
        self.handled += 1
        if self._inbox and self._inbox[0] is event:
            self._next()
        if isinstance(event, Observed):
            self._notify(event)
        if self._progress:
            self._progress.unpark_all()

    def on_effect(self, effect: Effect) -> None:
        """Pass on something that the node reports. The simulator itself follows the sky."""
        if isinstance(effect, GrantGpus) and effect.grant and self._host.gpus:
            self._host.gpus.lend(effect.claim, effect.grant)
        if isinstance(effect, ElementsReceived):
            self._notify(effect)
        elif not isinstance(effect, SkyVersionsHeld):
            self._report(effect)

    async def wait_until_resumed(self) -> None:
        while self._host.is_paused:
            # Only an event ends the wait, and an idle node may have none when it resumes.
            self._world.post(self._host, TimerFired())
            await self._progress.park()

    async def wait_for_commits(self) -> None:
        disk = self._host.disk
        if disk.unsynced and not (disk.sickness and disk.sickness.is_slow):
            await trio.sleep(self._world.options.commit_ns / SECOND)
        if disk.unsynced and disk.sickness:
            stored = trio.Event()
            disk.sickness.after_commits(stored.set)
            while not stored.is_set():
                with trio.move_on_after(STORE_TIMEOUT_S):
                    await stored.wait()
                if not stored.is_set():
                    self._check_stored()

    def is_unstored(self, key: str) -> bool:
        return any(key == written for commit in self._host.disk.unsynced for written, _ in commit)

    async def read_rows(self, keys: tuple[str, ...]) -> RowsRead:
        return self._world.rows_at(self._host, keys)

    def report(self, note: Note) -> None:
        self.on_notification(note)
        self._world.recorder.record(note, self._world.now)
        is_takeover = note.code == "model-taken-over"
        self._world.sometimes("a standby took over as a model's controller", is_takeover)
        if note.code == "model-cancelled":
            self._world.sometimes(f"a model was cancelled: {note.fields['reason']}")


class _HostDiskWatch(DiskWatch):
    """Makes a handler's work on a simulated disk wait while that disk hangs."""

    def __init__(self, driver: HostDriver, host: Host) -> None:
        super().__init__(driver.post, driver.report)
        self._host = host

    async def unless_stalled[T](self, work: Callable[[], Awaitable[T]]) -> T:
        sickness = self._host.disk.sickness
        if sickness is not None and sickness.hangs:
            has_answered = trio.Event()
            sickness.write_blob(has_answered.set)
            sickness.when_stalled(has_answered.set)
            await has_answered.wait()
            if sickness.hangs and (blockage := sickness.blockage(self._host.name)):
                raise blockage
        return await work()
