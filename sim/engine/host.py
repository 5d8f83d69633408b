"""`Host`: the machine under a simulated node. It outlives the node, with its disk and blobs.

Above it stand its parts: a clock that may be wrong, the events that wait for a node that stands
still, the rows on disk with the commits on their way to them, and the blobs.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from typing import TypeAlias

from meshd.core import Event, FrameReceived, TimerFired
from meshd.membership.membership import PRESENCE_TTL_NS
from meshd.node import Node, NodeConfig
from protocols.cid import cid_of
from protocols.errors import MeshError
from protocols.forward import Authenticator
from protocols.record import Body, Presence, Record, Signer, Statement, sign
from protocols.types import Cid, Duration, Instant, LinkId, NodeId
from sim.engine.medium import Link

MILLION = 1_000_000


@dataclass(slots=True)
class SkewedClock:
    """A clock that is off by `offset_ns` at `since`, and drifts by `drift_ppm` from then on."""

    since: Instant
    offset_ns: Duration = 0
    drift_ppm: int = 0
    last_reading: Instant = 0
    """It never shows an earlier time."""

    def read(self, now: Instant) -> Instant:
        """The time that the node reads at a true instant."""
        shown = now + self.offset_ns + (now - self.since) * self.drift_ppm // MILLION
        self.last_reading = max(self.last_reading, shown)
        return self.last_reading

    def true_time_of(self, shown: Instant) -> Instant:
        """A true instant at which this clock shows no less: when to wake a node."""
        rate = MILLION + self.drift_ppm
        passed = shown - self.offset_ns - self.since
        return self.since + -(-passed * MILLION // rate)


@dataclass(slots=True)
class EventBacklog:
    """Events that wait for a node. `lag_ns`: how late it takes each; None while it stands still."""

    lag_ns: Duration | None = None
    waiting: deque[Event] = field(default_factory=deque)
    longest: int = 0

    def add(self, event: Event) -> None:
        self.waiting.append(event)
        self.longest = max(self.longest, len(self.waiting))

    def timers_first(self) -> None:
        """As in the daemon's loop, where a full inbox must not starve them."""
        woken = [event for event in self.waiting if isinstance(event, TimerFired)]
        others = [event for event in self.waiting if not isinstance(event, TimerFired)]
        self.waiting = deque([*woken, *others])

    def drop_frames_of(self, link: LinkId) -> None:
        """Frames of a link that the node has closed are not delivered."""
        kept = [e for e in self.waiting if not (isinstance(e, FrameReceived) and e.link == link)]
        self.waiting = deque(kept)


Commit: TypeAlias = list[tuple[str, bytes | None]]


@dataclass(slots=True)
class Disk:
    """Rows, and the commits on their way to them. A commit is whole or not at all, as in SQLite."""

    rows: dict[str, bytes] = field(default_factory=dict)
    unsynced: deque[Commit] = field(default_factory=deque)
    startup_backlog: EventBacklog | None = None
    """Events that wait for the first commit after a start."""
    failing: bool = False
    """The next commit fails, and the daemon stops."""
    backup: dict[str, bytes] = field(default_factory=dict)

    def back_up(self) -> None:
        """A backup of the rows as they are now."""
        self.backup = dict(self.rows)

    def apply(self, commit: Commit) -> None:
        for key, value in commit:
            if value is None:
                self.rows.pop(key, None)
            else:
                self.rows[key] = value

    def crash(self, chance: int) -> tuple[int, int]:
        """A power cut: of the commits under way the first so many are on disk, none in part.

        Returns how many are, and how many are lost.
        """
        survive = chance % (len(self.unsynced) + 1)
        lost = len(self.unsynced) - survive
        for _ in range(survive):
            self.apply(self.unsynced.popleft())
        self.unsynced.clear()
        self.startup_backlog = None
        return survive, lost


PARTIALS_MAX = 256


class MemoryBlobStore:
    """`ports.BlobPort` in memory.

    What is released is gone at once, which is sterner than a daemon's store; with `keeps_released`
    it stays, as in a daemon's store that has room.
    """

    def __init__(self) -> None:
        self.keeps_released = False
        self._blobs: dict[Cid, bytes] = {}
        self._partials: dict[Cid, PartialMemoryBlob] = {}
        self.full = False
        """No piece is taken, as on a full disk."""

    def cids(self) -> tuple[Cid, ...]:
        return tuple(sorted(self._blobs))

    def size(self, cid: Cid) -> int | None:
        blob = self._blobs.get(cid)
        return None if blob is None else len(blob)

    def get(self, cid: Cid) -> bytes | None:
        return self._blobs.get(cid)

    def put(self, data: bytes) -> Cid:
        cid = cid_of(data)
        self._blobs[cid] = data
        return cid

    has_unflushed = False

    def hold(self, data: bytes) -> Cid:
        cid = cid_of(data)
        if (code := self.write(cid, 0, data, len(data))) != "stored":
            raise MeshError(code, "the blob cannot be kept")
        return cid

    def flush(self) -> None:
        """Nothing waits: a simulated disk has a blob at once."""

    def resume(self, cid: Cid) -> tuple[int | None, tuple[tuple[int, int], ...]]:
        part = self._partials.get(cid)
        return (None, ()) if part is None else (part.size, part.held)

    def close(self, cid: Cid, *, keep: bool) -> None:
        if not keep:
            self._partials.pop(cid, None)

    def read(self, cid: Cid, offset: int, length: int) -> bytes | None:
        blob = self._blobs.get(cid)
        return None if blob is None else blob[offset : offset + length]

    def write(self, cid: Cid, offset: int, data: bytes, size: int) -> str:
        """Store a piece: "partial", "stored", or "bad-piece", "store-full", "hash-mismatch"."""
        if cid in self._blobs:
            return "stored"
        part = self._partials.get(cid)
        if self.full:
            return "store-full"
        if part is None:
            if len(self._partials) >= PARTIALS_MAX:
                return "store-full"
            part = self._partials[cid] = PartialMemoryBlob(size)
        if size != part.size or not part.add(offset, data):
            return "bad-piece"
        if part.missing:
            return "partial"
        del self._partials[cid]
        if cid_of(part.data) != cid:
            return "hash-mismatch"
        self._blobs[cid] = bytes(part.data)
        return "stored"

    def release(self, cid: Cid) -> None:
        self._partials.pop(cid, None)
        if not self.keeps_released:
            self._blobs.pop(cid, None)

    def crash(self) -> None:
        """A power cut: each second piece of unfinished blobs is lost."""
        for part in self._partials.values():
            part.lose_pieces()


