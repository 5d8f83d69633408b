"""The nodes that could run a shard, as records (`Candidate`) and as arrays (`CandidateTable`).

Each node's load beacon and route yield one `Candidate`. Code that compares nodes is vectorized and
works on the arrays, which `CandidateCache` updates incrementally between requests.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cache
from typing import NamedTuple, TypeAlias

import numpy as np
from numpy.typing import NDArray

from meshd.cluster.tolerances import PLACEMENT
from meshd.orbits.sunlight import ALWAYS_SUNLIT, SunlightProfile, SunlightProfiles
from meshd.scheduler.placement.fetches import FetchSchedule
from meshd.scheduler.placement.forecast import Forecast
from meshd.scheduler.power.run_cost import soft_costs_ns
from protocols.record import Power
from protocols.types import SECOND, Duration, Instant, NodeId

Longs: TypeAlias = NDArray[np.int64]
Floats: TypeAlias = NDArray[np.float64]

DelayBetween: TypeAlias = Callable[[int, int], Longs]
"""A function that gives the delay from one pipeline stage to the next.

It takes the row of the candidate that produces an output and the output's size in bytes, and
returns the time until the output is available at each candidate.
"""

NEVER_NS = 1 << 60
"""Sentinel time, later than any real one, that marks a candidate as unable to take a shard."""

CROWDED_NS = 5 * SECOND
"""Link backlog above which this node counts as congested: links, not slots, are the bottleneck."""

MAINS = Power(100, 0)
"""Power state assumed for a node that publishes none: a full battery and no heat."""


class Candidate(NamedTuple):
    """A node that could run a shard, as described by its latest load beacon and its route."""

    node: NodeId
    slots: int
    wait_ns: Duration
    """Time until the node has a free slot: its published wait plus the work sent to it since."""
    speed: float
    to_ns: Duration
    """One-way delay from the job's coordinator to the node."""
    back_ns: Duration
    """One-way delay from the node to the sink, which collects the job's results."""
    room: int = 1 << 20
    """Number of additional shards that the node accepts before its queue is full."""
    free: int | None = None
    """Number of slots that are free after `wait_ns`, or None if all of them are."""
    power: Power | None = None
    """The node's published battery charge and temperature, or None if it is on mains power."""
    light: SunlightProfile = ALWAYS_SUNLIT

    @property
    def is_away(self) -> bool:
        """Whether the node is out of contact with the coordinator."""
        return PLACEMENT.is_gap(self.to_ns)


class CandidatePower(NamedTuple):
    """The battery charge, temperature and sunlight profile of each candidate, as arrays."""

    charge: Longs
    temperature_k: Longs
    lights: SunlightProfiles


class CandidateTable(NamedTuple):
    """The candidate nodes as parallel arrays with one row per node.

    Rows are ordered nearest first, and the earlier row wins a tie.
    """

    nodes: Sequence[NodeId]
    to_ns: Longs
    """One-way delay of a probe or a bid between the coordinator and each node."""
    ready_ns: Longs
    """Time from sending an offer until the node has the shard's inputs, without
    transmission time.
    """
    wait_ns: Longs
    """Time until each node has a free slot: its published wait plus the work sent to it since."""
    free: Longs
    """Number of slots that each node has free after `wait_ns`."""
    speed: Floats
    after_ns: Longs
    """Time from the end of a run until its result reaches the sink, plus the penalty `cost_ns`."""
    room: Longs
    """Number of additional shards that each node accepts before its queue is full."""
    busy: float
    """Fraction of all the candidates' slots that are in use, from 0 to 1."""
    over: Longs
    """Index of the local link that carries inputs to each node, or -1 if no link is needed."""
    queue_ns: Longs
    """Time until the local link towards each node has sent its current backlog."""
    ns_a_byte: Floats
    """Transmission time per byte on the local link towards each node, or 0 if it is unknown."""
    cost_ns: Longs
    """Penalty for the battery drain and heat that a run causes on each node, expressed as time."""
    slots: Longs
    powers: CandidatePower | None = None
    """The power state from which `with_energy_cost` computes `cost_ns`.

    It is None if all nodes are on mains power, and after `cost_ns` has been computed.
    """
    between_ns: DelayBetween | None = None
    """The delay between consecutive stages when a pipeline is being placed, otherwise None."""
    forecast: Forecast | None = None
    """The predictions across gaps in contact, or None to take the present delays as lasting."""
    fetches: FetchSchedule | None = None
    """The holders of the shards' blobs, or None if each shard gets its own from the coordinator."""
    widths: Longs | None = None
    """The number of slots that one shard occupies on each node, or None if that is always one.

    Where it is more, `free` counts the shards that fit instead of the slots.
    """
    needs_gpus: bool = False
    """Whether the shards need GPUs, of which only a bid can tell that they are free."""

    @property
    def in_contact(self) -> int:
        """The number of leading rows whose nodes are in contact, and so can be probed."""
        return int(np.searchsorted(self.to_ns, PLACEMENT.limit_ns, "right"))

    @property
    def busy_ns(self) -> Duration:
        """The longest backlog among the local links towards the candidates."""
        return int(self.queue_ns.max(initial=0))


