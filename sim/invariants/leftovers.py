"""The liveness property that a node which has recovered from all faults has nothing left to do."""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence

from meshd.network.forwarding.echo import PONG_PORT
from meshd.node.node import Node
from meshd.routing.peer_lookups import LOOKUP_PORT
from meshd.scheduler.services.guarded.groups import SERVICE_GUARD_PORT
from meshd.scheduler.services.guarded.record import ServiceDefinition
from meshd.scheduler.services.service import ServiceRow
from protocols.features import STREAM_PORT
from protocols.files import FILE_PORT
from protocols.forward import REPORT_PORT, Packet
from protocols.resident import RESIDENT_PORT
from protocols.service import NEVER_S
from protocols.types import SECOND, Cid, JobId
from protocols.zones import ZONE_PORT
from sim.engine.host import Host
from sim.engine.simulator import Simulator
from sim.invariants.guarded_services import is_beyond_promise
from sim.invariants.invariant import require
from sim.invariants.stuck_jobs import StuckJobs
from sim.invariants.waivers import Waiver, waive

EXPIRY_SLACK_NS = 2 * SECOND
"""Time after its expiry by which a packet must have been dropped."""

LATTICE_PORTS = (ZONE_PORT, LOOKUP_PORT, PONG_PORT, REPORT_PORT)
"""The ports of a lattice's periodic roll calls and lookups, and of the answers to them."""


class Leftovers:
    """Checks that nodes have no packets, letters, fetches, services, shards or pins left over.

    What is addressed to a node that is gone for good may stay until it expires, because no node can
    know that the loss is permanent.

    Args:
        jobs: The jobs that may be stuck, by the waiver that excuses their leftovers.
    """

    def __init__(
        self, simulator: Simulator, reached: Counter[str], jobs: dict[Waiver, set[JobId]]
    ) -> None:
        self._simulator = simulator
        self._reached = reached
        self._stuck = StuckJobs(simulator, set().union(*jobs.values()))
        self._stuck_by_waiver = {waiver: StuckJobs(simulator, ids) for waiver, ids in jobs.items()}
        self._gone = {simulator.hosts[name].id for name in simulator.gone_names()}

    def check(self, host: Host) -> None:
        node = host.running
        packets = (custody.packet for custody in node.forwarder.view())
        held = [packet for packet in packets if not self._is_routine(host, packet)]
        self._require_none(
            [packet for packet in held if not self._is_for_stuck_job(packet)],
            "no packet remains in custody",
            host,
        )
        self._check_letters(host, node)
        self._check_work(host, node)
        self._check_pins(host, node)

    def _is_routine(self, host: Host, packet: Packet) -> bool:
        """Return whether a packet belongs to traffic that never ends, and so may be on its way."""
        if packet.port == STREAM_PORT:  # The streams of a served model never fall silent.
            return True
        if self._simulator.now > packet.expires_at + EXPIRY_SLACK_NS:
            return False
        if packet.port == FILE_PORT:  # A follower polls for as long as it runs.
            return True
        if packet.port == RESIDENT_PORT:  # Orders are refreshed, and every restart is reported.
            return True
        is_fresh = self._simulator.now <= packet.sent_at + EXPIRY_SLACK_NS
        if packet.port == REPORT_PORT and is_fresh and self._gone:
            return True  # A packet for a node that is gone may have just expired.
        if packet.port == SERVICE_GUARD_PORT and is_fresh and self._has_endless_service():
            return True  # Its guardians exchange heartbeats.
        is_periodic = host.config.lattice is not None and packet.port in LATTICE_PORTS
        return is_periodic or packet.destination in self._gone

    def _has_endless_service(self) -> bool:
        """Return whether a service with guardians runs until it is stopped, as a client's does."""
        nodes = (host.node for host in self._simulator.hosts.values() if host.node)
        groups = (group for node in nodes for group in node.guarded.view())
        return any(group.is_active and not _ends_by_itself(group.definition) for group in groups)

    def _is_for_stuck_job(self, packet: Packet) -> bool:
        """Return whether a packet is sent for a job that may be stuck."""
        is_alive = self._simulator.now <= packet.expires_at + EXPIRY_SLACK_NS
        return is_alive and self._excuse(lambda stuck: stuck.owns_packet(packet))

    def _excuse(self, owns: Callable[[StuckJobs], bool]) -> bool:
        """Return whether stuck jobs own a leftover, and count the waivers of those that do."""
        if not owns(self._stuck):
            return False
        waivers = [waiver for waiver, stuck in self._stuck_by_waiver.items() if owns(stuck)]
        for waiver in waivers or self._stuck_by_waiver:  # One parcel may serve jobs of each kind.
            waive(self._reached, waiver)
        return True

    def _is_held_by_stuck_job(self, node: Node, cid: Cid) -> bool:
        return self._excuse(lambda stuck: stuck.count_holds(node, cid) > 0)

    def _is_lost_resident_file(self, node: Node, cid: Cid) -> bool:
        is_installed = any(cid in copy.row.cids for copy in node.residents.member.installed())
        is_ordered = any(cid in each.cids for each in node.residents.origin.rollouts.values())
        is_wanted = is_installed or is_ordered
        return is_wanted and waive_lost_files(self._simulator, self._reached, [cid])

    def _check_letters(self, host: Host, node: Node) -> None:
        letters = [
            each for each in node.letters.outbox.view() if each.posted.destination not in self._gone
        ]
        self._require_none(letters, "no letter is retried forever", host)
        # A lost disk forgets letters that were acknowledged, so it leaves gaps in streams.
        forgetful = {loss.node for loss in self._simulator.disk_faults} | self._gone
        early = [
            kept
            for kept in node.letters.mailbox.out_of_order()
            if not waive(
                self._reached, Waiver.LOST_LETTERS, bool({host.id, kept.source} & forgetful)
            )
        ]
        self._require_none(early, "no out-of-order letter waits forever", host)

    def _check_work(self, host: Host, node: Node) -> None:
        for fetch in node.blobs.view():
            is_stuck = self._is_held_by_stuck_job(node, fetch.cid)
            is_fine = is_stuck or self._is_lost_resident_file(node, fetch.cid)
            require(is_fine, "no fetch runs forever", host.name, fetch)
        # A rollback loses a service's latest state, and the older state has been released.
        finite = (service for service in node.services.view() if _ends_by_itself(service.row))
        going = [service.name for service in finite if not service.row.stopped]
        if going and not waive(self._reached, Waiver.LOST_SERVICE, "results" in host.waived):
            self._require_none(going, "a service completes all its turns", host)
        active = (group for group in node.guarded.view() if group.is_active)
        for group in (group for group in active if _ends_by_itself(group.definition)):
            is_lost = is_beyond_promise(group, self._simulator.disk_faults, self._gone)
            is_excused = waive(self._reached, Waiver.LOST_SERVICE, is_lost)
            require(is_excused, "a service completes all its turns", host.name, group.committed)
        shards = [lease for lease in node.scheduler.runner.held if not self._is_stuck(lease[0])]
        self._require_none(shards, "no shard is held forever", host)
        awaited = list(node.scheduler.sink.expected)
        self._require_none(awaited, "no result is awaited forever", host)

    def _check_pins(self, host: Host, node: Node) -> None:
        wanted = roots_of(node)
        held = owner_counts(node)
        for cid in sorted({*wanted, *held}):
            count = held.get(cid, 0)
            is_counted = count == wanted[cid] or cid in host.model_blobs
            # The nodes of a job that cannot end keep its blobs until it expires.
            is_stuck = count == wanted[cid] + self._stuck.count_holds(node, cid)
            is_fine = is_counted or (is_stuck and self._is_held_by_stuck_job(node, cid))
            require(is_fine, "a blob's pin count matches its references", host.name, cid, count)

    def _is_stuck(self, job: JobId) -> bool:
        return self._excuse(lambda stuck: job in stuck.jobs)

    @staticmethod
    def _require_none(items: Sequence[object], invariant: str, host: Host) -> None:
        require(not items, invariant, host.name, items[:1])


