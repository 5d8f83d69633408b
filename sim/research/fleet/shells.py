"""The shells of the constellation under study: their groups, and their eclipses over a year.

The eclipse of a circular orbit follows in closed form from the beta angle, which is the Sun's
elevation over the orbital plane. A year therefore costs one formula for each plane and day, however
many satellites the plane has. The shadow is a cylinder, as in the daemons' default power model.
"""

import math
from dataclasses import dataclass
from functools import cached_property
from typing import NamedTuple

import numpy as np

from meshd.base.names import not_found
from meshd.orbits.sky import CONSTELLATIONS, WALKER_EPOCH, Shell, gmst, shells_of
from meshd.orbits.sky.hypatia_presets import HYPATIA_PRESETS, HYPATIA_RULES
from meshd.orbits.sky.propagate import EARTH_RADIUS_KM, TROPICAL_YEAR_S, Rates, j2_rates_rad_s
from meshd.orbits.sky.sun import sun_direction
from meshd.orbits.sky.timescale import DAY, FloatArray, IntArray
from meshd.orbits.sky.walker import SATELLITES_MAX
from protocols.errors import InputError
from protocols.types import SECOND
from sim.research.fleet.answer import counted

YEAR = WALKER_EPOCH + DAY * np.arange(365, dtype=np.int64)
"""Noon UTC on each day of 2026, the year over which sunlight is averaged."""

FILED_FLEET = "spacex-odc"
"""Name of the only preset whose own spacecraft and claims the report knows."""

FLEET_SATELLITES_MAX = 2 * SATELLITES_MAX
"""Maximum number of satellites in a fleet report. It admits all 1,198,120 of the filed rows."""

PLANES_SAMPLED = 8_192
"""Number of planes beyond which evenly spaced planes of each shell stand for the others."""

ROUND_ECCENTRICITY = 1e-3
"""Eccentricity up to which an orbit's eclipse is computed as that of a circle."""

ELLIPSE_POINTS = 360
"""Number of points, evenly spaced in time, at which an elliptical orbit is sampled."""

RING_DRIFT_DEG = 10.0
"""Largest yearly drift against the Sun at which a plane still counts as sun-synchronous."""


class Eclipses(NamedTuple):
    """The eclipses of a shell's planes. Both arrays have the shape (instants, planes)."""

    share: FloatArray
    """The fraction of an orbit that lies in the Earth's shadow."""
    entered: FloatArray
    """The fraction of an orbit since the plane's first satellite last entered the shadow."""
    period_s: float


class ShellGroup(NamedTuple):
    """Neighbouring shells of the same design, which the page shows as one row."""

    label: str
    indices: list[int]
    satellites: int


