"""API handlers that report a daemon's identity and status, its links and the nodes it knows."""

import os
from collections import Counter
from collections.abc import Callable, Iterable
from statistics import median
from typing import Any

from msgspec.structs import asdict, replace

from meshd.base.distribution import installed_version
from meshd.daemon.api.schema import (
    DaemonIdentity,
    DaemonStatus,
    DownLink,
    JsonObject,
    KnownNode,
    LatticeSummary,
    LinkRefusalInfo,
    LinkStatus,
    MemberCounts,
    MemberState,
    PlanSummary,
    RecordingStatus,
    RestoreRecord,
)
from meshd.daemon.context import DaemonContext
from meshd.daemon.handlers.events import EventLog
from meshd.daemon.handlers.gpus import gpu_statuses
from meshd.daemon.handlers.link_totals import saved_bytes
from meshd.daemon.handlers.power import own_supply, reserve_of, sunlight_at
from meshd.daemon.health import problem_groups, problems_by_node
from meshd.daemon.problems import problems_of, store_problem
from meshd.daemon.sandbox import sandbox_status
from meshd.daemon.saved_files import SavedFile
from meshd.daemon.security import trust_status
from meshd.daemon.sky_health import nodes_behind
from meshd.host.adapters.libp2p.links import LinkInfo
from meshd.host.backup.home_files import RESTORED
from meshd.network.forwarding.handshake import Neighbour
from meshd.node.requests.job_admission import drained_nodes
from meshd.orbits.sky.staleness import describe_stale_elements
from meshd.orbits.sky.timescale import format_time
from meshd.scheduler.jobs.holder.held_shard import RunState
from meshd.scheduler.jobs.states import JobStatus
from protocols.certificate import decode_certificate
from protocols.errors import ProtocolError
from protocols.features import accelerators_in, can_decrypt, memory_in
from protocols.gpus import gpus_in, installed_gpus_in
from protocols.record import Beacon, Presence
from protocols.types import HOUR, MILLISECOND, SECOND, Duration, Instant, NodeId


