"""Computes the positions of satellites and ground stations from orbital data.

Start with `sky.py`. A `Sky` is a constellation together with its ground stations: it numbers these
sites and returns their positions and velocities at any instant. `sources.py` builds a `Sky` from
files or from a preset name, `propagate.py` has the SGP4 propagator, and `formats/` has the file
parsers.
"""

from meshd.sky.cities import CITIES, find_city
from meshd.sky.elements import Catalog, Elements, RejectedEntry, check_elements
from meshd.sky.formats.constellation_code import code_of, parse_code
from meshd.sky.formats.detect import parse_catalog
from meshd.sky.formats.tle import parse_tle
from meshd.sky.presets import CONSTELLATIONS, PRESETS, shells_of
from meshd.sky.propagate import PropagationFailure, Sgp4
from meshd.sky.secular import CircularJ2
from meshd.sky.sky import Kind, Sky, sky_from_catalog, sky_from_preset, sky_from_shells
from meshd.sky.stations import GroundStation, great_circle_km
from meshd.sky.timescale import (
    format_time,
    from_julian_date,
    gmst,
    julian_date,
    parse_duration,
    parse_time,
)
from meshd.sky.walker import WALKER_EPOCH, Shell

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
