"""The invariant of long gaps in contact: a gap that the plan predicts disturbs nothing.

In a fleet, a job must complete within four orbits of the last possible fault, plus the time that
one node would need for all shards. Until the first fault, there must be no suspicion, election,
replaced guardian or expired lease. A holder that is retired may lose its leases. With or without
faults, no node may retransmit its messages about jobs during a gap. These checks apply to any
scenario of up to 32 nodes that has a `liveness` table and a gap of ten minutes.
"""

from meshd.cluster.tolerances import CLOCK_TOLERANCE_NS
from meshd.core import (
    CloseLink,
    Effect,
    LinkDown,
    LinkFailed,
    LinkUp,
    Note,
    PayloadLost,
    PlanLoaded,
    ReportJob,
    Started,
    TimerFired,
)
from meshd.network.forwarding.batching import PARCEL_PORT
from meshd.network.forwarding.link_contacts import EDGE_NS
from meshd.node.node import Node
from meshd.scheduler.jobs.guardian.replicator import GUARD_PORT
from meshd.scheduler.jobs.states import Phase
from meshd.scheduler.placement.messenger import JOB_PORT
from protocols.forward import Packet
from protocols.link import Hello
from protocols.types import MINUTE, SECOND, Instant, JobId, LinkId, NodeId, PacketId
from sim.engine.host import Host
from sim.invariants.invariant import Invariant, Step, require
from sim.invariants.passes import MissedPass, PassLog

LONG_GAP_NS = 10 * MINUTE
"""Time without any contact from which a gap counts as long."""

LOOK_NS = 10 * SECOND
"""Minimum interval between two searches for nodes that are in a long gap."""

NOTICE_NS = 30 * SECOND
"""Time by which a node may react to a fault before a failed dial shows the fault."""

MESSAGES_PER_LEASE = 4
"""Number of messages that may wait in one gap for each offer of a shard, and for the job itself."""

HOSTS_MAX = 32
"""Number of hosts above which gaps are not checked, to save CPU time."""

SCHEDULER_PORTS = (JOB_PORT, GUARD_PORT, PARCEL_PORT)
"""The ports of the packets that carry messages about jobs."""


SUSPICION = "no node is suspected because of a planned gap"
"""The property that only a missed pass of the suspect excuses."""

DEATH = "no live node is declared dead before it has missed two passes"
"""The property that only two missed passes of the suspect excuse."""

RERUN = "no shard runs again because of a planned gap"
"""The property that a holder which is heard in every pass keeps its lease."""

EXPIRY = "no offer expires because its pass is late"
"""The property that any missed pass excuses, even one that is too short to count against a node."""

WASTE = "a holder that returns from a gap keeps its work until there is a result"
"""The property that no missed pass excuses."""


