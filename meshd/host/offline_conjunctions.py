"""Reads the files of `meshd conjunctions`, and screens or assesses them without a daemon."""

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import numpy as np

from meshd.host.adapters.processes import usable_cores
from meshd.host.adapters.sky_files import load_sky, read_sky_documents
from meshd.host.adapters.terminal import working
from meshd.host.offline import start_of
from meshd.orbits.sky.elements import RejectedEntry
from meshd.orbits.sky.propagate import Propagator
from meshd.orbits.sky.timescale import DAY, format_time
from meshd.queries.conjunctions.messages import parse_messages
from meshd.queries.conjunctions.report import (
    Conjunction,
    SpaceObject,
    conjunction_of,
    conjunctions_of,
    find_primaries,
    objects_of,
)
from meshd.queries.conjunctions.screening import (
    SCREENING_DAYS_MAX,
    Screening,
    join_screenings,
    screen,
    split_period,
)
from protocols.errors import InputError
from protocols.types import Duration, Instant

_THREADS_MAX = 4
"""Maximum number of threads of a screening. SGP4 holds the GIL for a third of the time."""


@dataclass(frozen=True, slots=True)
class ScreeningReport:
    """The close approaches within a catalogue, with what was and was not screened."""

    start: Instant
    end: Instant
    objects: int
    """The number of objects in all files."""
    conjunctions: list[Conjunction]
    companions: list[tuple[SpaceObject, SpaceObject]]
    """The pairs that fly together, such as the modules of a space station."""
    unscreened: list[SpaceObject]
    """The objects that had no position during some of the period."""
    refused: tuple[RejectedEntry, ...]
    warnings: list[str]


def assess_files(paths: Sequence[str], radius_m: float | None) -> list[Conjunction]:
    """Assess the conjunction data messages in files, archives or folders, in order of time.

    Args:
        paths: The files to read.
        radius_m: The combined hard-body radius to use instead of each message's own.

    Raises:
        InputError: A file cannot be read or has a fault, or "no-radius" if a radius is missing.
    """
    conjunctions = []
    for document in read_sky_documents([Path(path).expanduser() for path in paths]):
        if isinstance(document, RejectedEntry):
            reason = ": ".join(filter(None, (document.file, document.reason)))
            raise InputError(document.code, reason)
        try:
            messages = parse_messages(document.text)
        except InputError as error:
            raise InputError(error.code, f"{document.file}: {error.message}") from None
        for message in messages:
            radius = radius_m or message.radius_m
            if radius is None:
                advice = "give the sum of both objects' radii, such as --radius-m 20"
                raise InputError("no-radius", f"{document.file} has no hard-body radius: {advice}")
            conjunctions.append(conjunction_of(message, document.file, radius))
    if not conjunctions:
        raise InputError("bad-cdm", f"there is no file in {', '.join(paths)}")
    return sorted(conjunctions, key=lambda each: (each.tca, each.created))


def screen_files(
    catalog: Sequence[str],
    against: Sequence[str],
    start: str | None,
    length: Duration,
    distance_km: float,
) -> ScreeningReport:
    """Screen the objects of `catalog` against each other and against those of `against`.

    Args:
        catalog: The files with the primary objects.
        against: The files with further objects, which are not screened against each other.
        start: The start of the period as the user wrote it, or None for the newest epoch.
        length: The length of the period.
        distance_km: The screening distance.

    Raises:
        InputError: A file is unusable, or "usage" if the period is empty or too long.
    """
    if not 0 < length <= SCREENING_DAYS_MAX * DAY:
        raise InputError("usage", f"--for must be more than 0 and at most {SCREENING_DAYS_MAX}d")
    with working("reading the catalogue"):
        # Each option is read alone first, so that an unusable file is an error and not a warning.
        loaded = load_sky(catalog)
        primaries = loaded.sky
        if against:
            load_sky(against)
            loaded = load_sky([*catalog, *against])
    begin = start_of(loaded.sky, start)
    loaded = loaded.during(begin, begin + 1)  # a change of elements would look like a jump
    objects = objects_of(loaded.sky)
    is_primary = find_primaries(primaries, loaded.sky)
    end = begin + length
    screening = _screen_in_parallel(loaded.sky.satellites, is_primary, begin, end, distance_km)
    if len(objects) - len(screening.unscreened) < 2 and not screening.approaches:
        raise InputError(
            "usage",
            f"fewer than two objects have a position from {format_time(begin)} to "
            f"{format_time(end)}: add objects with --against, or change --at and --for",
        )
    return ScreeningReport(
        start=begin,
        end=end,
        objects=len(objects),
        conjunctions=conjunctions_of(screening, objects),
        companions=[(objects[one], objects[other]) for one, other in sorted(screening.companions)],
        unscreened=[objects[index] for index in sorted(screening.unscreened)],
        refused=loaded.refused,
        warnings=loaded.warnings(begin),
    )


def _screen_in_parallel(
    objects: Propagator, is_primary: list[bool], start: Instant, end: Instant, distance_km: float
) -> Screening:
    """Screen the hours of a period in several threads, showing progress."""
    hours = split_period(start, end)
    screen_hour = partial(screen, objects, np.array(is_primary), distance_km=distance_km)
    parts = []
    pool = ThreadPoolExecutor(min(usable_cores(), _THREADS_MAX))
    try:
        with working(f"screening {objects.count:,} objects") as advance:
            for future in [pool.submit(screen_hour, *hour) for hour in hours]:
                parts.append(future.result())
                advance(len(parts) / len(hours))
    finally:
        pool.shutdown(cancel_futures=True)  # after Ctrl-C, only the hours in progress finish
    return join_screenings(parts)
