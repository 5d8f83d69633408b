"""Parses operator ephemerides in the format that SpaceX publishes ("MEME", modified ITC).

Each file describes one satellite. Four header lines are followed by records, each of a state vector
and three lines of covariance. Records are 60 s apart and cover three days, in the frame of the mean
equator and mean equinox (MEME) of J2000.
"""

import hashlib
import re

import numpy as np

from meshd.orbits.sky.elements import RejectedEntry
from meshd.orbits.sky.ephemeris_identity import id_in
from meshd.orbits.sky.frames import to_teme
from meshd.orbits.sky.rules import SKY_RULES
from meshd.orbits.sky.tables import Segment, Tabulated, check_table
from meshd.orbits.sky.timescale import parse_ccsds_time
from protocols.errors import InputError
from protocols.types import SECOND, Instant

DEGREE = 7
"""Degree of the Hermite polynomial that interpolates an operator ephemeris.

It passes through four states 60 s apart and stays within 0.1 mm of their orbit.
"""

_NAME = re.compile(r"MEME_(?P<number>\d+)_(?P<name>[^_]+)_", re.ASCII)
"""Pattern that extracts the catalogue number and name from an operator ephemeris's file name."""

_CLOCK = re.compile(r"(\d{2})(\d{2})(\d{2})(?:\.(\d{1,9}))?", re.ASCII)
"""Pattern of the time of day in a timestamp: `HHMMSS` with optional decimals."""

_HEAD = ("created:", "ephemeris_start:", "ephemeris_source:", "#")
"""Prefixes of the header and comment lines of an operator ephemeris."""

_STAMP_DIGITS = 13
"""Number of leading digits in a timestamp (`YYYYDDDHHMMSS`); no other number has as many."""


def parse_operator(text: str, file: str, rules: int = SKY_RULES) -> Tabulated:
    """Parse an operator ephemeris into a single segment.

    A malformed record is rejected with its line number, and the others are kept.

    Args:
        text: The contents of the file.
        file: The file's name, which gives the satellite's name: `MEME_44713_STARLINK-1007_...`.

    Raises:
        InputError: "empty-ephemeris" if there is no state, or an error of `check_table`.
    """
    match = _NAME.search(file.rpartition("/")[2])
    name = match["name"] if match else file.rpartition("/")[2].partition(".")[0]
    times: list[int] = []
    rows: list[list[float]] = []
    refused: list[RejectedEntry] = []
    days: dict[str, Instant] = {}
    for number, line in enumerate(text.splitlines(), start=1):
        stamp, _, rest = line.strip().expandtabs().partition(" ")
        try:
            if not _is_stamp(stamp, line.strip()):
                continue
            row = list(map(float, rest.split()))
            if len(row) != 6:
                raise InputError("bad-number", f"{len(row)} numbers where a state has 6")
            times.append(_instant(stamp, days))
            rows.append(row)
        except (InputError, ValueError) as error:
            refused.append(RejectedEntry(number, name, "bad-number", f"not a state: {error}"))
    if not rows:
        raise InputError("empty-ephemeris", "no state in this file")
    instants = np.array(times, dtype=np.int64)
    states = np.array(rows, dtype=np.float64)
    check_table(instants, states)
    digest = hashlib.sha256(name.encode() + instants.tobytes() + states.tobytes()).hexdigest()
    in_teme = np.hstack(to_teme("EME2000", instants, states[:, :3], states[:, 3:]))
    ends = int(instants[0]), int(instants[-1])
    number_in_name = id_in(match["number"] if match else name, rules)
    segment = Segment(name, instants, in_teme, *ends, "hermite", DEGREE, digest, number_in_name)
    return Tabulated((segment,), tuple(refused))


def _is_stamp(word: str, line: str) -> bool:
    """Return whether `word`, the first word of `line`, is the timestamp of a state.

    Raises:
        ValueError: If the line is not a state, a header or a covariance line.
    """
    if word[:_STAMP_DIGITS].isdigit() and len(word) >= _STAMP_DIGITS:
        return True
    if line.startswith(_HEAD) or not line.strip() or " " not in line.strip():
        return False  # a header line, or the name of the covariance's reference frame
    if abs(float(word)) >= 10 ** (_STAMP_DIGITS - 4):
        raise ValueError(f"{word!r} is not a valid time")
    return False  # a line of covariance


def _instant(stamp: str, days: dict[str, Instant]) -> Instant:
    """Parse a UTC timestamp `YYYYDDDHHMMSS.mmm`; `days` caches the start of each day seen."""
    day = stamp[:7]
    if day not in days:
        days[day] = parse_ccsds_time(f"{day[:4]}-{day[4:]}T00:00:00")
    clock = _CLOCK.fullmatch(stamp, 7)
    if clock is None:
        raise ValueError(f"{stamp!r} is not a valid time")
    hour = int(clock[1])
    minute = int(clock[2])
    second = int(clock[3])
    if hour > 23 or minute > 59 or second > 60 or stamp[7:13] == "235960":
        raise ValueError(f"{stamp!r} is not a valid time")
    part = int((clock[4] or "").ljust(9, "0"))
    return days[day] + ((hour * 60 + minute) * 60 + second) * SECOND + part
