"""Traffic matrices: the rate at which each source wants to send to each target.

A matrix comes from a gravity model of city populations, a CSV file, or a user's function.
"""

import math
import re
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from numbers import Real
from pathlib import Path
from typing import Any

import numpy as np

from meshd.base.intake.columns import UNNAMED, UnreadColumns, unit_beside
from meshd.base.intake.no_readings import SkippedRows, doubtful_values, invalid_value, is_missing
from meshd.base.intake.tables import TableRow, read_table
from meshd.base.names import fold
from meshd.host.adapters.terminal import print_warning
from meshd.host.adapters.user_files import read_user_text
from meshd.orbits.contacts.trajectory import FloatArray, IntArray
from meshd.orbits.sky import GroundStation, Sky
from meshd.orbits.sky.places import place_in
from meshd.orbits.sky.stations import EARTH_MEAN_RADIUS_KM, zenith
from protocols.errors import InputError
from protocols.types import SECOND, Instant
from sim.research.population import CITIES_MAX, City, largest_cities
from sim.scenario.cells import (
    cells_of,
    column_like,
    only_column_like,
    parse_id,
    parse_number,
    rate_unit_bps,
    reading,
)

PAIRS_MAX = 200_000
"""Maximum number of source-target pairs in a demand from a file or a user's function."""

_SOURCE = "SOURCE|SRC|FROM|ORIGIN"
"""Pattern for the name of the source column in a demand file."""

_TARGET = "TARGET|DESTINATION|DST|DEST|TO"
"""Pattern for the name of the target column in a demand file."""

_RATE = r"(\w+_)?([KMGT]I?)?(B|BITS?|BYTES?)(PS|_S|_SEC|_PER_S|_PER_SEC|_PER_SECOND)"
"""Pattern for the name of the rate column in a demand file. The name ends in the unit."""

_BARE_RATE = "RATE|DEMAND|BANDWIDTH|TRAFFIC"
"""Pattern for the name of a rate column without a unit, each of whose cells must then have one."""

_WITH_UNIT = re.compile(r"(.*\d) ?([a-z]+(?:/s(?:ec)?)?)", re.IGNORECASE)
"""Pattern for a cell such as `8 Gb/s`. It captures the number and the unit."""

_TOTAL = re.compile(r"((grand|row|column|sub)-?)?(total|sum)s?")
"""Pattern for the normalised label of a spreadsheet's row or column of sums."""

_FORMS = "write the columns source, target and gbps, or a matrix whose first cell is gbps"
"""Advice on the accepted layouts, shown when the header of a demand file is not recognised."""


@dataclass(frozen=True, slots=True, eq=False)
class Demand:
    """A sparse traffic matrix, with one array element per ordered source-target pair.

    `source` and `target` hold indices into `names`, and `rate_bps` holds the demanded rate.
    """

    names: tuple[str, ...]
    source: IntArray
    target: IntArray
    rate_bps: FloatArray

    def mirror(self) -> IntArray | None:
        """Return the index of each pair's reverse pair, or None if the demand is not symmetric."""
        mirror = np.empty_like(self.source)
        mirror[np.lexsort((self.source, self.target))] = np.lexsort((self.target, self.source))
        there = self.source, self.target, self.rate_bps
        back = self.target[mirror], self.source[mirror], self.rate_bps[mirror]
        return mirror if all(map(np.array_equal, there, back)) else None


