"""`InvariantChecker`, which passes a simulation's events and effects to the invariants.

The checker also verifies the simulator's own rules, such as monotonic time and link rates, and that
every failure carries an error code.

Safety invariants are checked at every event, on the node that handles it. Reading a whole node each
time would be too slow, so a check runs only if the event can have changed what it reads. A bug
could change state without saying so. Running jobs are therefore compared with snapshots. Every 64th
event reads all of a node's machines, ended jobs are reread in turn, and a final audit rereads every
running node.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import TypeAlias

import protocols
from meshd.core import (
    BlobRejected,
    BootstrapAddressChanged,
    CloseLink,
    Effect,
    Event,
    FrameReceived,
    LinkDown,
    LinkFailed,
    LinkUp,
    Note,
    PayloadLost,
    PlanLoaded,
    ReportJob,
    SendFrame,
    ShardFinished,
    Started,
    TimerFired,
)
from meshd.node.node import NodeConfig
from meshd.node.subscribers import Part
from meshd.scheduler.jobs.job_ids import is_task
from meshd.scheduler.jobs.states import JobStatus
from protocols import LinkMessage
from protocols.errors import ProtocolError
from protocols.frame import LENGTH_BYTES
from protocols.record import Verifier
from protocols.types import SECOND, Instant, JobId, LinkId, NodeId, PacketId
from sim.engine.disk_loss import DiskLoss
from sim.engine.host import Host
from sim.engine.medium import Link, LinkChannel, Transmission
from sim.engine.simulator import Simulator
from sim.invariants import INVARIANTS
from sim.invariants.changes import Work, WorkWatch
from sim.invariants.invariant import Invariant, Step, Trigger, require
from sim.invariants.liveness import check_liveness
from sim.invariants.membership import DetectorAccuracy
from sim.invariants.packets import CustodyConservation
from sim.invariants.tags import DECODED_SENT_TAGS, DECODED_TAGS, HEARTBEAT_TAG, message_tag
from sim.invariants.waivers import JobAmnesia, Waiver, waive
from sim.outcomes.recorder import OutcomeRecorder

JobIdentity: TypeAlias = tuple[JobId, NodeId | None, Instant]
"""A job's id, origin and time of submission. Different jobs may have the same id."""

REFUSALS = ("refused", "replaced", "failed", "cancelled", "starved")
"""The kinds of job report that describe a failure, and so must carry an error code."""

FINAL_STATUSES = {
    status.value for status in JobStatus if status not in (JobStatus.RUNNING, JobStatus.UNKNOWN)
}
"""The job statuses that end a job, which may be reported only once for each job.

"unknown" is not final: a partitioned replica may report it while other nodes know the outcome.
"""
FORGERY_CODES = ("bad-signature", "record-from-future")
"""The codes with which a node reports that it has rejected a forged or future-dated record."""

AUDIT_EVERY = 64
"""Number of a node's events after which all of its state machines are read, reached or not.

This finds a machine whose state was changed by an event that the node did not pass to it.
"""

ALL_PARTS = (1 << len(Part)) - 1
"""The bit mask of all state machines of a node."""

SCHEDULER = 1 << Part.SCHEDULER
"""The scheduler's bit in a mask of state machines."""

NO_WORK = Work()
"""The jobs to check after an event that cannot have changed any."""

SETUP_EVENTS = frozenset((Started, PlanLoaded, BootstrapAddressChanged))
"""The types of the events that can change which invariants concern a host."""

CODED_EFFECTS = (CloseLink, PayloadLost, Note, ReportJob)
"""The types of the effects that can carry an error code."""

Hook: TypeAlias = Callable[..., None]

StepKind: TypeAlias = tuple[int, type, bytes, frozenset[Trigger]]
"""The machines that a step has reached, its type of event, its received tag and its results."""


class HookTable(dict[StepKind, list[Hook]]):
    """The `after_event` methods that each kind of step triggers, found when it first occurs."""

    def __init__(self, invariants: Sequence[Invariant]) -> None:
        self.invariants = [
            each for each in invariants if type(each).after_event is not Invariant.after_event
        ]

    def __missing__(self, kind: StepKind) -> list[Hook]:
        parts, event, tag, results = kind
        machines = (part for part in Part if parts >> part & 1)
        causes: set[Trigger] = {*machines, event, tag, *results}
        is_heartbeat = _is_heartbeat(event, tag, results - {Work})
        hooks = self[kind] = []
        for each in self.invariants:
            sees_all = not each.triggers and (each.sees_heartbeats or not is_heartbeat)
            if sees_all or not causes.isdisjoint(each.triggers):
                hooks.append(each.after_event)
        return hooks


