"""Finds out whether memory, and not a link, has limited the transfers of a run.

Packets and flows report the bytes that take each path. The paths that were in use together are
given max-min fair rates twice, with and without the windows of their nodes. The difference is the
time that memory has cost, and the second set of rates gives the windows that would have sufficed.
"""

from collections import defaultdict
from dataclasses import dataclass, replace
from math import ceil, log2
from typing import NamedTuple, TypeAlias

from meshd.base.names import some_names
from meshd.network.forwarding.custody import Custody
from protocols.blob import BLOB_PORT
from protocols.bounds import CHUNK_BYTES_MAX
from protocols.transfer_budget import TRANSFER_MEMORY_MB_MAX
from protocols.types import MILLISECOND, SECOND, Duration, Instant, NodeId
from sim.engine.flow_arcs import Arc, FlowArcs, MemoryWindow, Subflow, WindowUse
from sim.engine.flow_rates import share_fairly
from sim.engine.medium import Medium
from sim.engine.simulator import Simulator

BATCH_NS = 250 * MILLISECOND
"""Time within which paths count as being in use together."""

PATH_BYTES_MIN = 1 << 20
"""Bandwidth-delay product below which a path is ignored, because any budget fills it."""

DELAY_MIN_NS = 100 * MILLISECOND
"""Total time that memory must add to the transfers between two nodes for a warning."""

SLOWDOWN_MIN = 1.25
"""Factor by which memory must also lengthen those transfers."""

HEADROOM = 1.25
"""Factor by which the suggested budget exceeds the need, since windows are shared unevenly."""

_Path: TypeAlias = tuple[NodeId, ...]
_Ends: TypeAlias = tuple[str, str]


@dataclass(slots=True)
class _PathUse:
    """The bytes that have taken a path in one batch, and its rates with and without windows."""

    actual: Subflow
    ideal: Subflow
    size_bytes: float = 0.0


class _Cost(NamedTuple):
    """The time that memory has cost the transfers from one node to another."""

    actual_ns: float = 0.0
    delay_ns: float = 0.0
    needed_mb: float = 0.0
    nodes: frozenset[NodeId] = frozenset()
    """The nodes on the paths that were delayed."""

    @property
    def is_material(self) -> bool:
        return self.delay_ns >= max(DELAY_MIN_NS, self.actual_ns * (1 - 1 / SLOWDOWN_MIN))


