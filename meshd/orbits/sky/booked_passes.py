"""The passes that operators have booked at ground stations whose antennas they rent."""

from __future__ import annotations

from typing import NamedTuple

from protocols.types import Instant


class BookedPass(NamedTuple):
    """An interval [begin, finish) in which a station's antenna serves one satellite."""

    station: str
    satellite: str
    begin: Instant
    finish: Instant


class BookedPasses(NamedTuple):
    """The stations that link only during booked passes, and those passes. Both are sorted."""

    stations: tuple[str, ...] = ()
    passes: tuple[BookedPass, ...] = ()
