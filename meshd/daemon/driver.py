"""The trio loop that carries one node: events in, effects out, commits in order.

A node is pure: it never waits. `Driver` does, and other tasks wait on it: for a notification
(`subscribe`), for a command's effects (`submit`), or for what a view will show (`wait_until`).
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Protocol, TypeAlias, get_args

import trio

from meshd.blobs.disk_effects import DISK_EFFECTS, DiskEffect, perform_disk_effects
from meshd.core import (
    BlobFailed,
    BlobStored,
    CloseLink,
    Effect,
    ElementsReceived,
    Event,
    FrameReceived,
    LetterArrived,
    LetterKept,
    LetterSettled,
    LinkDown,
    LinkUp,
    Note,
    OpenLink,
    PayloadArrived,
    PayloadLost,
    PayloadOffered,
    Persist,
    PlanLoaded,
    ReportJob,
    RunShard,
    SendFrame,
    ShardFinished,
    Started,
    StopShard,
    StoreChanged,
    TimerFired,
)
from meshd.core.commits import Row, split_commit
from meshd.core.ports import BlobPort, ClockPort, ExecutorPort, LinkPort, StoreBlocked, StorePort
from meshd.node import Node
from protocols.errors import MeshError
from protocols.features import STREAM_PORT
from protocols.types import Instant

if TYPE_CHECKING:
    from trio_typing import TaskStatus

EVENTS_A_TURN = 64
"""After so many events the loop lets others run."""

INBOX_FRAMES_MAX = 4_096
INBOX_BYTES_MAX = 2 << 20
"""Frames that may wait: beyond it no link is read (`Driver.wait_for_capacity`), so that its sender,
in the end, has to wait too. Other events come at their own slow pace.
"""

RETRY_COMMIT_S = 0.5
STORE_PATIENCE_S = 15.0
"""How long a request waits for a store that is blocked."""

UNCOMMITTED_BYTES_MAX = 64 << 20
EFFECT_BYTES = 256
"""What may wait for the store, each effect with this much beside its row. Beyond it no link is
read: neighbours find this node silent, and route around it.
"""

NOTIFICATIONS_MAX = 1_024
"""That wait for one reader."""

Reported: TypeAlias = (
    ReportJob
    | Note
    | PayloadArrived
    | PayloadLost
    | LetterKept
    | LetterSettled
    | LetterArrived
    | ElementsReceived
    | BlobFailed
)
"""Effects that are for people and programs outside."""

Observed: TypeAlias = LinkUp | LinkDown | PlanLoaded | BlobStored
"""Events that they see too."""

WorkStep: TypeAlias = ReportJob | RunShard | StopShard | ShardFinished

Notification: TypeAlias = Reported | Observed
_REPORTED = get_args(Reported)
_OBSERVED = get_args(Observed)


@dataclass(frozen=True, slots=True)
class NodePorts:
    """Everything a node needs of the outside."""

    clock: ClockPort
    links: LinkPort
    store: StorePort
    blobs: BlobPort
    executor: ExecutorPort
    on_elements: Callable[[ElementsReceived], None] = lambda received: None
    """Called with orbital elements that gossip has brought."""
    on_work: Callable[[WorkStep], None] = lambda step: None


class EventRecorder(Protocol):
    """Sees a node's events and effects, in order: a `meshd.recording.Journal`, or a trace."""

    def begin(self, event: Event, now: Instant) -> None: ...
    def end(self, effects: list[Effect]) -> None: ...


