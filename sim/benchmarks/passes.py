"""The placement benchmark on a fleet without lasers, where work has to wait for passes.

Jobs arrive at ground stations, which terrestrial links join. A satellite exchanges messages, files
and beacons only while a station sees it. `PassFleet` derives those times from the contacts
alone, so a mistake in meshd's router cannot hide in the simulation.
"""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Sequence
from functools import lru_cache
from itertools import combinations
from typing import Any

import numpy as np
from numpy.typing import NDArray

from meshd.orbits.contacts import LinkPolicy, build_plan
from meshd.orbits.contacts.plan import Contact
from meshd.orbits.sky import GroundStation, Shell, sky_from_shells
from protocols.errors import InputError
from protocols.types import HOUR, SECOND, Instant
from sim.benchmarks.constellation import CITIES, ConstellationSnapshot, Layout
from sim.benchmarks.placement_run import Call, PlacementRun
from sim.benchmarks.workloads import BenchmarkShard
from sim.engine.random_streams import random_fraction

STATIONS = (
    GroundStation("Svalbard", 78.2, 15.4),
    GroundStation("Fairbanks", 64.8, -147.7),
    GroundStation("Weilheim", 47.9, 11.1),
    GroundStation("Hartebeesthoek", -25.9, 27.7),
    GroundStation("Awarua", -46.5, 168.4),
    GroundStation("Punta Arenas", -52.9, -70.9),
)
"""The ground stations of the fleet. They submit the jobs, and also run shards."""

LINKS = LinkPolicy(
    isl="none",
    min_elevation_deg=10.0,
    uplink_rate_bps=20e6,
    downlink_rate_bps=100e6,
    terrestrial_rate_bps=10e9,
)
"""The links of the fleet. A pass of six minutes carries nine inputs of 100 MB up."""

PLAN_NS = 72 * HOUR
"""Time for which the fleet's contacts are predicted. Every scored job must finish within it."""


