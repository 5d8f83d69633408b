"""Finds the retirements of satellites and stations in the versions of the sky.

A driver calls `retirements_in` whenever a node's versions change, also after a restart, with the
sky that the node was started with and all usable versions, past and pending. If the result differs
from the previous one, which at first is (), it posts `RetirementsChanged` with it. The node then
treats each retirement as a planned outage without an end (`outages.py`). The driver still posts the
new plan when the version takes effect.
"""

from collections.abc import Container, Iterable, Sequence
from dataclasses import replace

from meshd.base.names import fold
from meshd.cluster.directory import Directory
from meshd.cluster.outages import FOREVER, Departure
from meshd.core import RetiredSite
from meshd.orbits.contacts.plan import ContactPlan
from meshd.orbits.sky.changes import Retirement
from meshd.orbits.sky.sky import Sky
from meshd.orbits.sky.versions import SkyVersion, changes_in_effect
from protocols.types import Instant, NodeId


def retirements_in(sky: Sky, versions: Sequence[SkyVersion]) -> tuple[RetiredSite, ...]:
    """Return the latest retirement of each site, past or pending, in order of their names."""
    changes = (change for version in versions for change, _ in version.origins())
    keys = {change.key for change in changes if isinstance(change, Retirement)}
    if not keys:
        return ()
    relevant = [
        replace(version, changes=tuple(each for each in version.changes if each.key in keys))
        for version in versions
    ]
    names = {fold(change.site): change.site for each in relevant for change in each.changes}
    periods: dict[str, tuple[Instant, Instant | None]] = {}
    for at in sorted({version.at for version in relevant if version.changes}):
        for change, _ in changes_in_effect(relevant, at).values():
            name = fold(change.site)
            is_out = name in periods and periods[name][1] is None
            if isinstance(change, Retirement) != is_out:
                periods[name] = (periods[name][0], at) if is_out else (at, None)
    return tuple(
        RetiredSite(names[name], *periods[name])
        for name in sorted(periods)
        if sky.has_own_satellites or not sky.has_satellite(names[name])
    )


def departures_of(
    retired: Iterable[RetiredSite],
    directory: Directory,
    plan: ContactPlan | None,
    wired: Container[NodeId],
) -> dict[NodeId, Departure]:
    """Return the retirement of each known node at one of some sites, with its last contact.

    Args:
        plan: The contact plan without outages, which has the sites of the directory's geometry.
        wired: The nodes that have a standing link, and so are in contact until they retire.
    """
    departures = {}
    for name, at, until in retired:
        node = directory.node_named(name)
        if node is None:
            continue
        site = plan.site_of(name) if plan else None
        last = at
        if plan and site is not None and plan.start < at <= plan.end and node not in wired:
            contacts = (each for each in plan.contacts_of(site) if each.begin < at)
            ends = (min(at, each.finish) for each in contacts if directory.node_at(each.peer))
            last = max(ends, default=plan.start)
        departures[node] = Departure(name, last, at, until or FOREVER)
    return departures
