"""`InvariantChecker`, which passes every event and effect of a simulation to all invariants.

The checker also verifies the simulator's own rules, such as monotonic time and link rates, and that
every failure carries an error code.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from typing import TypeAlias

import protocols
from meshd.core import (
    BlobRejected,
    CloseLink,
    Effect,
    Event,
    FrameReceived,
    LinkDown,
    LinkFailed,
    LinkUp,
    Note,
    PayloadLost,
    ReportJob,
    SendFrame,
    ShardFinished,
    Started,
    TimerFired,
)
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
from sim.invariants.invariant import Invariant, Step
from sim.invariants.invariant import Violation as Violation
from sim.invariants.invariant import require as require
from sim.invariants.liveness import check_liveness
from sim.invariants.membership import DetectorAccuracy
from sim.invariants.packets import CustodyConservation, message_tag
from sim.invariants.waivers import JobAmnesia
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

DECODED_TAGS = {b"\xa6packet", b"\xa6routed", b"\xa7records", b"\xa5hello"}
"""The msgpack-encoded tags of the received messages that are decoded for the invariants."""

HEARTBEAT_TAG = b"\xa4beat"
"""The msgpack-encoded tag of a heartbeat between neighbours."""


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
        self._after_event = _hooks(self._invariants, "after_event")
        watchful = [each for each in self._invariants if each.sees_heartbeats]
        self._after_heartbeat = _hooks(watchful, "after_event")
        self._on_effect = _hooks(self._invariants, "on_effect")
        self.checks = 0

    # --- events ---------------------------------------------------------------------------------

    def before_event(self, host: Host, event: Event, now: Instant) -> None:
        """Check that the simulator may deliver this event: time, node and link must be valid."""
        require(now >= self._now, "time never goes back", now, self._now)
        self._now = now
        self._message = None
        if isinstance(event, Started):
            self._lives[host.index] = host.incarnation
        require(
            self._lives.get(host.index) == host.incarnation,
            "a crashed node receives no event",
            host.name,
            event,
        )
        if isinstance(event, TimerFired):
            return
        match event:
            case FrameReceived(link=link):
                up = (host.index, link) in self._up
                require(up, "no frame arrives over a closed link", host.name, link)
                self._message = _decoded(event.frame)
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
        """Let every invariant inspect a node that has handled an event, and the effects
        returned.
        """
        local_time = host.local_time(self._now)
        hooks = self._after_heartbeat if _is_heartbeat(event, effects) else self._after_event
        step = Step(event, self._message, effects, local_time, self._now)
        for check in hooks:
            check(host, step)
        self.checks += len(hooks) + 1
        for effect in effects:
            if type(effect) is ReportJob and host.node is not None:
                job = host.node.scheduler.coordinator.store.jobs.get(effect.job)
                if job is not None:
                    identity = (job.name, job.row.home, job.row.submitted_at)
                    self._identities[host.index, job.name] = identity

    def on_frame_sent(self, link: Link, side: int, size: int, ride: Transmission) -> None:
        """Check that the frames in one direction of a link leave in sequence, within its
        bit rate.
        """
        key = (link.id, side)
        free = ride.depart >= self._free_at.get(key, 0)
        require(free, "a link carries no more than its rate", link.id, ride)
        took = (size + LENGTH_BYTES) * 8 * SECOND / link.channel.rate_at(ride.depart, side)
        self._free_at[key] = ride.depart + int(took)
        self.checks += 1

    def on_frame_arrived(self, path: LinkChannel, ride: Transmission) -> None:
        """Check that a frame departed during its contact, and did not travel faster than light."""
        due = ride.depart + path.light_time(ride.depart)
        require(ride.arrive >= due, "nothing is faster than light", ride, due)
        require(
            path.open_at(ride.depart), "no frame departs outside its contact", ride, path.finish
        )

    def on_killed(self, host: Host) -> None:
        """Forget the links of a node that has crashed, and notify all invariants of the crash."""
        self._lives.pop(host.index, None)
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

    def check_liveness(self, simulator: Simulator, recorder: OutcomeRecorder) -> None:
        """Check that the mesh has recovered from all faults, and raise `Violation` otherwise."""
        for invariant in self._invariants:
            invariant.on_settled()
        check_liveness(simulator, recorder, self.reached)
        self.checks += 1

    # --- effects --------------------------------------------------------------------------------

    def on_effect(self, host: Host, effect: Effect) -> None:
        """Check an effect as the simulator executes it, and pass it to all invariants."""
        for check in self._on_effect:
            check(host, effect)
        self.checks += len(self._invariants)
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
            is_first = key not in self._delivered or self._amnesia.excuses(report.job)
            require(is_first, "a shard is delivered once", report)
            self._delivered[key] = report.what
        if report.what in FINAL_STATUSES:
            is_first = job not in self._ended or self._amnesia.excuses(report.job)
            require(is_first, "a job ends once", report)
            self._ended[job] = report.what


def _hooks(invariants: list[Invariant], name: str) -> list[Callable[..., None]]:
    """Return the named method of each invariant that overrides it."""
    hooks = (getattr(invariant, name) for invariant in invariants)
    return [hook for hook in hooks if hook.__func__ is not getattr(Invariant, name)]


def _is_heartbeat(event: Event, effects: Sequence[Effect]) -> bool:
    """Return whether a node has only received a heartbeat, or sent some, or both."""
    if type(event) is FrameReceived:
        if message_tag(event.frame) != HEARTBEAT_TAG:
            return False
    elif type(event) is not TimerFired or not effects:
        return False
    return all(type(e) is SendFrame and message_tag(e.frame) == HEARTBEAT_TAG for e in effects)


def _decoded(frame: bytes) -> LinkMessage | None:
    """Decode a frame's message; return None if it is malformed or no invariant needs its type."""
    if message_tag(frame) not in DECODED_TAGS:
        return None
    try:
        return protocols.LINK.decode(frame)
    except ProtocolError:
        return None