class MemoryMeter:
    """Estimates the time that transfer budgets cost a run. It changes nothing in the run."""

    def __init__(self, simulator: Simulator, medium: Medium) -> None:
        self._simulator = simulator
        self._arcs = FlowArcs(medium)
        self._batch: dict[_Path, _PathUse] = {}
        self._batch_until: Instant = 0
        self._since = self._added_at = simulator.now
        """The times of the last bytes of the previous batch, and of this one."""
        self._line_rates: dict[Arc, float] = {}
        self._costs: dict[_Ends, _Cost] = {}

    def on_custody_changed(self, custody: Custody | None) -> None:
        """Count a piece of a blob when it is first sent over its last link."""
        if custody is None or (packet := custody.packet).port != BLOB_PORT:
            return
        if custody.sent_to == packet.destination and custody.tries == 1:
            self.add((*(hop.node for hop in packet.hops), packet.destination), len(packet.payload))

    def add(self, path: _Path, size_bytes: float, *, is_fetch: bool = True) -> None:
        """Count bytes of a fetch, or else of a script's transfer, that have just taken a path."""
        if size_bytes < CHUNK_BYTES_MAX:
            return
        if self._simulator.now >= self._batch_until:
            self._costs |= self._costs_with_batch()
            self._batch = {}
            self._batch_until = self._simulator.now + BATCH_NS
            self._line_rates = {}
            self._arcs.keep(())
            self._since = self._added_at
        self._added_at = self._simulator.now
        if use := self._batch.get(path) or self._new_use(path, is_fetch=is_fetch):
            self._batch[path] = use
            use.size_bytes += size_bytes

    def warnings(self) -> list[str]:
        """Return a warning that names a sufficient budget, if memory has cost much time so far."""
        costs = self._costs | self._costs_with_batch()
        slowed = {ends: cost for ends, cost in costs.items() if cost.is_material}
        if not slowed:
            return []
        source, destination = worst = max(slowed, key=lambda ends: slowed[ends].delay_ns)
        finding = (
            f"memory, and not a link, limited transfers: those from {source} to {destination} lost "
            f"about {slowed[worst].delay_ns / SECOND:,.1f} s"
        )
        needed_mb = max(cost.needed_mb for cost in slowed.values())
        if needed_mb > TRANSFER_MEMORY_MB_MAX:
            largest = f"`transfer_memory_mb = {TRANSFER_MEMORY_MB_MAX}`"
            return [f"{finding}; even the largest budget, {largest}, cannot fill their links"]
        size_mb = min(1 << ceil(log2(HEADROOM * needed_mb)), TRANSFER_MEMORY_MB_MAX)
        nodes = {node for cost in slowed.values() for node in cost.nodes}
        hosts = filter(None, map(self._simulator.host_of, nodes))
        small = sorted(host.name for host in hosts if host.config.transfer_memory_mb < size_mb)
        advice = f"set `transfer_memory_mb = {size_mb}` for {some_names(small, 5)}"
        return [f"{finding}; {advice}, under `node` or `hardware`"]

    def _new_use(self, path: _Path, *, is_fetch: bool) -> _PathUse | None:
        """Describe a path as it is now, or return None if it is down or needs little memory."""
        now = self._simulator.now
        arcs = self._arcs.along(map(self._simulator.host_of, path), now)
        if not arcs or arcs[-1].receiver.node is None:
            return None
        rates = {arc: self._arcs.line_rate(arc, now) for arc in arcs}
        ideal = Subflow(arcs, sum(map(self._arcs.rtt_ns, arcs)))
        if min(rates.values()) * ideal.rtt_ns < PATH_BYTES_MIN:
            return None
        if is_fetch:  # No window helps a fetch beyond holding all that it has to fetch.
            fetches = arcs[-1].receiver.running.blobs.view()
            size_bytes = sum(each.size or 0 for each in fetches if each.source == path[0])
            if not size_bytes:
                return None
            data = MemoryWindow(f"blobs for {path[-1]}", arcs[0].sender.index, size_bytes, 0)
            ideal.windows = [(data, ideal.rtt_ns)]
        self._line_rates |= rates
        windows = [*ideal.windows, *self._windows(ideal, is_fetch=is_fetch)]
        return _PathUse(replace(ideal, windows=windows), ideal)

    def _windows(self, path: Subflow, *, is_fetch: bool) -> list[WindowUse]:
        """Return all windows on a path, including those that flows treat as limits on rates."""
        uses = []
        for arc in path.arcs:
            name = f"link to {arc.receiver.name}"
            link = MemoryWindow(name, arc.sender.index, arc.budget.link_bytes, arc.budget.memory_mb)
            uses.append((link, self._arcs.rtt_ns(arc)))
        if not is_fetch:
            return uses + self._arcs.custody_windows(path.arcs)
        budget = min(arc.budget for arc in path.arcs)
        size_bytes = budget.receiver_pieces * CHUNK_BYTES_MAX
        receiver = path.arcs[-1].receiver
        requests = MemoryWindow("requests", receiver.index, size_bytes, budget.memory_mb)
        return [*uses, *self._arcs.fetch_windows(path.arcs), (requests, path.rtt_ns)]

    def _costs_with_batch(self) -> dict[_Ends, _Cost]:
        """Return the total costs of the pairs of nodes in the present batch, including it."""
        uses = self._batch.values()
        share_fairly((use.ideal for use in uses), self._line_rates.items())
        share_fairly((use.actual for use in uses), self._line_rates.items())
        needs_mb: defaultdict[MemoryWindow, float] = defaultdict(float)
        by_ends: defaultdict[_Ends, list[_PathUse]] = defaultdict(list)
        for use in uses:
            by_ends[use.ideal.arcs[0].sender.name, use.ideal.arcs[-1].receiver.name].append(use)
            for window, held_ns in use.actual.windows:
                needs_mb[window] += use.ideal.rate * held_ns * window.memory_mb / window.size_bytes
        span_ns = self._added_at - self._since
        return {
            ends: _added(self._costs.get(ends, _Cost()), paths, needs_mb, span_ns)
            for ends, paths in by_ends.items()
        }


def _added(
    cost: _Cost, uses: list[_PathUse], needs_mb: dict[MemoryWindow, float], span_ns: Duration
) -> _Cost:
    """Add the paths of one pair of nodes to its cost.

    Args:
        needs_mb: The budget that each window needs for the rates that links allow.
        span_ns: The longest time that the bytes can have taken.
    """
    size_bytes = sum(use.size_bytes for use in uses)
    actual_ns = min(span_ns, size_bytes / sum(use.actual.rate for use in uses))
    ideal_ns = size_bytes / sum(use.ideal.rate for use in uses)
    windows = (window for use in uses for window, _ in use.actual.windows)
    lacking = [needs_mb[window] for window in windows if needs_mb[window] > window.memory_mb]
    if not lacking:
        return cost._replace(actual_ns=cost.actual_ns + actual_ns)
    arcs = (arc for use in uses for arc in use.actual.arcs)
    return _Cost(
        cost.actual_ns + actual_ns,
        cost.delay_ns + actual_ns - ideal_ns,
        max(cost.needed_mb, *lacking),
        cost.nodes.union(host.id for arc in arcs for host in (arc.sender, arc.receiver)),
    )