class Driver:
    """Feeds events to a node one at a time and performs what it asks, in order.

    `post` may be called by anything that runs on the same trio loop, also before `run`. Effects
    behind a `Persist` wait for its commit, while other events go on. A `journal` records them.
    """

    ports: NodePorts
    """Those of `run`."""

    def __init__(self, node: Node, journal: EventRecorder | None = None) -> None:
        self.node = node
        self.journal = journal
        self.on_notification: Callable[[Notification], None] = lambda notification: None
        """Gets every one at once, unlike a subscription."""
        self.on_stream: Callable[[PayloadArrived | PayloadLost], None] = lambda payload: None
        """Gets what concerns STREAM_PORT, which is too much to be a notification."""
        self.handled = 0
        """Events handled since the start."""
        self.inbox_full = 0
        """How often links had to wait for room."""
        self._inbox: deque[Event] = deque()
        self._posted = self._taken = 0
        """Events that were posted, and how many of them have been handled."""
        self._inbox_frames = self._inbox_bytes = 0
        self._room = trio.lowlevel.ParkingLot()
        self._wakeup = trio.Event()
        self._still = False
        self._subscriptions: dict[str | None, dict[Subscription, None]] = {}
        """By topic."""
        self.store_blocked: StoreBlocked | None = None
        """Why commits wait."""
        self._uncommitted_bytes = 0
        self._progress = trio.lowlevel.ParkingLot()
        """Tasks that look again once events have been handled, or rows committed."""
        self._uncommitted: list[list[Effect]] = []
        self._commits_begun = self._commits_done = 0
        self._to_commit = trio.Event()
        self._for_disk: list[DiskEffect] = []
        """What waits for the blobs' disk: no more than fetches and askers may have under way."""
        self._disk_news = trio.Event()

    def post(self, event: Event) -> None:
        """Give the node an event; it is handled soon, in the order of posting."""
        self._posted += 1
        if isinstance(event, FrameReceived):
            self._inbox_frames += 1
            self._inbox_bytes += len(event.frame)
        self._inbox.append(event)
        self._wakeup.set()

    def report(self, note: Note) -> None:
        """Show subscribers something that happened around the node, not in it."""
        self._notify(note)

    async def submit(self, event: Event) -> None:
        """Give the node an event; return once it is handled and what it changed is on disk.

        Raises MeshError "not-stored" if the store stays blocked.
        """
        self.post(event)
        number = self._posted
        await self.wait_until(lambda: self._taken >= number)
        commits = self._commits_begun
        while not await self.wait_until(lambda: self._commits_done >= commits, STORE_PATIENCE_S):
            if self.store_blocked is not None:
                waits = (
                    "The request waits in memory, and is carried out unless the daemon stops first"
                )
                raise MeshError("not-stored", f"{self.store_blocked.message}. {waits}")

    async def wait_until(self, holds: Callable[[], bool], within_s: float = math.inf) -> bool:
        """Wait until a view of the node shows something, at most so long; whether it does."""
        with trio.move_on_after(within_s):
            while not holds():
                await self._progress.park()
        return holds()

    async def wait_for_capacity(self) -> None:
        """Return once the inbox has room for a frame; a link asks before it posts one."""
        while self._is_full():
            self.inbox_full += 1
            await self._room.park()

    def _is_full(self) -> bool:
        return (
            self._inbox_frames >= INBOX_FRAMES_MAX
            or self._inbox_bytes >= INBOX_BYTES_MAX
            or self._uncommitted_bytes >= UNCOMMITTED_BYTES_MAX
        )

    def _announce_room(self) -> None:
        if self._room and not self._is_full():
            self._room.unpark_all()

    @contextmanager
    def subscribe(
        self, wanted: Callable[[Notification], bool], topic: str | None = None
    ) -> Iterator[Subscription]:
        """The notifications that are wanted, from now on; a slow reader loses some.

        With a `topic` (a port, a letter or a job) it costs nothing while others are reported.
        """
        subscription = Subscription(wanted)
        others = self._subscriptions.setdefault(topic, {})
        others[subscription] = None
        try:
            yield subscription
        finally:
            del others[subscription]
            if not others:
                del self._subscriptions[topic]

    async def run(
        self,
        ports: NodePorts,
        addresses: tuple[str, ...] = (),
        *,
        task_status: TaskStatus[None] = trio.TASK_STATUS_IGNORED,
    ) -> None:
        """Start the node from its store and carry it until cancelled.

        Raises MeshError("store-failed") when a commit fails: what was not acknowledged is then
        unknown, and only a restart from the disk can tell. A blocked store ends only the start.
        """
        self.ports = ports
        async with trio.open_nursery() as nursery:
            self._take(Started(ports.store.load(), ports.blobs.cids(), addresses))
            while self._uncommitted:  # the numbers reserved for this life, before any is used
                await self._commit_waiting(ports.store.commit)
            nursery.start_soon(self._commit)
            nursery.start_soon(self._use_disk)
            task_status.started()
            while True:
                self._turn()
                self._progress.unpark_all()
                await self._rest()

    def set_paused(self, *, still: bool) -> None:
        """Take no event from now on, as a process that is stopped; or go on with all that came."""
        self._still = still
        self._wakeup.set()

    def _turn(self) -> None:
        """Handle what is due, a bounded number of events at a time."""
        if self._still:
            return
        due = self.node.next_deadline()
        if due is not None and due <= self.ports.clock.now():
            self._take(TimerFired())  # timers first: a full inbox must not starve them
        for _ in range(EVENTS_A_TURN):
            deadline = self.node.next_deadline() if not self._inbox else None
            if self._inbox:
                self._take(self._next())
            elif deadline is not None and deadline <= self.ports.clock.now():
                self._take(TimerFired())
            else:
                return

    def _next(self) -> Event:
        event = self._inbox.popleft()
        self._taken += 1
        if isinstance(event, FrameReceived):
            self._inbox_frames -= 1
            self._inbox_bytes -= len(event.frame)
            self._announce_room()
        return event

    async def _rest(self) -> None:
        """Sleep until an event comes or the node's deadline."""
        if self._inbox and not self._still:
            return await trio.lowlevel.checkpoint()
        self._wakeup = trio.Event()
        deadline = self.node.next_deadline()
        if deadline is None or self._still:
            await self._wakeup.wait()
            return
        with trio.move_on_after(self.ports.clock.real_seconds_until(deadline)):
            await self._wakeup.wait()

    def _take(self, event: Event) -> None:
        self.handled += 1
        if isinstance(event, _OBSERVED):
            self._notify(event)
        elif isinstance(event, ShardFinished):
            self.ports.on_work(event)
        now = self.ports.clock.now()
        if self.journal is not None:
            self.journal.begin(event, now)
        effects = self.node.handle(event, now)
        if self.journal is not None:
            self.journal.end(effects)
        self._perform(effects)

    # --- effects --------------------------------------------------------------------------------

    def _perform(self, effects: list[Effect]) -> None:
        """Perform effects in order, up to the first Persist; the rest follows its commit."""
        for index, effect in enumerate(effects):
            if isinstance(effect, Persist):
                self._uncommitted.append(effects[index:])
                self._uncommitted_bytes += sum(map(_held_bytes, effects[index:]))
                self._commits_begun += 1
                self._to_commit.set()
                return
            self._carry_out(effect)

    async def _commit(self) -> None:
        """Commit what waits, in the order in which it came, and perform what stands behind it."""
        while True:
            await self._to_commit.wait()
            await self._commit_waiting(self._commit_patiently)

    async def _commit_patiently(self, rows: list[Row]) -> None:
        """A full disk and a lock pass. Until then the node goes on, and acknowledges no row."""
        while True:
            try:
                if self.ports.blobs.has_unflushed:  # a row may promise one of them
                    await trio.to_thread.run_sync(self.ports.blobs.flush)
                await self.ports.store.commit(rows)
                break
            except StoreBlocked as error:
                self._on_store_changed(error)
            await trio.sleep(RETRY_COMMIT_S)
        self._on_store_changed(None)

    def _on_store_changed(self, blocked: StoreBlocked | None) -> None:
        before = self.store_blocked
        self.store_blocked = blocked
        if blocked is not None and (before is None or before.code != blocked.code):
            self.post(StoreChanged(blocked.code))
            self.report(Note(blocked.code, {"message": blocked.message}))
        elif blocked is None and before is not None:
            self.post(StoreChanged(""))
            self.report(Note("store-writable", {"after": before.code}))

    async def _commit_waiting(self, commit: Callable[[list[Row]], Awaitable[None]]) -> None:
        size = self._uncommitted_bytes
        waiting = self._uncommitted
        self._uncommitted = []
        self._to_commit = trio.Event()
        commits = [split_commit(effects) for effects in waiting]
        await commit([row for rows, _ in commits for row in rows])
        self._uncommitted_bytes -= size
        self._announce_room()
        for _, behind in commits:
            self._perform(behind)
        self._commits_done += len(waiting)
        self._progress.unpark_all()

    async def _use_disk(self) -> None:
        """Read, write and hash blobs in a thread, as much at a time as has gathered meanwhile."""
        while True:
            await self._disk_news.wait()
            effects = self._for_disk
            self._for_disk = []
            self._disk_news = trio.Event()
            for event in await trio.to_thread.run_sync(
                perform_disk_effects, effects, self.ports.blobs
            ):
                self.post(event)

    def _carry_out(self, effect: Effect) -> None:
        ports = self.ports
        match effect:
            case SendFrame(link=link, frame=frame, priority=priority):
                ports.links.send(link, frame, priority)
            case OpenLink(node=node, addresses=addresses):
                ports.links.open(node, addresses)
            case CloseLink(link=link, code=code):
                ports.links.close(link, code)
            case RunShard():
                ports.executor.run(effect)
                ports.on_work(effect)
            case StopShard(run=run):
                ports.executor.stop(run)
                ports.on_work(effect)
            case ReportJob():
                ports.on_work(effect)
                self._notify(effect)
            case for_disk if isinstance(for_disk, DISK_EFFECTS):
                self._for_disk.append(for_disk)
                self._disk_news.set()
            case PayloadOffered():
                self.post(effect)
            case PayloadArrived() | PayloadLost() if effect.port == STREAM_PORT:
                self.on_stream(effect)
            case ElementsReceived():
                ports.on_elements(effect)
                self._notify(effect)
            case report if isinstance(report, _REPORTED):
                self._notify(report)
            case _:
                raise AssertionError(f"no driver carries out {effect!r}")

    def _notify(self, notification: Notification) -> None:
        self.on_notification(notification)
        for topic in (None, _topic_of(notification)):
            for subscription in self._subscriptions.get(topic, ()):
                subscription.offer(notification)


def _topic_of(notification: Notification) -> str:
    match notification:
        case LetterArrived():
            return notification.port
        case LetterKept() | LetterSettled():
            return notification.letter
        case ReportJob():
            return notification.job
        case _:
            return ""


def _held_bytes(effect: Effect) -> int:
    return EFFECT_BYTES + (len(effect.value or b"") if isinstance(effect, Persist) else 0)


class Subscription:
    """The notifications for one reader. Bounded: `missed` counts what it was too slow for."""

    def __init__(self, wanted: Callable[[Notification], bool]) -> None:
        self._wanted = wanted
        self._send, self._receive = trio.open_memory_channel[Notification](NOTIFICATIONS_MAX)
        self.missed = 0

    def offer(self, notification: Notification) -> None:
        if not self._wanted(notification):
            return
        try:
            self._send.send_nowait(notification)
        except trio.WouldBlock:
            self.missed += 1

    async def next(self) -> Notification:
        return await self._receive.receive()

    def drain(self) -> Iterator[Notification]:
        """What has come and was not taken yet."""
        with suppress(trio.WouldBlock):
            while True:
                yield self._receive.receive_nowait()
