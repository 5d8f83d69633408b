"""Defines the `Propagator` interface and implements it with SGP4 for real satellites.

A propagator computes satellite states, that is, positions (km) and velocities (km/s), at given
instants. States are in SGP4's frame, TEME (true equator, mean equinox), as arrays of shape
(instants, satellites, 3). The module also has the formulas for the secular drift caused by J2.
"""

import math
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import pairwise
from typing import Any, NamedTuple, Protocol, TypeAlias

import numpy as np
from sgp4.api import SGP4_ERRORS, WGS72, Satrec, SatrecArray

from meshd.orbits.sky.elements import Elements, digest_of, print_of
from meshd.orbits.sky.timescale import FloatArray, IntArray, julian_date, julian_dates
from protocols.types import Instant

MU_KM3_S2 = 398_600.4418
"""The Earth's gravitational parameter in WGS-84 (NIMA TR8350.2)."""

EARTH_RADIUS_KM = 6_378.137
"""The Earth's equatorial radius in WGS-84 (NIMA TR8350.2)."""

J2 = 1.08262668e-3
"""The second zonal harmonic of the Earth's gravity field, which measures oblateness (EGM96)."""

TROPICAL_YEAR_S = 365.242190 * 86_400
"""Length of the tropical year, in which a sun-synchronous orbit's node turns once."""

States: TypeAlias = tuple[FloatArray, FloatArray]
_BATCH = 32
"""Number of older element sets that are propagated together in one `SatrecArray`."""

_TLE_LINE = re.compile("[12] [ -~]{67}")
"""Pattern of a line that is safe to pass to SGP4's TLE parser: 69 printable characters."""

_SGP4_EPOCH_JD = 2_433_281.5
"""Julian date of 1949 December 31, from which `sgp4init` counts days."""


@dataclass(frozen=True, slots=True)
class PropagationFailure:
    """A satellite for which no position could be computed, and the reason."""

    site: int
    name: str
    code: int
    """SGP4's error code, or `tables.OUTSIDE_TABLE` for a time outside an ephemeris."""
    reason: str


class Propagator(Protocol):
    """The interface for computing the positions and velocities of a fixed list of satellites."""

    @property
    def count(self) -> int: ...

    def mean_motions_rad_s(self) -> FloatArray:
        """Return the mean motion of each satellite, shape (satellites,)."""
        ...

    def epochs(self) -> IntArray | None:
        """Return the epoch of each satellite's orbit data, or None for orbits that never age."""
        ...

    def states(self, instants: IntArray) -> States:
        """Return positions (km) and velocities (km/s), each of shape (instants, satellites, 3).

        An entry is NaN if the satellite has no state at that instant.
        """
        ...

    def orbits(self, instants: IntArray) -> States:
        """Return states as `states` does, but extrapolate beyond the ends of ephemeris tables.

        Extrapolated states are accurate enough to choose link partners, but not to aim a laser.
        """
        ...

    def failures(self, instants: IntArray) -> tuple[PropagationFailure, ...]:
        """Return the satellites that lack a state at any of `instants`, with the first reason."""
        ...


