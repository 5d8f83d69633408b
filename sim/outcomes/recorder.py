"""`OutcomeRecorder`: what becomes of every packet, letter and job while a mesh runs.

Drivers give it the effects of their nodes and read the outcomes from it at the end. The functions
below it read nodes and hosts for the same purpose.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import TypeAlias

import msgspec

import protocols
from meshd.core import (
    Effect,
    Event,
    LetterKept,
    LetterSettled,
    Note,
    PayloadArrived,
    PayloadLost,
    ReportJob,
)
from meshd.forwarding.custody import restore_packets
from meshd.intake.functions import CODE as BAD_FUNCTION
from meshd.jobs.states import JobStatus, JobView
from meshd.node import Node
from meshd.routing.router import Router
from protocols.forward import Packet
from protocols.receipt import SignedReceipt, read_receipt
from protocols.types import Duration, Instant, JobId, NodeId, PacketId
from sim.engine.host import Host
from sim.outcomes.outcome import JobEvent, JobOutcome, LetterOutcome, PacketOutcome, ShardOutcome

STEPS_MAX = 100_000

PONG = "~"
"""Ends the name of the packet that answers a ping (meshd/forwarding/echo.py)."""

NameOf: TypeAlias = Callable[[NodeId], str]


class OutcomeRecorder:
    """`record` takes every effect; each packet, letter and job that was registered is kept."""

    def __init__(self, name_of: NameOf) -> None:
        self._name_of = name_of
        self.sent: dict[PacketId, PacketOutcome] = {}
        self.jobs: dict[JobId, JobLog] = {}
        self.letters: dict[PacketId, LetterOutcome] = {}
        self.kept_letters: set[PacketId] = set()
        """Letters on the disks of their senders: from then on they must arrive or expire."""
        self.lives: list[tuple[Instant, str, str]] = []
        """Each "kill" and "restart", with the name of its node."""
        self.notes: Counter[str] = Counter()
        self.swallowed: set[PacketId] = set()
        """Packets dropped by black holes."""
        self.died: set[PacketId] = set()
        """Packets of which a copy was in custody of a node that was killed."""
        self.falsified: set[JobId] = set()
        """Jobs with a shard that has put out a wrong result."""
        self.failures: tuple[str, ...] = ()
        """How a routing rule of the user failed first, if it did."""
        self.repeated = 0
        """Packets delivered again: 0 unless a destination has forgotten them."""

    def record(self, effect: Effect | Event, now: Instant) -> None:
        match effect:
            case PayloadArrived():
                self._arrived(effect, now)
            case PayloadLost(packet=packet, code=code):
                self._lost(packet, code)
            case Note(code=code, fields=fields):
                self.notes[code] += 1
                if code == BAD_FUNCTION:
                    self.failures = self.failures or (str(fields["message"]),)
                if code == "packet-dropped":
                    self._lost(PacketId(str(fields["packet"])), str(fields["code"]))
            case ReportJob():
                self._report(effect, now)
            case LetterKept(letter=letter):
                self.kept_letters.add(letter)
            case LetterSettled(letter=letter, code=code):
                self.letters[letter].state = code
                self.letters[letter].settled_at = now

    def on_packet_sent(self, frame: bytes, queued_ns: Duration, sending_ns: Duration) -> None:
        """A frame with a packet leaves on a link."""
        if not self.sent:
            return
        packet = protocols.LINK.decode(frame)
        assert isinstance(packet, Packet)
        self.on_packet_left(packet.id, queued_ns, sending_ns)

    def on_packet_left(self, packet: PacketId, queued: Duration, sending: Duration) -> None:
        """`on_packet_sent`, by the packet's id."""
        sent = self.sent.get(PacketId(packet.removesuffix(PONG)))
        if sent is not None and sent.arrived_at is None:
            sent.queued_ns = (sent.queued_ns or 0) + queued
            sent.sending_ns = (sent.sending_ns or 0) + sending

    def _arrived(self, arrived: PayloadArrived, now: Instant) -> None:
        packet = arrived.packet
        pinged = self.sent.get(PacketId(packet.removesuffix(PONG)))
        sent = self.sent.get(packet) or (pinged if arrived.port == "pong" else None)
        if sent is None:
            return
        if sent.arrived_at is not None:
            self.repeated += 1
            return
        sent.arrived_at = now
        sent.path = tuple(map(self._name_of, arrived.hops))

    def _lost(self, packet: PacketId, code: str) -> None:
        sent = self.sent.get(packet) or self.sent.get(PacketId(packet.removesuffix(PONG)))
        if sent is not None:
            sent.lost = sent.lost or code

    def _report(self, report: ReportJob, now: Instant) -> None:
        log = self.jobs.get(report.job)
        if log is None:
            return
        log.reports[report.what] += 1
        if len(log.steps) < STEPS_MAX:
            log.steps.append((now, report))
        if report.what in ("completed", "failed", "cancelled"):
            log.ended_at = now

    def on_node_killed(self, custody: Iterable[PacketId]) -> None:
        """A node is killed, with these packets in custody."""
        self.died.update(PacketId(packet.removesuffix(PONG)) for packet in custody)

    # --- outcomes so far ------------------------------------------------------------------------

    def delivered(self) -> list[PacketOutcome]:
        return [sent for sent in self.sent.values() if sent.arrived_at is not None]

    def lost(self) -> Counter[str]:
        """How many packets were never delivered, by the code of their end."""
        return Counter(sent.lost for sent in self.missing() if sent.lost)

    def missing(self) -> list[PacketOutcome]:
        return [sent for sent in self.sent.values() if sent.arrived_at is None]


