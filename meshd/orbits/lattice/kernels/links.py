"""The link rule: which satellite each of the four laser terminals of a satellite points at.

Terminals 0 and 1 hold the next and the previous satellite in the ring. Terminals 2 and 3 are the
outgoing and incoming ends of the satellite's link class. A link that is up at a whole second `t`
stays within its limits until `t + 1`.
"""

import math
from typing import TypeAlias

import numpy as np

from meshd.orbits.lattice.kernels import kernel, part
from meshd.orbits.lattice.kernels.orbits import (
    TURN,
    LatticeTables,
    Place,
    Vector,
    dot,
    locate,
    minus,
    site_of,
    state,
)
from meshd.orbits.sky.timescale import IntArray

Pairing: TypeAlias = tuple[int, int, int]
"""The plane (-1 for none) and port of a strand's peers, and the shift between the two's ranks."""

TERMINALS = 4
"""Number of laser terminals of each satellite."""


@part
def match(index: int, count: int, peers: int, shift: int) -> int:
    """Match `count` items on a circle with `peers` others, and return one item's partner or -1.

    The smaller set is spread evenly over the larger and rotated by `shift`. The call with the
    counts exchanged and the shift negated is the inverse.
    """
    if count <= peers:
        return (index * peers // count + shift) % peers
    index = (index + shift) % count
    partner = (index * peers + count - 1) // count
    return partner if partner * count // peers == index else -1


@part
def twisted(tables: LatticeTables, shell: int, strand: int, twist: int) -> int:
    """Advance a strand cyclically within its own ring."""
    count = max(1, tables.shells[shell]["ports"] // tables.shells[shell]["classes"])
    return int(strand - strand % count + (strand + twist) % count)


@part
def pairing_at(tables: LatticeTables, wire: int, strand: int, end: int, t: float) -> Pairing:
    """Return the pairing of a strand's outgoing (`end` 0) or incoming (1) terminals at a time.

    Both ends round the same two numbers, so they choose each other without a message. When the
    rings have drifted far enough, a rounded value changes and the terminals acquire new peers.
    """
    w = tables.wires[wire]
    a = tables.shells[w["a"]]
    b = tables.shells[w["b"]]
    apart = b["node"] - a["node"] + (b["node_rate"] - a["node_rate"]) * t
    turn = math.floor((w["node"] - apart) * max(a["strands"], b["strands"]) / b["arc"] + 0.5)
    strand_a = strand_b = strand
    if end == 0:
        strand_b = match(strand, a["strands"], b["strands"], turn)
        if strand_b >= 0:
            strand_b = twisted(tables, w["b"], strand_b, w["twist"])
    else:
        untwisted = twisted(tables, w["b"], strand, -w["twist"])
        strand_a = match(untwisted, b["strands"], a["strands"], -turn)
    if strand_a < 0 or strand_b < 0:
        return -1, 0, 0
    plane_a, port_a = divmod(strand_a * a["classes"] + w["class_a"], a["ports"])
    plane_b, port_b = divmod(strand_b * b["classes"] + w["class_b"], b["ports"])
    apart += b["arc"] * plane_b / b["planes"] - a["arc"] * plane_a / a["planes"]
    # Two satellites with this difference in argument of latitude meet where their planes cross.
    abreast = math.atan2(
        -math.sin(apart) * (a["cos_i"] + b["cos_i"]),
        math.cos(apart) * (1 + a["cos_i"] * b["cos_i"]) + a["sin_i"] * b["sin_i"],
    )
    ahead = b["phase"] - a["phase"] + (b["phase_rate"] - a["phase_rate"]) * t
    ahead += plane_b * b["lead"] - plane_a * a["lead"]
    ahead += TURN * (port_b / b["slots"] - port_a / a["slots"])
    # Between shells, the strands hand over one by one. Within a shell, an exact tie is common, and
    # the small excess over a half keeps rounding errors from deciding it.
    stagger = 0.500001 if w["a"] == w["b"] else 0.25 + 0.5 * strand_a / a["strands"]
    ranks = max(a["ranks"], b["ranks"])
    shift = math.floor((abreast + w["lead"] - ahead) * ranks / TURN + stagger) % ranks
    return (plane_b, port_b, shift) if end == 0 else (plane_a, port_a, -shift)


@part
def acquired_pairing(tables: LatticeTables, wire: int, strand: int, end: int, t: float) -> Pairing:
    """Return a strand's pairing if it holds from the start of acquisition until `t + 1`."""
    pairing = pairing_at(tables, wire, strand, end, t + 1.0)
    drifts = tables.wires[wire]["a"] != tables.wires[wire]["b"]
    if drifts and pairing != pairing_at(tables, wire, strand, end, t - tables.acquisition_s):
        return -1, 0, 0
    return pairing


@part
def first_slot(tables: LatticeTables, shell: int, rank: int) -> int:
    return int((rank * tables.shells[shell]["slots"] - 1) // tables.shells[shell]["ranks"] + 1)


@part
def class_of(tables: LatticeTables, place: Place) -> tuple[int, int, int]:
    """Return the rank, strand and link class of a satellite. The class of a spare slot is -1."""
    shell = tables.shells[place[0]]
    rank = place[2] * shell["ranks"] // shell["slots"]
    port = place[2] - first_slot(tables, place[0], rank)
    strand, number = divmod(place[1] * shell["ports"] + port, shell["classes"])
    return rank, strand, number if port < shell["ports"] and strand < shell["strands"] else -1


@part
def ring_peer(tables: LatticeTables, place: Place, end: int) -> Place:
    """Return the next (`end` 0) or previous (1) satellite in a ring."""
    return place[0], place[1], (place[2] + 1 - 2 * end) % tables.shells[place[0]]["slots"]


@part
def class_peer(tables: LatticeTables, wire: int, end: int, rank: int, pairing: Pairing) -> Place:
    """Return the satellite that a pairing assigns to a rank. Its shell is -1 if there is none."""
    w = tables.wires[wire]
    own = w["a"] if end == 0 else w["b"]
    other = w["b"] if end == 0 else w["a"]
    rank = match(rank, tables.shells[own]["ranks"], tables.shells[other]["ranks"], pairing[2])
    if pairing[0] < 0 or rank < 0:
        return -1, 0, 0
    return other, pairing[0], first_slot(tables, other, rank) + pairing[1]


@part
def within_limits(tables: LatticeTables, wire: int, offset: Vector, motion: Vector) -> bool:
    """Return whether a link keeps its range and slew limits from acquisition until `t + 1`.

    `offset` and `motion` are the peer's relative position and velocity at `t`. The relative motion
    is taken as a straight line, whose error the limits in the tables allow for.
    """
    rr = dot(offset, offset)
    rv = dot(offset, motion)
    vv = dot(motion, motion)
    if rr == 0 or vv == 0:
        return False
    early = -tables.acquisition_s
    farthest = rr + max(early * (2 * rv + early * vv), 2 * rv + vv)
    when = min(max(-rv / vv, early), 1.0)
    nearest = rr + when * (2 * rv + when * vv)
    sweep_max = tables.slew_max * nearest
    range_max = tables.wires[wire]["range_max"]
    too_fast = rr * vv - rv * rv > sweep_max * sweep_max
    return not too_fast and farthest <= range_max * range_max


@part
def terminal_peer(tables: LatticeTables, place: Place, terminal: int, t: float) -> int:
    """Return the site that a terminal is linked to at the whole second `t`, or -1."""
    end = terminal & 1
    if terminal < 2:
        has_ring = tables.shells[place[0]]["has_ring"]
        return site_of(tables, ring_peer(tables, place, end)) if has_ring else -1
    rank, strand, number = class_of(tables, place)
    wire = tables.wire_of[place[0], number, end] if number >= 0 else -1
    if wire < 0:
        return -1
    peer = class_peer(tables, wire, end, rank, acquired_pairing(tables, wire, strand, end, t))
    if peer[0] < 0:
        return -1
    here, velocity = state(tables, place, t)
    there, peer_velocity = state(tables, peer, t)
    is_up = within_limits(tables, wire, minus(there, here), minus(peer_velocity, velocity))
    return site_of(tables, peer) if is_up else -1


@kernel
def terminal_peers(tables: LatticeTables, sites: IntArray, first: int, seconds: int) -> IntArray:
    """Return the peer, or -1, of each terminal of some satellites, second by second from `first`.

    The result has the shape (sites, seconds, TERMINALS).
    """
    peers = np.empty((len(sites), seconds, TERMINALS), np.int64)
    for row in range(len(sites)):
        place = locate(tables, sites[row])
        for step in range(seconds):
            for terminal in range(TERMINALS):
                t = float(first + step)
                peers[row, step, terminal] = terminal_peer(tables, place, terminal, t)
    return peers


@kernel
def seconds_unbroken(tables: LatticeTables, path: IntArray, first: int, seconds: int) -> int:
    """Return for how many of the `seconds` from `first` a path of satellites stays whole."""
    terminals = np.zeros(len(path), np.int64)
    for step in range(seconds):
        for hop in range(len(path) - 1):
            if step and terminals[hop] < 2:  # A link within a ring never ends.
                continue
            place = locate(tables, path[hop])
            tried = 0
            while (
                terminal_peer(tables, place, terminals[hop], float(first + step)) != path[hop + 1]
            ):
                terminals[hop] = (terminals[hop] + 1) % TERMINALS
                tried += 1
                if tried == TERMINALS:
                    return step
    return seconds
