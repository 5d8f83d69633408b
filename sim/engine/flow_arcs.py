"""The directions of links as the fluid model sees them: their state, delay and windows."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import pairwise
from math import inf
from typing import NamedTuple, TypeAlias

from protocols.bounds import CHUNK_BYTES_MAX
from protocols.transfer_budget import TransferBudget
from protocols.types import SECOND, Duration, Instant, LinkId, NodeId
from sim.engine.host import Host
from sim.engine.medium import Link, Medium


class FlowArcs:
    """The arcs that flows cross, with one `Arc` for each direction of a link."""

    def __init__(self, medium: Medium) -> None:
        self._medium = medium
        self._arcs: dict[tuple[LinkId, int], Arc] = {}

    def between(self, sender: Host, receiver: Host, now: Instant) -> Arc | None:
        """Return the arc from a node to a peer, or None if they have no link that is ready."""
        link_id = sender.node.neighbours.ready_link(receiver.id) if sender.node else None
        link = None if link_id is None else sender.links.get(link_id)
        if link is None:
            return None
        side = link.side(sender.index)
        arc = self._arcs.get((link.id, side))
        if arc is None:
            budget = min(sender.running.context.budget, receiver.config.budget)
            arc = self._arcs[link.id, side] = Arc(link, side, sender, receiver, budget)
        arc.light_ns = link.channel.light_time(now)
        return arc

    def along(self, path: Iterable[Host | None], now: Instant) -> list[Arc]:
        """Return the arcs of a path, or none if one of its hosts or links is missing."""
        arcs = []
        for sender, receiver in pairwise(path):
            arc = self.between(sender, receiver, now) if sender and receiver else None
            if arc is None:
                return []
            arcs.append(arc)
        return arcs

    def keep(self, arcs: Iterable[Arc]) -> None:
        """Forget all arcs but these."""
        self._arcs = {(arc.link.id, arc.side): arc for arc in arcs}

    def is_open(self, arc: Arc, at: Instant) -> bool:
        """Return whether an arc carries any data at `at`."""
        link = arc.link
        for host in (arc.sender, arc.receiver):
            is_paused = host.backlog is not None and host.backlog.is_paused
            if link.id not in host.links or is_paused or host.is_black_hole:
                return False
        return link.channel.open_at(at) and self._medium.is_connected(*link.ends)

    def is_faulty(self, arc: Arc) -> bool:
        """Return whether an arc has a fault whose whole effect only packets can show."""
        medium = self._medium
        for host in (arc.sender, arc.receiver):
            if host.backlog or host.clock or host.index in medium.dishes:
                return True
        return medium.impairment_on(arc.link, arc.side) is not None

    def delay_ns(self, arc: Arc) -> Duration:
        """Return the light time of an arc, plus the delay that a fault adds."""
        impairment = self._medium.impairment_on(arc.link, arc.side)
        return arc.light_ns + (impairment.delay_ns if impairment else 0)

    def rtt_ns(self, arc: Arc) -> Duration:
        """Return the time from sending a packet over an arc until its acknowledgement."""
        return max(1, 2 * self.delay_ns(arc))

    def line_rate(self, arc: Arc, now: Instant) -> float:
        """Return the bytes per nanosecond that the link and its faults allow."""
        rate = arc.link_rate(now)
        if fault := self._medium.impairment_on(arc.link, arc.side):
            rate *= fault.share_of(rate * 8 * SECOND) * (1 - fault.loss) * (1 - fault.corrupt)
        return rate

    def capacity(self, arc: Arc, now: Instant) -> float:
        """Return the bytes per nanosecond that the link, its faults and its window allow."""
        return min(self.line_rate(arc, now), arc.budget.link_bytes / self.rtt_ns(arc))

    def custody_windows(self, path: list[Arc]) -> list[WindowUse]:
        """Return the custody of each sender on a path, which all its links share."""
        uses = []
        for arc in path:
            budget = arc.sender.running.context.budget
            window = MemoryWindow("custody", arc.sender.index, budget.bulk_bytes, budget.memory_mb)
            uses.append((window, self.rtt_ns(arc)))
        return uses

    def fetch_windows(self, path: list[Arc]) -> list[WindowUse]:
        """Return the custody on the path of a fetch, and the two windows of its source's server."""
        source = path[0].sender
        budget = source.running.context.budget
        uses = self.custody_windows(path)
        for name, pieces in (
            ("server", budget.server_pieces),
            (f"server for {path[-1].receiver.name}", budget.server_peer_pieces),
        ):
            window = MemoryWindow(name, source.index, pieces * CHUNK_BYTES_MAX, budget.memory_mb)
            uses.append((window, self.rtt_ns(path[0])))
        return uses


class MemoryWindow(NamedTuple):
    """A limit on the bytes in flight, which the host with the index `host` enforces."""

    name: str
    host: int
    size_bytes: int
    memory_mb: int
    """The budget to which the size is proportional."""


WindowUse: TypeAlias = tuple[MemoryWindow, Duration]
"""A window, and how long each byte stays in it. By Little's law, a flow fills rate times that."""


@dataclass(slots=True, eq=False)
class Arc:
    """One direction of a link, which all flows that cross it share."""

    link: Link
    side: int
    sender: Host
    receiver: Host
    budget: TransferBudget
    """The smaller budget of the two ends, which sizes the link's send window."""
    light_ns: Duration = 0
    """The one-way delay when a path was last chosen over this arc."""
    sent_bytes: float = 0.0
    """The bytes that had left the sender when the present rates were set."""

    def link_rate(self, now: Instant) -> float:
        """Return the rate of the link, in bytes per nanosecond."""
        return self.link.channel.rate_at(now, self.side) / (8 * SECOND)


Resource: TypeAlias = Arc | MemoryWindow
"""An arc, whose capacity is in bytes per nanosecond, or a window, whose capacity is in bytes."""


@dataclass(eq=False)
class Subflow:
    """The part of a flow that takes one path."""

    arcs: list[Arc]
    rtt_ns: Duration
    """The time from a request to its piece, if no link is busy."""
    limit: float = inf
    """The rate that the request window allows, in bytes per nanosecond."""
    rate: float = 0.0
    """The max-min fair rate, in bytes per nanosecond."""
    windows: Sequence[WindowUse] = ()

    @cached_property
    def path(self) -> tuple[NodeId, ...]:
        return (self.arcs[0].sender.id, *(arc.receiver.id for arc in self.arcs))

    @cached_property
    def uses(self) -> list[tuple[Resource, int]]:
        """The capacity that each unit of the rate takes from each arc and window."""
        return [*((arc, 1) for arc in self.arcs), *self.windows]

    def free_at(self, now: Instant) -> Instant:
        """Return when the path has sent its frames. Steps before then would move almost nothing."""
        return max(now, *(arc.link.transmitters[arc.side].free_at for arc in self.arcs))
