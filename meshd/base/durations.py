"""Parses durations as users write them, such as `90s` or `1h30m`."""

from __future__ import annotations

import re

from protocols.errors import InputError
from protocols.types import HOUR, MILLISECOND, MINUTE, SECOND, Duration

_UNITS = {"ms": MILLISECOND, "s": SECOND, "m": MINUTE, "h": HOUR, "d": 24 * HOUR}
"""Nanoseconds in each unit that a duration may be written in."""

_DURATION = re.compile(r"(?:\d+(?:\.\d+)?(?:ms|s|m|h|d))+", re.ASCII)
"""Pattern of a complete duration, such as `1h30m`."""

_DURATION_PART = re.compile(r"(\d+)(?:\.(\d+))?(ms|s|m|h|d)", re.ASCII)
"""Pattern of one term of a duration; it captures the integer part, decimals and unit."""


def parse_duration(text: str) -> Duration:
    """Parse a duration such as `90s`, `20m`, `1.5h`, `1h30m`, `1d` or `250ms` into nanoseconds.

    Raises:
        InputError: "bad-duration" if the text has another form.
    """
    word = text.strip().lower()
    if not _DURATION.fullmatch(word):
        raise InputError(
            "bad-duration", f"not a duration: {text!r}; write 90s, 20m, 2h, 1d or 1h30m"
        )
    total = 0
    for whole, decimals, unit in _DURATION_PART.findall(word):
        size = _UNITS[unit]
        total += int(whole) * size
        if decimals:
            total += int(decimals) * size // 10 ** len(decimals)
    return total


def parse_offset(text: str) -> Duration:
    """Parse a duration that may begin with a minus sign, as `parse_duration` does."""
    size_ns = parse_duration(text.removeprefix("-"))
    return -size_ns if text.startswith("-") else size_ns
