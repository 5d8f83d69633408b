"""Times a daemon's commits and probes its disk, and tells the node when the disk is sick.

`DiskMonitor` decides. The disk is probed only while it is in use, so an idle daemon never wakes.
"""

from collections.abc import Awaitable, Callable

import trio

from meshd.cluster.disk_faults import DISK_FAULTS
from meshd.core import Event, Note
from meshd.core.disk_monitor import LOOK_NS, PROBE_NS, STALLED, DiskMonitor
from meshd.core.ports import StoreBlocked
from protocols.types import SECOND, Instant

_CAUSES = {code: f"{words.symptom}; {words.remedy}" for code, words in DISK_FAULTS.items()}
"""The message for each sickness that no failed commit has described."""


class DiskWatch:
    """Feeds a `DiskMonitor` with what a daemon's disk does, and passes on its verdicts.

    Args:
        post: Queues an event for the node.
        report: Publishes a note of the daemon.
    """

    def __init__(self, post: Callable[[Event], None], report: Callable[[Note], None]) -> None:
        self._post = post
        self._report = report
        self._monitor = DiskMonitor()
        self._refusal: StoreBlocked | None = None
        self._was_used = False
        """Whether the disk has been used since the latest probe began."""
        self._is_probing = False
        self._nursery: trio.Nursery | None = None
        self._wakeup = trio.lowlevel.ParkingLot()
        self._awaited: set[trio.CancelScope] = set()
        """The scopes in which callers of `unless_stalled` wait."""

    @property
    def is_stalled(self) -> bool:
        """Whether a write is overdue at present."""
        return self._monitor.symptom == STALLED

    @property
    def blocked(self) -> StoreBlocked | None:
        """The error that holds up commits at present, or None while the store is writable."""
        return StoreBlocked(STALLED, _CAUSES[STALLED]) if self.is_stalled else self._refusal

    def on_use(self) -> None:
        """Have the disk probed soon, because something has begun to use it."""
        self._was_used = True
        if self._wakeup:
            self._wakeup.unpark()

    async def time_commit(self, commit: Awaitable[None], flush_s: float) -> None:
        """Wait for one attempt at a commit. If that raises `StoreBlocked`, call `on_refused`.

        Args:
            flush_s: The time for which the attempt has waited for blobs.
        """
        self._monitor.on_begun("commit", _now())
        await commit
        self._monitor.on_committed(_now(), round(flush_s * SECOND))
        self._refusal = None
        if self._monitor.code:
            self._review()

    def on_refused(self, error: StoreBlocked) -> None:
        """Record that an attempt at a commit has failed, and will be repeated."""
        self._refusal = error
        self._monitor.on_refused(error.code, _now())
        self._review()

    async def unless_stalled[T](self, work: Callable[[], Awaitable[T]]) -> T:
        """Return the result of some work on the disk, unless the disk hangs before that.

        A thread that waits for a disk cannot be interrupted. The work therefore runs in a task of
        its own, which is cancelled and left behind.

        Raises:
            StoreBlocked: "store-stalled".
        """
        if self._nursery is None:
            return await work()
        results: list[T] = []
        errors: list[Exception] = []
        working = trio.CancelScope()
        has_ended = trio.Event()

        async def perform() -> None:
            try:
                with working:
                    results.append(await work())
            except Exception as error:  # noqa: BLE001 (the caller raises it)
                errors.append(error)
            finally:
                has_ended.set()

        if not self.is_stalled:
            self._nursery.start_soon(perform)
            try:
                await self._wait_unless_stalled(has_ended, shield=False)
            finally:
                if not has_ended.is_set():
                    working.cancel()
                    await self._wait_unless_stalled(has_ended, shield=True)
        if not results:
            raise errors[0] if errors else StoreBlocked(STALLED, _CAUSES[STALLED])
        return results[0]

    async def _wait_unless_stalled(self, event: trio.Event, *, shield: bool) -> None:
        with trio.CancelScope(shield=shield) as scope:
            self._awaited.add(scope)
            self.on_use()
            try:
                await event.wait()
            finally:
                self._awaited.remove(scope)

    def start(
        self,
        nursery: trio.Nursery,
        probe: Callable[[], int] | None,
        is_in_use: Callable[[], bool],
        on_stalled: Callable[[], None],
    ) -> None:
        """Begin to watch the disk, in tasks of `nursery`.

        Args:
            probe: Waits for a small write and returns the free space, or None for no probes.
            is_in_use: Returns whether work that has begun earlier still relies on the disk.
            on_stalled: Is called every `LOOK_NS` for as long as the disk hangs.
        """
        self._nursery = nursery
        nursery.start_soon(self._run, nursery, probe, is_in_use, on_stalled)

    async def _run(
        self,
        nursery: trio.Nursery,
        probe: Callable[[], int] | None,
        is_in_use: Callable[[], bool],
        on_stalled: Callable[[], None],
    ) -> None:
        def needs_probe() -> bool:
            return bool(self._was_used or self._awaited or self._monitor.code or is_in_use())

        while True:
            if not needs_probe() and self._monitor.next_deadline() is None:
                await self._wakeup.park()
            for _ in range(PROBE_NS // LOOK_NS):
                await trio.sleep(LOOK_NS / SECOND)
                self._review()
                if self.is_stalled:
                    on_stalled()
            if probe is not None and needs_probe() and not self._is_probing:
                self._is_probing = True
                nursery.start_soon(self._probe, probe)
            self._was_used = False

    async def _probe(self, probe: Callable[[], int]) -> None:
        self._monitor.on_begun("probe", _now())
        if self._wakeup:
            self._wakeup.unpark()
        free_bytes = await trio.to_thread.run_sync(  # type: ignore[call-arg]
            probe, abandon_on_cancel=True, limiter=trio.CapacityLimiter(1)
        )
        self._monitor.on_probed(free_bytes, _now())
        self._is_probing = False
        self._review()

    def _review(self) -> None:
        """Tell the node and the log if the disk's state has changed, and end hopeless waits."""
        before = self._monitor.code
        change = self._monitor.review(_now())
        for scope in self._awaited if self.is_stalled else ():
            scope.cancel()
        if change is None:
            return
        self._post(change)
        if change.code == before:
            return
        if not change.code:
            self._report(Note("store-writable", {"after": before}))
            return
        blocked = self.blocked
        message = blocked.message if blocked else _CAUSES[change.code]
        self._report(Note(change.code, {"message": message}))


def _now() -> Instant:
    return round(trio.current_time() * SECOND)
