"""Parses all durations, sizes and rates that users write, such as `1h30m`, `2G` or `1Mb/s`.

`docs/reference/units.md` describes the spellings. Durations and sizes are exact, without floats.
"""

import math
import re
from collections.abc import Callable
from contextlib import suppress
from fractions import Fraction
from functools import partial
from typing import Any

from protocols.errors import InputError
from protocols.types import HOUR, MILLISECOND, MINUTE, SECOND, Duration

TEXT_LENGTH_MAX = 200
"""Maximum number of characters in a duration or a size, so that its value fits in a float."""

_NUMBER = r"\d+(?:\.\d+)?|(?<![\w.])\.\d+"
"""Pattern of a decimal number without a sign or an exponent."""

# --- durations ------------------------------------------------------------------------------------

_DAY = 24 * HOUR
"""Nanoseconds in a day."""

MONTH = 30 * _DAY
"""Nanoseconds in a month. A duration has no start date, so every month has 30 days."""

_TIME_NAMES = {
    1: "ns nsec nanos nanosecond nanoseconds",
    1_000: "us \u03bcs usec micros microsecond microseconds",
    MILLISECOND: "ms msec millis millisecond milliseconds",
    SECOND: "s sec secs second seconds",
    MINUTE: "m min mins minute minutes",
    HOUR: "h hr hrs hour hours",
    _DAY: "d day days",
    7 * _DAY: "w wk wks week weeks",
    MONTH: "mo month months",
    365 * _DAY: "y yr yrs year years",
}
"""The names of each unit of time, by its length in nanoseconds."""

TIME_UNITS = {name: length for length, names in _TIME_NAMES.items() for name in names.split()}
"""Nanoseconds in each unit of time, by its case-folded name."""

_TERM = re.compile(rf"({_NUMBER})\s*([^\W\d_]+)\s*")
"""Pattern of one term of a duration, such as `30m`. It captures the number and the unit."""

_CLOCK = re.compile(r"(?:(\d+)(?:-| days?,? ))?(\d+):([0-5]\d):([0-5]\d(?:\.\d+)?)")
"""Pattern of a duration such as `00:05:30`, with days as Slurm, Python and pandas write them."""


def parse_duration(text: str, ambiguous_unit_ns: Duration | None = None) -> Duration:
    """Parse a duration such as `90s`, `1.5h`, `1h30m`, `30 days` or `00:05:30` into nanoseconds.

    Args:
        ambiguous_unit_ns: The length of an `M` that could mean minutes or months. By default such
            a duration is refused.

    Raises:
        InputError: "bad-duration" if the text has another form, or is ambiguous.
    """
    if not (terms := _terms(text)):
        advice = "write 90s, 20m, 2h, 1d or 1h30m (units: ns, us, ms, s, m, h, d, w, mo, y)"
        raise InputError("bad-duration", f"not a duration: {text!r}; {advice}")
    total = 0
    for index, (number, unit) in enumerate(terms):
        unit_ns = ambiguous_unit_ns if _may_be_months(terms, index) else TIME_UNITS[unit.casefold()]
        if unit_ns is None:
            advice = f"write {number}min for minutes, or {number}mo for months"
            raise InputError("bad-duration", f"{text!r} is ambiguous: {advice}")
        whole, _, decimals = number.partition(".")
        total += int(whole + decimals) * unit_ns // 10 ** len(decimals)
    return total


def parse_offset(text: str) -> Duration:
    """Parse a duration that may begin with a minus sign, as `parse_duration` does."""
    size_ns = parse_duration(text.removeprefix("-"))
    return -size_ns if text.startswith("-") else size_ns


def parse_seconds(text: str) -> float:
    """Parse a duration such as `90s` or `5m` into seconds, as `parse_duration` does."""
    return parse_duration(text) / 1e9


def parse_number_or_seconds(text: str) -> float:
    """Parse a duration into seconds, and take a number without a unit as seconds."""
    try:
        return float(text)
    except ValueError:
        return parse_seconds(text)


def is_duration(text: str) -> bool:
    """Return whether a text has the form of a duration, even if that is ambiguous."""
    return bool(_terms(text))


def spell_duration(length_ns: Duration) -> str:
    """Write a duration exactly, in the largest of the units d, h, m, s and ms that suits it."""
    for unit in ("d", "h", "m", "s", "ms"):
        if length_ns % TIME_UNITS[unit] == 0:
            return f"{length_ns // TIME_UNITS[unit]}{unit}" if length_ns else "0s"
    return f"{length_ns // MILLISECOND}.{length_ns % MILLISECOND:06}".rstrip("0") + "ms"


def _terms(text: str) -> list[tuple[str, str]]:
    """Return the number and the unit of each term, or nothing if the text is not a duration."""
    word = text.strip()
    if len(word) <= TEXT_LENGTH_MAX and (clock := _CLOCK.fullmatch(word)):
        return list(zip(clock.groups("0"), ("d", "h", "min", "s"), strict=True))
    if len(word) > TEXT_LENGTH_MAX or _TERM.sub("", word):
        return []
    terms = _TERM.findall(word)
    return terms if all(unit.casefold() in TIME_UNITS for _, unit in terms) else []


def _may_be_months(terms: list[tuple[str, str]], index: int) -> bool:
    """Return whether the unit of a term could mean months as well as minutes.

    A capital M means months in systemd and in ISO 8601. The neighbouring terms can settle the
    question, as in `1H30M` and `5M30S`, or raise it, as in `1y6m`.
    """
    unit = terms[index][1]
    if unit not in ("m", "M"):
        return False
    lengths = [TIME_UNITS[name.casefold()] for _, name in terms]
    if index:
        return lengths[index - 1] > MONTH
    return unit == "M" and not (len(terms) > 1 and lengths[1] < MINUTE)


