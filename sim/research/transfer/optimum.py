"""The quickest flow over time (Ford and Fulkerson 1958), as a linear program for small cases.

The network is expanded in time, with one copy for each interval in which no link changes. A
satellite passes data to its own next copy by storing it. Each end may use `paths` links at once, on
average over an interval.
"""

import math
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterator
from itertools import pairwise
from typing import Any

import numpy as np
from scipy.optimize import linprog
from scipy.sparse import coo_array

from meshd.orbits.contacts import ContactPlan
from protocols.types import SECOND, Instant
from sim.research.transfer.schedule import Leg

VARIABLES_MAX = 60_000
"""Maximum number of variables in the linear program, which then takes seconds to solve."""

UNITS = 1e6
"""Number of units into which the program divides the transfer, to suit the solver's tolerances."""

NOISE = 1e-4
"""Number of units below which an amount in a solution is a rounding error."""

TIME_COST = 1e6
"""Cost of one unit's sending time, against 1 for each hop, which rules out needless flows."""


class FlowProgram:
    """The linear program of one transfer in the period [start, end) of a contact plan."""

    def __init__(
        self,
        plan: ContactPlan,
        ends: tuple[int, int],
        bits: float,
        paths: int,
        period: tuple[Instant, Instant],
    ) -> None:
        self._plan = plan
        self._ends = ends
        self._unit_bits = bits / UNITS
        self._paths = paths
        self._edges = np.unique(np.clip(np.concatenate([period, plan.begin, plan.finish]), *period))

    @property
    def is_small(self) -> bool:
        """Whether the program has at most `VARIABLES_MAX` variables."""
        first, last = np.searchsorted(self._edges[:-1], [self._plan.begin, self._plan.finish])
        flows = 2 * int((last - first).sum())
        return flows + self._plan.n_sites * (self._edges.size - 1) <= VARIABLES_MAX

    def most_bits(self) -> float:
        """Return how much of the transfer can arrive within the period."""
        return self._most_units(self._edges.size - 1) * self._unit_bits

    def quickest(self, not_before: Instant) -> list[Leg]:
        """Return a schedule that ends as early as possible, or [] if none ends within the period.

        Args:
            not_before: A time before which the transfer is known not to end.
        """
        counts = range(self._edges.size)
        least = max(1, int(np.searchsorted(self._edges, not_before)) - 1)
        count = bisect_left(counts, UNITS - NOISE, least, key=self._most_units)
        if count == len(counts):
            return []
        arcs = self._arcs(count)
        costs = np.zeros(arcs.size + count * self._plan.n_sites + 1)
        costs[: arcs.size] = 1
        costs[-1] = TIME_COST
        solution = self._solve(arcs, count, costs, UNITS - NOISE)
        edges = self._edges[: count + 1].tolist()
        last_ns = math.ceil(solution[-1] * self._tick_s * SECOND)
        edges[-1] = min(edges[-1], edges[-2] + max(1, last_ns))
        flows = solution[: arcs.size]
        legs = []
        for interval, (begin, finish) in enumerate(pairwise(edges)):
            used = (arcs["interval"] == interval) & (flows > NOISE)
            pairs = arcs[used][["tail", "head"]].tolist()
            for sites, units in _paths_of(dict(zip(pairs, flows[used].tolist(), strict=True))):
                rate_bps = units * self._unit_bits * SECOND / (finish - begin)
                legs.append(Leg(begin, finish, rate_bps, sites))
        return legs

    @property
    def _tick_s(self) -> float:
        """The program's unit of time, in which the fastest link carries one unit of data."""
        return self._unit_bits / float(self._plan.rate_bps.max())

    def _arcs(self, count: int) -> Any:
        """Return a record for each usable direction of each link in the first `count` intervals."""
        plan = self._plan
        source, target = self._ends
        relays = [kind != "ground" for kind in plan.kinds]
        relays[source] = relays[target] = False
        rows = [
            (interval, tail, head, rate_bps * self._tick_s / self._unit_bits)
            for a, b, begin, finish, rate_bps in plan.all_contacts()
            for tail, head in ((a, b), (b, a))
            if (tail == source or relays[tail]) and (head == target or relays[head]) and rate_bps
            for interval in range(*np.searchsorted(self._edges[:count], [begin, finish]))
        ]
        return np.array(rows, [("interval", int), ("tail", int), ("head", int), ("rate", float)])

    def _most_units(self, count: int) -> float:
        arcs = self._arcs(count)
        costs = np.zeros(arcs.size + count * self._plan.n_sites + 1)
        costs[: arcs.size] -= arcs["head"] == self._ends[1]
        return float(-costs @ self._solve(arcs, count, costs, 0.0))

    def _solve(self, arcs: Any, count: int, costs: Any, units_min: float) -> Any:
        """Minimise a cost over the first `count` intervals, with `units_min` delivered at least.

        The variables are the flow on each arc, what each site stores at the end of each interval,
        and the time for which the last interval is used.
        """
        sites = self._plan.n_sites
        source, target = self._ends
        ticks = np.diff(self._edges[: count + 1]) / SECOND / self._tick_s
        flow = np.arange(arcs.size)
        state = np.arange(count * sites)
        balance = _matrix(
            (count * sites, costs.size),
            (arcs["interval"] * sites + arcs["head"], flow, 1.0),
            (arcs["interval"] * sites + arcs["tail"], flow, -1.0 * (arcs["tail"] != source)),
            (state, arcs.size + state, -1.0),
            (state[sites:], arcs.size + state[:-sites], 1.0),
        )
        last = flow[arcs["interval"] == count - 1]
        last_rows = 2 * count + np.arange(last.size)
        limits = _matrix(
            (2 * count + last.size, costs.size),
            (2 * arcs["interval"], flow, (arcs["tail"] == source) / arcs["rate"]),
            (2 * arcs["interval"] + 1, flow, (arcs["head"] == target) / arcs["rate"]),
            (np.array([2 * count - 2, 2 * count - 1]), costs.size - 1, -self._paths),
            (last_rows, last, 1.0),
            (last_rows, costs.size - 1, -arcs["rate"][last]),
        )
        allowed = np.append(np.repeat(self._paths * ticks[:-1], 2), np.zeros(2 + last.size))
        bounds = np.zeros((costs.size, 2))
        bounds[:, 1] = np.concatenate(
            [arcs["rate"] * ticks[arcs["interval"]], np.full(state.size, UNITS), ticks[-1:]]
        )
        bounds[-1 - sites + target, 0] = units_min
        result = linprog(costs, limits, allowed, balance, np.zeros(state.size), bounds)
        assert result.success, result.message
        return result.x


