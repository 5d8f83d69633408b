"""Performs a node's reads and writes of blobs in a thread, and reports the damage that is found."""

import math
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

import trio

from meshd.core import BlobDamaged, BlobRejected, BlobStored, Event, PackBlob, ReadBlob, UnpackBlob
from meshd.core.ports import BlobPort
from meshd.core.storage import DAMAGED
from meshd.daemon.disk_watch import DiskWatch
from meshd.host.adapters.threads import run_in_thread
from meshd.network.blobs.disk_effects import DiskEffect, perform_disk_effects, split_batch
from protocols.types import Cid

OVERTAKE_POLL_S = 0.05
"""Interval at which reads are taken from the queue while the disk thread hangs in a write."""

QUICK_PACK_BYTES = 1 << 20
"""Size up to which a blob is packed or unpacked in a thread that no large blob holds up."""


class BlobDisk:
    """The queue of a driver's effects on blobs, which one thread performs in batches.

    Packs take much longer than the other effects, so two further threads make and unpack them.

    Args:
        watch: The watch over the same disk.
        enqueue: Adds an event to the node's inbox.
        wait_until_handled: Waits until the node has handled its inbox.
        is_outdated: Returns whether a later event has made an effect pointless.
    """

    def __init__(
        self,
        watch: DiskWatch,
        enqueue: Callable[[Event], None],
        wait_until_handled: Callable[[], Awaitable[None]],
        is_outdated: Callable[[DiskEffect], bool],
    ) -> None:
        self._watch = watch
        self._enqueue = enqueue
        self._wait_until_handled = wait_until_handled
        self._is_outdated = is_outdated
        self._queue: list[DiskEffect] = []
        """The waiting effects. The limits on fetches and on requests from peers bound them."""
        self._wakeup = trio.Event()
        self.damaged: deque[Cid] = deque()
        """The damaged blobs that any thread has found, until `post_damage` is called."""
        self._damaged_in_batch: set[Cid] | None = None
        """The blobs reported as damaged while the disk thread works, or None while it is idle."""
        self._is_overtaking = False
        self._slow_packs = trio.open_memory_channel[DiskEffect](math.inf)
        self._quick_packs = trio.open_memory_channel[DiskEffect](math.inf)

    @property
    def is_busy(self) -> bool:
        """Whether the disk thread is performing a batch."""
        return self._damaged_in_batch is not None

    def add(self, effect: DiskEffect) -> None:
        """Queue an effect."""
        if isinstance(effect, PackBlob | UnpackBlob):
            is_quick = 0 < effect.size <= QUICK_PACK_BYTES
            (self._quick_packs if is_quick else self._slow_packs)[0].send_nowait(effect)
            return
        self._queue.append(effect)
        self._wakeup.set()

    def follow_damage(self, store: BlobPort) -> None:
        """Have the event loop post the damage that any thread finds in a store."""
        store.on_damage = partial(self._on_damage, trio.lowlevel.current_trio_token())

    def _on_damage(self, token: trio.lowlevel.TrioToken, cid: Cid) -> None:
        self.damaged.append(cid)
        with suppress(trio.RunFinishedError):
            token.run_sync_soon(self.post_damage)

    def post_damage(self) -> None:
        """Tell the node of damaged blobs. It must learn of them before any failure they cause."""
        while self.damaged:
            cid = self.damaged.popleft()
            if self._damaged_in_batch is not None:
                self._damaged_in_batch.add(cid)
            self._enqueue(BlobDamaged(cid))

    async def run(self, store: BlobPort) -> None:
        """Perform the queued effects until cancelled."""
        async with trio.open_nursery() as nursery:
            for _, packs in (self._slow_packs, self._quick_packs):
                nursery.start_soon(self._run_packs, packs, store)
            await self._run_batches(store)

    async def _run_packs(
        self, packs: trio.MemoryReceiveChannel[DiskEffect], store: BlobPort
    ) -> None:
        async for effect in packs:
            with store.until_posted():
                work = partial(perform_disk_effects, [effect], store)
                events = await trio.to_thread.run_sync(work, abandon_on_cancel=True)  # type: ignore[call-arg]
                self._post(store, events)

    async def _run_batches(self, store: BlobPort) -> None:
        """Read, write and hash blobs in a thread, one batch at a time."""
        while True:
            await self._wakeup.wait()
            batch, self._queue = split_batch(self._queue)
            effects = [effect for effect in batch if not self._is_outdated(effect)]
            has_rest = bool(self._queue)
            self._wakeup = trio.Event()
            self._damaged_in_batch = set()
            self._watch.on_use()
            with store.sparing_unreported():
                events = await run_in_thread(perform_disk_effects, effects, store)
            self._post(store, events)
            self._damaged_in_batch = None
            if has_rest:  # A disk that outruns the node would put a whole window into the inbox.
                await self._wait_until_handled()
                self._wakeup.set()

    async def read_past_writes(self, store: BlobPort) -> None:
        """Serve stored blobs, such as results, from a second thread while the first one hangs."""
        if self._is_overtaking:
            return
        self._is_overtaking = True
        while self._watch.is_stalled and self.is_busy:
            reads: list[DiskEffect] = [each for each in self._queue if type(each) is ReadBlob]
            self._queue = [each for each in self._queue if type(each) is not ReadBlob]
            while reads:
                batch, reads = split_batch(reads)
                self._post(store, await run_in_thread(perform_disk_effects, batch, store))
                await self._wait_until_handled()
            await trio.sleep(OVERTAKE_POLL_S)
        self._is_overtaking = False

    def _post(self, store: BlobPort, events: list[Event]) -> None:
        """Post a batch's events, but withdraw a `BlobStored` that its damage has overtaken."""
        for event in events:
            self.post_damage()
            damaged = self._damaged_in_batch or ()
            if isinstance(event, BlobStored) and event.cid in damaged:
                is_gone = store.size(event.cid) is None
                self._enqueue(BlobRejected(event.cid, DAMAGED) if is_gone else event)
            else:
                self._enqueue(event)
        self.post_damage()