def utilization(slots: int, idle: int) -> float:
    """Return the fraction of `slots` that are in use when `idle` of them are free."""
    return 1.0 - idle / max(1, slots)


def with_energy_cost(table: CandidateTable, work_ns: Duration, now: Instant) -> CandidateTable:
    """Return the table with each node's battery and heat penalty for a run of `work_ns` added."""
    if table.powers is None:
        return table
    away_ns = np.where(PLACEMENT.are_gaps(table.to_ns), table.to_ns, 0)
    begin = now + np.maximum(table.wait_ns, away_ns)
    finish = begin + np.rint(work_ns / table.speed).astype(np.int64)
    cost = soft_costs_ns(*table.powers, begin, finish, table.speed)
    return table._replace(after_ns=table.after_ns + cost, cost_ns=cost, powers=None)


def with_sizes(table: CandidateTable, at_once: Longs, work_ns: Duration) -> CandidateTable:
    """Return the table for shards of which each node runs only `at_once` at a time.

    A beacon tells only when the first slots are free. If these are too few for a shard, the others
    are expected after one more run of `work_ns`.
    """
    free = table.free * at_once // table.slots
    wait_ns = np.where(free > 0, table.wait_ns, table.wait_ns + work_ns)
    widths = -(-table.slots // at_once)
    return table._replace(wait_ns=wait_ns, free=np.maximum(free, 1), widths=widths)


def with_forecast(table: CandidateTable, forecast: Forecast) -> CandidateTable:
    """Return the table with a forecast, and without the waits for contacts that it replaces.

    The way back begins when a shard ends, so a gap at this moment says nothing about it.
    """
    is_gap = PLACEMENT.are_gaps(table.after_ns - table.cost_ns)
    after_ns = np.where(is_gap, table.cost_ns, table.after_ns)
    return table._replace(after_ns=after_ns, forecast=forecast)


@dataclass(slots=True)
class CandidateColumns:
    """The cached arrays for all candidates, including those whose queues are full."""

    nodes: list[NodeId]
    numbers: Longs
    """The integer fields of the candidates, as an array of shape (8, candidates).

    Its rows are slots, wait, free slots, delay to the node, delay to the sink, room, battery charge
    and temperature.
    """
    speed: Floats
    lights: list[SunlightProfile]

    @classmethod
    def of(cls, candidates: Sequence[Candidate]) -> CandidateColumns:
        """Convert a sequence of candidates to arrays."""
        columns = list(zip(*candidates, strict=True)) or [()] * len(Candidate._fields)
        nodes, slots, waits, speeds, to, back, rooms, published, powers, lights = columns
        free = [s if f is None else f for s, f in zip(slots, published, strict=True)]
        charges = [MAINS.charge if power is None else power.charge for power in powers]
        degrees = [
            MAINS.temperature_k if power is None else power.temperature_k for power in powers
        ]
        numbers = np.array([slots, waits, free, to, back, rooms, charges, degrees], np.int64)
        return cls(list(nodes), numbers, np.array(speeds, np.float64), list(lights))

    def take(self, rows: Longs) -> CandidateColumns:
        """Return a copy that contains only the candidates in `rows`."""
        nodes = [self.nodes[row] for row in rows]
        lights = [self.lights[row] for row in rows]
        return CandidateColumns(nodes, self.numbers[:, rows], self.speed[rows], lights)

    def replace(self, rows: list[int], new: CandidateColumns) -> CandidateColumns:
        """Return a copy in which the candidates in `rows` are replaced by those in `new`.

        The arrays are copied so that tables built from the old ones remain valid.
        """
        columns = CandidateColumns(
            self.nodes[:], self.numbers.copy(), self.speed.copy(), self.lights[:]
        )
        columns.numbers[:, rows] = new.numbers
        columns.speed[rows] = new.speed
        for place, row in enumerate(rows):
            columns.nodes[row] = new.nodes[place]
            columns.lights[row] = new.lights[place]
        return columns


@cache
def _empty_arrays() -> tuple[CandidateColumns, SunlightProfiles]:
    """Return the arrays for no candidates, which all nodes share because none changes them."""
    return CandidateColumns.of([]), SunlightProfiles.of([])


class CandidateCache:
    """Builds candidate tables, converting only the candidates that changed since the last call.

    Changes are detected by object identity: most candidates are the same objects as last time.
    """

    def __init__(self) -> None:
        self._candidates: list[Candidate] = []
        self._columns, no_profiles = _empty_arrays()
        self._lights: tuple[list[SunlightProfile], SunlightProfiles] = ([], no_profiles)

    def table_of(self, candidates: list[Candidate]) -> CandidateTable:
        """Return a table of the candidates that have slots and room in their queue.

        A shard can start after three one-way delays: the offer travels to the node, the node
        requests the inputs, and the inputs travel to the node. A gap is waited for only once.
        """
        self._update(candidates)
        columns = self._columns
        able = (columns.numbers[0] > 0) & (columns.numbers[5] > 0)
        if not able.all():
            columns = columns.take(np.flatnonzero(able))
        slots, wait, free, to, back, room, charge, degrees = columns.numbers
        powers = None
        if degrees.any():
            powers = CandidatePower(charge, degrees, self._profiles(columns.lights))
        none = np.zeros(len(columns.nodes), np.int64)
        return CandidateTable(
            nodes=columns.nodes,
            to_ns=to,
            ready_ns=np.where(PLACEMENT.are_gaps(to), to, 3 * to),
            wait_ns=wait,
            free=free,
            speed=columns.speed,
            after_ns=back,
            room=room,
            busy=utilization(int(slots.sum()), int(free[wait == 0].sum())),
            over=none - 1,
            queue_ns=none,
            ns_a_byte=none.astype(np.float64),
            cost_ns=none,
            slots=slots,
            powers=powers,
        )

    def _update(self, candidates: list[Candidate]) -> None:
        last = self._candidates
        self._candidates = candidates
        if len(last) != len(candidates):
            self._columns = CandidateColumns.of(candidates)
            return
        pairs = enumerate(zip(candidates, last, strict=True))
        rows = [row for row, (candidate, before) in pairs if candidate is not before]
        if 4 * len(rows) > len(last):
            self._columns = CandidateColumns.of(candidates)
        elif rows:
            new = CandidateColumns.of([candidates[row] for row in rows])
            self._columns = self._columns.replace(rows, new)

    def _profiles(self, lights: list[SunlightProfile]) -> SunlightProfiles:
        last, profiles = self._lights
        if lights == last:
            return profiles
        # The nearest nodes change every second, but usually only their order does.
        places = {id(light): place for place, light in enumerate(last)}
        rows = [places.get(id(light), -1) for light in lights]
        profiles = SunlightProfiles.of(lights) if -1 in rows else profiles.take(rows)
        self._lights = (lights, profiles)
        return profiles


def table_of(candidates: Sequence[Candidate]) -> CandidateTable:
    """Build a single candidate table without keeping a cache."""
    return CandidateCache().table_of(list(candidates))