@dataclass(frozen=True, slots=True)
class Sgp4:
    """A vectorised SGP4 propagator for many satellites (AIAA 2006-6753, WGS-72, improved mode)."""

    elements: tuple[Elements, ...]
    _records: tuple[Any, ...] = field(repr=False, compare=False)
    _cache: dict[str, Any] = field(repr=False, compare=False)
    """Lazily computed values: the `SatrecArray`s, and columns and fingerprints of elements."""
    history: Mapping[int, tuple[Elements, ...]] = field(default_factory=dict, repr=False)
    """All element sets, sorted by epoch, of each satellite that has more than one.

    The key is the satellite's index, and `elements` holds its last set. At each instant the latest
    set whose epoch has passed is used; before the first epoch, the first set is used.
    """
    _from_lines: frozenset[int] = field(default=frozenset(), repr=False, compare=False)
    """The satellites whose records `satrec` built. The others use only the parsed numbers."""

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle the elements without the library's records, which cannot be pickled."""
        return self._build, (self.elements, self.history, self._from_lines)

    @classmethod
    def _build(
        cls,
        elements: Sequence[Elements],
        history: Mapping[int, tuple[Elements, ...]],
        from_lines: frozenset[int],
    ) -> Sgp4:
        records = tuple(
            satrec(e) if site in from_lines else _satrec_of_numbers(e)
            for site, e in enumerate(elements)
        )
        return cls(tuple(elements), records, {}, history, from_lines)

    @classmethod
    def of(cls, elements: Sequence[Elements]) -> Sgp4:
        """Create a propagator from one element set per satellite."""
        return cls._build(elements, {}, frozenset(range(len(elements))))

    @classmethod
    def of_histories(cls, satellites: Sequence[tuple[Elements, ...]]) -> Sgp4:
        """Create a propagator from each satellite's element sets, sorted by epoch.

        Only the parsed numbers are used, not the TLE lines. Otherwise a TLE and the equivalent OMM
        would give results that differ in the last bits.
        """
        history = {site: sets for site, sets in enumerate(satellites) if len(sets) > 1}
        last = tuple(sets[-1] for sets in satellites)
        return cls._build(last, history, frozenset())

    def during(self, start: Instant, end: Instant) -> Sgp4:
        """Return a propagator with only the element sets in use at some time in [start, end)."""
        every = list(self.elements)
        records = list(self._records)
        history = {}
        for site, sets in self.history.items():
            first, last = set_numbers(sets, np.array([start, end - 1])).tolist()
            every[site] = sets[last]
            records[site] = _satrec_of_numbers(sets[last])
            if first < last:
                history[site] = sets[first : last + 1]
        return Sgp4(tuple(every), tuple(records), {}, history, self._from_lines)

    def changed(self, elements: Mapping[int, Elements]) -> Sgp4:
        """Return a copy with new elements for the satellites at the given indices.

        The history of those satellites is discarded.
        """
        every = list(self.elements)
        records = list(self._records)
        prints = list(self._prints())
        for satellite, own in elements.items():
            every[satellite] = own
            records[satellite] = satrec(own)
            prints[satellite] = print_of(own)
        history = {site: sets for site, sets in self.history.items() if site not in elements}
        from_lines = self._from_lines.union(elements)
        return Sgp4(tuple(every), tuple(records), {"prints": prints}, history, from_lines)

    def digest(self) -> str:
        """Return a SHA-256 hash (hex) of all element sets, including older ones.

        Without a history it equals the `Catalog.digest` of the same elements.
        """
        earlier = (print_of(e) for sets in self.history.values() for e in sets[:-1])
        return digest_of((*self._prints(), *earlier))

    def _prints(self) -> list[bytes]:
        if "prints" not in self._cache:
            self._cache["prints"] = [print_of(e) for e in self.elements]
        return self._cache["prints"]  # type: ignore[no-any-return]

    @property
    def count(self) -> int:
        return len(self.elements)

    def mean_motions_rad_s(self) -> FloatArray:
        if "motions" not in self._cache:
            turns = np.array([e.mean_motion_rev_day for e in self.elements])
            self._cache["motions"] = turns * (2 * math.pi / 86_400)
        return self._cache["motions"]  # type: ignore[no-any-return]

    def epochs(self) -> IntArray | None:
        if "epochs" not in self._cache:
            self._cache["epochs"] = np.array([e.epoch for e in self.elements], dtype=np.int64)
        return self._cache["epochs"]  # type: ignore[no-any-return]

    def states(self, instants: IntArray) -> States:
        errors, positions, velocities = self._run(instants)
        positions[errors != 0] = np.nan
        velocities[errors != 0] = np.nan
        return (
            np.ascontiguousarray(positions.swapaxes(0, 1)),
            np.ascontiguousarray(velocities.swapaxes(0, 1)),
        )

    def orbits(self, instants: IntArray) -> States:
        return self.states(instants)

    def failures(self, instants: IntArray) -> tuple[PropagationFailure, ...]:
        errors, _, _ = self._run(instants)
        failures = []
        for site in np.flatnonzero(errors.any(axis=1)).tolist():
            row = errors[site]
            code = int(row[np.flatnonzero(row)[0]])
            reason = SGP4_ERRORS.get(code, "unknown SGP4 error")
            failures.append(PropagationFailure(site, self.elements[site].name, code, reason))
        return tuple(failures)

    def _run(self, instants: IntArray) -> tuple[Any, FloatArray, FloatArray]:
        """Run SGP4; return error codes, positions and velocities, indexed [satellite, instant]."""
        jd, fraction = julian_dates(np.asarray(instants, dtype=np.int64))
        if "array" not in self._cache:
            self._cache["array"] = SatrecArray(list(self._records))
        errors, positions, velocities = self._cache["array"].sgp4(jd, fraction)
        for first, last, sites, array in self._earlier():
            is_due = (first[:, None] <= instants) & (instants < last[:, None])
            if is_due.any():
                rows, columns = np.nonzero(is_due)
                for whole, own in zip(
                    (errors, positions, velocities), array.sgp4(jd, fraction), strict=True
                ):
                    whole[sites[rows], columns] = own[rows, columns]
        return errors, positions, velocities

    def _earlier(self) -> list[tuple[IntArray, IntArray, IntArray, Any]]:
        """Return the older element sets from `history`, in batches sorted by time of use.

        Each batch holds the sets' start times, end times and satellite indices, and their
        `SatrecArray`.
        """
        if "earlier" not in self._cache:
            spans = sorted(
                (e.epoch if number else -(1 << 63), after.epoch, site, number)
                for site, sets in self.history.items()
                for number, (e, after) in enumerate(pairwise(sets))
            )
            batches = (spans[at : at + _BATCH] for at in range(0, len(spans), _BATCH))
            self._cache["earlier"] = [
                (
                    *np.array(batch).T[:3],
                    SatrecArray(
                        [_satrec_of_numbers(self.history[site][n]) for *_, site, n in batch]
                    ),
                )
                for batch in batches
            ]
        return self._cache["earlier"]  # type: ignore[no-any-return]

    def orbit(self, satellite: int, instants: IntArray) -> States:
        """Return one satellite's positions and velocities, each of shape (instants, 3).

        Only the satellite's last element set is used. Entries are NaN where SGP4 fails.
        """
        jd, fraction = julian_dates(np.asarray(instants, dtype=np.int64))
        errors, positions, velocities = self._records[satellite].sgp4_array(jd, fraction)
        positions[errors != 0] = np.nan
        velocities[errors != 0] = np.nan
        return positions, velocities