class NodesApi:
    """The read-only handlers behind `meshd id`, `meshd status`, `meshd peers` and `meshd nodes`."""

    def __init__(
        self,
        context: DaemonContext,
        open_links: Callable[[], Iterable[LinkInfo]],
        events: EventLog,
        is_stopping: Callable[[], bool],
    ) -> None:
        self._is_stopping = is_stopping
        self._context = context
        self._node = context.node
        self._names = context.names
        self._open_links = open_links
        self._events = events
        record = SavedFile(context.home / RESTORED, RestoreRecord, context.restore_failures)
        self._restored = record.restore("the status omits the last restore", "delete the file")

    # --- this daemon ----------------------------------------------------------------------------

    def identity(self) -> DaemonIdentity:
        """Return this daemon's node id, name, version, process id and addresses."""
        context = self._context
        return DaemonIdentity(
            id=context.me,
            name=self._node.config.name,
            site=context.site,
            version=installed_version(),
            home=str(context.home),
            pid=os.getpid(),
            addresses=list(context.listeners.announced),
            open=self._node.trust.policy.open,
        )

    def status(self) -> DaemonStatus:
        """Return an overview of this daemon's clock, links, members, work, storage and problems."""
        context = self._context
        node = self._node
        now = context.clock.now()
        ahead_ns = [neighbour.ahead_ns for neighbour in node.neighbours.view() if neighbour.ready]
        return DaemonStatus(
            **asdict(self.identity()),
            mission_time=format_time(now),
            speed=context.clock.speed,
            clock_ahead_s=round(median(ahead_ns) / SECOND, 3) if ahead_ns else None,
            uptime_s=round((now - context.started_at) / SECOND / context.clock.speed, 3),
            peers=len(ahead_ns),
            links_down=links_down(context, now),
            links_missing=list(map(self._names.name_of, node.router.missing_neighbours)),
            refused_by=self._refusals(),
            members=len(node.cluster.directory.members),
            membership=self._member_counts(now),
            plan=self._plan(),
            lattice=self._lattice(now),
            trust=trust_status(node.trust, now),
            emulate_light=context.config.emulate_light,
            slots=context.config.slots,
            **self._memory_sizes(),
            kinds=list(node.config.work.kinds),
            sandbox=sandbox_status(context.sandbox),
            gpus=gpu_statuses(context.gpus.states),
            accepts_remote_jobs=context.config.accepts_remote_jobs,
            **self._work_counts(),
            held_packets=len(node.forwarder.view()),
            blob_bytes=context.blobs.bytes_used,
            blob_bytes_max=context.blobs.bytes_max,
            store=blocked.code if (blocked := store_problem(context)) else "ok",
            events_handled=context.driver.handled,
            recording=self._recording(),
            warnings=self._warnings(now),
            problems=list(problems_of(context, self._events)),
            drained=node.is_drained,
            drained_nodes=sorted(map(self._names.name_of, drained_nodes(self._context))),
            requires_encryption=True,
            unencrypted_nodes=self._unencrypted_nodes(),
            too_old_nodes=self._too_old_nodes(),
            stopping=self._is_stopping(),
            power=own_supply(node, now),
            nodes_behind=nodes_behind(context),
            versions_awaited=sorted(each.listed.number for each in node.sky.awaited()),
            node_problems=problem_groups(context),
            restored=self._restored,
            **self._savings(),
        )

    def _savings(self) -> dict[str, Any]:
        """Return the fields of the status on the bytes that did not have to cross a link."""
        sent, received = saved_bytes(self._node)
        return {"saved_sent_bytes": sent, "saved_received_bytes": received}

    def _memory_sizes(self) -> dict[str, Any]:
        """Return the fields of the status on the memory for shards and for transfers."""
        config = self._node.config
        return {
            "memory_mb": config.work.memory_mb,
            "memory_configured": config.work.is_memory_configured,
            "transfer_memory_mb": config.transfer_memory_mb,
            "transfer_memory_configured": self._context.config.transfer_memory_mb is not None,
        }

    def _work_counts(self) -> dict[str, Any]:
        return {
            "running": self._count_runs(RunState.RUNNING),
            "queued": self._count_runs(RunState.QUEUED, RunState.FETCHING),
            "jobs": self._job_counts(),
        }

    def _count_runs(self, *states: RunState) -> int:
        return sum(run.state in states for _, run in self._node.scheduler.runner.view())

    def _unencrypted_nodes(self) -> list[str]:
        """Return the names of the nodes that cannot encrypt, unless they have left or died."""
        gone = self._node.membership.gone
        return sorted(
            self._names.name_of(node)
            for node, member in self._node.cluster.directory.members.items()
            if not can_decrypt(member.presence.features) and node not in gone
        )

    def _too_old_nodes(self) -> list[str]:
        """Return the names of the nodes that must be upgraded, unless they have left or died."""
        directory = self._node.cluster.directory
        too_old = filter(directory.is_too_old, directory.members)
        return sorted(self._names.name_of(node) for node in too_old if not directory.is_gone(node))

    def _job_counts(self) -> dict[str, int]:
        """Return the number of this node's jobs that have each status."""
        jobs = [job.row.status for job in self._node.scheduler.catalogue.led.values()]
        return {status.value: jobs.count(status) for status in JobStatus}

    def _member_counts(self, now: Instant) -> MemberCounts:
        members = self._node.cluster.directory.members
        counts = Counter(self._state_of(member, now)[0] for member in members)
        return MemberCounts(
            alive=counts["alive"],
            dark=counts["dark"],
            suspect=counts["suspect"],
            gone=counts["gone"],
            left=counts["left"],
        )

    def _refusals(self) -> list[LinkRefusalInfo]:
        """List the nodes that have refused a link with this node, each with its reason."""
        return [
            LinkRefusalInfo(
                node=refusal.node,
                name=self._names.name_of(refusal.node),
                code=refusal.code,
                message=refusal.message,
                at=format_time(refusal.at),
            )
            for refusal in self._node.neighbours.refusals.view()
        ]

    def _warnings(self, now: Instant) -> list[str]:
        """Return warnings about stale orbital elements, and about versions that are set aside."""
        source = self._context.plan_source
        if source is None:
            return []
        stale = describe_stale_elements(source.at(now).sky.elements, now)
        return [*stale, *source.updates.warnings(now)]

    def _recording(self) -> RecordingStatus | None:
        recorder = self._context.recorder
        if recorder is None:
            return None
        return RecordingStatus(
            file=str(recorder.path.absolute()),
            state=recorder.state,
            events=recorder.journal.events,
            bytes=recorder.written,
            bytes_max=recorder.bytes_max,
        )

    def _lattice(self, now: Instant) -> LatticeSummary | None:
        if self._context.lattice is None:
            return None
        router = self._node.router
        peers = router.planned_peers(now).sites
        return LatticeSummary(
            *router.plan_ids,
            sites=self._context.lattice.spec.lattice.n_sites,
            contacts=len(peers),
            contacts_unknown=sum(
                self._node.cluster.directory.node_at(site) is None for site in peers
            ),
        )

    def _plan(self) -> PlanSummary | None:
        plan = self._node.router.plan
        if plan is None:
            return None
        source = self._context.plan_source
        return PlanSummary(
            rules=f"rules {source.policy.rules}" if source else "",
            sky=plan.sky_digest,
            policy=plan.policy_code,
            start=format_time(plan.start),
            end=format_time(plan.end),
            sites=plan.n_sites,
            contacts=plan.n_contacts,
            digest=plan.digest,
        )

    # --- links ----------------------------------------------------------------------------------

    def peers(self) -> list[LinkStatus]:
        """List the open links by peer name, including those whose handshake is not complete."""
        neighbours = {neighbour.link: neighbour for neighbour in self._node.neighbours.view()}
        waits_ns = queue_waits_ns(self._context)
        links = [
            self._link(info, neighbours.get(info.link), waits_ns.get((self._context.me, info.node)))
            for info in self._open_links()
        ]
        return sorted(links, key=lambda link: (link.name, link.node, link.since))

    def _link(
        self, info: LinkInfo, neighbour: Neighbour | None, wait_ns: Duration | None
    ) -> LinkStatus:
        clock = self._context.clock
        ready = neighbour is not None and neighbour.ready
        hello = neighbour.delay_ns if neighbour is not None and ready else None
        light = self._context.light_ns(info.node)
        beat = self._node.neighbours.measured_delay_ns(info.link)
        return LinkStatus(
            node=info.node,
            name=self._names.name_of(info.node),
            site=self._names.site_of(info.node),
            kind="standing" if neighbour is not None and neighbour.standing else "planned",
            ready=ready,
            direction="out" if info.dialled else "in",
            delay_ms=_ms(hello if light is None else light),
            hello_delay_ms=_ms(hello),
            measured_delay_ms=_ms(beat) if clock.speed == 1 else None,
            state=self._state_of(info.node, clock.now())[0],
            address=info.address,
            since=format_time(info.since),
            frames_in=info.frames_in,
            frames_out=info.frames_out,
            received_bytes=info.bytes_in,
            sent_bytes=info.bytes_out,
            queue_wait_ms=_ms(wait_ns),
        )

    # --- nodes ----------------------------------------------------------------------------------

    def nodes(self) -> list[KnownNode]:
        """List every known node by name, with its state, load, problems and delay from here."""
        context = self._context
        node = self._node
        now = context.clock.now()
        beacons = known_loads(context, now)
        delays = node.router.peek_delays_from(context.me, now)
        drained = drained_nodes(context)
        behind = {each.node for each in node.sky.behind(now)}
        problems = problems_by_node(context)
        rows = []
        for member, known in node.cluster.directory.members.items():
            presence = known.presence
            memory = memory_in(presence.features)
            gpus = gpus_in(presence.features)
            delay = delays.get(member)
            state, dark_until = self._state_of(member, now)
            sunlit, light_changes_at = sunlight_at(node, member, now)
            rows.append(
                KnownNode(
                    node=member,
                    name=presence.name,
                    site=presence.site,
                    addresses=list(presence.addresses),
                    labels=list(presence.labels),
                    accelerators=accelerators_in(presence.features),
                    features=list(presence.features),
                    me=member == context.me,
                    reachable=delay is not None,
                    delay_ms=_ms(delay),
                    state=state,
                    dark_until=None if dark_until is None else format_time(dark_until),
                    **_load(beacons.get(member), now),
                    sunlit=sunlit,
                    light_changes_at=light_changes_at,
                    power=reserve_of(beacons.get(member), now),
                    drained=member in drained,
                    operator=_operator_of(presence),
                    encrypts=can_decrypt(presence.features),
                    too_old=node.cluster.directory.is_too_old(member),
                    behind=member in behind,
                    memory_mb=memory.size_mb or None,
                    memory_configured=memory.is_configured,
                    gpus=gpus.gpus,
                    gpu_memory_mb=gpus.memory_mb or None,
                    gpus_withdrawn=installed_gpus_in(presence.features).gpus - gpus.gpus,
                    problems=problems.get(member, []),
                )
            )
        return sorted(rows, key=lambda row: (row.name, row.node))

    def _state_of(self, node: NodeId, now: Instant) -> tuple[MemberState, Instant | None]:
        """Return a node's membership state and, if it is between contacts, its next
        contact time.
        """
        until = self._dark_until(node, now)
        return self._node.membership.verdict(node) or ("dark" if until else "alive"), until

    def _dark_until(self, node: NodeId, now: Instant) -> Instant | None:
        """Return the start of a node's next contact if it has no open contact now.

        The result is None if a contact is open, if none is predicted, or if the node has no site or
        has a standing link.
        """
        router = self._node.router
        cluster = self._node.cluster
        site = cluster.directory.site(node)
        if site is None or router.node_index.vertex.get(node) in router.overlay.standing:
            return None
        if cluster.geometry.peers_of(site, now):
            return None
        contacts = cluster.geometry.contacts_of(site, now, now + HOUR)
        return next((contact.begin for contact in contacts if contact.begin > now), None)