class QuietGaps(Invariant):
    """Checks that predicted gaps cause no suspicion, election, rerun or retransmission.

    A fault may cause the first three, so they count only before the first sign of one. That sign
    can come late, so offences are judged with the liveness properties, in runs that had a long gap.

    A pass that is late, short or broken is no fault, and nor is a clock within the tolerance. A
    pass that is missed altogether excuses a suspicion of its node, an election and a rerun. It
    takes two to excuse a death, and none excuses the loss of work that may still be needed.
    """

    def __post_init__(self) -> None:
        self._hosts: dict[NodeId, Host] = {}
        self._peers: dict[tuple[NodeId, LinkId], NodeId] = {}
        self._gap_until: dict[NodeId, Instant] = {}
        """The end of each node's latest long gap."""
        self._sent: dict[tuple[NodeId, NodeId, Instant], set[PacketId]] = {}
        """The scheduler's packets by source, destination and the end of the gap between them."""
        self._looked_at: Instant = 0
        self._offers = 0
        self._guardians: dict[JobId, set[NodeId]] = {}
        self._fault_at: Instant | None = None
        self._has_crashed = False
        """Whether a node has crashed. One that is back by its next pass excuses no suspicion."""
        self._offences: dict[tuple[str, NodeId | None], tuple[Instant, str]] = {}
        """The time and the details of the first offence, by property and by suspect, if any."""
        self._may_lose_offers = False
        """Whether a node has crashed, or a drained one has refused to relay a packet."""
        self._passes = PassLog()
        self._former: dict[tuple[NodeId, JobId, int], Host] = {}
        """The coordinator of each shard that a node still holds, although its lease has expired."""

    def concerns(self, host: Host) -> bool:
        return host.running.router.plan is not None

    def after_event(self, host: Host, step: Step) -> None:
        node = host.running
        event = step.event
        local_time = step.local_time
        if type(event) in (Started, PlanLoaded):
            self._hosts[host.id] = host
            self._passes.on_setup(host, event, local_time)
        if len(self._hosts) > HOSTS_MAX or node.router.plan_end is None:
            return
        if self._fault_at is None and self._shows_fault(host, node, step):
            self._fault_at = local_time
        if node.is_drained and isinstance(step.message, Packet):
            self._may_lose_offers |= step.message.destination != host.id
        if type(step.message) is Hello or _ended_links(step):
            self._passes.on_links_changed(host, local_time)
        for effect in step.effects:
            if type(effect) in (Note, ReportJob, PayloadLost):
                self._check_effect(host, effect, local_time)
        if self._former:
            self._check_former_holder(host, local_time)
        if type(event) is LinkUp and host.id in self._gap_until:
            self._gap_until[host.id] = 0  # The gap is over, whatever any node's clock says.
        if type(event) in (TimerFired, LinkDown):
            self._track_gap(host, node, local_time)
        self._track_silent_nodes(step.now)
        if type(event) is TimerFired:
            self._after_timer(host, node, local_time)

    def _after_timer(self, host: Host, node: Node, now: Instant) -> None:
        if self._fault_at is None and not self._has_crashed:  # Later offences are excused.
            self._check_guardians(host, node, now)
        for held in node.forwarder.tables().custody.packets.values() if self._gap_until else ():
            if held.packet.source == host.id and held.packet.port in SCHEDULER_PORTS:
                self._count(host, held.packet.destination, held.packet.id, now)

    def on_killed(self, host: Host) -> None:
        self._has_crashed = self._may_lose_offers = True

    def on_settled(self) -> None:
        if not self._gap_until:
            return
        missed = list(self._passes.missed(self._hosts))
        for (name, suspect), (at, details) in self._offences.items():
            is_excused = self._fault_at is not None and self._fault_at <= at + NOTICE_NS
            require(is_excused or _is_explained(name, suspect, at, missed), name, details)
        for (source, destination, until), packets in self._sent.items():
            names = (self._hosts[source].name, self._hosts[destination].name)
            is_quiet = len(packets) <= MESSAGES_PER_LEASE * (self._offers + 1)
            require(is_quiet, "nothing is repeated into a planned gap", *names, until, len(packets))

    def _shows_fault(self, host: Host, node: Node, step: Step) -> bool:
        """Return whether a node is impaired, or a link has failed that is not that of a pass."""
        event = step.event
        now = step.local_time
        if type(event) is LinkUp:
            self._peers[host.id, event.link] = event.node
        lost = [self._peers.pop((host.id, link), None) for link in _ended_links(step)]
        lost += [event.node] if type(event) is LinkFailed else []
        is_impaired = host.backlog or host.waived or node.cluster.outages.schedules
        if is_impaired or not lost:
            return bool(is_impaired)
        return any(
            node.neighbours.wants_standing_link(peer)
            or (
                (node.router.contact_end(peer, now) or now) > now + EDGE_NS
                and not node.router.is_intermittent(peer, now)
            )
            for peer in lost
            if peer is not None
        )

    def _check_effect(self, host: Host, effect: Effect, now: Instant) -> None:
        match effect:
            case Note(code="node-suspected" | "node-gone" as code, fields=fields):
                name = NodeId(str(fields["node"]))
                suspect = self._hosts.get(name)
                if suspect is not None and suspect.node is None:
                    self._fault_at = self._fault_at or now
                    self.reached["a satellite missed a pass"] += suspect.id in self._gap_until
                elif name in self._gap_until:
                    self.reached["a live satellite missed a pass"] += 1
                self._offend(DEATH if code == "node-gone" else SUSPICION, host, effect, now, name)
            case ReportJob(what="offered"):
                self._offers += 1
            case ReportJob(what="replaced", code="lease-expired" | "expires-before-arrival"):
                if not self._may_lose_lease(host, effect.node, now):
                    self._offend(RERUN, host, effect, now)
                self._note_former_holder(host, effect)
            case ReportJob(what="replaced", code="expired") if not self._may_expire(host, now):
                self._offend(EXPIRY, host, effect, now)
            case ReportJob(what="replaced", code="overtaken"):
                self.reached["a second copy was overtaken by the first"] += 1
            case ReportJob(what="adopted" | "held"):
                self._note_next_holder(effect)
            case PayloadLost(packet=packet, port=port) if port in SCHEDULER_PORTS:
                if not host.running.cluster.directory.is_gone(effect.destination):
                    self._count(host, effect.destination, packet, now)

    def _may_lose_lease(self, host: Host, holder: NodeId | None, now: Instant) -> bool:
        """Return whether a lease that a node has granted may end for another reason than a gap."""
        is_retired = holder is not None and host.running.cluster.outages.is_retired(holder, now)
        return self._has_crashed or is_retired

    def _may_expire(self, host: Host, now: Instant) -> bool:
        """Return whether a node's offer may expire now for another reason than a late pass."""
        return self._may_lose_offers or self._passes.is_in_cancelled_pass(host, now)

    def _note_former_holder(self, host: Host, report: ReportJob) -> None:
        holder = report.node and self._hosts.get(report.node)
        if holder and report.shard is not None and _holds(holder, report.job, report.shard):
            self._former[holder.id, report.job, report.shard] = host

    def _note_next_holder(self, report: ReportJob) -> None:
        for key in [key for key in self._former if key[1:] == (report.job, report.shard)]:
            if key[0] == report.node:
                del self._former[key]
            else:
                self.reached["a second copy began while the first went on"] += 1

    def _check_former_holder(self, host: Host, now: Instant) -> None:
        """Check that a holder behind a long gap keeps its work until there is a result.

        The work of a job with stages or verification may become useless for other reasons.
        """
        for holder, name, shard in list(self._former):
            if holder != host.id or _holds(host, name, shard):
                continue
            leader = self._former.pop((holder, name, shard)).node
            job = leader.scheduler.coordinator.store.running.get(name) if leader else None
            if job is None or job.staged or job.row.spec.verify != "none":
                continue
            is_needed = job.shards[shard].phase not in (Phase.FINISHED, Phase.DELIVERED)
            if is_needed and holder in self._gap_until and not self._has_crashed:
                self._offend(WASTE, host, (name, shard), now)

    def _track_silent_nodes(self, now: Instant) -> None:
        """Look for gaps at all nodes from time to time, since an idle node may have no timer."""
        self._looked_at = self._looked_at or now
        if now < self._looked_at + LOOK_NS:
            return
        self._looked_at = now
        for host in self._hosts.values():
            if host.node is not None and host.node.router.plan_end is not None:
                self._track_gap(host, host.node, host.local_time(now))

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
            if raft.is_candidate:
                self._offend("no election begins because of a planned gap", host, job, now)
            if raft.is_leader:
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

    def _offend(
        self, name: str, host: Host, about: object, now: Instant, suspect: NodeId | None = None
    ) -> None:
        if self._fault_at is not None:
            return  # Comparing the two times later would fail if a clock has been set back.
        self._offences.setdefault((name, suspect), (now, f"{host.name}, {about}, at {now}"))


def _is_explained(name: str, suspect: NodeId | None, at: Instant, missed: list[MissedPass]) -> bool:
    """Return whether the passes that were missed by the time of an offence justify it."""
    by = at + CLOCK_TOLERANCE_NS  # The offender's clock may be behind that of the listener.
    if suspect is None:
        begun = (each for each in missed if each.begin <= by)
        return name != WASTE and any(each.is_evidence or name == EXPIRY for each in begun)
    streaks: dict[NodeId, int] = {}
    for each in missed:
        if each.peer == suspect and each.finish <= by:
            streaks[each.listener] = max(each.streak, streaks.get(each.listener, 0))
    return sum(streaks.values()) >= (2 if name == DEATH else 1)


def _ended_links(step: Step) -> list[LinkId]:
    if type(step.event) is not LinkDown and CloseLink not in step.results:
        return []
    ends = (step.event, *step.effects)
    return [each.link for each in ends if isinstance(each, LinkDown | CloseLink)]


def _holds(host: Host, job: JobId, shard: int) -> bool:
    held = () if host.node is None else host.node.scheduler.runner.held
    return any(lease[:2] == (job, shard) for lease in held)
