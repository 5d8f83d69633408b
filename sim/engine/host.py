"""The simulated machine on which a node runs, and whose disk survives the node's crashes.

Besides `Host`, this module defines the machine's parts: a clock that can be skewed, a backlog of
events for a paused or slow node, and a disk with pending commits.
"""

from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import TypeAlias

from meshd.core import Effect, Event, FrameReceived, StatementAccepted, TimerFired
from meshd.network.membership.membership import PRESENCE_TTL_NS
from meshd.node.node import Node, NodeConfig
from meshd.orbits.contacts.plan import ContactPlan
from protocols.cipher import Cipher
from protocols.forward import Authenticator
from protocols.record import Body, Presence, Record, Signer, Statement, sign
from protocols.types import HOUR, SECOND, Cid, Duration, Instant, LinkId, NodeId
from sim.engine.blob_store import MemoryBlobStore
from sim.engine.medium import Link
from sim.engine.modelled_gpus import HostGpus
from sim.engine.program_space import ProgramSpace
from sim.engine.sick_disk import SickDisk
from sim.engine.starvation import Kernel

MILLION = 1_000_000
"""The denominator of clock drift, which is given in parts per million."""

EARLY_MAX_NS = HOUR
"""Longest time before the start of a run that a restarted clock rounds up to that start."""