def gravity_demand(
    cities: Sequence[City], total_bps: float, distance_power: float = 0.0, pairs_max: int = 20_000
) -> Demand:
    """Build a traffic matrix from city populations with the gravity model.

    A pair's demand is proportional to the product of its two populations, divided by their distance
    raised to `distance_power`. All demands add up to `total_bps`.

    If there are more than `pairs_max` pairs, the largest demands are kept unchanged and a weighted
    sample represents the rest. Sampling preserves the total exactly, and each city's outgoing
    demand to within the rate of one sampled pair.

    Raises:
        InputError: "bad-count" if there are fewer than two cities.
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
    """Select at most `count` weights by systematic sampling with probability proportional to size.

    Returns:
        The selected indices and their weights, adjusted so that the total is unchanged.
    """
    if np.count_nonzero(weight) <= count:
        kept = np.flatnonzero(weight)
        return kept, weight[kept]
    largest = np.sort(np.partition(weight, -count)[-count:])[::-1]
    thresholds = (weight.sum() - np.cumsum(largest) + largest) / np.arange(count, 0, -1)
    threshold = thresholds[np.argmax(largest <= thresholds)]
    kept = np.searchsorted(np.cumsum(np.minimum(weight / threshold, 1)), np.arange(count) + 0.5)
    return kept, np.maximum(weight[kept], threshold)


def demand_of(rows: Iterable[tuple[str, str, float]]) -> Demand:
    """Build a traffic matrix from (source, target, bit/s) rows, adding up rows of the same pair.

    Raises:
        ValueError: If a source sends to itself, or the number of pairs with a nonzero rate is not
            between 1 and `PAIRS_MAX`.
    """
    names: dict[str, tuple[int, str]] = {}
    rates: dict[tuple[int, int], float] = {}
    for source, target, rate in rows:
        a, b = (names.setdefault(fold(name), (len(names), name))[0] for name in (source, target))
        if a == b and rate:
            raise ValueError(f"{source} sends to itself: set that rate to 0")
        if rate:
            rates[a, b] = rates.get((a, b), 0.0) + rate
    if not 0 < len(rates) <= PAIRS_MAX:
        raise ValueError(f"{len(rates):,} pairs have a demand, but 1 to {PAIRS_MAX:,} are required")
    sources, targets = np.array(list(rates), dtype=np.int64).T
    spelt = tuple(name for _, name in names.values())
    return Demand(spelt, sources, targets, np.array(list(rates.values())))


def read_demand(path: Path) -> Demand:
    """Read a traffic matrix from a CSV file.

    The file has either one row per pair, or one row per source and one column per target. Rows and
    columns of sums, with a label such as "Total", are left out with a warning.

    Raises:
        InputError: "bad-demand" if the content is invalid.
    """
    with reading("bad-demand", path):
        written, notes = _rows(read_user_text(path))
        rows = [row for row in written if not any(map(_is_total, row[:2]))]
        demand = demand_of(rows)
    for note in notes:
        print_warning(f"{path}: {note}")
    if totals := len(written) - len(rows):
        print_warning(f"{path}: rates in a row or column of totals, left out: {totals:,}")
    if repeats := sum(rate > 0 for _, _, rate in rows) - demand.source.size:
        print_warning(f"{path}: rates that repeat a pair, and are added to it: {repeats:,}")
    return demand


def _rows(text: str) -> tuple[list[tuple[str, str, float]], list[str]]:
    """Return the (source, target, bit/s) of each rate in a table, and the warnings about it."""
    try:
        table = read_table(text, _is_header)
    except InputError as error:
        raise ValueError(f"{error.message}; {_FORMS}") from None
    rows = []
    numbers = []
    skipped = SkippedRows()
    unread = UnreadColumns()
    for row in table:
        with reading("bad-demand", f"line {row.line}"):
            entries, unit_bps = _entries_in(row, unread)
        for source, target, cell, what in entries:
            with skipped.row(f"line {row.line}"):
                number, size_bps = _rate(cell, unit_bps, what)
                rows.append((source, target, number * size_bps))
                numbers.append(number)
    return rows, [*skipped.notes(len(rows)), *doubtful_values(numbers, "the rate"), *unread.notes()]


def _is_total(label: str) -> bool:
    return bool(_TOTAL.fullmatch(fold(label.rstrip(":"))))


def _is_header(names: list[str]) -> bool:
    has_pairs = all(column_like(names, form) for form in (_SOURCE, _TARGET, _BARE_RATE))
    return has_pairs or bool(column_like(names, _RATE))


def _entries_in(
    row: TableRow, unread: UnreadColumns
) -> tuple[list[tuple[str, str, str, str]], float | None]:
    """Split one CSV row, in either the pair or the matrix layout.

    Returns:
        The source, target, cell and description of each rate, and the bit/s in their unit.
    """
    cells = cells_of(row)
    source = only_column_like(cells, _SOURCE, "the source")
    target = only_column_like(cells, _TARGET, "the target")
    rate = only_column_like(cells, _RATE, "the rate") or column_like(cells, _BARE_RATE)
    unit = rate_unit_bps(row.headings[rate])
    if source and target:
        written, unit_column = unit_beside(row, rate, rate_unit_bps) if unit is None else ("", "")
        unread.add(row, (source, target, rate, unit_column))
        if cells[source] and cells[target]:
            ends = parse_id(cells[source], "the source"), parse_id(cells[target], "the target")
        elif _is_total(label := (cells[source] + cells[target]).rpartition(" ")[2]):
            ends = label, label  # a spreadsheet labels a subtotal as in "London Total"
        else:
            raise ValueError("a row needs a source and a target")
        return [(*ends, cells[rate], "the rate")], unit or rate_unit_bps(written)
    if source or target:
        raise ValueError(_FORMS)
    sender = parse_id(cells[rate], "the source")
    return [
        (sender, row.headings[name], cell, f"the rate to {row.headings[name]}")
        for name, cell in cells.items()
        if name != rate and not UNNAMED.fullmatch(name)
        if cell and not (is_missing(cell) and fold(name) == fold(sender))
    ], unit


def _rate(cell: str, unit_bps: float | None, what: str) -> tuple[float, float]:
    """Return a rate's number, and the bit/s in the cell's own unit or else `unit_bps`."""
    found = _WITH_UNIT.fullmatch(cell)
    if found and (own_bps := rate_unit_bps(found[2])):
        return parse_number(found[1], what, 0), own_bps
    if unit_bps is None:
        raise invalid_value(cell, f"{what} is {cell!r}, without a unit; {_FORMS}")
    return parse_number(cell, what, 0), unit_bps


def stations_of(demand: Demand, sky: Sky) -> list[GroundStation]:
    """Return the ground stations that must be added to `sky` to cover all names in `demand`.

    Raises:
        NotFound: "unknown-site" if a name is not a site of `sky`, a known city or a coordinate
            pair.
    """
    cities = {fold(city.name): city.station for city in largest_cities(CITIES_MAX)}
    stations = []
    for name in demand.names:
        place = place_in(sky, name, fallback=cities.get(fold(name)))
        if not isinstance(place, int):
            stations.append(place)
    return list(dict.fromkeys(stations))


def own_demand(function: Callable[..., Any], cities: Sequence[City], at: Instant) -> Demand:
    """Call a user's demand function for time `at` and return the resulting traffic matrix.

    The call is `function(cities, unix_seconds)`. It must return rows of (source, target, Gb/s),
    where source and target are `City` objects or names.

    Raises:
        InputError: "bad-demand" if the function returns anything else.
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
    raise ValueError(f"{row!r} is not a row of (source, target, Gb/s) with a rate of 0 or more")
