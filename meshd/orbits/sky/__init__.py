"""Computes the positions of satellites and ground stations from orbital data.

Start with `sky.py`. A `Sky` is a constellation together with its ground stations: it numbers these
sites and returns their positions and velocities at any instant. `sources.py` builds a `Sky` from
files or from a preset name, `propagate.py` has the SGP4 propagator, and `formats/` has the file
parsers.
"""

from meshd.base.units import parse_duration
from meshd.orbits.sky.cities import CITIES, find_city
from meshd.orbits.sky.elements import Catalog, Elements, RejectedEntry, check_elements
from meshd.orbits.sky.formats.constellation_code import code_of, parse_code
from meshd.orbits.sky.formats.detect import parse_catalog
from meshd.orbits.sky.formats.tle import parse_tle
from meshd.orbits.sky.presets import CONSTELLATIONS, PRESETS, shells_of
from meshd.orbits.sky.propagate import PropagationFailure, Sgp4
from meshd.orbits.sky.secular import CircularJ2
from meshd.orbits.sky.sky import Kind, Sky, sky_from_catalog, sky_from_preset, sky_from_shells
from meshd.orbits.sky.stations import GroundStation, great_circle_km
from meshd.orbits.sky.timescale import format_time, from_julian_date, gmst, julian_date, parse_time
from meshd.orbits.sky.walker import WALKER_EPOCH, Shell

__all__ = [
    "CITIES",
    "CONSTELLATIONS",
    "PRESETS",
    "WALKER_EPOCH",
    "Catalog",
    "CircularJ2",
    "Elements",
    "GroundStation",
    "Kind",
    "PropagationFailure",
    "RejectedEntry",
    "Sgp4",
    "Shell",
    "Sky",
    "check_elements",
    "code_of",
    "find_city",
    "format_time",
    "from_julian_date",
    "gmst",
    "great_circle_km",
    "julian_date",
    "parse_catalog",
    "parse_code",
    "parse_duration",
    "parse_time",
    "parse_tle",
    "shells_of",
    "sky_from_catalog",
    "sky_from_preset",
    "sky_from_shells",
]
