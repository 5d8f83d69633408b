"""Nodes that could run a shard, as rows (`Candidate`) and as columns (`CandidateTable`).

Beacons and routes give a `Candidate` for each node; everything that compares nodes works on the
columns, which `CandidateCache` keeps from one request to the next.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import NamedTuple, TypeAlias

import numpy as np
from numpy.typing import NDArray

from meshd.power.run_cost import soft_costs_ns
from meshd.power.sunlight import ALWAYS_SUNLIT, SunlightProfile, SunlightProfiles
from protocols.record import Power
from protocols.types import SECOND, Duration, Instant, NodeId

Longs: TypeAlias = NDArray[np.int64]
Floats: TypeAlias = NDArray[np.float64]

DelayBetween: TypeAlias = Callable[[int, int], Longs]
"""(row of a candidate, bytes of its output) -> how long until that is at each other candidate."""

NEVER_NS = 1 << 60
"""Later than anything that happens."""

CROWDED_NS = 5 * SECOND
"""When a link of this node is busy for longer, work waits for links rather than for slots."""

MAINS = Power(100, 0)
"""Stands for a node that publishes no power: it is never short of it, nor warm."""


class Candidate(NamedTuple):
    """A node that could run a shard, as far as its last beacon and the routes tell."""

    node: NodeId
    slots: int
    wait_ns: Duration
    """Until a slot is free there: as published, plus what was sent there since."""
    speed: float
    to_ns: Duration
    """From the scheduler to the node."""
    back_ns: Duration
    """From the node to the sink."""
    room: int = 1 << 20
    """Shards it still takes before it declines."""
    free: int | None = None
    """Slots that are free once that wait is over; None: all of them."""
    power: Power | None = None
    """Its battery and radiator as published; None on mains power."""
    light: SunlightProfile = ALWAYS_SUNLIT


class CandidatePower(NamedTuple):
    """Batteries and radiators of candidates, and when the Sun shines there."""

    charge: Longs
    temperature_k: Longs
    lights: SunlightProfiles


class CandidateTable(NamedTuple):
    """Candidates as columns, the nearest first; ties go to the first."""

    nodes: Sequence[NodeId]
    to_ns: Longs
    """One way, for a probe or its bid."""
    ready_ns: Longs
    """From an offer to when the shard's inputs are there."""
    wait_ns: Longs
    """Until a slot is free, as published, plus what was sent there since."""
    free: Longs
    """Slots free then."""
    speed: Floats
    after_ns: Longs
    """From the end of the work to the result at the sink, and what a run costs (`cost_ns`)."""
    room: Longs
    busy: float
    """The share of all their slots that are in use."""
    over: Longs
    """The number of the link that inputs leave this node by; -1 where they need none."""
    queue_ns: Longs
    """Until that link has carried what was given to it."""
    ns_a_byte: Floats
    """How long a byte of input keeps it busy; 0 where that is not known."""
    cost_ns: Longs
    """What a run costs the node's battery and radiator, as time."""
    powers: CandidatePower | None = None
    """None where all are on mains power, and once `cost_ns` is known."""
    between_ns: DelayBetween | None = None
    """For pipelines alone."""

    @property
    def busy_ns(self) -> Duration:
        """Until every link of this node has carried what was given to it."""
        return int(self.queue_ns.max(initial=0))


def utilization(slots: int, idle: int) -> float:
    """The share of slots that are in use."""
    return 1.0 - idle / max(1, slots)


def with_energy_cost(table: CandidateTable, work_ns: Duration, now: Instant) -> CandidateTable:
    """The same candidates, with what so much work costs batteries and radiators, as time."""
    if table.powers is None:
        return table
    begin = now + table.wait_ns
    finish = begin + np.rint(work_ns / table.speed).astype(np.int64)
    cost = soft_costs_ns(*table.powers, begin, finish, table.speed)
    return table._replace(after_ns=table.after_ns + cost, cost_ns=cost, powers=None)


@dataclass(slots=True)
class CandidateColumns:
    """All candidates as columns, those without room too."""

    nodes: list[NodeId]
    numbers: Longs
    """(8, candidates): slots, wait, free slots, to, back, room, charge and temperature."""
    speed: Floats
    lights: list[SunlightProfile]

    @classmethod
    def of(cls, candidates: Sequence[Candidate]) -> CandidateColumns:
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
        """The candidates of these rows alone."""
        nodes = [self.nodes[row] for row in rows]
        lights = [self.lights[row] for row in rows]
        return CandidateColumns(nodes, self.numbers[:, rows], self.speed[rows], lights)

    def replace(self, rows: list[int], new: CandidateColumns) -> CandidateColumns:
        """A copy with new candidates in some rows: tables made of the old ones stay true."""
        columns = CandidateColumns(
            self.nodes[:], self.numbers.copy(), self.speed.copy(), self.lights[:]
        )
        columns.numbers[:, rows] = new.numbers
        columns.speed[rows] = new.speed
        for place, row in enumerate(rows):
            columns.nodes[row] = new.nodes[place]
            columns.lights[row] = new.lights[place]
        return columns


class CandidateCache:
    """Makes tables. Most candidates are the very objects of last time: their columns are kept."""

    def __init__(self) -> None:
        self._candidates: list[Candidate] = []
        self._columns = CandidateColumns.of([])
        self._lights: tuple[list[SunlightProfile], SunlightProfiles] = ([], SunlightProfiles.of([]))

    def table_of(self, candidates: list[Candidate]) -> CandidateTable:
        """Candidates with room. Work can start after three one-way trips: the offer travels out,
        the inputs are asked for, and travel out.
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
            ready_ns=3 * to,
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
        # Each second other nodes are nearest; mostly these are the same in another order.
        places = {id(light): place for place, light in enumerate(last)}
        rows = [places.get(id(light), -1) for light in lights]
        profiles = SunlightProfiles.of(lights) if -1 in rows else profiles.take(rows)
        self._lights = (lights, profiles)
        return profiles


def table_of(candidates: Sequence[Candidate]) -> CandidateTable:
    """A table that is made only once."""
    return CandidateCache().table_of(list(candidates))