@dataclass(frozen=True, slots=True)
class SkewedClock:
    """A faulty clock that is off by `offset_ns` at time `since` and then drifts by `drift_ppm`.

    Like a daemon's `MissionClock`, it runs at half speed after it has been set back, until it shows
    the time that it was set to.
    """

    since: Instant
    offset_ns: Duration = 0
    drift_ppm: int = 0
    shown: Instant | None = None
    """The time that the clock showed at `since`, before it was set, or None if nobody saw it."""

    def read(self, now: Instant) -> Instant:
        """Return the time that this clock shows at the true time `now`."""
        target = self.target(now)
        return target if self.shown is None else max(target, self.shown + (now - self.since) // 2)

    def target(self, now: Instant) -> Instant:
        """Return the time that this clock would show if it could run backwards."""
        return now + self.offset_ns + (now - self.since) * self.drift_ppm // MILLION

    def true_time_of(self, shown: Instant) -> Instant:
        """Return a true time at which this clock shows at least `shown`, to schedule a timer."""
        rate = MILLION + self.drift_ppm
        passed_ns = -(-(shown - self.offset_ns - self.since) * MILLION // rate)
        if self.shown is not None and shown >= self.shown:
            passed_ns = min(passed_ns, 2 * (shown - self.shown))
        elif self.shown is not None:
            passed_ns = min(passed_ns, shown - self.shown)
        return self.since + passed_ns

    def restarted(self, now: Instant, start: Instant) -> SkewedClock:
        """Return the clock that a new process finds at `now`, which has no step left to absorb.

        A clock that is slightly behind shows no time before `start`, the start of the run, at which
        the contact plan begins. One that is behind by more than `EARLY_MAX_NS` shows its own date.
        """
        target = max(self.target(now), SECOND)
        shown = start if target >= start - EARLY_MAX_NS else None
        return SkewedClock(now, target - now, self.drift_ppm, shown)


@dataclass(slots=True)
class EventBacklog:
    """The queue of events that a paused or slow node has not handled yet."""

    lag_ns: Duration | None = None
    """The delay with which a slow node handles each event, or None if it has no fixed delay."""
    waiting: deque[Event] = field(default_factory=deque)
    longest: int = 0
    """The greatest length that the queue has reached."""
    on_added: Callable[[], None] | None = None
    """The callback that tells the node's shared processor of each new event, if it has one."""

    @property
    def is_paused(self) -> bool:
        """Whether the events wait until the node is resumed."""
        return self.lag_ns is None and self.on_added is None

    def add(self, event: Event) -> None:
        self.waiting.append(event)
        self.longest = max(self.longest, len(self.waiting))
        if self.on_added is not None:
            self.on_added()

    def timers_first(self) -> None:
        """Move timer events to the front, as the daemon does so that a full inbox cannot starve
        them.
        """
        woken = [event for event in self.waiting if isinstance(event, TimerFired)]
        others = [event for event in self.waiting if not isinstance(event, TimerFired)]
        self.waiting = deque([*woken, *others])

    def drop_frames_of(self, link: LinkId) -> None:
        """Discard the queued frames of a link that the node has closed."""
        kept = [e for e in self.waiting if not (isinstance(e, FrameReceived) and e.link == link)]
        self.waiting = deque(kept)


Commit: TypeAlias = list[tuple[str, bytes | None]]
"""The writes of one transaction as (key, value) pairs; a value of None deletes the row."""


@dataclass(slots=True)
class Disk:
    """A simulated key-value database whose commits are atomic, as in SQLite."""

    rows: dict[str, bytes] = field(default_factory=dict)
    unsynced: deque[Commit] = field(default_factory=deque)
    """Commits that have been issued but are not durable yet, oldest first."""
    behind_latest: list[Effect] = field(default_factory=list)
    """The effects that wait for the latest of `unsynced`."""
    startup_backlog: EventBacklog | None = None
    """Events held back until the first commit after a start is durable, or None after that."""
    failing: bool = False
    """Whether the next commit will fail with an I/O error, which stops the daemon."""
    sickness: SickDisk | None = None
    """The faults that hold up writes, or None if the disk is fast and has never had one."""
    programs: ProgramSpace = field(default_factory=ProgramSpace)
    backup: dict[str, bytes] = field(default_factory=dict)

    @property
    def hangs(self) -> bool:
        """Whether no write finishes at present."""
        return self.sickness is not None and self.sickness.hangs

    @property
    def is_full(self) -> bool:
        """Whether commits are refused for lack of space."""
        return self.sickness is not None and "full" in self.sickness.faults

    def back_up(self) -> None:
        """Save a copy of the current rows, which a rollback fault can restore."""
        self.backup = dict(self.rows)

    def apply(self, commit: Commit) -> None:
        for key, value in commit:
            if value is None:
                self.rows.pop(key, None)
            else:
                self.rows[key] = value

    def crash(self, random_value: int) -> tuple[int, int]:
        """Simulate a power failure, in which only a prefix of the pending commits becomes durable.

        Args:
            random_value: Selects the length of the prefix; with 0, all pending commits are lost.

        Returns:
            The number of pending commits that survived, and the number that were lost.
        """
        if self.sickness and self.sickness.refuses_commits:
            random_value = 0
        survive = random_value % (len(self.unsynced) + 1)
        lost = len(self.unsynced) - survive
        for _ in range(survive):
            self.apply(self.unsynced.popleft())
        self.unsynced.clear()
        self.startup_backlog = None
        return survive, lost


IDLE_WAKES_MAX = 64
"""Maximum number of timer events for one node at one instant; more indicate a livelock."""


@dataclass(slots=True)
class Host:
    """A simulated machine that runs one node and keeps its disk and blobs across crashes."""

    index: int
    config: NodeConfig
    sign: Signer
    authenticate: Authenticator
    name: str = field(init=False)
    """The name in `config`, copied like `id` because most events read both."""
    id: NodeId = field(init=False)
    speed: float = 1.0
    cipher: Cipher | None = None
    """The cipher of the node's packets, or None if the node cannot encrypt."""
    node: Node | None = None
    """The running node, or None while it is down."""
    is_dormant: bool = False
    """Whether the host counts as running although it has no node (see `sim.lazy_world`)."""
    incarnation: int = 0
    """A counter that increases at every start and crash, so that stale callbacks can be ignored."""
    started_at: Instant = 0
    """The true time at which the node last started."""
    disk: Disk = field(default_factory=Disk)
    blobs: MemoryBlobStore = field(default_factory=MemoryBlobStore)
    kernel: Kernel = field(default_factory=Kernel)
    gpus: HostGpus | None = None
    links: dict[LinkId, Link] = field(default_factory=dict)
    """The links that are up at this host's end."""
    runs: dict[str, int] = field(default_factory=dict)
    """The running shards, each with a serial number that invalidates callbacks of earlier runs."""
    deadline: Instant | None = None
    """The node's next timer deadline on its own clock, as of its last event, or None."""
    wake_at: Instant | None = None
    """The true time of the earliest wake-up in the event queue, or None if there is none."""
    clock: SkewedClock | None = None
    """The host's skewed clock, or None if the node reads the true time."""
    is_resetting: bool = False
    """Whether the node is restarting itself because its clock was set back."""
    stepped_ns: Duration = 0
    """The forward steps of the clock of which the running node has not been told yet."""
    clock_error_ns: Duration = 0
    """The offset of the host's clock according to `[truth]`, to which a `skew` fault adds."""
    backlog: EventBacklog | None = None
    """The events queued while the node is paused, slow or starting; otherwise None."""
    is_paused: bool = False
    """Whether a `pause` fault holds the node's events, even after its first commit."""
    lag_ns: Duration = 0
    """The delay of every event under a `slow` fault, which also applies after a restart."""
    speed_factor: float = 1.0
    """The factor by which a `slow` fault multiplies the host's computing speed."""
    is_black_hole: bool = False
    """Whether the host acknowledges packets for other nodes and then silently drops them."""
    result_corruption: str = ""
    """A salt hashed into shard outputs to make them wrong; empty if results are correct."""
    waived: set[str] = field(default_factory=set)
    """Guarantees that the invariants no longer check on this host because a fault broke them.

    The possible entries are "sequence", "jobs", "results", "custody", "disk", "links", "presence",
    "neighbourhood" and "clock".
    """
    model_blobs: set[Cid] = field(default_factory=set)
    """The blobs of served models, which the daemon's applications pin instead of the node."""
    handled: int = 0
    """The number of state-changing events, as counted by the `ResourceBounds` invariant."""
    woken_at: Instant = -1
    wakes: int = 0
    """The number of times that the node's timer has fired at the instant `woken_at`."""
    has_lost_gossip: bool = False
    """Whether a link has dropped a batch of statements that this host had sent."""

    def __post_init__(self) -> None:
        self.name = self.config.name
        self.id = self.config.node

    @property
    def running(self) -> Node:
        """The node of a host that is known to be up."""
        assert self.node is not None
        return self.node

    def introduction(self, to: Host, now: Instant) -> StatementAccepted:
        """Return this host's presence with its true date, which suspicions name as its epoch."""
        own, known = (
            host.node.cluster.directory.members.get(self.id) if host.node else None
            for host in (self, to)
        )
        if own is not None:  # The presence at launch lacks the features that it has added since.
            return StatementAccepted(self.id, own.presence, own.issued_at)
        return StatementAccepted(self.id, self.presence, known.issued_at if known else now)

    def local_time(self, now: Instant) -> Instant:
        """Return the time that the host's clock shows at the true time `now`."""
        return now if self.clock is None else self.clock.read(now)

    @property
    def rows(self) -> dict[str, bytes]:
        """The durable rows of the host's database."""
        return self.disk.rows

    @property
    def address(self) -> str:
        return f"/sim/{self.config.name}"

    @property
    def presence(self) -> Presence:
        return self.config.presence((self.address,))

    def crash(self) -> None:
        """Stop the node and discard its volatile state: links, running shards, events and
        timers.
        """
        self.node = None
        self.incarnation += 1
        self.links.clear()
        self.runs.clear()
        self.backlog = None
        self.is_paused = False
        self.stepped_ns = 0
        self.blobs.crash()
        if self.gpus:
            self.gpus.on_killed()
        self.wake_at = self.deadline = None

    def check_wake_loop(self, now: Instant) -> None:
        """Count a timer event, and fail an assertion if the node keeps waking at one instant."""
        if self.woken_at != now:
            self.woken_at = now
            self.wakes = 0
        self.wakes += 1
        assert self.wakes <= IDLE_WAKES_MAX, f"{self.name} wakes for ever at {now}"


def prelaunch_records(host: Host, now: Instant) -> list[Record]:
    """Return the signed records that a node issues before launch: its presence and idle load."""
    bodies: tuple[Body, ...] = (host.presence, host.config.work.idle)
    return [
        sign(Statement(host.id, number, now, PRESENCE_TTL_NS, body), host.sign)
        for number, body in enumerate(bodies, start=1)
    ]


def planned_neighbours(host: Host, hosts: Iterable[Host], plan: ContactPlan) -> list[Host]:
    """Return the hosts that have at least one contact with `host` in the plan."""
    contacts = plan.contacts_of(plan.index_of(host.config.site))
    sites = {plan.names[contact.peer] for contact in contacts}
    return [other for other in hosts if other.config.site in sites]
