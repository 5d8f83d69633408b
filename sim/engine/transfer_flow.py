"""The fluid model of a script's large transfer, which relays store and forward across gaps.

The data follows the next hop that each node's own router predicts, as far as links are open, and
waits at the node where that path ends. `BlobFlows` sets its rates together with those of fetches.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from math import ceil

from meshd.network.blobs.paths import PATHS_NS
from protocols.bounds import CHUNK_BYTES_MAX
from protocols.types import MILLISECOND, SECOND, Instant
from sim.engine.flow_arcs import Arc, FlowArcs, Subflow
from sim.engine.host import Host
from sim.engine.simulator import Simulator

CUT_THROUGH_NS = SECOND
"""Delay of a path beyond which a relay stores data, since its links may change in that time."""

POLL_NS = MILLISECOND
"""First interval at which a link that should be up is checked. It grows with the wait."""


@dataclass(slots=True, eq=False)
class StoredPart:
    """The bytes of a transfer that are at one node, or on a link towards it."""

    host: Host
    size_bytes: float = 0.0
    ready_at: Instant = 0
    """The time at which the last of the bytes reaches the node."""
    subflow: Subflow | None = None
    """The path on which the bytes are leaving, or None while they wait."""


class TransferFlow:
    """One transfer, whose source keeps a copy and retransmits what other nodes lose.

    Args:
        ends: The source and the destination.
        on_end: Gets True when the last byte has arrived, or False at `expires_at`.
    """

    def __init__(
        self,
        simulator: Simulator,
        arcs: FlowArcs,
        ends: tuple[Host, Host],
        size_bytes: int,
        expires_at: Instant,
        on_end: Callable[[bool], None],
    ) -> None:
        self._simulator = simulator
        self._arcs = arcs
        self._source, self._destination = ends
        # A host that loses its disk gets a new store.
        self._source_store = self._source.blobs
        self._destination_store = self._destination.blobs
        self._expires_at = expires_at
        self._on_end = on_end
        self._parts = {self._source.index: StoredPart(self._source, size_bytes)}
        self._routed_until: Instant = 0
        self._blocked_since: Instant | None = None
        self._is_blocked = False
        """Whether the latest routing found no route, or a link down that should be up."""

    @property
    def subflows(self) -> list[Subflow]:
        return [part.subflow for part in self._parts.values() if part.subflow]

    def move(self, size_of: Callable[[Subflow], float]) -> list[tuple[Subflow, float]]:
        """Move up to `size_of` bytes along each path, and return how many each has carried."""
        moved = []
        for part in list(self._parts.values()):
            subflow = part.subflow
            if subflow is None or not subflow.rate or not (size := size_of(subflow)):
                continue
            # The extra byte absorbs the rounding of rates and times.
            if size + 1 >= part.size_bytes:
                size = part.size_bytes
                del self._parts[part.host.index]
            part.size_bytes -= size
            moved.append((subflow, size))
        for subflow, size in moved:
            self._add(subflow.arcs[-1].receiver, size, self._simulator.now + subflow.rtt_ns // 2)
        return moved

    def step(self, now: Instant) -> bool:
        """Renew the paths if that is due, and return False if the transfer has ended."""
        self._retransmit_lost()
        last = self._last_part()
        has_arrived = bool(last and last.ready_at <= now and last.host.node)
        if has_arrived or now >= self._expires_at:
            self._simulator.schedule(now, self._on_end, (has_arrived,))
            return False
        is_open = all(self._arcs.is_open(arc, now) for each in self.subflows for arc in each.arcs)
        if now >= self._routed_until or not is_open:
            self._route(now)
        return True

    def changes(self, now: Instant) -> Iterator[Instant]:
        """Yield the times at which the transfer needs a step."""
        yield self._expires_at
        yield self._routed_until
        if last := self._last_part():
            yield last.ready_at
        for part in self._parts.values():
            if part.subflow and part.subflow.rate:
                for arc in part.subflow.arcs:
                    yield from (at for at, _ in arc.link.channel.later_rates)
                yield part.subflow.free_at(now) + ceil(part.size_bytes / part.subflow.rate)

    def _last_part(self) -> StoredPart | None:
        """Return the destination's part if no other node has anything left to send."""
        return self._parts.get(self._destination.index) if len(self._parts) == 1 else None

    def _add(self, host: Host, size: float, ready_at: Instant) -> None:
        part = self._parts.setdefault(host.index, StoredPart(host))
        if host is not self._destination and (part.subflow or not part.size_bytes):
            self._routed_until = 0  # New bytes need a path, but must not leave before they arrive.
        part.size_bytes += size
        part.ready_at = max(part.ready_at, ready_at)

    def _retransmit_lost(self) -> None:
        """Return to the source the bytes of relays that are down, and of a wiped destination."""
        for part in list(self._parts.values()):
            host = part.host
            if host is self._destination:
                is_lost = host.blobs is not self._destination_store
            else:
                is_lost = host.node is None
            if is_lost and host is not self._source:
                del self._parts[host.index]
                self._add(self._source, part.size_bytes, 0)
        self._destination_store = self._destination.blobs

    def _route(self, now: Instant) -> None:
        self._routed_until = now + PATHS_NS
        self._is_blocked = False
        for part in self._parts.values():
            part.subflow = None
            is_lost = part.host is self._source and part.host.blobs is not self._source_store
            if is_lost or part.host is self._destination:
                continue
            path = self._path_from(part.host, now)
            if path and part.ready_at > now:
                self._route_by(part.ready_at)
            else:
                part.subflow = path
        self._blocked_since = (self._blocked_since or now) if self._is_blocked else None
        if self._blocked_since:
            self._route_by(now + min(SECOND, POLL_NS + (now - self._blocked_since) // 4))

    def _route_by(self, at: Instant) -> None:
        self._routed_until = min(self._routed_until, at)

    def _path_from(self, host: Host, now: Instant) -> Subflow | None:
        """Return the open beginning of the route from a node, or None if its data must wait."""
        arcs: list[Arc] = []
        delay_ns = 0
        while host is not self._destination and delay_ns <= CUT_THROUGH_NS:
            arc = self._next_arc(host, now)
            if arc is None:
                break
            host = arc.receiver
            if any(each.sender is host for each in arcs):  # The routers disagree for now.
                self._is_blocked = True
                return None
            arcs.append(arc)
            delay_ns += self._arcs.delay_ns(arc)
        windows = self._arcs.custody_windows(arcs)
        return Subflow(arcs, 2 * delay_ns, windows=windows) if arcs else None

    def _next_arc(self, host: Host, now: Instant) -> Arc | None:
        """Return the arc on which a node sends the data now, or note when to ask it again."""
        at = host.local_time(now)
        ends = host.id, self._destination.id
        route = host.node.router.predict(*ends, at, CHUNK_BYTES_MAX) if host.node else None
        if route is not None:
            hop = route.hops[0]
            if hop.depart > at:
                self._route_by(now + hop.depart - at)
                return None
            peer = self._simulator.host_of(hop.node)
            arc = self._arcs.between(host, peer, now) if peer else None
            if arc and self._arcs.is_open(arc, now):
                return arc
        self._is_blocked = True
        return None
