"""The invariant that every queue, table and running total of a node stays within its limit.

A feature that adds a queue also adds it to the function for its state machine in this module.
"""

import math
from collections import Counter
from collections.abc import Callable
from functools import cache
from itertools import islice
from typing import TypeAlias

from meshd.core import FrameReceived
from meshd.network.blobs.blobs import FETCHES_MAX
from meshd.network.blobs.fetch import BlobFetch
from meshd.network.blobs.paths import WINDOW_BASE, WINDOW_FIRST, WINDOW_MAX
from meshd.network.blobs.pins import KEPT_MAX
from meshd.network.forwarding.custody import TIMERS_MAX
from meshd.network.forwarding.forwarder import SEEN_MAX
from meshd.network.forwarding.lanes import FLIGHT_BYTES_MAX, FLIGHT_PACKETS_MIN, frame_bytes
from meshd.network.gossip.gossip import TABLE_MAX
from meshd.network.gossip.peer import GossipPeer
from meshd.network.gossip.pending_statements import REFUSED_MAX, WAITING_MAX
from meshd.network.gossip.want_list import WANTED_MAX
from meshd.network.letters import mailbox, quotas
from meshd.node.node import Node
from meshd.node.subscribers import Part
from meshd.scheduler.jobs import archive
from meshd.scheduler.jobs.coordinator import coordinator
from meshd.scheduler.jobs.guardian import replicator
from meshd.scheduler.jobs.holder.admission import HELD_MAX
from meshd.scheduler.jobs.sink import sink
from meshd.scheduler.placement import auction, broker, slots
from meshd.scheduler.services import unguarded
from meshd.scheduler.services.service import REQUESTS_MAX
from protocols.bounds import CHUNK_BYTES_MAX, SUSPICIONS_MAX
from protocols.priority import Priority
from protocols.types import MINUTE
from sim.engine.host import Host
from sim.invariants.invariant import Invariant, Step, require

Usage: TypeAlias = tuple[str, int, int]
"""The use of one bounded resource: its label, its current amount and its limit."""

Reader: TypeAlias = Callable[[Node], tuple[Usage, ...]]
"""A function that reports the bounded resources of one of a node's state machines."""

BLOBS = 1 << Part.BLOBS
"""The bit of the machine that fetches blobs, in a mask of state machines."""

SUM_CHECK_EVERY = 256
"""Number of events that a node handles between two recomputations of its running totals."""

FETCHES_PER_EVENT = 16
"""Average number of a node's fetches that are inspected per event, at most."""