@dataclass(slots=True)
class CheckedHost:
    """The checker's state for one host."""

    hooks: HookTable
    """The checks of the invariants that concern the host."""
    config: NodeConfig | None = None
    """The configuration for which `hooks` was chosen, or None if it must be chosen anew."""
    events: int = 0
    """The number of events that the host has handled."""
    watch: WorkWatch = field(default_factory=WorkWatch)


class InvariantChecker:
    """A simulator `Observer` that raises `Violation` as soon as an invariant does not hold."""

    def __init__(self, verifier: Verifier) -> None:
        self._lives: dict[int, int] = {}
        self._up: set[tuple[int, LinkId]] = set()
        self._ever: set[tuple[int, LinkId]] = set()
        self._links: dict[int, list[LinkId]] = {}
        """The links that each host has had since it last started."""
        self._delivered: dict[tuple[JobIdentity, int], str] = {}
        self._ended: dict[JobIdentity, str] = {}
        self._identities: dict[tuple[int, JobId], JobIdentity] = {}
        """The job that each id meant when a host last made a report about it."""
        self._free_at: dict[tuple[LinkId, int], Instant] = {}
        self._tag = b""
        """The tag of the frame that the current event carries, or b"" for another event."""
        self._message: LinkMessage | None = None
        self._now: Instant = 0
        self.reached: Counter[str] = Counter()
        """Coverage counters: the number of times that each labelled state of interest was
        reached.
        """
        self._amnesia = JobAmnesia(self.reached)
        self._invariants: list[Invariant] = [
            invariant(self.reached, verifier) for invariant in INVARIANTS
        ]
        self._all_hooks = all_hooks = HookTable(self._invariants)
        self._hook_tables: dict[tuple[Invariant, ...], HookTable] = {}
        """The table that is shared by the hosts which the same invariants concern."""
        self._on_effect: dict[Trigger, list[Hook]] = {}
        """The checks for each type of effect, or tag of a sent frame, that has occurred so far."""
        self._hosts: defaultdict[int, CheckedHost] = defaultdict(partial(CheckedHost, all_hooks))
        self.checks = 0

    # --- events ---------------------------------------------------------------------------------

    def before_event(self, host: Host, event: Event, now: Instant) -> None:
        """Check that the simulator may deliver this event: time, node and link must be valid."""
        if now < self._now:
            require(False, "time never goes back", now, self._now)
        self._now = now
        self._tag = b""
        self._message = None
        if type(event) is Started:
            self._lives[host.index] = host.incarnation
        if self._lives.get(host.index) != host.incarnation:
            require(False, "a crashed node receives no event", host.name, event)
        if type(event) is FrameReceived:
            if (host.index, event.link) not in self._up:
                require(False, "no frame arrives over a closed link", host.name, event.link)
            self._tag = message_tag(event.frame)
            if self._tag in DECODED_TAGS:
                self._message = _decoded(event.frame)
        elif type(event) is not TimerFired:
            self._check_event(host, event)

    def _check_event(self, host: Host, event: Event) -> None:
        match event:
            case LinkUp(link=link):
                key = (host.index, link)
                require(key not in self._ever, "a LinkId is used once", host.name, link)
                self._up.add(key)
                self._ever.add(key)
                self._links.setdefault(host.index, []).append(link)
            case LinkDown(link=link, code=code):
                self._up.discard((host.index, link))
                self.reached[f"a link ended: {code}"] += 1
                require(code != "", "every refusal has a code", event)
            case LinkFailed(code=code):
                self.reached["a dial failed"] += 1
                require(code != "", "every refusal has a code", event)
            case BlobRejected(code=code) | ShardFinished(code=code):
                self.reached[f"a blob was refused: {code}"] += isinstance(event, BlobRejected)
                require(code != "", "every refusal has a code", event)

    def after_event(self, host: Host, event: Event, effects: Sequence[Effect]) -> None:
        """Run the checks that an event, its effects or the machines that it reached call for.

        Call this before the node is asked for its next deadline, which resets the reached machines.
        """
        node = host.running
        checked = self._hosts[host.index]
        checked.events += 1
        if checked.config is not host.config or type(event) in SETUP_EVENTS:
            self._choose_hooks(host, checked, event)
        parts = node.touched if checked.events % AUDIT_EVERY else ALL_PARTS
        results: set[Trigger] = set()
        sent = []
        for effect in effects:
            if type(effect) is SendFrame:
                results.add(tag := message_tag(effect.frame))
                if tag in DECODED_SENT_TAGS:
                    sent.append((effect, protocols.LINK.decode(effect.frame)))
            else:
                results.add(type(effect))
        work = None
        if parts & SCHEDULER or ReportJob in results:
            work = checked.watch.after_event(node.scheduler, effects)
        if work is not None:
            results.add(Work)
        kinds = frozenset(results)
        hooks = checked.hooks[parts, type(event), self._tag, kinds]
        now = self._now
        local_time = host.local_time(now)
        work = work or NO_WORK
        step = Step(event, self._message, effects, kinds, sent, parts, work, local_time, now)
        for check in hooks:
            check(host, step)
        self.checks += len(hooks) + 1
        if ReportJob in results:
            self._note_identities(host, effects)

    def _choose_hooks(self, host: Host, checked: CheckedHost, event: Event) -> None:
        """Choose the invariants that check a host: all for a setup event, and then its own."""
        if type(event) in SETUP_EVENTS:
            checked.hooks = self._all_hooks
            checked.config = None
            return
        own = tuple(each for each in self._all_hooks.invariants if each.concerns(host))
        checked.hooks = self._hook_tables.setdefault(own, HookTable(own))
        checked.config = host.config

    def _note_identities(self, host: Host, effects: Sequence[Effect]) -> None:
        jobs = host.running.scheduler.coordinator.store.jobs
        for effect in effects:
            if type(effect) is ReportJob and (job := jobs.get(effect.job)) is not None:
                identity = (job.name, job.row.home, job.row.submitted_at)
                self._identities[host.index, job.name] = identity

    def on_frame_sent(self, link: Link, side: int, size: int, ride: Transmission) -> None:
        """Check that the frames in one direction of a link leave in sequence, within its
        bit rate.
        """
        key = (link.id, side)
        if ride.depart < self._free_at.get(key, 0):
            require(False, "a link carries no more than its rate", link.id, ride)
        took = (size + LENGTH_BYTES) * 8 * SECOND / link.channel.rate_at(ride.depart, side)
        self._free_at[key] = ride.depart + int(took)
        self.checks += 1

    def on_frame_arrived(self, path: LinkChannel, ride: Transmission) -> None:
        """Check that a frame departed during its contact, and did not travel faster than light."""
        due = ride.depart + path.light_time(ride.depart)
        if ride.arrive < due:
            require(False, "nothing is faster than light", ride, due)
        if not path.open_at(ride.depart):
            require(False, "no frame departs outside its contact", ride, path.finish)

    def on_killed(self, host: Host) -> None:
        """Forget the links of a node that has crashed, and notify all invariants of the crash."""
        self._lives.pop(host.index, None)
        if host.index in self._hosts:
            self._hosts[host.index].watch = WorkWatch()
        self._up.difference_update((host.index, link) for link in self._links.pop(host.index, ()))
        for invariant in self._invariants:
            invariant.on_killed(host)

    def on_disk_lost(self, host: Host, loss: DiskLoss) -> None:
        """Notify all invariants that the disk of a crashed node has lost rows."""
        self._amnesia.record(loss)
        for invariant in self._invariants:
            invariant.on_disk_lost(host, loss)

    def on_dormant(self, host: Host) -> None:
        """Forget a node that is discarded while its links stay up, so that another may use them."""
        self._ever.difference_update((host.index, link) for link in host.links)
        self.on_killed(host)

    def on_packet_swallowed(self, packet: PacketId) -> None:
        """Record that a black-hole node dropped a packet, so that its loss is not a violation."""
        for invariant in self._invariants:
            if isinstance(invariant, CustodyConservation):
                invariant.on_packet_swallowed(packet)

    def on_link_blocked(self, host: Host, peer: NodeId) -> None:
        """Record that a planned link has failed, although no node received an event for it."""
        for invariant in self._invariants:
            if isinstance(invariant, DetectorAccuracy):
                invariant.on_link_failed(host.id, peer, self._now)

    def audit(self, simulator: Simulator) -> None:
        """Reread all state machines and jobs of every running node. Call this at the end of a run.

        After an event, ended jobs and machines that it did not reach are read only in turn, so a
        change that a node has not reported may still be unread when its events stop.
        """
        now = simulator.now
        for index in self._lives:
            host = simulator.hosts_by_index[index]
            if host.node is None:
                continue
            work = self._hosts[index].watch.all_work(host.node.scheduler)
            local_time = host.local_time(now)
            step = Step(TimerFired(), None, (), frozenset(), (), ALL_PARTS, work, local_time, now)
            for invariant in self._invariants:
                invariant.audit(host, step)

    def check_liveness(self, simulator: Simulator, recorder: OutcomeRecorder) -> None:
        """Check that the mesh has recovered from all faults, and raise `Violation` otherwise."""
        for invariant in self._invariants:
            invariant.on_settled()
        check_liveness(simulator, recorder, self.reached)
        for invariant in self._invariants:
            invariant.check_recovery(simulator, recorder)
        self.checks += 1

    # --- effects --------------------------------------------------------------------------------

    def on_effect(self, host: Host, effect: Effect) -> None:
        """Check an effect as the simulator executes it, and pass it to the invariants."""
        kind = message_tag(effect.frame) if type(effect) is SendFrame else type(effect)
        hooks = self._on_effect.get(kind)
        if hooks is None:
            hooks = self._on_effect[kind] = self._effect_hooks(kind)
        for check in hooks:
            check(host, effect)
        self.checks += len(hooks) + 1
        if kind in CODED_EFFECTS:
            self._check_coded(host, effect)

    def _check_coded(self, host: Host, effect: Effect) -> None:
        match effect:
            case CloseLink(link=link, code=code):
                self._up.discard((host.index, link))
                require(code != "", "every refusal has a code", effect)
            case PayloadLost(code=code) | Note(code=code):
                if code in FORGERY_CODES:
                    self.reached[f"a lie was refused: {code}"] += 1
                require(code != "", "every refusal has a code", effect)
            case ReportJob():
                self._report(host, effect)

    def _effect_hooks(self, kind: Trigger) -> list[Hook]:
        return [
            each.on_effect
            for each in self._invariants
            if type(each).on_effect is not Invariant.on_effect
            if not each.effect_triggers or kind in each.effect_triggers
        ]

    def _report(self, host: Host, report: ReportJob) -> None:
        if report.what in REFUSALS:
            require(report.code != "", "every refusal has a code", report)
        if report.what == "refused":
            return
        job = self._identities.get((host.index, report.job), (report.job, None, 0))
        if report.what == "redirected":  # the sink was lost, so its results are delivered again
            self._delivered = {key: what for key, what in self._delivered.items() if key[0] != job}
        if report.what == "delivered" and report.shard is not None:
            key = (job, report.shard)
            is_first = key not in self._delivered or self._may_repeat(host, report.job)
            require(is_first, "a shard is delivered once", report)
            self._delivered[key] = report.what
        if report.what in FINAL_STATUSES:
            is_first = job not in self._ended or self._may_repeat(host, report.job)
            require(is_first, "a job ends once", report)
            self._ended[job] = report.what

    def _may_repeat(self, host: Host, job: JobId) -> bool:
        """Return whether a lost disk excuses a repeated report, as for a restored task's job."""
        is_restored = is_task(job) and "jobs" in host.waived
        return self._amnesia.excuses(job) or waive(self.reached, Waiver.RESTORED_JOB, is_restored)


def _is_heartbeat(event: type, tag: bytes, results: frozenset[Trigger]) -> bool:
    """Return whether a node has only received a heartbeat, or sent some, or both."""
    is_beat_or_timer = tag == HEARTBEAT_TAG or (event is TimerFired and bool(results))
    return is_beat_or_timer and results <= {HEARTBEAT_TAG}


def _decoded(frame: bytes) -> LinkMessage | None:
    """Decode a frame's message, or return None if it is malformed."""
    try:
        return protocols.LINK.decode(frame)
    except ProtocolError:
        return None
