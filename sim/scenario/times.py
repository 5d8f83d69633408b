"""Converts the times that Python callers give: seconds, text, `timedelta` and `datetime`."""

import reprlib
from datetime import UTC, datetime, timedelta
from typing import Any, TypeAlias

import numpy as np

from meshd.orbits.sky import parse_duration, parse_time
from meshd.orbits.sky.timescale import format_time
from protocols.types import SECOND, Duration, Instant
from sim.scenario.actions import DURATION_FIELDS
from sim.scenario.errors import ScenarioError, at_key, under_key
from sim.scenario.schema import Scenario

TimeSpan: TypeAlias = float | str | timedelta | np.timedelta64
"""A duration: a number of seconds, text such as `90s`, or a Python or NumPy `timedelta`."""

RunTime: TypeAlias = TimeSpan | datetime | np.datetime64
"""An instant of a run: the duration since its start, a Unix time, or a `datetime` with a zone."""

_UNIX_TIMES_S = (946_684_800, 2**32)
"""The range of numbers that are Unix times where an instant is expected: the years 2000 to 2106."""

_INSTANT_KEYS = ("at", "effective", "begin", "finish")
"""The fields of a scenario or an action whose values are times since the start."""

TIME_KEYS = frozenset(
    (
        *(*DURATION_FIELDS, *_INSTANT_KEYS, "for", "stale_after", "duration", "sample_every"),
        *("epoch_within", "contact_light", "light", "step", "commit", "switch", "within"),
        *("overtime", "files_max_age", "results_max_age", "certificate_lifetime", "shift"),
        *("jitter", "late_start", "early_end", "interruption", "clock_error", "mttf", "mttr"),
    )
)
"""The keys and fields of a scenario or an action whose values a file writes as durations."""

_OTHER_TABLES = ("parameters", "expect", "labels", "craft", "access", "subset")
"""The tables of a scenario in which one of the `TIME_KEYS` has another meaning."""


def from_numpy(value: Any) -> Any:
    """Convert a NumPy scalar or array to Python's types, and return any other value unchanged.

    Times keep their unit, whereas `tolist` turns some into plain counts. A `datetime64` is in UTC.

    Raises:
        ScenarioError: If a time is NaT, or its unit has no fixed length.
    """
    if not isinstance(value, np.generic | np.ndarray):
        return value
    array = np.asarray(value)
    if array.dtype.kind not in "mM":
        return value.tolist()
    if array.ndim:
        return [from_numpy(each) for each in array]
    rounded = array.astype(f"{array.dtype.kind}8[us]")
    plain = rounded.item()
    if isinstance(plain, datetime):
        return plain.replace(tzinfo=UTC)
    unit, _ = np.datetime_data(array.dtype.str)
    if isinstance(plain, timedelta) and unit not in ("generic", "Y", "M"):
        return plain if rounded == array else float(np.divide(array, np.timedelta64(1, "s")))
    raise ScenarioError(f"not a time: {value!r}; give a value in a fixed unit, such as 's' or 'D'")


def unix_instant(at: RunTime) -> Instant | None:
    """Return the instant of a number that is a Unix time in seconds, and otherwise None."""
    number = from_numpy(at)
    if isinstance(number, int | float) and _UNIX_TIMES_S[0] <= number < _UNIX_TIMES_S[1]:
        return datetime_ns(datetime.fromtimestamp(number, UTC))
    return None


def span_ns(span: RunTime) -> Duration:
    """Return a duration in nanoseconds, or raise `ScenarioError` if the value is not one."""
    length = from_numpy(span)
    if isinstance(length, str):
        with at_key(""):
            return parse_duration(length)
    if isinstance(length, timedelta):
        return length // timedelta(microseconds=1) * 1000
    advice = 'give a number of seconds, or text such as "90s", or a timedelta'
    if isinstance(length, datetime):
        raise ScenarioError(f"not a duration: {length} is an instant; {advice}")
    try:
        return round(length * SECOND if type(length) is int else float(length) * SECOND)
    except TypeError, ValueError, OverflowError:
        raise ScenarioError(f"not a duration: {reprlib.repr(length)}; {advice}") from None


def instant_of(at: RunTime, start: Instant) -> Instant:
    """Return the mission time of an instant in a run that begins at `start`.

    Raises:
        ScenarioError: If the value is no time, or a `datetime` without a zone or before the start.
    """
    at = from_numpy(at)
    if not isinstance(at, datetime):
        unix = unix_instant(at)  # A number such as 1e9, long before the run, stands for "never".
        return unix if unix and unix >= start else start + span_ns(at)
    instant = datetime_ns(at)
    if instant < start:
        raise ScenarioError(f"{at} is before the scenario's `epoch`, {format_time(start)}")
    return instant


def datetime_ns(moment: datetime) -> Instant:
    """Return a `datetime` as mission time, or raise `ScenarioError` if it has no time zone."""
    with at_key(""):
        return parse_time(_iso_text(moment))


def time_text(key: str, value: RunTime, start: Instant) -> str:
    """Return the value of one of the `TIME_KEYS` as a file has it, or raise `ScenarioError`."""
    length_ns = instant_of(value, start) - start if key in _INSTANT_KEYS else span_ns(value)
    if length_ns < 0 and key != "by":
        raise ScenarioError(f"a duration cannot be negative, but {length_ns / SECOND:g} s is")
    whole, fraction = divmod(abs(length_ns), SECOND)
    digits = f"{whole}.{fraction:09}".rstrip("0").removesuffix(".")
    return f"{'-' * (length_ns < 0)}{digits}s"


def with_times_as_text(data: dict[str, Any]) -> dict[str, Any]:
    """Return a scenario's dictionary with each time as a file has it, or raise `ScenarioError`."""
    epoch = data.get("epoch", Scenario(name="").epoch)
    with under_key("epoch"), at_key(""):
        epoch = _iso_text(epoch) if isinstance(epoch, datetime) else epoch
        start = parse_time(str(epoch))

    def convert(value: Any, key: str, where: str) -> Any:
        if where.startswith("contacts["):  # Elsewhere, these two keys name nodes.
            key = {"from": "begin", "to": "finish"}.get(key, key)
        is_unix_time = key in _INSTANT_KEYS and (unix_instant(value) or start - 1) >= start
        match value:
            case dict() if key not in _OTHER_TABLES:
                return {
                    name: convert(each, name, f"{where}.{name}") for name, each in value.items()
                }
            case list():
                return [convert(each, "", f"{where}[{index}]") for index, each in enumerate(value)]
            case bool():
                return value
            case _ if data.get("epoch_within") and (is_unix_time or isinstance(value, datetime)):
                message = "with `epoch_within`, the seed chooses the start: give the time since it"
                raise ScenarioError(message, where)
            case int() | float() | timedelta() | datetime() if key in TIME_KEYS:
                with under_key(where):
                    return time_text(key, value, start)
        return value

    return {key: convert(each, key, str(key)) for key, each in (data | {"epoch": epoch}).items()}


def _iso_text(moment: datetime) -> str:
    if moment.utcoffset() is None:
        raise ScenarioError(f"{moment} has no time zone: add tzinfo=datetime.UTC")
    return moment.isoformat()
