"""The link classes of a lattice, and the tables that say where each of them leads.

A ring is one orbital plane of one shell. Link classes repeat along a ring, and a class names a
target shell, a difference in ascending node and a lead along the orbit. A dense ring is treated as
several interleaved strands, and any other ring as one, so that one rule serves unequal shells.
Every number here decides which satellites link, so changing one needs a new policy code.
"""

import math
from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from meshd.orbits.contacts.link_policy import LinkPolicy
from meshd.orbits.lattice.kernels.orbits import SHELL, TURN, WIRE, LatticeTables
from meshd.orbits.sky.propagate import EARTH_RADIUS_KM, j2_rates_rad_s
from meshd.orbits.sky.walker import Shell
from protocols.types import SECOND


class LinkClass(NamedTuple):
    """The aim of the outgoing terminals of one class of satellites."""

    up: int
    """Number of shells to advance, cyclically, in the target family."""
    node_deg: float
    """How far east the peer's ascending node should be."""
    lead_deg: float
    """How far ahead the peer should be along its orbit."""
    twist: int = 0
    """Number of strands to advance within a dense ring."""
    cross: bool = False
    """Whether the target family is the other one of the two, inclined and polar."""


WALKER = (
    LinkClass(0, 0, 29),
    LinkClass(0, 84, 8, cross=True),
    LinkClass(0, 48, 18),
    LinkClass(1, 0, 10),
    LinkClass(0, 48, -18),
    LinkClass(4, 24, 20),
    LinkClass(0, 120, 20),
    LinkClass(17, 24, -20),
    LinkClass(11, 84, 24, cross=True),
)
"""The classes of a shell with many planes. A cross class has the same index in every table."""

TWO_RINGS = (
    LinkClass(0, 0, 31, 2),
    LinkClass(0, -84, 8, cross=True),
    LinkClass(0, 0, 0, 4),
    LinkClass(1, 0, 0, 1),
    LinkClass(0, 180, 0, 3),
    LinkClass(4, 0, 0, 7),
    LinkClass(0, 180, 180, 5),
    LinkClass(17, 0, 20, 6),
    LinkClass(11, -84, -24, cross=True),
)
"""The classes of a shell of two opposite dense rings, such as a dawn ring and a dusk ring."""

ONE_RING = (
    *TWO_RINGS[:4],
    LinkClass(0, 0, 10, 3),
    TWO_RINGS[5],
    LinkClass(0, 0, 20, 5),
    *TWO_RINGS[7:],
)
"""The classes of a single dense ring, which skips along itself for want of an opposite ring."""

RELAY = (LinkClass(0, 0, 10),) * 3
"""The classes of a relay shell, one for each plane in turn. They lead to idle terminals."""

JOINING_CLASS = 2
"""The class of `WALKER` that is aimed one plane nearer if a shell would otherwise fall apart."""

POLAR_DEG = 60.0
"""Inclination from which a shell belongs to the polar family rather than the inclined one."""

WALKER_SLOTS_MIN = 90
"""Minimum number of satellites in each of many planes for the nine link classes to be used."""

STRAND_SLOTS = 333
"""Minimum number of satellites in one strand of a dense ring, which is 37 of each class."""

STRANDS_MAX = 15
"""Maximum number of strands in a dense ring. Two such rings match a shell of 30 planes."""

RANGE_MARGIN_KM = 2.0
"""Allowance for the curvature of two satellites' relative motion over 15 s. It grows as t²."""

SLEW_MARGIN = 0.98
"""Share of the slew limit that a link may use by the straight-line approximation."""


class _Wire(NamedTuple):
    a: int
    class_a: int
    b: int
    class_b: int
    aim: LinkClass