class PassFleet(ConstellationSnapshot):
    """24 satellites in four sun-synchronous planes, and the stations, which are numbered last.

    `delays` holds the light times at the start, which stand for those during any contact. The seed
    turns the orbits relative to the stations.
    """

    def __init__(self, seed: int) -> None:
        turn_deg = 360 * random_fraction(seed, "sky")
        shell = Shell("fleet", 4, 6, 500.0, 97.4, "star", 1, 10.0, raan_offset_deg=turn_deg)
        sky = sky_from_shells([shell], STATIONS)
        self.plan = plan = build_plan(sky, LINKS, 0, PLAN_NS)
        self.stations = range(shell.total, plan.n_sites)
        assert plan.trajectory is not None
        pairs = np.array(list(combinations(range(plan.n_sites), 2)))
        super().__init__(Layout(plan.trajectory.states_at_knot(0)[0], pairs))
        self.access = [self.stations[city % len(STATIONS)] for city in range(CITIES)]
        self._passes = [_merged(plan.contacts_of(site)) for site in range(plan.n_sites)]
        self._finishes = [[finish for _, finish in passes] for passes in self._passes]
        rows = sorted((*span, node) for node, passes in enumerate(self._passes) for span in passes)
        self._begins, finishes, nodes = np.array(rows).T
        latest = np.full((len(rows) + 1, plan.n_sites), -1)
        latest[np.arange(len(rows)) + 1, nodes] = finishes
        self._covered_until: NDArray[np.int64] = np.maximum.accumulate(latest)
        """Row n holds the end of each node's last pass among the fleet's first n passes."""

    def next_pass(self, node: int, at: Instant) -> tuple[Instant, Instant]:
        """Return the part of a node's current or next pass that begins no earlier than `at`.

        Raises:
            InputError: "bad-options" if the plan has no such pass.
        """
        number = bisect_right(self._finishes[node], at)
        if number == len(self._passes[node]):
            problem = f"shards still wait for passes after {PLAN_NS // HOUR} hours"
            raise InputError("bad-options", f"{problem}: spread them over more satellites")
        begin, finish = self._passes[node][number]
        return max(at, begin), finish

    def last_contacts(self, now: Instant) -> NDArray[np.int64]:
        """Return the latest time until now at which each node was in contact, or -1 if none."""
        number = np.searchsorted(self._begins, now, "right")
        times: NDArray[np.int64] = np.minimum(self._covered_until[number], now)
        return times

    def arrival(self, a: int, b: int, at: Instant) -> Instant:
        if a == b:
            return at
        return self.next_pass(b, self.next_pass(a, at)[0])[0] + self.delays[a][b]

    def delays_from(self, home: int, now: Instant) -> NDArray[np.int64]:
        return np.array([self.arrival(home, node, now) - now for node in range(self.satellites)])

    def next_contact(self, node: int, at: Instant) -> Instant:
        return self.next_pass(node, at)[0]

    def _always_in_contact(self) -> Sequence[int]:
        return self.stations

    def in_contact(self, now: Instant) -> Sequence[int]:
        nodes: list[int] = np.flatnonzero(self.last_contacts(now) == now).tolist()
        return nodes

    def link(self, a: int, b: int) -> tuple[int, int]:
        """Return the queue that a file from `a` to `b` joins. -1 stands for any station.

        A satellite has one radio, which serves all stations.
        """
        if a not in self.stations:
            return (a, -1)
        return (a, b) if b in self.stations else (-1, b)

    def sent_at(self, a: int, b: int, at: Instant, size_bytes: int) -> Instant:
        """Return when the last byte of a file leaves `a` for `b`, if the link is free from `at`.

        The transfer pauses between passes. One of the two nodes must be a station.
        """
        rate_bps = LINKS.terrestrial_rate_bps
        if min(a, b) not in self.stations:
            rate_bps = LINKS.down_bps if a < b else LINKS.up_bps
        assert rate_bps is not None
        left_ns = 0 if a == b else round(8 * size_bytes * SECOND / rate_bps)
        while True:
            begin, at = self.next_pass(min(a, b), at)
            if begin + left_ns <= at:
                return begin + left_ns
            left_ns -= at - begin


def _merged(contacts: Sequence[Contact]) -> list[tuple[Instant, Instant]]:
    """Return the union of contacts that are sorted by their beginning, as disjoint intervals."""
    passes: list[tuple[Instant, Instant]] = []
    for _, begin, finish, _ in contacts:
        if passes and begin <= passes[-1][1]:
            passes[-1] = (passes[-1][0], max(finish, passes[-1][1]))
        else:
            passes.append((begin, finish))
    return passes


@lru_cache(4)
def fleet_of(seed: int) -> PassFleet:
    """Return the fleet of a seed, cached so that the runs of all policies share it."""
    return PassFleet(seed)


class PassesRun(PlacementRun):
    """A `PlacementRun` on a `PassFleet`, whose links send files in order, pass after pass."""

    mesh: PassFleet

    def _network(self, layout: Layout | None) -> PassFleet:
        self.link_free_at: dict[tuple[int, int], Instant] = defaultdict(int)
        """Time at which each queue of `PassFleet.link` will have sent the files that it holds."""
        return fleet_of(self.seed)

    def _send_file(
        self, ends: tuple[int, int], size_bytes: int, now: Instant, call: Call, *arguments: Any
    ) -> None:
        a, b = ends
        link = self.mesh.link(a, b)
        free_at = max(now, self.link_free_at[link])
        self.link_free_at[link] = sent_at = self.mesh.sent_at(a, b, free_at, size_bytes)
        self.call_at(sent_at + self.mesh.delays[a][b], call, *arguments)

    def _learn(self, shard: BenchmarkShard, node: int, now: Instant) -> None:
        self.call_at(self.mesh.arrival(node, shard.job.home, now), super()._learn, shard, node)

    def latest_beacons(self, home: int, now: Instant) -> Any:
        heard = self.mesh.last_contacts(now) // self.period_ns
        return np.minimum(super().latest_beacons(home, now), heard)
