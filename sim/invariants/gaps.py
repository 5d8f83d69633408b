"""The invariant of long gaps in contact: a gap that the plan predicts disturbs nothing."""

from __future__ import annotations

from meshd.core import (
    CloseLink,
    Effect,
    LinkDown,
    LinkFailed,
    LinkUp,
    Note,
    PayloadLost,
    ReportJob,
    Started,
    TimerFired,
)
from meshd.network.forwarding.batching import PARCEL_PORT
from meshd.network.forwarding.neighbours import EDGE_NS
from meshd.node.node import Node
from meshd.scheduler.jobs.replicator import GUARD_PORT
from meshd.scheduler.placement.messenger import JOB_PORT
from protocols.types import MINUTE, SECOND, Instant, JobId, LinkId, NodeId, PacketId
from sim.engine.host import Host
from sim.invariants.invariant import Invariant, Step, require

LONG_GAP_NS = 10 * MINUTE
"""Time without any contact from which a gap counts as long."""

NOTICE_NS = 30 * SECOND
"""Time by which a node may react to a fault before a failed dial shows the fault."""

MESSAGES_PER_LEASE = 4
"""Number of messages that may wait in one gap for each offer of a shard, and for the job itself."""

HOSTS_MAX = 32
"""Number of hosts above which gaps are not checked, to save CPU time."""

SCHEDULER_PORTS = (JOB_PORT, GUARD_PORT, PARCEL_PORT)
"""The ports of the packets that carry messages about jobs."""


class QuietGaps(Invariant):
    """Checks that predicted gaps cause no suspicion, election, rerun or retransmission.

    A fault may cause the first three, so they count only before the first sign of one. That sign
    can come late, so offences are judged with the liveness properties, in runs that had a long gap.
    """

    def __post_init__(self) -> None:
        self._hosts: dict[NodeId, Host] = {}
        self._peers: dict[tuple[NodeId, LinkId], NodeId] = {}
        self._gap_until: dict[NodeId, Instant] = {}
        """The end of each node's latest long gap."""
        self._sent: dict[tuple[NodeId, NodeId, Instant], set[PacketId]] = {}
        """The scheduler's packets by source, destination and the end of the gap between them."""
        self._offers = 0
        self._guardians: dict[JobId, set[NodeId]] = {}
        self._fault_at: Instant | None = None
        self._has_crashed = False
        """Whether a node has crashed. One that is back by its next pass excuses no suspicion."""
        self._offences: dict[str, tuple[Instant, str]] = {}
        """The time and the details of the first offence against each property."""

    def after_event(self, host: Host, step: Step) -> None:
        node = host.running
        event = step.event
        local_time = step.local_time
        if type(event) is Started:
            self._hosts[host.id] = host
        if node.router.plan_end is None or len(self._hosts) > HOSTS_MAX:
            return
        if self._shows_fault(host, node, step):
            self._fault_at = self._fault_at or local_time
        for effect in step.effects:
            self._check_effect(host, effect, local_time)
        if type(event) is LinkUp and host.id in self._gap_until:
            self._gap_until[host.id] = local_time  # A standing link may end a gap early.
        if type(event) is TimerFired:
            self._track_gap(host, node, local_time)
            self._check_guardians(host, node, local_time)
            for held in node.forwarder.view() if self._gap_until else ():
                if held.packet.source == host.id and held.packet.port in SCHEDULER_PORTS:
                    self._count(host, held.packet.destination, held.packet.id, local_time)

    def on_killed(self, host: Host) -> None:
        self._has_crashed = True

    def on_settled(self) -> None:
        if not self._gap_until:
            return
        for name, (at, details) in self._offences.items():
            is_excused = self._fault_at is not None and self._fault_at <= at + NOTICE_NS
            require(is_excused, name, details)
        for (source, destination, until), packets in self._sent.items():
            names = (self._hosts[source].name, self._hosts[destination].name)
            is_quiet = len(packets) <= MESSAGES_PER_LEASE * (self._offers + 1)
            require(is_quiet, "nothing is repeated into a planned gap", *names, until, len(packets))

    def _shows_fault(self, host: Host, node: Node, step: Step) -> bool:
        """Return whether a node is impaired, or a link has failed that should be up."""
        event = step.event
        now = step.local_time
        if type(event) is LinkUp:
            self._peers[host.id, event.link] = event.node
        ends = (each for each in (event, *step.effects) if isinstance(each, LinkDown | CloseLink))
        lost = [self._peers.pop((host.id, each.link), None) for each in ends]
        lost += [event.node] if type(event) is LinkFailed else []
        is_impaired = host.clock or host.backlog or host.waived or node.router.outages.schedules
        return bool(is_impaired) or any(
            node.neighbours.wants_standing_link(peer)
            or (node.router.contact_end(peer, now) or now) > now + EDGE_NS
            for peer in lost
            if peer is not None
        )

    def _check_effect(self, host: Host, effect: Effect, now: Instant) -> None:
        match effect:
            case Note(code="node-suspected" | "node-gone", fields=fields):
                suspect = self._hosts.get(NodeId(str(fields["node"])))
                if suspect is not None and suspect.node is None:
                    self._fault_at = self._fault_at or now
                    self.reached["a satellite missed a pass"] += suspect.id in self._gap_until
                self._offend("no node is suspected because of a planned gap", host, effect, now)
            case ReportJob(what="offered"):
                self._offers += 1
            case ReportJob(what="replaced", code="lease-expired" | "expires-before-arrival"):
                if not self._has_crashed:
                    self._offend("no shard runs again because of a planned gap", host, effect, now)
            case PayloadLost(packet=packet, port=port) if port in SCHEDULER_PORTS:
                self._count(host, effect.destination, packet, now)

    def _track_gap(self, host: Host, node: Node, now: Instant) -> None:
        if host.links or now < self._gap_until.get(host.id, 0):
            return
        sites, until = node.router.planned_peers(now)
        if not sites and until is not None and until - now >= LONG_GAP_NS:
            self._gap_until[host.id] = until
            self.reached["a shard was held across a long gap"] += bool(node.scheduler.runner.held)

    def _check_guardians(self, host: Host, node: Node, now: Instant) -> None:
        for job, replica in node.scheduler.replicator.live.items():
            raft = replica.raft
            if raft.is_candidate and not self._has_crashed:
                self._offend("no election begins because of a planned gap", host, job, now)
            if raft.is_leader and not self._has_crashed:
                members = set(raft.hard_state.members)
                if not self._guardians.get(job, members) <= members:
                    self._offend("no guardian is replaced because of a planned gap", host, job, now)
                self._guardians[job] = members
                is_away = any(now < self._gap_until.get(member, 0) for member in members)
                if is_away and now < raft.hard_state.ends_at:
                    self._offend("no guardian is behind a long gap", host, job, now)

    def _count(self, host: Host, destination: NodeId, packet: PacketId, now: Instant) -> None:
        until = max(self._gap_until.get(end, 0) for end in (host.id, destination))
        if now < until and destination in self._hosts:
            self._sent.setdefault((host.id, destination, until), set()).add(packet)

    def _offend(self, name: str, host: Host, about: object, now: Instant) -> None:
        self._offences.setdefault(name, (now, f"{host.name}, {about}, at {now}"))
