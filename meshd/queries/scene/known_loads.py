"""Sums what a daemon in a lattice knows about loads by zone, for the dashboard."""

from collections.abc import Iterable, Mapping
from functools import lru_cache

from meshd.orbits.lattice import Lattice
from meshd.queries.scene.schema import SceneNode, SceneZone
from meshd.scheduler.zones.directory import ZoneSummary
from meshd.scheduler.zones.layout import ZoneLayout, layout_of

ZONES_MAX = 2_000
"""Maximum number of zones whose load the dashboard draws. The busiest are chosen."""


def zone_loads(
    lattice: Lattice, nodes: Mapping[int, SceneNode], summaries: Iterable[ZoneSummary]
) -> list[SceneZone]:
    """Return the load of each zone in which a live satellite is known to offer slots.

    Args:
        nodes: The known nodes by site, whose loads come from gossip.
        summaries: The cached summaries from aggregators. One replaces the loads from gossip if it
            covers more satellites.
    """
    layout = layout_of(lattice.shells)
    zones: dict[int, SceneZone] = {}
    for site, node in nodes.items():
        if node.slots and node.state == "alive" and _runs_jobs(lattice, site):
            sites = layout.zone_of(site)
            empty = SceneZone(lattice.name_of(sites.start), len(sites), 0, 0, 0)
            zone = zones.setdefault(sites.start, empty)
            zone.reported += 1
            zone.slots += node.slots
            zone.used += node.used or 0
    for each in summaries:
        first = each.sites.start
        if each.slots and (first not in zones or zones[first].reported < each.alive):
            load = each.alive, each.slots, each.slots - each.free
            zones[first] = SceneZone(lattice.name_of(first), len(each.sites), *load)
    busiest = sorted(zones, key=lambda first: (-zones[first].used / zones[first].slots, first))
    return [zones[first] for first in sorted(busiest[:ZONES_MAX])]


def _runs_jobs(lattice: Lattice, site: int) -> bool:
    return not (lattice.is_station(site) or lattice.is_relay(site))


@lru_cache(4)
def count_zones(layout: ZoneLayout) -> int:
    """Return the number of zones whose satellites may run jobs."""
    return sum(1 for district in layout.working_districts for _ in layout.zones_in(district))
