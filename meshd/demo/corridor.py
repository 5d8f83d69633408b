"""Chooses the few satellites of a lattice that need a real daemon to join two cities."""

from collections.abc import Collection, Iterator, Sequence

from meshd.orbits.lattice import Avoid, Lattice, PathFinder
from meshd.routing.lattice_router import NEIGHBOURHOOD_HOPS
from protocols.types import SECOND, Instant

VICTIM_HOP = 3
"""Position on the path of the satellite that the demo kills. The first city hears of its death."""

AHEAD_NS = 20 * SECOND
"""Time by which a daemon is started before the path needs it, so that its links are up."""

STEP_NS = 10 * SECOND
"""Interval between the instants at which the path is looked up."""


def corridor(finder: PathFinder, ends: tuple[int, int], at: Instant, victim: int) -> list[int]:
    """Return the sites that need a daemon from `at` until `AHEAD_NS` later.

    They are the best path, the repairs that the loss of `victim` would need, and some satellites
    beside the path that can run jobs.
    """
    sites = [*ends]
    first = at - at % STEP_NS
    for instant in (at, *range(first + STEP_NS, at + AHEAD_NS + 1, STEP_NS)):
        best = finder.find(*ends, instant, lookahead_ns=0).sites
        sites += [*best, *_workers(finder.lattice, best, instant, victim)]
        if victim in best:
            # The satellite before the victim repairs packets until the source chooses a new path.
            for source in (best[best.index(victim) - 1], ends[0]):
                sites += finder.find(source, ends[1], instant, Avoid([victim])).sites
    return list(dict.fromkeys(sites))


def links_of(lattice: Lattice, names: Collection[str], at: Instant) -> list[tuple[str, str]]:
    """Return the links that a lattice has at an instant among some named sites."""
    sites = {lattice.index_of(name): name for name in names}
    return [
        (name, sites[peer])
        for site, name in sites.items()
        if not lattice.is_station(site)
        for peer in lattice.peers_of(site, at)
        if peer > site and peer in sites
    ]


def _workers(lattice: Lattice, path: Sequence[int], at: Instant, victim: int) -> Iterator[int]:
    """Yield satellites that run jobs, within the neighbourhood of the first city on a path.

    The path between two cities usually consists of relays, which run no jobs. These are the other
    satellites that its first relays link to, each with the next one in its ring.
    """
    for relay in path[1 : NEIGHBOURHOOD_HOPS - 1]:
        if relay == victim or lattice.is_station(relay):
            return
        for peer in lattice.laser_peers([relay], at)[0].tolist():
            if peer >= 0 and not lattice.is_relay(peer):
                shell, plane, slot = lattice.address_of(peer)
                yield from (lattice.site_at(shell, plane, slot + step) for step in (0, 1))