def _matrix(shape: tuple[int, int], *parts: tuple[Any, Any, Any]) -> coo_array:
    """Build a sparse matrix from parts of (rows, columns, values), each of which is broadcast."""
    columns = zip(*(np.broadcast_arrays(*part) for part in parts), strict=True)
    row, column, value = map(np.concatenate, columns)
    return coo_array((value, (row, column)), shape=shape)


def _paths_of(flows: dict[tuple[int, int], float]) -> Iterator[tuple[tuple[int, ...], float]]:
    """Decompose an acyclic flow into paths, each with the amount that it carries."""
    surplus: dict[int, float] = defaultdict(float)
    for (tail, head), units in flows.items():
        surplus[tail] += units
        surplus[head] -= units
    for first in sorted(surplus):
        while surplus[first] > NOISE:
            sites = [first]
            while surplus[sites[-1]] >= -NOISE:
                heads = [b for (a, b), units in flows.items() if a == sites[-1] and units > NOISE]
                if not heads:
                    break
                sites.append(heads[0])
            if len(sites) == 1:
                break
            units = min(surplus[first], *(flows[link] for link in pairwise(sites)))
            if surplus[sites[-1]] < -NOISE:
                units = min(units, -surplus[sites[-1]])
            for link in pairwise(sites):
                flows[link] -= units
            surplus[first] -= units
            surplus[sites[-1]] += units
            yield tuple(sites), units