def waive_lost_files(simulator: Simulator, reached: Counter[str], cids: Iterable[Cid]) -> bool:
    """Return whether a fault has left no node with a copy of one of a resident program's files."""
    stores = [host.blobs for host in simulator.hosts.values()]
    gone = [cid for cid in cids if all(store.size(cid) is None for store in stores)]
    is_damaged = any(store.is_lost(cid) for store in stores for cid in gone)
    return waive(reached, Waiver.DAMAGED_BLOB, is_damaged) or waive(
        reached, Waiver.LOST_RESIDENT, bool(gone and simulator.disk_faults)
    )


def roots_of(node: Node) -> Counter[Cid]:
    """Count the owners that each blob of an idle node should have, without reading its holds."""
    roots: list[Iterable[Cid]] = [row.cids for row in node.scheduler.sink.rows.values()]
    roots += ([file.cid] for file in node.files.view())
    for job in node.standing.jobs.values():
        roots += [job.row.order.spec.cids, *(each.outcome.cids for each in job.unreleased)]
    for duty in node.standing_member.view():
        roots += [duty.program, *(result.cids for result in duty.results)]
        roots += ([task.input] for task in duty.tasks if duty.is_unfinished(task.task))
    roots += (rollout.cids for rollout in node.residents.origin.rollouts.values())
    roots += (version.spec.cids for version in node.residents.origin.history.held)
    roots += (copy.row.cids for copy in node.residents.member.installed())
    roots += ([cid] for cid in node.recovery.pins())
    roots.append([each.listed.cid for each in node.sky.held()])
    roots += (each.row.spec.cids for each in node.services.view() if not each.row.stopped)
    roots += ([each.row.request_ids] for each in node.services.view() if each.row.request_ids)
    roots += (group.held_blobs for group in node.guarded.view())
    return Counter(cid for cids in roots for cid in dict.fromkeys(cids))


def owner_counts(node: Node) -> dict[Cid, int]:
    """Return the number of owners of each blob that a node holds or has stored."""
    owners = node.blobs.holds.owners
    return {cid: sum(map(len, owners.get(cid, {}).values())) for cid in (*node.blobs.pins, *owners)}


def _ends_by_itself(service: ServiceRow | ServiceDefinition) -> bool:
    """Return whether a service has a last turn, and reaches it without any request."""
    return service.turns > 0 and service.every_ns < NEVER_S * SECOND
