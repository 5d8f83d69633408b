"""Takes the network of the placement benchmark from any constellation, frozen at one instant."""

from collections import defaultdict
from collections.abc import Callable, Iterable

import numpy as np

from meshd.orbits.contacts import LinkPolicy, build_plan
from meshd.orbits.lattice import Lattice
from meshd.orbits.sky import Sky
from meshd.orbits.sky.stations import to_fixed
from protocols.errors import InputError
from protocols.types import SECOND, Instant
from sim.benchmarks.constellation import Layout

JUDGED_SATELLITES_MAX = 1_600
"""Maximum number of satellites in the benchmark, which keeps the delay between every two."""


def layout_of(sky: Sky, policy: LinkPolicy, at: Instant) -> Layout:
    """Return the satellites that lasers connect at an instant, with those lasers.

    Of several separate networks, the largest is taken. Of a network with more than
    `JUDGED_SATELLITES_MAX` satellites, those within the fewest hops of its first one are taken.

    Raises:
        InputError: "bad-policy" if no two satellites have a laser link.
    """
    peers_of = _laser_peers(sky, policy, at)
    unseen = set(range(min(sky.n_satellites, 100 * JUDGED_SATELLITES_MAX)))
    largest: dict[int, int] = {}
    while len(largest) < min(len(unseen), JUDGED_SATELLITES_MAX):
        reached = _nearest(min(unseen), peers_of)
        unseen.difference_update(reached)
        largest = max(largest, reached, key=len)
    if len(largest) < 2:
        raise InputError("bad-policy", "no two satellites of this constellation have a laser link")
    links = {
        (row, largest[peer])
        for site, row in largest.items()
        for peer in peers_of(site)
        if largest.get(peer, -1) > row
    }
    instants = np.array([at], dtype=np.int64)
    positions = to_fixed(sky.satellites.states(instants)[0][:, list(largest)], instants)[0]
    return Layout(positions, np.array(sorted(links)))


def _laser_peers(sky: Sky, policy: LinkPolicy, at: Instant) -> Callable[[int], Iterable[int]]:
    if policy.isl == "lattice":
        lattice = Lattice.from_sky(sky, policy)
        return lambda site: [peer for peer in lattice.laser_peers([site], at)[0] if peer >= 0]
    plan = build_plan(sky, policy, at, at + SECOND)
    is_open = (plan.begin <= at) & (plan.b < sky.n_satellites)
    peers = defaultdict(list)
    for a, b in zip(plan.a[is_open].tolist(), plan.b[is_open].tolist(), strict=True):
        peers[a].append(b)
        peers[b].append(a)
    return peers.__getitem__


def _nearest(first: int, peers_of: Callable[[int], Iterable[int]]) -> dict[int, int]:
    """Number the satellites that a breadth-first search reaches, up to the limit."""
    numbers = {first: 0}
    queue = [first]
    for site in queue:
        for peer in map(int, peers_of(site)):
            if peer not in numbers and len(numbers) < JUDGED_SATELLITES_MAX:
                numbers[peer] = len(numbers)
                queue.append(peer)
    return numbers
