"""Shortest paths from all sites to many targets, by a vectorised Bellman-Ford algorithm.

The distance table has one row per site and one column per target. A site's row is relaxed to the
minimum, over its neighbours, of the neighbour's row plus the link length, until nothing changes.
That takes one addition and one comparison per column, which SIMD instructions do for eight columns
at once. Sites whose neighbours have not changed are skipped.
"""

from typing import NamedTuple, TypeAlias

import numpy as np
from numpy.typing import NDArray

from meshd.orbits.kernels import inner, kernel, part
from meshd.orbits.kernels.graph import BoolArray, IntArray, SiteArray, Snapshot

Table: TypeAlias = NDArray[np.int32]
Row: TypeAlias = NDArray[np.int32]

UNREACHED = np.int32(1 << 30)
"""The path length in ns (1.07 s) that marks a target as unreachable.

It exceeds any real path, yet is small enough that adding one more link cannot overflow 32 bits.
"""

NOWHERE = np.int32(-1)
"""The next hop that marks a target as unreachable."""


class RelayLinks(NamedTuple):
    """Each site's links to satellites (the only sites that relay), in compressed sparse row form.

    A site's links are sorted by peer and padded to a multiple of four. A padding link is 1 ns long
    and leads to an extra table row that is `UNREACHED` for all targets, so it never matches a
    shortest path.
    """

    first: IntArray
    peer: SiteArray
    length: Row


@kernel
def all_next_hops(snapshot: Snapshot, targets: SiteArray) -> tuple[Table, Table]:
    """Compute the shortest path length and the next hop from every site to each of `targets`.

    Ground stations do not relay. Ties go to a direct link to the target, then to the next hop with
    the lowest index. Paths must be shorter than `UNREACHED`.

    Returns:
        The lengths in ns and the next hops, each of shape (sites, targets). They are `UNREACHED`
            and `NOWHERE` where there is no path. A target's next hop to itself is the target.
    """
    sites = snapshot.first.size - 1
    table = np.full((sites + 1, targets.size), UNREACHED, np.int32)
    stale = np.zeros(sites, np.bool_)
    relays = _relays_of(snapshot)
    for column in range(targets.size):
        target = targets[column]
        table[target, column] = 0
        _spread(snapshot, target, stale)
        for arc in range(snapshot.first[target], snapshot.first[target + 1]):
            peer = snapshot.peer[arc]
            table[peer, column] = min(table[peer, column], np.int32(snapshot.length_ns[arc]))
            _spread(snapshot, peer, stale)
    forwards = True
    while _sweep(snapshot, relays, table, stale, forwards):
        forwards = not forwards
    step = np.full((sites, targets.size), NOWHERE, np.int32)
    _steps(snapshot, relays, targets, table, step)
    return table[:sites], step


@kernel
def _relays_of(snapshot: Snapshot) -> RelayLinks:
    sites = snapshot.first.size - 1
    room = snapshot.peer.size + 3 * sites
    first = np.zeros(sites + 1, np.int64)
    filled = 0
    peers = np.full(room, sites, np.int32)
    lengths = np.ones(room, np.int32)
    for site in range(sites):
        begin = filled
        for arc in range(snapshot.first[site], snapshot.first[site + 1]):
            peer = snapshot.peer[arc]
            if snapshot.ground[peer]:
                continue
            place = filled
            while place > begin and peers[place - 1] > peer:
                peers[place] = peers[place - 1]
                lengths[place] = lengths[place - 1]
                place -= 1
            peers[place] = peer
            lengths[place] = snapshot.length_ns[arc]
            filled += 1
        filled = begin + (filled - begin + 3) // 4 * 4
        first[site + 1] = filled
    return RelayLinks(first, peers, lengths)


@part
def _spread(snapshot: Snapshot, site: int, stale: BoolArray) -> None:
    """Mark a site's neighbouring satellites as stale after its distances have changed."""
    for arc in range(snapshot.first[site], snapshot.first[site + 1]):
        peer = snapshot.peer[arc]
        stale[peer] |= not snapshot.ground[peer]


@inner
def _sweep(
    snapshot: Snapshot, relays: RelayLinks, table: Table, stale: BoolArray, forwards: bool
) -> bool:
    """Relax all stale rows once, in either site order, and return whether any row changed."""
    sites = stale.size
    changed = False
    for turn in range(sites):
        site = turn if forwards else sites - 1 - turn
        if not stale[site]:
            continue
        stale[site] = False
        shorter = False
        for arc in range(relays.first[site], relays.first[site + 1], 4):
            shorter |= _lower(table, relays, site, arc)
        if shorter:
            changed = True
            _spread(snapshot, site, stale)
    return changed


@part
def _lower(table: Table, relays: RelayLinks, site: int, arc: int) -> bool:
    """Relax a site's row over the four links starting at `arc`, and return whether it improved."""
    row = table[site]
    peer = relays.peer
    length = relays.length
    shorter = False
    a = table[peer[arc]]
    b = table[peer[arc + 1]]
    c = table[peer[arc + 2]]
    d = table[peer[arc + 3]]
    to_a = length[arc]
    to_b = length[arc + 1]
    to_c = length[arc + 2]
    to_d = length[arc + 3]
    for column in range(row.size):
        over = min(np.int32(a[column] + to_a), np.int32(b[column] + to_b))
        over = min(over, min(np.int32(c[column] + to_c), np.int32(d[column] + to_d)))
        shorter |= over < row[column]
        row[column] = min(row[column], over)
    return shorter


@inner
def _steps(
    snapshot: Snapshot, relays: RelayLinks, targets: SiteArray, table: Table, step: Table
) -> None:
    """Fill in the next-hop table `step` from the converged distance table.

    The rows of ground stations, which the sweeps skip, are relaxed here first.
    """
    for site in range(step.shape[0]):
        for arc in range(relays.first[site + 1] - 4, relays.first[site] - 1, -4):
            if snapshot.ground[site]:
                _lower(table, relays, site, arc)
        for arc in range(relays.first[site + 1] - 4, relays.first[site] - 1, -4):
            _choose(step[site], table, relays, site, arc)
    for column in range(targets.size):
        target = targets[column]
        step[target, column] = target
        for arc in range(snapshot.first[target], snapshot.first[target + 1]):
            peer = snapshot.peer[arc]
            if table[peer, column] == snapshot.length_ns[arc]:
                step[peer, column] = target


@part
def _choose(step: Row, table: Table, relays: RelayLinks, site: int, arc: int) -> None:
    """Update a site's next hops from the four links that start at index `arc`.

    For each target, the first of these links that lies on a shortest path becomes the next hop.
    """
    row = table[site]
    peer = relays.peer
    length = relays.length
    a = table[peer[arc]]
    b = table[peer[arc + 1]]
    c = table[peer[arc + 2]]
    d = table[peer[arc + 3]]
    to_a = length[arc]
    to_b = length[arc + 1]
    to_c = length[arc + 2]
    to_d = length[arc + 3]
    at_a = peer[arc]
    at_b = peer[arc + 1]
    at_c = peer[arc + 2]
    at_d = peer[arc + 3]
    for column in range(row.size):
        distance = row[column]
        chosen = step[column]
        chosen = at_d if np.int32(d[column] + to_d) == distance else chosen
        chosen = at_c if np.int32(c[column] + to_c) == distance else chosen
        chosen = at_b if np.int32(b[column] + to_b) == distance else chosen
        step[column] = at_a if np.int32(a[column] + to_a) == distance else chosen