class ResourceBounds(Invariant):
    """Checks the limits of the machines that an event has reached, and periodically the totals."""

    sees_heartbeats = True

    def __post_init__(self) -> None:
        self._unread: dict[int, int] = {}
        """The bit mask of each host's machines that have been reached since they were last read."""

    def after_event(self, host: Host, step: Step) -> None:
        parts = step.parts | self._unread.pop(host.index, 0)
        if not step.effects and type(step.event) is not FrameReceived:
            self._unread[host.index] = parts
            return
        readers = _readers_of(parts)
        if parts & BLOBS and (fetches := len(host.running.blobs.fetches())):
            # Inspecting hundreds of fetches after each of their events would take quadratic time.
            if host.handled % (1 + fetches // FETCHES_PER_EVENT) == 0:
                readers = (*readers, _fetches)
            else:
                self._unread[host.index] = BLOBS
        if readers:
            _check_limits(host, readers)
        host.handled += 1
        if host.handled % SUM_CHECK_EVERY == 0:
            check_running_sums(host)

    def audit(self, host: Host, step: Step) -> None:
        readers = _readers_of(step.parts)
        _check_limits(host, (*readers, _fetches) if host.running.blobs.fetches() else readers)
        check_running_sums(host)


def _check_limits(host: Host, readers: tuple[Reader, ...]) -> None:
    node = host.running
    for usage_of in readers:
        for name, amount, bound in usage_of(node):
            if not 0 <= amount <= bound:
                require(False, "every queue and table is within its limit", host.name, name, amount)


@cache
def _readers_of(parts: int) -> tuple[Reader, ...]:
    """Return the functions that report the resources of the machines in a bit mask."""
    return tuple(dict.fromkeys(reader for part, reader in MACHINES.items() if parts >> part & 1))


def check_running_sums(host: Host) -> None:
    """Check a node's running totals of held and in-flight bytes against its actual packets."""
    store = host.running.forwarder.tables().custody
    counted = [each.packet for key, each in store.packets.items() if key not in store.surplus]
    size = sum(len(packet.payload) for packet in counted)
    require(size == store.bytes, "the count of held bytes matches the packets", host.name)
    flight: Counter[tuple[str, int]] = Counter()
    for custody in store.packets.values():
        if custody.sent_to is not None:
            flight[custody.sent_to, custody.packet.priority] += frame_bytes(custody.packet)
    lanes = {
        (node, priority): link.lanes[priority]
        for node, link in store.links.items()
        for priority in Priority
    }
    require(
        {name: lane.flight_bytes for name, lane in lanes.items() if lane.flight_bytes} == flight,
        "the count of bytes in flight matches the unacknowledged packets",
        host.name,
        flight,
    )
    others = sum(packet.priority is not Priority.CONTROL for packet in counted)
    require(
        others <= store.budget.data_packets,
        "a part of the store is reserved for control packets",
        host.name,
    )
    queued = {key for key, custody in store.packets.items() if custody.queued_for is not None}
    require(
        queued == {key for lane in lanes.values() for key in lane.queue},
        "the queues hold exactly the packets that wait for a send window",
        host.name,
    )


def _forwarding(node: Node) -> tuple[Usage, ...]:
    budget = node.context.budget
    custody, seen, _ = node.forwarder.tables()
    excess_bytes = idle_queues = 0
    for link in custody.links.values() if custody.packets else ():
        excess_bytes = max(excess_bytes, link.flight_bytes - link.budget.link_bytes)
        if link.has_queue:
            idle_queues += sum(
                bool(lane.queue) and lane.flight_count < FLIGHT_PACKETS_MIN for lane in link.lanes
            )
    return (
        ("packets held", len(custody.packets) - len(custody.surplus), budget.custody_packets),
        ("bytes held", custody.bytes, budget.custody_bytes),
        ("packets remembered", len(seen), budget.scale(SEEN_MAX)),
        ("timers", len(custody.timers), budget.scale(TIMERS_MAX)),
        ("bytes in flight beyond the window", excess_bytes, 2 * FLIGHT_BYTES_MAX),
        ("queues that wait for an open window", idle_queues, 0),
    )


def _gossip(node: Node) -> tuple[Usage, ...]:
    tables = node.gossip.tables()
    queued = 0
    for peer in tables.peers.values():
        if peer.to_send or peer.to_announce or peer.to_announce_later:
            queued = max(queued, _queued(peer))
    return (
        ("records", len(tables.statements), TABLE_MAX),
        ("records queued for a peer", queued, 3 * TABLE_MAX),
        ("records pending or refused", len(tables.pending), WAITING_MAX + REFUSED_MAX),
        ("records wanted", len(tables.wants), WANTED_MAX),
    )


def _membership(node: Node) -> tuple[Usage, ...]:
    return (("neighbours missed", len(node.membership.missing), SUSPICIONS_MAX),)


def _queued(peer: GossipPeer) -> int:
    return len(peer.to_send) + len(peer.to_announce) + len(peer.to_announce_later)


def _letters(node: Node) -> tuple[Usage, ...]:
    usage = node.letters.mailbox.usage()
    remembered = node.letters.mailbox.tombstones.largest_load()
    return (
        ("letters posted", node.letters.outbox.count, quotas.BOX_LETTERS_MAX),
        ("letters unread", usage.letters, quotas.BOX_LETTERS_MAX),
        ("bytes unread", usage.letter_bytes, quotas.BOX_BYTES_MAX),
        ("letters remembered", remembered, mailbox.TAKEN_MAX + quotas.SHARE_LETTERS_MAX),
        ("streams", usage.streams, mailbox.STREAMS_MAX),
    )


def _blobs(node: Node) -> tuple[Usage, ...]:
    away, queued = node.blobs.serving()
    return (
        ("blobs kept", node.blobs.pins.kept_count, KEPT_MAX),
        ("pieces in flight", away, node.context.budget.server_pieces),
        ("pieces to be sent", queued, node.context.budget.receiver_pieces),
    )


def _fetches(node: Node) -> tuple[Usage, ...]:
    fetches = node.blobs.fetches()
    budget = node.context.budget
    beyond_base = sum(max(0, fetch.busy - WINDOW_BASE) for fetch in fetches)
    first_max = max(budget.burst_pieces, budget.receiver_pieces - WINDOW_MAX)
    return (
        ("fetches", len(fetches), FETCHES_MAX),
        ("pieces requested", max(fetch.busy for fetch in fetches), budget.receiver_pieces),
        ("pieces requested by all fetches", beyond_base, budget.receiver_pieces),
        ("pieces requested beyond those received", max(map(_ahead, fetches)), WINDOW_FIRST),
        ("initial window", max(fetch.first_window for fetch in fetches), first_max),
        ("timeout of a piece request", max(map(_piece_timeout_ns, fetches)), 10 * MINUTE),
    )


def _ahead(fetch: BlobFetch) -> int:
    """Return by how many pieces a fetch's outstanding requests exceed the pieces received.

    The window grows by one for each piece received, so this must not exceed the initial window.
    The pieces that a route's known rate adds to that window are not counted.
    """
    received = math.ceil(fetch.received_bytes / CHUNK_BYTES_MAX)
    return max(0, len(fetch.asked) - received - (fetch.first_window - WINDOW_FIRST))


def _piece_timeout_ns(fetch: BlobFetch) -> int:
    """Return the longest retry timeout among a fetch's oldest `WINDOW_MAX` requests."""
    pieces = islice(fetch.asked.values(), WINDOW_MAX)
    return max((piece.again_at - piece.asked_at for piece in pieces), default=0)


def _jobs(node: Node) -> tuple[Usage, ...]:
    view = node.scheduler.view()
    return (
        ("jobs", len(view.jobs), coordinator.JOBS_MAX + archive.RECENT_JOBS_MAX),
        ("archived jobs", len(node.scheduler.archive.stubs.by_name), archive.ARCHIVED_JOBS_MAX),
        ("auctions", view.auctions, auction.AUCTIONS_MAX),
        ("placement explanations", view.explanations, broker.EXPLANATIONS_MAX),
        ("slots reserved", view.holds, slots.HOLDS_MAX),
        ("jobs replicated", len(view.replicas), replicator.REPLICATED_JOBS_MAX),
        ("shards held", len(view.held), HELD_MAX),
        ("results", view.results, sink.RESULTS_MAX),
    )


def _services(node: Node) -> tuple[Usage, ...]:
    known = node.services.view()
    running = [service for service in known if not service.row.stopped]
    requests = max((len(service.requests) for service in running), default=0)
    return (
        ("services", len(running), unguarded.SERVICES_MAX),
        ("services, including stopped ones", len(known), unguarded.SERVICES_KEPT_MAX),
        ("requests of a service", requests, REQUESTS_MAX),
    )


MACHINES: dict[Part, Reader] = {
    Part.FORWARDER: _forwarding,
    Part.GOSSIP: _gossip,
    Part.MEMBERSHIP: _membership,
    Part.LETTERS: _letters,
    Part.BLOBS: _blobs,
    Part.FILES: _blobs,  # A published file pins its blob.
    Part.SCHEDULER: _jobs,
    Part.SERVICES: _services,
}
"""The function that reports the bounded resources which each state machine can change."""