# --- sizes ----------------------------------------------------------------------------------------

BLOCK_BYTES = 4_096
"""Size of a disk block on common file systems. A file takes a whole number of blocks."""

BYTES_MAX = 10**18
"""Largest amount of data that a user may specify."""

_SIZE = re.compile(rf"({_NUMBER})\s*(?:([KMGTPE])(i)?)?(B|bytes?)?", re.IGNORECASE)
"""Pattern of a size. It captures the number, the prefix, the `i` of a binary one, and the `B`."""

_POWERS = {prefix: power for power, prefix in enumerate(("", *"kmgtpe"))}
"""The power of 1,000 or 1,024 for which each prefix of a size stands."""


def parse_bytes(text: str, least: int = 1) -> int:
    """Parse an amount of data such as `10GB`, `64 MiB`, `2G` or `1500` into bytes.

    `GB` is decimal here, as the rates of links are. `GiB`, `Gi` and `G` are binary.

    Raises:
        InputError: "bad-size" if the text is not a size from `least` to `BYTES_MAX` bytes, or if it
            ends in a small `b`, which may mean bits.
    """
    advice = "write 1500, 100kB, 64MiB or 10GB, up to 1EB"
    if parts := _size_parts(text):
        number, prefix, binary, suffix = parts
        base = 1_000 if suffix and not binary else 1_024
        size: int = round(Fraction(number) * base ** _POWERS[prefix.lower()])
        if suffix == "b":
            advice = f"b may mean bits or bytes: write {number}{prefix.upper()}{binary}B for bytes"
        elif least <= size <= BYTES_MAX:
            return size
    raise InputError("bad-size", f"{text!r} is not a valid size; {advice}")


def parse_mebibytes(text: str) -> int:
    """Parse a limit on memory or disk space such as `512`, `100kB` or `2G`, rounded up to MiB.

    Every prefix is binary here, as in Docker, and a number without a unit counts MiB.

    Raises:
        InputError: "bad-size" if the text is not a size.
    """
    if not (parts := _size_parts(text)):
        raise InputError("bad-size", f"{text!r} is not a size; write 512, 512M or 2G")
    number, prefix, _, suffix = parts
    power = _POWERS[prefix.lower() if prefix or suffix else "m"]
    return math.ceil(Fraction(number) * (1 << 10 * power) / (1 << 20))


def key_parser(key: object) -> Callable[[str], float] | None:
    """Return the parser for a key such as `deadline_s`, or None if it takes no duration or size."""
    parsers: dict[str, Callable[[str], float]] = {
        "s": parse_seconds,
        "mb": parse_mebibytes,
        "bytes": partial(parse_bytes, least=0),
    }
    is_speed = re.search(r"(^|_)(per|deg|k?m)_s$", str(key))
    return None if is_speed else parsers.get(str(key).rpartition("_")[2])


def _size_parts(text: str) -> tuple[str, ...]:
    """Return the groups of `_SIZE`, or nothing if the text is not a size."""
    word = text.strip()
    match = _SIZE.fullmatch(word) if len(word) <= TEXT_LENGTH_MAX else None
    return match.groups("") if match else ()


# --- rates ----------------------------------------------------------------------------------------

BPS_IN = {"": 1.0, "K": 1e3, "M": 1e6, "G": 1e9, "T": 1e12}
"""Bits per second in one unit of each rate prefix, such as "M" in Mb/s."""

_RATE = re.compile(r"(\d+\.?\d*(?:e[+-]?\d+)?|\.\d+) ?([kKmMgGtT]?)(?:bps|b/s|bit|bit/s)", re.A)
"""Pattern for a bit rate such as `2.5 Gb/s`. It captures the number and the unit prefix."""

RATE_KEY_UNITS = {"_bps": 1.0, "_mbps": 1e6, "_gbps": 1e9}
"""The endings of the keys that take a data rate, each with the bits per second in its unit."""


def parse_rate(text: str, unit_bps: float = 1.0) -> float:
    """Parse a rate such as `100Mbps`, `2.5 Gb/s` or `20mbit`, and return it in `unit_bps` bit/s.

    Raises:
        InputError: "bad-rate" if the text is not a positive, finite rate with a unit.
    """
    found = _RATE.fullmatch(" ".join(text.split()))  # Any Unicode space may precede the unit.
    rate = float(found[1]) * BPS_IN[found[2].upper()] if found else 0.0
    if not 0 < rate < math.inf:
        raise InputError("bad-rate", f"not a rate: {text!r}; write 500kbps, 100Mbps or 2.5Gbps")
    # Neighbours compare their link policies, so 8.2Mb/s must be 8.2e6, not 8199999.999999999.
    return float(f"{rate / unit_bps:.15g}")


def rate_key_unit(key: object) -> float | None:
    """Return the bit/s in the unit of a key such as `laser_gbps`, or None if it takes no rate."""
    return RATE_KEY_UNITS.get("".join(str(key).rpartition("_")[1:]))


def rate_as_number(value: Any, unit_bps: float | None) -> Any:
    """Return a text such as `2Mb/s` as a multiple of `unit_bps`.

    Any other value, and every value if `unit_bps` is None, is returned for the caller to validate.
    """
    if unit_bps and isinstance(value, str) and not value.isdigit():
        with suppress(InputError):
            return parse_rate(value, unit_bps)
    return value


def format_rate(rate_bps: float, digits: int = 6) -> str:
    """Round a rate to `digits` significant digits, and format it with a prefix, as in `8 kb/s`."""
    rounded = float(f"{rate_bps:.{digits}g}")
    prefix = next((each for each in "TGMk" if rounded >= BPS_IN[each.upper()]), "")
    return f"{rounded / BPS_IN[prefix.upper()]:.15g} {prefix}b/s"
