"""A queue that shares a link between flows, by self-clocked fair queueing (Golestani, 1994)."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from meshd.network.forwarding.echo import PING_PORT, PONG_PORT
from protocols.features import STREAM_PORT
from protocols.forward import FlowKind, Packet, is_detour
from protocols.priority import Priority
from protocols.types import NodeId, PacketId

DETOUR_COST = 128
"""Factor by which a detour's share of a full link is smaller than that of a shortest path.

A detour occupies more links for the same result, so it should use only what others leave idle.
"""

SINGLE_PATH_PORTS = frozenset((STREAM_PORT, PING_PORT, PONG_PORT))
"""The ports that keep to the shortest path. A stream needs its order, and a ping measures it."""

Key = tuple[PacketId, int]
"""The identity of a packet at one point of its path: its id and the length of its hop list."""


def is_datagram(packet: Packet) -> bool:
    """Return whether a packet is of the kind that a full link refuses at once."""
    return packet.priority is Priority.INTERACTIVE and not packet.durable


class Flow(NamedTuple):
    """The packets of one source that keep their order in a queue."""

    source: NodeId
    kind: FlowKind

    @classmethod
    def of(cls, packet: Packet) -> Flow:
        if not is_datagram(packet) or packet.port in SINGLE_PATH_PORTS:
            return cls(packet.source, FlowKind.ORDERED)
        return cls(packet.source, FlowKind.DETOUR if is_detour(packet) else FlowKind.DATAGRAM)

    @property
    def cost(self) -> int:
        """The virtual time that one byte of the flow takes."""
        return DETOUR_COST if self.kind is FlowKind.DETOUR else 1


@dataclass(slots=True)
class _Backlog:
    """The waiting packets of one flow."""

    start: int
    """The virtual time from which the first packet is served."""
    cost: int
    sizes: dict[Key, int] = field(default_factory=dict)
    bytes: int = 0

    def finish(self) -> int:
        return self.start + self.cost * next(iter(self.sizes.values()))


class FairQueue:
    """The packets that wait for one send window. Flows take turns, and get equal bytes."""

    def __init__(self) -> None:
        self._flows: dict[Flow, _Backlog] = {}
        self._virtual_time = 0
        self.count = 0
        self.bytes = 0

    def __len__(self) -> int:
        return self.count

    def __iter__(self) -> Iterator[Key]:
        return (key for backlog in self._flows.values() for key in backlog.sizes)

    def add(self, flow: Flow, key: Key, size_bytes: int) -> None:
        if flow not in self._flows:
            self._flows[flow] = _Backlog(self._virtual_time, flow.cost)
        backlog = self._flows[flow]
        backlog.sizes[key] = size_bytes
        backlog.bytes += size_bytes
        self.count += 1
        self.bytes += size_bytes

    def head(self) -> Key:
        """Return the packet whose turn it is. The queue must not be empty."""
        return next(iter(min(self._flows.values(), key=_Backlog.finish).sizes))

    def remove(self, flow: Flow, key: Key, *, is_served: bool) -> None:
        """Remove a packet. Its flow is charged only if it `is_served`, and not if it is dropped."""
        backlog = self._flows[flow]
        size_bytes = backlog.sizes.pop(key)
        backlog.bytes -= size_bytes
        self.count -= 1
        self.bytes -= size_bytes
        if is_served:
            backlog.start += backlog.cost * size_bytes
            self._virtual_time = max(self._virtual_time, backlog.start)
        if not backlog.sizes:
            del self._flows[flow]

    def usage(self, flow: Flow) -> tuple[int, int]:
        """Return the number of packets and of bytes that a flow has waiting."""
        backlog = self._flows.get(flow)
        return (0, 0) if backlog is None else (len(backlog.sizes), backlog.bytes)

    def bytes_before(self, flow: Flow, size_bytes: int) -> int:
        """Return how many of the waiting bytes leave before a further packet of a flow."""
        own_bytes = self.usage(flow)[1]
        span = (own_bytes + size_bytes) * flow.cost
        return sum(min(other.bytes, span // other.cost) for other in self._flows.values())

    def share_of(self, flow: Flow) -> float:
        """Return the fraction of the link that a flow gets while the others stay backlogged."""
        return 1 / (1 + sum(flow.cost / other.cost for other in self._flows if other != flow))
