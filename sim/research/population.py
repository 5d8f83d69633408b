"""The most populous cities of the world, read from the bundled `cities.csv`."""

from functools import cache
from pathlib import Path
from typing import NamedTuple

from meshd.host.adapters.user_files import read_user_text
from meshd.orbits.sky import GroundStation
from protocols.errors import InputError

CITIES_MAX = 4_000
"""Number of cities in the bundled list, and so the most that a study can use."""

GEONAMES = "Cities and populations: GeoNames (www.geonames.org), Creative Commons Attribution 4.0."
"""Attribution for the city data, written to the `CITATION.md` of studies that use it."""


class City(NamedTuple):
    """A city's name, coordinates and population. The population is counted within city limits."""

    name: str
    latitude_deg: float
    longitude_deg: float
    population: int

    @property
    def station(self) -> GroundStation:
        """A ground station with the city's name and coordinates."""
        return GroundStation(self.name, self.latitude_deg, self.longitude_deg)


def largest_cities(count: int) -> tuple[City, ...]:
    """Return the `count` most populous cities, largest first.

    Raises:
        InputError: "bad-count" if `count` is not between 1 and `CITIES_MAX`.
    """
    if not 1 <= count <= CITIES_MAX:
        raise InputError(
            "bad-count", f"the number of cities must be 1 to {CITIES_MAX:,}, not {count:,}"
        )
    return _cities()[:count]


@cache
def _cities() -> tuple[City, ...]:
    lines = read_user_text(Path(__file__).with_name("cities.csv")).splitlines()
    rows = [line.split(",") for line in lines if not line.startswith("#")][1:]
    return tuple(City(name, float(lat), float(lon), int(people)) for name, lat, lon, people in rows)