class PartialMemoryBlob:
    """A blob on its way. Pieces do not overlap, save repeated ones, which change nothing."""

    def __init__(self, size: int) -> None:
        self.size = size
        self.data = bytearray(size)
        self.missing = size
        self._pieces: dict[int, int] = {}

    @property
    def held(self) -> tuple[tuple[int, int], ...]:
        return tuple((low, low + self._pieces[low]) for low in sorted(self._pieces))

    def lose_pieces(self) -> None:
        for offset in sorted(self._pieces)[1::2]:
            self.missing += self._pieces.pop(offset)

    def add(self, offset: int, data: bytes) -> bool:
        if not 0 <= offset <= offset + len(data) <= self.size or (self.size and not data):
            return False
        if self._pieces.get(offset) == len(data):
            return True
        self._pieces[offset] = len(data)
        self.data[offset : offset + len(data)] = data
        self.missing -= len(data)
        return True


IDLE_WAKES_MAX = 64
"""A node that wants to be woken at the same instant this often is stuck in a loop."""


@dataclass(slots=True)
class Host:
    """`node` is None while it is down; `incarnation` counts its starts and ends."""

    index: int
    config: NodeConfig
    sign: Signer
    authenticate: Authenticator
    speed: float = 1.0
    node: Node | None = None
    incarnation: int = 0
    disk: Disk = field(default_factory=Disk)
    blobs: MemoryBlobStore = field(default_factory=MemoryBlobStore)
    links: dict[LinkId, Link] = field(default_factory=dict)
    """Links that are up at this end."""
    runs: dict[str, int] = field(default_factory=dict)
    """Shards that run, with the number under which each may finish."""
    deadline: Instant | None = None
    """When the node wants to wake, as of its last event."""
    wake_at: Instant | None = None
    """The earliest wake-up that is scheduled."""
    clock: SkewedClock | None = None
    """The node's own clock, if that is wrong."""
    backlog: EventBacklog | None = None
    """Events that wait while the node stands still or is slow."""
    speed_factor: float = 1.0
    """The share of `speed` that a fault leaves."""
    is_black_hole: bool = False
    """Accepts packets for others and drops them."""
    result_corruption: str = ""
    """Mixed into the outputs of its shards; "" where they are right."""
    waived: set[str] = field(default_factory=set)
    """Promises that a fault has made void here: "sequence", "jobs", "results",
    "custody", "disk", "links".
    """
    handled: int = 0
    """Events that changed something, as `ResourceBounds` counts them."""
    woken_at: Instant = -1
    wakes: int = 0
    """Times that the node was woken at `woken_at`."""

    @property
    def name(self) -> str:
        return self.config.name

    @property
    def id(self) -> NodeId:
        return self.config.node

    @property
    def rows(self) -> dict[str, bytes]:
        """The rows on disk."""
        return self.disk.rows

    @property
    def address(self) -> str:
        return f"/sim/{self.config.name}"

    @property
    def presence(self) -> Presence:
        return self.config.presence((self.address,))

    def crash(self) -> None:
        """Lose all that is not durable."""
        self.node = None
        self.incarnation += 1
        self.links.clear()
        self.runs.clear()
        self.backlog = None
        self.blobs.crash()
        self.wake_at = self.deadline = None

    def check_wake_loop(self, now: Instant) -> None:
        if self.woken_at != now:
            self.woken_at = now
            self.wakes = 0
        self.wakes += 1
        assert self.wakes <= IDLE_WAKES_MAX, f"{self.name} wakes for ever at {now}"


def prelaunch_records(host: Host, now: Instant) -> list[Record]:
    """What a node signs of itself before launch: its presence, and its load when idle."""
    bodies: tuple[Body, ...] = (host.presence, host.config.work.idle)
    return [
        sign(Statement(host.id, number, now, PRESENCE_TTL_NS, body), host.sign)
        for number, body in enumerate(bodies, start=1)
    ]
