"""Ground access in a lattice: which shells stations use, and which satellites they see when."""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from functools import lru_cache

import numpy as np
from numpy.typing import NDArray

from meshd.orbits.contacts.link_policy import LinkPolicy
from meshd.orbits.lattice.kernels.orbits import LatticeTables, above_horizon
from meshd.orbits.lattice.rings import Rings
from meshd.orbits.sky.stations import GroundStation, ecef_km, to_inertial, zenith
from meshd.orbits.sky.timescale import FloatArray, IntArray
from meshd.orbits.sky.walker import WALKER_EPOCH, Shell
from protocols.types import SECOND

OPEN_SATELLITES_MAX = 20_000
"""Maximum number of satellites for which stations may use every shell of a lattice."""

GROUP_GAP_KM = 100.0
"""Maximum difference in altitude between consecutive shells of one group."""

GROUP_TILT_DEG = 10.0
"""Maximum difference in inclination between consecutive shells of one group."""

ZENITH_TILT = math.radians(0.25)
"""An upper bound of the angle between a station's zenith and its direction from Earth's centre."""


def access_shells(shells: Sequence[Shell], policy: LinkPolicy) -> tuple[int, ...]:
    """Return the indices of the shells whose satellites link to ground stations.

    A station under a million satellites sees tens of thousands. It therefore uses only the relay
    shells and the lowest shell of each group of similar shells. Of a deep stack of dense rings it
    also uses the highest, which is visible from a much wider band.
    """
    if policy.ground == "relays":
        return tuple(number for number, shell in enumerate(shells) if shell.relay)
    if sum(shell.total for shell in shells) <= OPEN_SATELLITES_MAX:
        return tuple(range(len(shells)))
    groups: list[list[int]] = []
    for number in sorted(range(len(shells)), key=lambda number: shells[number].altitude_km):
        group = next((each for each in groups if _is_next(shells[each[-1]], shells[number])), None)
        if group is None:
            groups.append([number])
        else:
            group.append(number)
    chosen = {group[0] for group in groups}
    for group in groups:
        depth_km = shells[group[-1]].altitude_km - shells[group[0]].altitude_km
        if depth_km > GROUP_GAP_KM and shells[group[-1]].planes <= 2:
            chosen.add(group[-1])
    return tuple(sorted(chosen))


def _is_next(lower: Shell, shell: Shell) -> bool:
    """Return whether a shell continues the group whose highest shell so far is `lower`."""
    return (
        not (lower.relay or shell.relay)
        and shell.altitude_km - lower.altitude_km <= GROUP_GAP_KM
        and abs(shell.inclination_deg - lower.inclination_deg) <= GROUP_TILT_DEG
    )


@dataclass(frozen=True, slots=True, eq=False)
class Horizon:
    """Finds the satellites of some shells that are above a minimum elevation at a station.

    Times are whole seconds after `WALKER_EPOCH`.
    """

    tables: LatticeTables
    elevation: float
    """The minimum elevation in radians."""
    rings: Rings

    @classmethod
    def of(cls, tables: LatticeTables, shells: Sequence[int], elevation_deg: float) -> Horizon:
        return cls(tables, math.radians(elevation_deg), Rings.of(tables, shells))

    def linked(
        self, station: GroundStation, satellites: IntArray, first: int, seconds: int
    ) -> NDArray[np.bool_]:
        """Return whether each satellite is in view in each second: (satellites, seconds)."""
        frames = station_frames(station, first, seconds + 1)
        above = above_horizon(self.tables, satellites, first, frames, math.sin(self.elevation))
        return above[:, :-1] & above[:, 1:]

    def candidates(self, station: GroundStation, first: int, seconds: int) -> IntArray:
        """Return a sorted superset of the satellites in view within `seconds` from `first`."""
        middle = first + seconds // 2
        place = station_frames(station, middle, 1)[0, 0]
        radius_km = float(np.linalg.norm(place))
        reach = self.rings.reach(radius_km, self.elevation - ZENITH_TILT)
        reach += self.rings.drift(seconds // 2 + 1)
        return self.rings.sites(*self.rings.within(place / radius_km, reach, middle))


@lru_cache(128)
def satellites_in_view(horizon: Horizon, station: GroundStation, second: int) -> IntArray:
    """Return the sorted satellites that a station sees throughout one second.

    The result is cached, because each review of links or routes needs it, and must not be changed.
    """
    candidates = horizon.candidates(station, second, 1)
    return candidates[horizon.linked(station, candidates, second, 1)[:, 0]]


@lru_cache(128)
def station_frames(station: GroundStation, first: int, seconds: int) -> FloatArray:
    """Return a station's inertial position and zenith at whole seconds, (seconds, 2, 3).

    The result is cached, because each of a station's links needs it, and must not be changed.
    """
    instants = WALKER_EPOCH + (first + np.arange(seconds, dtype=np.int64)) * SECOND
    return to_inertial(np.concatenate([ecef_km([station]), zenith([station])]), instants)