@dataclass(frozen=True, slots=True)
class Joined:
    """A propagator that concatenates the satellites of several propagators, in order."""

    parts: tuple[Propagator, ...]

    @property
    def count(self) -> int:
        return sum(part.count for part in self.parts)

    def mean_motions_rad_s(self) -> FloatArray:
        return np.concatenate([part.mean_motions_rad_s() for part in self.parts])

    def epochs(self) -> IntArray | None:
        epochs = [part.epochs() for part in self.parts]
        known = [own for own in epochs if own is not None]
        return np.concatenate(known) if len(known) == len(epochs) else None

    def states(self, instants: IntArray) -> States:
        return _side_by_side([part.states(instants) for part in self.parts])

    def orbits(self, instants: IntArray) -> States:
        return _side_by_side([part.orbits(instants) for part in self.parts])

    def failures(self, instants: IntArray) -> tuple[PropagationFailure, ...]:
        failures: list[PropagationFailure] = []
        before = 0
        for part in self.parts:
            failures += [replace(f, site=f.site + before) for f in part.failures(instants)]
            before += part.count
        return tuple(failures)


def _side_by_side(each: Sequence[States]) -> States:
    positions, velocities = zip(*each, strict=True)
    return np.concatenate(positions, axis=1), np.concatenate(velocities, axis=1)


def satrec(e: Elements) -> Any:
    """Return the SGP4 library's `Satrec` for `e`, built from its TLE lines if it has them."""
    if _TLE_LINE.fullmatch(e.line1) and _TLE_LINE.fullmatch(
        e.line2
    ):  # gossiped lines are untrusted
        return Satrec.twoline2rv(e.line1, e.line2, WGS72)
    return _satrec_of_numbers(e)


def set_numbers(sets: Sequence[Elements], instants: IntArray) -> IntArray:
    """Return, for each instant, the index of the element set in use; `sets` is in epoch order."""
    return np.searchsorted([e.epoch for e in sets[1:]], instants, side="right")


def _satrec_of_numbers(e: Elements) -> Any:
    record = Satrec()
    jd, fraction = julian_date(e.epoch)
    minutes_per_day = 1_440.0
    radians = math.pi / 180
    rate = 2 * math.pi / minutes_per_day  # converts rev/day to rad/min
    record.sgp4init(
        WGS72,
        "i",
        e.norad_id % 340_000,
        (jd - _SGP4_EPOCH_JD) + fraction,
        e.bstar,
        e.ndot * rate / minutes_per_day,
        e.nddot * rate / minutes_per_day**2,
        e.eccentricity,
        e.argp_deg * radians,
        e.inclination_deg * radians,
        e.mean_anomaly_deg * radians,
        e.mean_motion_rev_day * rate,
        e.raan_deg * radians,
    )
    return record


def mean_motion_rad_s(altitude_km: float) -> float:
    """Return the two-body mean motion of a circular orbit at an altitude above the equator."""
    return math.sqrt(MU_KM3_S2 / (EARTH_RADIUS_KM + altitude_km) ** 3)


class Rates(NamedTuple):
    """Secular rates of an orbit's ascending node, perigee and mean anomaly, in rad/s."""

    node: float
    perigee: float
    anomaly: float

    @property
    def latitude(self) -> float:
        """The rate of the argument of latitude of a circular orbit, in rad/s."""
        return self.perigee + self.anomaly


def j2_rates_rad_s(altitude_km: float, inclination_deg: float, eccentricity: float = 0.0) -> Rates:
    """Return the secular rates of an orbit under the Earth's oblateness, to first order in J2.

    `altitude_km` is the semi-major axis minus the equatorial radius. See Vallado, Fundamentals of
    Astrodynamics, section 9.6.
    """
    n = mean_motion_rad_s(altitude_km)
    c = math.cos(math.radians(inclination_deg))
    q = 1 - eccentricity**2
    k = 0.75 * n * J2 * (EARTH_RADIUS_KM / ((EARTH_RADIUS_KM + altitude_km) * q)) ** 2
    return Rates(
        node=-2 * k * c,
        perigee=k * (5 * c * c - 1),
        anomaly=n + k * math.sqrt(q) * (3 * c * c - 1),
    )


def sun_synchronous_deg(altitude_km: float, eccentricity: float = 0.0) -> float:
    """Return the inclination that makes an orbit at this mean altitude sun-synchronous.

    At that inclination J2 turns the ascending node once per tropical year.

    Raises:
        ValueError: If the altitude is above 5,980 km, where no such inclination exists.
    """
    per_cosine = j2_rates_rad_s(altitude_km, 0.0, eccentricity).node
    return math.degrees(math.acos(2 * math.pi / (TROPICAL_YEAR_S * per_cosine)))