def links_down(context: DaemonContext, now: Instant) -> list[DownLink]:
    """List the standing links that have failed, unless a planned outage explains that."""
    neighbours = context.node.neighbours
    links = []
    for node, (since, code, message) in neighbours.failed.items():
        is_wanted = neighbours.keeps_standing_link(node) or _awaits_call(context, node)
        if is_wanted and not context.node.cluster.outages.forbids_link(node, now):
            closure = "the peer stopped answering" if code == "silent" else "it was closed"
            name = context.names.name_of(node)
            cut = context.laboratory.state.is_cut((context.me, node))
            links.append(DownLink(node, name, format_time(since), code, message or closure, cut))
    return sorted(links, key=lambda link: (link.name, link.node))


def _awaits_call(context: DaemonContext, node: NodeId) -> bool:
    """Return whether a member that has not left has requested a standing link to this node.

    A node with a site does not count, because it gives up its bootstrap links without notice.
    """
    return (
        node in context.node.neighbours.callers
        and node in context.node.cluster.directory.members
        and context.node.membership.verdict(node) != "left"
        and not context.names.site_of(node)
    )


def known_loads(context: DaemonContext, now: Instant) -> dict[NodeId, tuple[Beacon, Instant]]:
    """Return each node's last load and its time, without the work of one that has died or left."""
    loads = context.node.scheduler.loads.view(now)
    for node, (beacon, issued_at) in loads.items():
        if context.node.membership.verdict(node) in ("gone", "left"):
            loads[node] = replace(beacon, running=0, queued=0, wait_ns=0), issued_at
    return loads