def make_tables(shells: Sequence[Shell], policy: LinkPolicy) -> LatticeTables:
    """Return the kernels' tables for some circular shells under a lattice policy."""
    if all(shell.relay or _is_crowded(shell) for shell in shells):
        layouts = [_crowded_layout(shell) for shell in shells]
        wires = _with_planes_joined(shells, _crowded_wires(shells))
    else:
        wires = _sparse_wires(shells)
        layouts = [(len(wires) // len(shells),) * 2] * len(shells)
    records = np.zeros(len(shells), SHELL)
    first = 0
    for number, (shell, layout) in enumerate(zip(shells, layouts, strict=True)):
        records[number] = _shell_record(shell, first, layout, policy)
        first += shell.total
    wire_records = np.zeros(len(wires), WIRE)
    wire_of = np.full((len(shells), len(WALKER), 2), -1, np.int64)
    for number, (a, class_a, b, class_b, aim) in enumerate(wires):
        assert wire_of[a, class_a, 0] == wire_of[b, class_b, 1] == -1
        wire_of[a, class_a, 0] = wire_of[b, class_b, 1] = number
        range_km = max(0.0, range_max_km(shells[a], shells[b], policy) - range_margin_km(policy))
        angles = math.radians(aim.node_deg), math.radians(aim.lead_deg)
        wire_records[number] = (a, class_a, b, class_b, aim.twist, *angles, range_km)
    slew_max = SLEW_MARGIN * _slew_max_rad_s(policy)
    return LatticeTables(records, wire_records, wire_of, policy.acquisition_ns / SECOND, slew_max)


def range_max_km(a: Shell, b: Shell, policy: LinkPolicy) -> float:
    """Return the length of the longest link between two shells that clears the atmosphere."""
    grazing_km = EARTH_RADIUS_KM + policy.grazing_altitude_km
    squares = [(EARTH_RADIUS_KM + shell.altitude_km) ** 2 - grazing_km**2 for shell in (a, b)]
    clear_km = sum(map(math.sqrt, squares)) if min(squares) > 0 else 0.0
    return clear_km if policy.isl_range_max_km is None else min(clear_km, policy.isl_range_max_km)


def range_margin_km(policy: LinkPolicy) -> float:
    """Return by how much a link must stay within its range by the straight-line approximation."""
    return RANGE_MARGIN_KM * max(1.0, policy.acquisition_ns / (15 * SECOND)) ** 2


def _slew_max_rad_s(policy: LinkPolicy) -> float:
    return math.inf if policy.slew_max_deg_s is None else math.radians(policy.slew_max_deg_s)


def _shell_record(
    shell: Shell, first: int, layout: tuple[int, int], policy: LinkPolicy
) -> tuple[float, ...]:
    """Return the fields of a shell's `SHELL` record, in order."""
    classes, ports = layout
    rates = j2_rates_rad_s(shell.altitude_km, shell.inclination_deg)
    radius_km = EARTH_RADIUS_KM + shell.altitude_km
    inclination = math.radians(shell.inclination_deg)
    spacing_km = 2 * radius_km * math.sin(math.pi / shell.slots)
    is_slow = rates.latitude <= SLEW_MARGIN * _slew_max_rad_s(policy)
    return (
        *(radius_km, math.cos(inclination), math.sin(inclination)),
        *(math.radians(shell.arc_deg), shell.phasing * TURN / shell.total),
        *(math.radians(shell.raan_offset_deg), rates.node),
        *(math.radians(shell.anomaly_offset_deg), rates.latitude),
        *(first, shell.planes, shell.slots),
        is_slow and spacing_km <= range_max_km(shell, shell, policy),
        *(shell.slots // ports, ports, classes, max(1, shell.planes * ports // classes)),
    )


def _is_crowded(shell: Shell) -> bool:
    """Return whether a shell's rings have enough satellites to aim nine link classes well."""
    return shell.slots >= (STRAND_SLOTS if shell.planes <= 2 else WALKER_SLOTS_MIN)


def _crowded_classes(shell: Shell) -> tuple[LinkClass, ...]:
    return {1: ONE_RING, 2: TWO_RINGS}.get(shell.planes, WALKER)


def _crowded_layout(shell: Shell) -> tuple[int, int]:
    """Return the number of link classes of a shell, and the number of slots in one of its ranks."""
    if shell.relay:
        return min(len(RELAY), shell.planes), 1
    strands = min(STRANDS_MAX, shell.slots // STRAND_SLOTS) if shell.planes <= 2 else 1
    return len(WALKER), len(WALKER) * strands


def _crowded_wires(shells: Sequence[Shell]) -> list[_Wire]:
    """Wire shells with nine link classes each, and give relay shells the terminals left over."""
    own = [number for number, shell in enumerate(shells) if not shell.relay]
    inclined = [number for number in own if shells[number].inclination_deg < POLAR_DEG]
    polar = [number for number in own if number not in inclined]
    wires = []
    for family, other in ((inclined, polar), (polar, inclined)):
        for index, a in enumerate(family):
            for number, aim in enumerate(_crowded_classes(shells[a])):
                targets = other if aim.cross and other else family
                target = (index + aim.up) % max(len(family), len(targets))
                if target < len(targets):
                    turned = aim._replace(node_deg=0) if aim.cross and not other else aim
                    wires.append(_Wire(a, number, targets[target], number, turned))
    ends = {(shell, number) for shell in inclined for number in range(len(WALKER))}
    free_out = sorted(ends - {(wire.a, wire.class_a) for wire in wires})
    free_in = sorted(ends - {(wire.b, wire.class_b) for wire in wires})
    relays = [
        (shell, number)
        for shell in range(len(shells))
        if shells[shell].relay
        for number in range(_crowded_layout(shells[shell])[0])
    ]
    for relay, out, into in zip(relays, free_out, free_in, strict=False):
        wires += [_Wire(*relay, *into, RELAY[relay[1]]), _Wire(*out, *relay, RELAY[relay[1]])]
    return wires


def _with_planes_joined(shells: Sequence[Shell], wires: list[_Wire]) -> list[_Wire]:
    """Turn one class of each shell whose links would not reach all of its planes.

    Within a shell, a class advances by a whole number of planes. If all those steps share a factor
    with the number of planes, as 2, 4 and 10 do with 30, the shell falls into that many parts. The
    turned class then differs by one plane from another. A shell with links to one or two dense
    rings needs no change, because each such ring joins many of its planes.
    """
    joined = list(wires)
    for number, shell in enumerate(shells):
        own = [wire for wire in wires if wire.a == number]
        if shell.relay or any(shells[wire.b].planes <= 2 for wire in own) or shell.planes <= 2:
            continue
        plane_deg = shell.arc_deg / shell.planes
        steps = {w: math.floor(w.aim.node_deg / plane_deg + 0.5) for w in own if w.b == number}
        if math.gcd(shell.planes if shell.arc_deg == 360 else 0, *steps.values()) > 1:
            wire = next(wire for wire in own if wire.class_a == JOINING_CLASS)
            aim = wire.aim._replace(node_deg=abs(steps[wire] - 1) * plane_deg)
            joined[wires.index(wire)] = wire._replace(aim=aim)
    return joined


def _sparse_wires(shells: Sequence[Shell]) -> list[_Wire]:
    """Wire shells whose rings are too short for nine link classes.

    The first class leads to the next plane, so a single shell becomes a +Grid. With several shells,
    a second class leads to the shell that is next by inclination and altitude.
    """
    order = sorted(
        range(len(shells)), key=lambda n: (shells[n].inclination_deg, shells[n].altitude_km, n)
    )
    wires = []
    for index, a in enumerate(order):
        shell = shells[a]
        next_plane = LinkClass(0, shell.arc_deg / shell.planes, 0)
        wires.append(_Wire(a, 0, a, 0, next_plane if shell.planes > 2 else WALKER[0]))
        if len(shells) > 1:
            wires.append(_Wire(a, 1, order[(index + 1) % len(order)], 1, WALKER[3]))
    return wires
