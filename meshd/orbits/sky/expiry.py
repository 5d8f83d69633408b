"""Predicts when the elements or the ephemeris of each satellite run out."""

from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from meshd.base.names import some_names
from meshd.orbits.sky.sky import Sky
from meshd.orbits.sky.staleness import LOST_NS
from meshd.orbits.sky.timescale import DAY, format_time
from protocols.types import MINUTE, Instant

NOTICE_NS = DAY
"""Time before an orbit runs out from which a daemon warns of it."""

GAP_MAX_NS = 10 * MINUTE
"""Longest gap between two segments of an ephemeris, as at a manoeuvre, that is not its end."""


class Expiry(NamedTuple):
    """The instant from which the passes of a satellite can no longer be predicted."""

    at: Instant
    name: str
    is_ephemeris: bool
    """Whether an ephemeris ends then. Otherwise the satellite's elements become `LOST_NS` old."""


def expiries(now: Instant, sky: Sky, later: Iterable[tuple[Instant, Sky]] = ()) -> list[Expiry]:
    """Return the orbits that have run out or will within `NOTICE_NS`, the earliest first.

    Args:
        now: The current time.
        sky: The constellation in effect. The orbits of Walker shells never run out.
        later: The instant of each pending change, in order, with the constellation from then on. A
            change counts for a satellite only if it comes before the orbit runs out.
    """
    ends = _ends(sky, now)
    for at, changed in later:
        ends = _ends(changed, at) | {name: end for name, end in ends.items() if end.at < at}
    return sorted(end for end in ends.values() if end.at < now + NOTICE_NS)


def _ends(sky: Sky, now: Instant) -> dict[str, Expiry]:
    """Return the end of each orbit. An ephemeris ends at its first long gap that is not over."""
    ends = {
        name: Expiry(elements.epoch + LOST_NS, name, False)
        for name, elements in zip(sky.names, sky.elements, strict=False)
    }
    for segment in sky.segments:
        last = ends.get(segment.name)
        if last is None or segment.begin <= max(last.at + GAP_MAX_NS, now):
            finish = max(segment.finish, last.at) if last else segment.finish
            ends[segment.name] = Expiry(finish, segment.name, True)
    return ends


def describe_expiries(found: Sequence[Expiry], now: Instant) -> Iterator[tuple[bool, str]]:
    """Yield whether a group of orbits has run out already, and a sentence that names them."""
    for is_over in (True, False):
        for is_ephemeris in (True, False):
            group = [e for e in found if (e.at <= now, e.is_ephemeris) == (is_over, is_ephemeris)]
            if group:
                yield is_over, _describe(group, is_over)


def _describe(group: Sequence[Expiry], is_over: bool) -> str:
    first = group[0]
    others = f" (next: {some_names([each.name for each in group[1:]])})" if group[1:] else ""
    when = f"at {format_time(first.at)}{others}"
    if first.is_ephemeris:
        verb = "ended" if is_over else "ends"
        return f"the ephemeris of {first.name} {verb} {when}; without one, no link is planned"
    verb = "became" if is_over else "become"
    return (
        f"the elements of {first.name} {verb} {LOST_NS // DAY} days old {when}; at that age, "
        "passes can be missed altogether"
    )
