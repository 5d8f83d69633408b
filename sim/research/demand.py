"""Who wants to send how much to whom: by population, from a table, or by a user's function."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from numbers import Real
from pathlib import Path
from typing import Any

import numpy as np

from meshd.adapters.user_files import read_user_text
from meshd.contacts.trajectory import FloatArray, IntArray
from meshd.intake.tables import read_table
from meshd.names import fold
from meshd.sky import GroundStation, Sky
from meshd.sky.places import place_in
from meshd.sky.stations import EARTH_MEAN_RADIUS_KM, zenith
from protocols.errors import InputError, NotFound
from protocols.types import SECOND, Instant
from sim.research.inputs import BPS_IN, cells_of, column_like, parse_number, reading
from sim.research.population import CITIES_MAX, City, largest_cities

PAIRS_MAX = 200_000

_SOURCE = "SOURCE|SRC|FROM|ORIGIN"
_TARGET = "TARGET|DESTINATION|DST|DEST|TO"
_RATE = r"(\w+_)?[KMGT]?(BPS|B_S|BIT_S)"
_FORMS = "write the columns source, target and gbps, or a matrix whose first cell is gbps"


@dataclass(frozen=True, slots=True, eq=False)
class Demand:
    """Rates of ordered pairs; `source` and `target` are numbers of `names`."""

    names: tuple[str, ...]
    source: IntArray
    target: IntArray
    rate_bps: FloatArray

    def mirror(self) -> IntArray | None:
        """For each pair the number of its opposite, if all want the same both ways."""
        mirror = np.empty_like(self.source)
        mirror[np.lexsort((self.source, self.target))] = np.lexsort((self.target, self.source))
        there = self.source, self.target, self.rate_bps
        back = self.target[mirror], self.source[mirror], self.rate_bps[mirror]
        return mirror if all(map(np.array_equal, there, back)) else None


def gravity_demand(
    cities: Sequence[City], total_bps: float, distance_power: float = 0.0, pairs_max: int = 20_000
) -> Demand:
    """Each pair wants in proportion to the product of its populations, over distance to a power.

    Of more than `pairs_max` pairs the heavy ones stay as they are, and a sample stands for the
    light ones, so that the total stays, and what each city sends within one sampled pair.
    """
    if len(cities) < 2:
        raise InputError("bad-count", "traffic needs 2 cities or more")
    people = np.array([city.population for city in cities], dtype=np.float64)
    weight = np.outer(people, people)
    if distance_power:
        up = zenith([city.station for city in cities])
        distance_km = EARTH_MEAN_RADIUS_KM * np.arccos(np.clip(up @ up.T, -1, 1))
        weight /= np.maximum(distance_km, 1.0) ** distance_power
    np.fill_diagonal(weight, 0)
    kept, rate_bps = _thinned(weight.ravel() * (total_bps / weight.sum()), pairs_max)
    source, target = np.divmod(kept, len(cities))
    return Demand(tuple(city.name for city in cities), source, target, rate_bps)


def _thinned(weight: FloatArray, count: int) -> tuple[IntArray, FloatArray]:
    """Systematic sampling in proportion to size: the places of `count` weights, and their own."""
    if np.count_nonzero(weight) <= count:
        kept = np.flatnonzero(weight)
        return kept, weight[kept]
    largest = np.sort(np.partition(weight, -count)[-count:])[::-1]
    thresholds = (weight.sum() - np.cumsum(largest) + largest) / np.arange(count, 0, -1)
    threshold = thresholds[np.argmax(largest <= thresholds)]
    kept = np.searchsorted(np.cumsum(np.minimum(weight / threshold, 1)), np.arange(count) + 0.5)
    return kept, np.maximum(weight[kept], threshold)


def demand_of(rows: Iterable[tuple[str, str, float]]) -> Demand:
    """Of (source, target, bits a second). Rows of one pair add up. Raises ValueError."""
    names: dict[str, tuple[int, str]] = {}
    rates: dict[tuple[int, int], float] = {}
    for source, target, rate in rows:
        a, b = (names.setdefault(fold(name), (len(names), name))[0] for name in (source, target))
        if a == b and rate:
            raise ValueError(f"{source} sends to itself, which takes no link: write 0 there")
        if rate:
            rates[a, b] = rates.get((a, b), 0.0) + rate
    if not 0 < len(rates) <= PAIRS_MAX:
        raise ValueError(f"{len(rates):,} pairs have a demand; 1 to {PAIRS_MAX:,} may")
    sources, targets = np.array(list(rates), dtype=np.int64).T
    spelt = tuple(name for _, name in names.values())
    return Demand(spelt, sources, targets, np.array(list(rates.values())))


def read_demand(path: Path) -> Demand:
    """A CSV file with a row for each pair, or a matrix with a row for each source.

    Raises InputError "bad-demand".
    """
    with reading("bad-demand", path):
        return demand_of(_rows(read_user_text(path)))


def _rows(text: str) -> Iterator[tuple[str, str, float]]:
    try:
        table = read_table(text, lambda header: bool(column_like(header, _RATE)))
    except InputError as error:
        raise ValueError(f"{error.message}; {_FORMS}") from None
    for row in table:
        with reading("bad-demand", f"line {row.line}"):
            rows = _rows_in(cells_of(row))
        yield from rows


def _rows_in(cells: Mapping[str, str]) -> list[tuple[str, str, float]]:
    source, target, rate = (column_like(cells, form) for form in (_SOURCE, _TARGET, _RATE))
    unit = BPS_IN.get(rate.removesuffix("_S").rpartition("_")[2][0], 1.0)
    if source and target:
        if not (cells[source] and cells[target]):
            raise ValueError("a row needs a source and a target")
        return [(cells[source], cells[target], unit * parse_number(cells[rate], "the rate", 0))]
    if source or target:
        raise ValueError(_FORMS)
    return [
        (cells[rate], name.replace("_", " ").title(), unit * parse_number(cell or "0", name, 0))
        for name, cell in cells.items()
        if name not in (rate, "")
    ]


def stations_of(demand: Demand, sky: Sky) -> list[GroundStation]:
    """The cities and points among the names that the sky lacks. Raises NotFound "unknown-site"."""
    cities = {fold(city.name): city.station for city in largest_cities(CITIES_MAX)}
    stations = []
    for name in demand.names:
        try:
            place = place_in(sky, name)
        except NotFound:
            if fold(name) not in cities:
                raise
            place = cities[fold(name)]
        if not isinstance(place, int):
            stations.append(place)
    return list(dict.fromkeys(stations))


def own_demand(function: Callable[..., Any], cities: Sequence[City], at: Instant) -> Demand:
    """What `function(cities, seconds since 1970)` answers: rows of (source, target, Gb/s).

    Raises InputError "bad-demand".
    """
    with reading("bad-demand", "your function"):
        rows = function(cities, at / SECOND)
        if not isinstance(rows, Iterable):
            raise ValueError(f"it returns {rows!r}, not rows of (source, target, Gb/s)")
        return demand_of(map(_own_row, rows))


def _own_row(row: object) -> tuple[str, str, float]:
    match row:
        case (City(name=source) | str(source), City(name=target) | str(target), Real() as gbps) if (
            0 <= float(gbps) < math.inf
        ):
            return source, target, float(gbps) * 1e9
    raise ValueError(f"{row!r} is no row of (source, target, Gb/s), with a rate of 0 or more")
