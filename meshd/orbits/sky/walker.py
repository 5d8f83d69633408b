"""Defines and validates Walker shells: regular patterns of satellites given by a few numbers.

Angles are in degrees, and altitudes are above the WGS-84 equatorial radius. Mean motion is always
derived from altitude, so the two cannot disagree, as they do in some other projects.
"""

import math
from dataclasses import dataclass
from typing import Literal, TypeAlias

import numpy as np

from meshd.orbits.sky.propagate import EARTH_RADIUS_KM
from meshd.orbits.sky.timescale import calendar_instant, gmst
from protocols.errors import InputError
from protocols.types import HOUR

Pattern: TypeAlias = Literal["delta", "star"]

SATELLITES_MAX = 1_100_000
"""Maximum number of satellites in a constellation of Walker shells."""

WALKER_EPOCH = calendar_instant(2026, 1, 1, 12 * HOUR)
"""The reference time of all Walker shells, which is the same on every node.

At this instant the first plane's ascending node is at the shell's RAAN offset, and the plane's
first satellite is at the anomaly offset.
"""


@dataclass(frozen=True, slots=True)
class Shell:
    """A Walker shell: `planes` evenly spaced orbital planes with `slots` satellites in each."""

    name: str
    planes: int
    slots: int
    altitude_km: float
    inclination_deg: float
    pattern: Pattern
    """The Walker pattern: "delta" spreads the ascending nodes over 360 degrees, "star" over 180."""
    phasing: int
    """The phasing factor F (J. G. Walker, 1984).

    Each plane leads the previous one by F * 360 / total degrees in argument of latitude.
    """
    min_elevation_deg: float = 25.0
    """The lowest elevation at which a ground station can link to these satellites."""
    source: str = ""
    """The filing, paper or constellation code that the numbers come from."""
    raan_offset_deg: float = 0.0
    anomaly_offset_deg: float = 0.0
    ellipse: tuple[float, float, float] | None = None
    """Apogee altitude (km), perigee altitude (km) and argument of perigee; None for circles.

    If given, `altitude_km` must be the mean of the two altitudes, and the satellites of a plane are
    evenly spaced in mean anomaly.
    """
    relay: bool = False
    """Whether the satellites only forward packets, and run no jobs."""

    @property
    def total(self) -> int:
        return self.planes * self.slots

    @property
    def arc_deg(self) -> float:
        """The angle over which the planes' ascending nodes are spread."""
        return 360.0 if self.pattern == "delta" else 180.0

    def satellite_names(self) -> list[str]:
        """Return the names `<shell>-<plane>-<slot>`, plane by plane, with both counted from 1."""
        return [
            f"{self.name}-{plane}-{slot}"
            for plane in range(1, self.planes + 1)
            for slot in range(1, self.slots + 1)
        ]


def check_shell(shell: Shell) -> Shell:
    """Return `shell` unchanged if its parameters are in range, or raise InputError "bad-shell"."""
    apogee_km, perigee_km, argp_deg = shell.ellipse or (shell.altitude_km, shell.altitude_km, 0.0)
    checks = (
        (shell.planes >= 1 and shell.slots >= 1, "planes and slots must be at least 1"),
        (shell.total <= SATELLITES_MAX, f"at most {SATELLITES_MAX} satellites"),
        (120.0 <= perigee_km <= apogee_km <= 50_000.0, "altitude must be 120 to 50,000 km"),
        (0.0 <= shell.inclination_deg <= 180.0, "inclination must be 0 to 180 degrees"),
        (0 <= shell.phasing < shell.planes, "phasing F must be 0 to planes - 1"),
        (-360.0 <= shell.raan_offset_deg <= 360.0, "the RAAN offset must be -360 to 360"),
        (-360.0 <= shell.anomaly_offset_deg <= 360.0, "the anomaly offset must be -360 to 360"),
        (shell.altitude_km == (apogee_km + perigee_km) / 2, "altitude must be the ellipse's mean"),
        (-360.0 <= argp_deg <= 360.0, "the argument of perigee must be -360 to 360"),
    )
    for holds, requirement in checks:
        if not holds:
            raise InputError("bad-shell", f"shell {shell.name!r}: {requirement}")
    return shell


def raan_at_local_time_deg(hours: float) -> float:
    """Return the RAAN offset of a plane whose ascending node is at this mean local time (LTAN).

    `WALKER_EPOCH` is noon UTC, when the mean Sun is over Greenwich, so a node at 18:00 is 90
    degrees east of Greenwich. The result is rounded so that all CPUs agree.
    """
    return round((math.degrees(gmst(WALKER_EPOCH)) + 15.0 * (hours - 12.0)) % 360.0, 3)


def closest_approach_km(shell: Shell) -> float:
    """Return the smallest distance between satellites in different planes of a circular shell.

    The result is infinite for a single plane. Let two planes meet at angle g, and let one satellite
    be w ahead of the other, each measured from where the orbits cross. The cosine of the angle
    between the satellites then peaks at ((1 + cos g) cos w + (1 - cos g)) / 2.
    """
    if shell.planes == 1:
        return math.inf
    plane = np.arange(1, shell.planes)
    node = plane * math.radians(shell.arc_deg / shell.planes)
    ci, si = (f(math.radians(shell.inclination_deg)) for f in (math.cos, math.sin))
    cos_g = ci * ci + si * si * np.cos(node)
    # The angle from each orbit's own ascending node to the line where the two planes intersect.
    one = np.arctan2(np.sin(node), -(1 - np.cos(node)) * ci)
    other = np.arctan2(np.sin(node), (1 - np.cos(node)) * ci)
    lead = plane * (shell.phasing * 2 * math.pi / shell.total)
    step = 2 * math.pi / shell.slots
    ahead = (lead - (other - one) + step / 2) % step - step / 2
    cosine = ((1 + cos_g) * np.cos(ahead) + (1 - cos_g)) / 2
    radius_km = EARTH_RADIUS_KM + shell.altitude_km
    return float(radius_km * np.sqrt(2 - 2 * np.minimum(cosine, 1.0)).min())