def queue_waits_ns(context: DaemonContext) -> dict[tuple[NodeId, NodeId], Duration]:
    """Return the longest wait of any priority at each known full link, by sender and receiver."""
    longest_first = context.node.forwarder.full_links.view(context.clock.now())
    return {(link.sender, link.receiver): link.wait_ns for link in reversed(longest_first)}


def _operator_of(presence: Presence) -> str | None:
    """Return the operator named in a node's certificate, or None if it has no readable one."""
    if presence.certificate is None:
        return None
    try:
        return decode_certificate(presence.certificate).operator
    except ProtocolError:
        return None


def _load(known: tuple[Beacon, Instant] | None, now: Instant) -> JsonObject:
    """Convert a load beacon to `KnownNode` fields, which are all None if there is no
    recent beacon.
    """
    if known is None:
        return dict.fromkeys(("slots", "running", "queued", "wait_ms", "kinds", "beacon_age_ms"))
    beacon, issued_at = known
    return {
        "slots": beacon.slots,
        "running": beacon.running,
        "queued": beacon.queued,
        "wait_ms": round(beacon.wait_ns / MILLISECOND, 3),
        "kinds": list(beacon.kinds),
        "speed": beacon.speed if beacon.slots else None,
        "beacon_age_ms": round((now - issued_at) / MILLISECOND, 3),
    }


def _ms(duration: Duration | None) -> float | None:
    return None if duration is None else round(duration / MILLISECOND, 6)
