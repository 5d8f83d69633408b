"""The discrete-event simulator: one clock, the hosts, and every event on its way to a node.

`Simulator` takes call after call from its queue. An event goes to the node of a host; the effects
that the node returns are executed in order, as meshd/daemon/driver.py does on trio, and lead to
further calls. Links, shards and faults work on a `Simulator`; `sim.world.World` assembles them.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any, ClassVar, Protocol, TypeAlias

from meshd.blobs.disk_effects import DISK_EFFECTS, DiskEffect, perform_disk_effects
from meshd.contacts.plan import ContactPlan
from meshd.core import (
    BlobFailed,
    Effect,
    ElementsReceived,
    Event,
    LetterArrived,
    LetterKept,
    LetterSettled,
    LetterTaken,
    Note,
    PayloadArrived,
    PayloadLost,
    PayloadOffered,
    Persist,
    ReportJob,
    TimerFired,
)
from meshd.core.commits import split_commit
from protocols.types import SECOND, Duration, Instant, JobId, NodeId, PacketId
from sim.engine.event_queue import CalendarQueue, Callback, EventQueue
from sim.engine.host import Commit, EventBacklog, Host
from sim.engine.medium import Link, LinkChannel, Transmission
from sim.engine.random_streams import random_bits
from sim.engine.trace import Trace

EffectHandler: TypeAlias = Callable[[Host, Any], None]

LETTER_READ_DELAY_NS = 5 * SECOND
"""How long a letter lies in a mailbox before an application takes it."""

SUPERVISOR_RESTART_NS = SECOND
"""After a daemon has stopped by itself, its supervisor starts it again."""


class Observer(Protocol):
    """Sees all events, effects and frames, and raises when one breaks an invariant."""

    reached: Counter[str]

    def before_event(self, host: Host, event: Event, now: Instant) -> None: ...
    def after_event(self, host: Host, event: Event, effects: Sequence[Effect]) -> None: ...
    def on_effect(self, host: Host, effect: Effect) -> None: ...
    def on_frame_sent(self, link: Link, side: int, size: int, ride: Transmission) -> None: ...
    def on_frame_arrived(self, path: LinkChannel, ride: Transmission) -> None: ...
    def on_packet_swallowed(self, packet: PacketId) -> None: ...


class Recorder(Protocol):
    """Notes what becomes of packets, letters and jobs."""

    swallowed: set[PacketId]
    falsified: set[JobId]

    def record(self, effect: Effect | Event, now: Instant) -> None: ...
    def on_packet_sent(self, frame: bytes, queued_ns: Duration, sending_ns: Duration) -> None: ...
    def on_packet_left(self, packet: PacketId, queued: Duration, sending: Duration) -> None: ...


class Simulator(ABC):
    """Runs the nodes of its hosts. `handlers` has an entry for every type of effect."""

    trace_type: ClassVar[type[Trace]] = Trace

    def __init__(
        self,
        seed: int,
        plan: ContactPlan | None,
        start: Instant,
        recorder: Recorder,
        checker: Observer | None = None,
        queue: EventQueue | None = None,
        commit_ns: Duration = 0,
        trace_lines_max: int = 0,
    ) -> None:
        self.seed = seed
        self.plan = plan
        self.now = start
        self.hosts: dict[str, Host] = {}
        self.hosts_by_index: list[Host] = []
        self._hosts_by_id: dict[NodeId, Host] = {}
        self.recorder = recorder
        self.checker = checker
        self.queue: EventQueue = CalendarQueue() if queue is None else queue
        self.trace = self.trace_type(trace_lines_max)
        self.events = 0
        self._commit_ns = commit_ns
        self.handlers: dict[type, EffectHandler] = {
            **dict.fromkeys(DISK_EFFECTS, self._access_disk),
            ReportJob: self._record,
            Note: self._record,
            PayloadArrived: self._record,
            PayloadLost: self._record,
            BlobFailed: self._record,
            LetterKept: self._record,
            LetterSettled: self._record,
            LetterArrived: self._read_letter,
            ElementsReceived: self._record,
            PayloadOffered: self.post,
        }

    # --- lives of nodes, as a subclass begins and ends them ---------------------------------------

    @abstractmethod
    def start(self, *names: str) -> None:
        """Start the nodes of these hosts, or of all, now."""

    @abstractmethod
    def kill(self, name: str, *, torn: bool = False) -> None:
        """End a node at once, with all that is not on its disk."""

    # --- hosts ----------------------------------------------------------------------------------

    def add_host(self, host: Host) -> None:
        assert host.name not in self.hosts, f"two nodes are called {host.name}"
        assert host.index == len(self.hosts_by_index)
        self.hosts[host.name] = self._hosts_by_id[host.id] = host
        self.hosts_by_index.append(host)

    def host(self, name: str) -> Host:
        return self.hosts[name]

    def host_of(self, node: NodeId) -> Host | None:
        return self._hosts_by_id.get(node)

    def name_of(self, node: NodeId) -> str:
        host = self._hosts_by_id.get(node)
        return host.name if host else node

    # --- time -----------------------------------------------------------------------------------

    def run_until(self, instant: Instant) -> None:
        """Let everything happen up to an instant, and what happens at it too."""
        for at, _, action, arguments in self.queue.pop_until(instant):
            self.now = at
            action(*arguments)
        self.now = max(self.now, instant)

    def run_for(self, duration: Duration) -> None:
        self.run_until(self.now + duration)

    def schedule(self, at: Instant, action: Callback, arguments: tuple[Any, ...]) -> None:
        """One entry of the queue. What falls on one instant happens in the order of scheduling."""
        assert at >= self.now, f"{at} is past"
        self.queue.push(at, action, arguments)

    def call_after(self, delay_ns: Duration, call: Callback, *arguments: Any) -> None:
        self.schedule(self.now + delay_ns, call, arguments)

    def sometimes(self, what: str, times: int = 1) -> None:
        """An interesting state was reached (`sim.fuzz.sometimes` has the names)."""
        if times and self.checker:
            self.checker.reached[what] += times

    # --- events ---------------------------------------------------------------------------------

    def post(self, host: Host, event: Event, at: Instant | None = None) -> None:
        """An event for this life of a node; it dies with it."""
        self.schedule(self.now if at is None else at, self._arrive, (host, host.incarnation, event))

    def _arrive(self, host: Host, life: int, event: Event) -> None:
        if host.incarnation == life and host.node is not None:
            self.deliver(host, event)

    def inject(self, host: Host, event: Event) -> None:
        """An event from outside, now, for the node that is up by then; if none is, it is lost."""
        self.schedule(self.now, self._arrive_from_outside, (host, event))

    def _arrive_from_outside(self, host: Host, event: Event) -> None:
        if host.node is not None:
            self.deliver(host, event)

    def deliver(self, host: Host, event: Event) -> None:
        """Hand an event to a living node; it waits where the node stands still."""
        backlog = host.backlog
        if backlog is None:
            self.handle_event(host, event)
            return
        backlog.add(event)
        if backlog.lag_ns is not None:
            self.schedule(self.now + backlog.lag_ns, self._handle_late, (host, backlog))

    def _handle_late(self, host: Host, backlog: EventBacklog) -> None:
        if host.backlog is backlog and backlog.waiting and host.node is not None:
            self.handle_event(host, backlog.waiting.popleft())

    def handle_event(self, host: Host, event: Event) -> None:
        """Have a node handle an event, execute its effects, and see when it wants to wake."""
        node = host.node
        now = self.now
        checker = self.checker
        assert node is not None
        if checker:
            checker.before_event(host, event, now)
        self.trace.add_event(now, host.index, event)
        self.events += 1
        effects = node.handle(event, now if host.clock is None else host.clock.read(now))
        if checker:
            checker.after_event(host, event, effects)
        if effects:
            self.trace.add_effects(now, host.index, effects)
            self.execute(host, effects)
        if host.node is node:  # a failed commit has ended it otherwise
            self.schedule_wake(host, node.next_deadline())

    def schedule_wake(self, host: Host, deadline: Instant | None) -> None:
        """At most one wake-up under way is the one that counts: the earliest."""
        host.deadline = deadline
        if deadline is None:
            return
        at = deadline if host.clock is None else host.clock.true_time_of(deadline)
        at = at if at > self.now else self.now
        if host.wake_at is None or at < host.wake_at:
            host.wake_at = at
            self.schedule(at, self._wake, (host, host.incarnation, at))

    def _wake(self, host: Host, life: int, at: Instant) -> None:
        if host.incarnation != life or host.wake_at != at or host.node is None:
            return
        host.wake_at = None
        shown = at if host.clock is None else host.clock.read(at)
        if host.deadline is None or host.deadline > shown:
            self.schedule_wake(host, host.deadline)  # put off meanwhile
            return
        host.check_wake_loop(at)
        self.deliver(host, TimerFired())

    # --- nodes that stand still -----------------------------------------------------------------

    def hold_events(self, host: Host, backlog: EventBacklog) -> None:
        """From now on events wait in this backlog, unless the node is down or still starting."""
        if host.node is not None and host.disk.startup_backlog is None:
            self._release_backlog(host)
            host.backlog = backlog

    def release_events(self, host: Host) -> None:
        """The node takes events as they come again, first those that waited."""
        if host.disk.startup_backlog is None:
            self._release_backlog(host)

    def hold_until_first_commit(self, host: Host) -> None:
        """Events after a node's start wait until that is on disk, as in the daemon's driver."""
        if host.disk.unsynced:
            host.backlog = host.disk.startup_backlog = EventBacklog()

    def _release_backlog(self, host: Host) -> None:
        """All that waited comes at once; timers first, as in the daemon's loop."""
        backlog = host.backlog
        if backlog is None:
            return
        self.sometimes("events waited for a node that stood still", len(backlog.waiting) > 8)
        backlog.timers_first()
        while backlog.waiting and host.backlog is backlog:  # one of them may end the node
            self.handle_event(host, backlog.waiting.popleft())
        if host.backlog is backlog:
            host.backlog = None

    # --- effects --------------------------------------------------------------------------------

    def execute(self, host: Host, effects: list[Effect]) -> None:
        """In order. What follows a Persist waits for its commit, while other events go on."""
        handlers = self.handlers
        checker = self.checker
        for index, effect in enumerate(effects):
            if isinstance(effect, Persist):
                self._persist(host, effects[index:])
                return
            if checker:
                checker.on_effect(host, effect)
            handlers[type(effect)](host, effect)

    def _persist(self, host: Host, effects: list[Effect]) -> None:
        """All rows of an event are committed together; the rest follows."""
        commit, rest = split_commit(effects)
        host.disk.unsynced.append(commit)
        if self._commit_ns:
            at = self.now + self._commit_ns
            self.schedule(at, self._commit, (host, host.incarnation, rest))
        else:
            self._commit(host, host.incarnation, rest)

    def _commit(self, host: Host, life: int, rest: list[Effect]) -> None:
        if host.incarnation != life:
            return
        commit = host.disk.unsynced.popleft()
        if host.disk.failing:
            self._fail_commit(host, commit)
            return
        host.disk.apply(commit)
        self.execute(host, rest)
        startup = host.disk.startup_backlog
        if startup is not None and host.incarnation == life:
            host.disk.startup_backlog = None
            if host.backlog is startup:
                self._release_backlog(host)

    def _fail_commit(self, host: Host, commit: Commit) -> None:
        """The rows of the commit may be on disk or not. The daemon stops, and is started again."""
        host.disk.failing = False
        if random_bits(self.seed, "eio", host.name, host.incarnation) % 2:
            host.disk.apply(commit)
            self.sometimes("rows of a commit that failed were on disk all the same")
        self.sometimes("a commit failed and the daemon stopped")
        self.kill(host.name)
        at = self.now + SUPERVISOR_RESTART_NS
        self.schedule(at, self._restart_stopped, (host, host.incarnation))

    def _restart_stopped(self, host: Host, life: int) -> None:
        if host.node is None and host.incarnation == life:
            self.start(host.name)

    def _record(self, host: Host, effect: Effect) -> None:
        self.recorder.record(effect, self.now)

    def _read_letter(self, host: Host, arrived: LetterArrived) -> None:
        self.post(host, LetterTaken(arrived.number), self.now + LETTER_READ_DELAY_NS)

    def _access_disk(self, host: Host, effect: DiskEffect) -> None:
        for event in perform_disk_effects([effect], host.blobs):
            self.post(host, event)