@dataclass(slots=True)
class JobLog:
    job: JobId
    node: NodeId
    """The node that took the job."""
    at: Instant
    shards: int
    name: str = ""
    reports: Counter[str] = field(default_factory=Counter)
    steps: list[tuple[Instant, ReportJob]] = field(default_factory=list)
    """The first STEPS_MAX reports, with their instants."""
    ended_at: Instant | None = None


def job_outcome(log: JobLog, view: JobView | None, name_of: NameOf) -> JobOutcome:
    """What became of one job; `view` is its daemon's, None while that is down."""
    steps = tuple(
        JobEvent(at, r.what, r.shard, name_of(r.node) if r.node else "", r.code)
        for at, r in log.steps
    )
    outcome = JobOutcome(log.job, log.name, name_of(log.node), log.at, "unknown", steps=steps)
    return outcome if view is None else with_job_view(outcome, view, name_of)


def with_job_view(outcome: JobOutcome, view: JobView, name_of: NameOf) -> JobOutcome:
    """The same job in its present state."""
    shards = tuple(
        ShardOutcome(
            shard.index,
            shard.row.phase.value,
            name_of(shard.row.holder) if shard.row.holder else "",
            shard.row.epoch,
            *_energy(shard.row.receipt),
        )
        for shard in view.shards
    )
    return msgspec.structs.replace(
        outcome,
        status=view.row.status.value,
        code=view.row.code,
        ended_at=view.row.ended_at or None,
        shards=shards,
        replaced=view.replaced,
    )


def _energy(signed: SignedReceipt | None) -> tuple[float | None, float | None]:
    if signed is None:
        return None, None
    receipt = read_receipt(signed)
    return receipt.energy_j, receipt.battery_j


def job_view(hosts: Iterable[Host], job: JobId) -> JobView | None:
    """The job as its leader sees it now, or else as one of its guardians does."""
    schedulers = [host.node.scheduler for host in hosts if host.node]
    led = [view for s in schedulers if (view := s.coordinator.find(job))]
    kept = [view for s in schedulers if (view := s.replicator.find(job))] if not led else []
    # Of two that lead, one is cut off, and cannot end it.
    return min(led or kept, key=lambda view: view.row.status is JobStatus.RUNNING, default=None)


def predicted_arrival(
    router: Router, source: NodeId, destination: NodeId, port: str, now: Instant
) -> tuple[Instant | None, tuple[NodeId, ...]]:
    """When and by which path the source's router expects a packet; a ping is expected back."""
    path = last = router.predict(source, destination, now)
    if path is not None and port == "ping":
        last = router.predict(destination, source, path.arrive)
    return (None, ()) if path is None or last is None else (last.arrive, path.path)


def packets_held_by(node: Node) -> tuple[PacketId, ...]:
    """The packets a node has in custody."""
    return tuple(custody.packet.id for custody in node.forwarder.view())


def packets_held_on(rows: Mapping[str, bytes]) -> tuple[PacketId, ...]:
    """The packets that a node would have in custody if it started from these rows."""
    return tuple(packet.id for packet in restore_packets(rows.items()))


def packets_held_at(host: Host) -> tuple[PacketId, ...]:
    """The packets in custody of a node that is up, or on the disk of one that is down."""
    return packets_held_by(host.node) if host.node else packets_held_on(host.rows)