@dataclass(frozen=True)
class StudiedFleet:
    """The satellites of a constellation that compute. Its relays are only counted."""

    name: str
    source: str
    shells: tuple[Shell, ...]
    relays: int = 0

    @classmethod
    def from_name(cls, name_or_code: str) -> StudiedFleet:
        """Load a preset or a constellation code. The errors of `shells_of` are passed on.

        Raises:
            InputError: "study-too-large" beyond `FLEET_SATELLITES_MAX` satellites.
        """
        name = name_or_code.strip().lower()
        if name.startswith(HYPATIA_RULES):
            source = "Hypatia's shell, as the Walker shell with the nearest phasing"
            return cls(name, source, (_walker_shell_of_hypatia(name),))
        shells = shells_of(name_or_code)
        if (total := sum(shell.total for shell in shells)) > FLEET_SATELLITES_MAX:
            message = f"{total:,} satellites are too many: at most {FLEET_SATELLITES_MAX:,}"
            raise InputError("study-too-large", message)
        preset = CONSTELLATIONS.get(name)
        return cls(
            preset.name if preset else name_or_code.strip(),
            preset.source if preset else "a constellation code",
            tuple(shell for shell in shells if not shell.relay),
            sum(shell.total for shell in shells if shell.relay),
        )

    @cached_property
    def sizes(self) -> IntArray:
        """The number of satellites in each shell."""
        return np.array([shell.total for shell in self.shells])

    @property
    def satellites(self) -> int:
        return int(self.sizes.sum())

    @property
    def is_filed(self) -> bool:
        """Whether this is the fleet of SpaceX's filing, which alone is judged by its claims."""
        return self.name == FILED_FLEET

    @property
    def description(self) -> str:
        """Sentences that say what is studied, whose spacecraft is assumed, and what is judged."""
        size = counted(self.satellites, "computing satellite", digits=7)
        relays = f" Its {self.relays:,} relays only carry traffic." if self.relays else ""
        spacecraft = (
            "The spacecraft is based on SpaceX's filing and on reports, with our estimates where "
            "they give no figure."
            if self.is_filed
            else "It has no spacecraft of its own here, so it takes the one in SpaceX's filing for "
            "orbital data centres. The figures show what that spacecraft would do in these orbits, "
            f"and not what anyone plans or claims for them. Only {FILED_FLEET} gets verdicts."
        )
        return f"This fleet has {size}.{relays} {spacecraft}"

    @cached_property
    def eclipses(self) -> list[Eclipses]:
        """The eclipses of each shell on each day of `YEAR`."""
        is_small = sum(shell.planes for shell in self.shells) <= PLANES_SAMPLED
        planes_max = PLANES_SAMPLED if is_small else max(8, PLANES_SAMPLED // len(self.shells))
        return [eclipses_of(shell, YEAR, planes_max) for shell in self.shells]

    @cached_property
    def groups(self) -> list[ShellGroup]:
        runs: list[list[int]] = [[0]]
        for index in range(1, len(self.shells)):
            if not _are_alike(self.shells[index - 1], self.shells[index]):
                runs.append([])
            runs[-1].append(index)
        return [
            ShellGroup(_label([self.shells[i] for i in run]), run, int(self.sizes[run].sum()))
            for run in runs
        ]


def _walker_shell_of_hypatia(name: str) -> Shell:
    """Return the Walker shell of a Hypatia preset, whose odd planes lead by half a slot.

    The phasing is exact for an even number of planes.
    """
    if (shell := HYPATIA_PRESETS.get(name)) is None:
        raise not_found("unknown-constellation", "constellation", name, HYPATIA_PRESETS)
    orbit = (shell.altitude_km, shell.inclination_deg)
    return Shell(shell.title, shell.planes, shell.slots, *orbit, "delta", shell.planes // 2)


def _are_alike(one: Shell, other: Shell) -> bool:
    return (
        (one.planes, one.slots, is_ring(one)) == (other.planes, other.slots, is_ring(other))
        and abs(one.altitude_km - other.altitude_km) <= 15
        and abs(one.inclination_deg - other.inclination_deg) <= 2
        and abs(eccentricity_of(one) - eccentricity_of(other)) <= ROUND_ECCENTRICITY
    )


def _label(shells: list[Shell]) -> str:
    """Describe shells by their altitudes and inclinations, as in "550 to 568 km, 26 to 32°"."""

    def span(values: list[float]) -> str:
        return " to ".join(dict.fromkeys(f"{value:,.0f}" for value in (min(values), max(values))))

    altitudes = [km for s in shells for km in (s.ellipse[:2] if s.ellipse else [s.altitude_km])]
    tilts = span([shell.inclination_deg for shell in shells]) + "°"
    return f"{span(altitudes)} km, {'dawn-dusk' if is_ring(shells[0]) else tilts}"


def eccentricity_of(shell: Shell) -> float:
    if shell.ellipse is None:
        return 0.0
    return (shell.ellipse[0] - shell.ellipse[1]) / (2 * (EARTH_RADIUS_KM + shell.altitude_km))


def _rates(shell: Shell) -> Rates:
    return j2_rates_rad_s(shell.altitude_km, shell.inclination_deg, eccentricity_of(shell))


def drift_deg_per_year(shell: Shell) -> float:
    """Return the angle by which a shell's planes turn against the mean Sun in a year."""
    return math.degrees(_rates(shell).node * TROPICAL_YEAR_S) - 360


def is_ring(shell: Shell) -> bool:
    """Return whether all planes are sun-synchronous, and within an hour of dawn or dusk."""
    from_dusk_deg = shell.raan_offset_deg - math.degrees(gmst(WALKER_EPOCH)) - 90
    return (
        shell.planes <= shell.arc_deg / 180
        and abs(drift_deg_per_year(shell)) <= RING_DRIFT_DEG
        and abs((from_dusk_deg + 90) % 180 - 90) <= 15
    )


def orbit_points_km(shell: Shell) -> tuple[FloatArray, FloatArray]:
    """Return the perifocal x and y of an orbit at `ELLIPSE_POINTS` evenly spaced mean anomalies."""
    e = eccentricity_of(shell)
    mean = np.arange(ELLIPSE_POINTS) * (math.tau / ELLIPSE_POINTS)
    eccentric = np.full(ELLIPSE_POINTS, math.pi)
    for _ in range(12):  # Newton's method on Kepler's equation always converges from pi.
        eccentric -= (eccentric - e * np.sin(eccentric) - mean) / (1 - e * np.cos(eccentric))
    axis_km = EARTH_RADIUS_KM + shell.altitude_km
    return axis_km * (np.cos(eccentric) - e), axis_km * math.sqrt(1 - e * e) * np.sin(eccentric)


def eclipses_of(shell: Shell, instants: IntArray, planes_max: int = PLANES_SAMPLED) -> Eclipses:
    """Compute the eclipse of each plane in the orbit around each instant.

    A shell of more than `planes_max` planes is represented by that many, evenly spaced.
    """
    count = min(shell.planes, planes_max)
    plane = np.arange(count) * shell.planes // count
    rates = _rates(shell)
    seconds = ((instants - WALKER_EPOCH) / SECOND)[:, None]
    node = np.radians(shell.raan_offset_deg + plane * shell.arc_deg / shell.planes)
    node = node + rates.node * seconds
    perigee = math.radians(shell.ellipse[2] if shell.ellipse else 0) + rates.perigee * seconds
    anomaly = np.radians(shell.anomaly_offset_deg + plane * shell.phasing * 360 / shell.total)
    x, y, z = sun_direction(instants).T[:, :, None]
    tilt = math.radians(shell.inclination_deg)
    towards_node = x * np.cos(node) + y * np.sin(node)
    beyond_node = (y * np.cos(node) - x * np.sin(node)) * math.cos(tilt) + z * math.sin(tilt)
    # The Sun's direction projected on the plane, with the real axis towards the perigee.
    sun = (towards_node + 1j * beyond_node) * np.exp(-1j * perigee)
    if eccentricity_of(shell) <= ROUND_ECCENTRICITY:
        edge = math.sqrt(1 - (EARTH_RADIUS_KM / (EARTH_RADIUS_KM + shell.altitude_km)) ** 2)
        share = np.arccos(edge / np.maximum(np.abs(sun), edge)) / math.pi
        middle = np.angle(-sun)
    else:
        share, middle = _sampled_shadow(shell, sun)
    entered = (anomaly + rates.anomaly * seconds - middle) / math.tau + share / 2
    return Eclipses(share, entered % 1, math.tau / rates.latitude)


def _sampled_shadow(shell: Shell, sun: np.ndarray) -> tuple[FloatArray, FloatArray]:
    """Return the share of an elliptical orbit in shadow, and the mean anomaly of its middle."""
    points = np.zeros(sun.shape)
    directions = np.zeros(sun.shape, complex)
    for index, (x, y) in enumerate(zip(*orbit_points_km(shell), strict=True)):
        is_dark = x * sun.real + y * sun.imag < -math.sqrt(x * x + y * y - EARTH_RADIUS_KM**2)
        points += is_dark
        directions[is_dark] += np.exp(1j * math.tau * index / ELLIPSE_POINTS)
    return points / ELLIPSE_POINTS, np.angle(directions)
