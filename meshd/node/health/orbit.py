"""Finds the problems of a satellite's own orbit, which are the ones that it reports."""

from collections.abc import Iterable

from meshd.orbits.sky.expiry import describe_expiries, expiries
from meshd.orbits.sky.sky import Sky
from meshd.orbits.sky.staleness import LOST_NS
from meshd.orbits.sky.timescale import DAY, format_time
from protocols.types import Instant

OLD_NS = LOST_NS // 2
"""Age of its elements from which a satellite reports them, a week before they become useless."""


def orbit_problems(
    sky: Sky, site: str, now: Instant, later: Iterable[tuple[Instant, Sky]] = ()
) -> tuple[tuple[str, str], ...]:
    """Return the code and description of a problem with one site's orbit, for `ProblemsFound`.

    Args:
        later: The instant of each pending change, in order, with the constellation from then on.
    """
    # Ideal shells never age, whether they are Walker shells or described by Hypatia's elements.
    if sky.wiring is not None or not (sky.elements or sky.segments):
        return ()
    changes = list(later)
    own = [each for each in expiries(now, sky, changes) if each.name == site]
    for is_over, message in describe_expiries(own, now):
        return (("orbit-expired" if is_over else "orbit-expiring", message),)
    newest = changes[-1][1] if changes else sky
    elements = dict(zip(newest.names, newest.elements, strict=False)).get(site)
    has_ephemeris = any(segment.name == site for segment in newest.segments)
    if elements is None or has_ephemeris or now - elements.epoch < OLD_NS:
        return ()
    epoch = format_time(elements.epoch)
    return (("elements-old", f"the elements of {epoch} are over {OLD_NS // DAY} days old"),)
