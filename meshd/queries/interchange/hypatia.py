"""Exports a network and its forwarding state as a folder that Hypatia's ns-3 module can read.

Each state file lists the changes since the previous step, one per line: current node, destination,
next hop, outgoing interface and the next hop's interface. The last three are -1 if there is no
path. Only ground stations are destinations.

A satellite's lasers are its interfaces 0, 1, ... in the order of isls.txt, and the next number is
its ground radio. A station has only interface 0. This matches satgenpy's
`algorithm_free_one_only_over_isls`, whose README defines the formats.
"""

import math
from collections.abc import Iterator
from dataclasses import dataclass
from typing import TypeAlias

import numpy as np

from meshd.base.escaping import for_plan
from meshd.orbits.contacts.link_policy import LinkPolicy
from meshd.orbits.contacts.plan import ContactPlan
from meshd.orbits.contacts.trajectory import IntArray
from meshd.orbits.kernels.graph import snapshot_at
from meshd.orbits.kernels.next_hops import NOWHERE, all_next_hops
from meshd.orbits.sky.formats.hypatia import FixedLinks
from meshd.orbits.sky.propagate import EARTH_RADIUS_KM, Sgp4
from meshd.orbits.sky.sky import Sky
from meshd.orbits.sky.stations import GroundStation
from meshd.orbits.sky.timescale import format_time
from meshd.queries.interchange.two_line_elements import deviations_km, synthesize_tles, tle_at
from meshd.routing.graph import graph_of
from protocols.errors import InputError
from protocols.types import MILLISECOND, SECOND, Duration, Instant

File: TypeAlias = tuple[str, str]
"""An exported file: its path relative to the folder, and its text."""

_A_M = 6_378_135.0
"""Equatorial radius of the WGS-72 ellipsoid in metres, which satgenpy uses to place stations."""

_ECCENTRICITY = 0.08181881066274845
"""Eccentricity of the WGS-72 ellipsoid, which satgenpy uses to place stations."""

DEVIATION_MAX_KM = 50.0
"""Largest allowed distance between a satellite's position in meshd and in ns-3.

It corresponds to 0.17 ms of light time, or 7 s of a pass.
"""

_PLUMB_DEG = 0.2
"""Largest angle between a station's zenith and the line from the Earth's centre through it."""


def write_folder(plan: ContactPlan, sky: Sky, policy: LinkPolicy, step: Duration) -> Iterator[File]:
    """Yield the files of a Hypatia folder for a plan, with a forwarding state every `step`.

    The folder lists every laser link that occurs in the plan, or the constellation's own list of
    links if the policy is "listed".

    Raises:
        InputError: "not-hypatia" if there are no ground stations, or if two-line elements cannot
            represent the orbits; "bad-step" unless `step` is a positive number of milliseconds.
    """
    if not sky.stations:
        raise InputError(
            "not-hypatia", "Hypatia routes only to ground stations: name some with --stations"
        )
    if obstructed := [station.name for station in sky.stations if station.obstructions]:
        message = f"Hypatia has no obstruction maps: leave out that of {obstructed[0]}"
        raise InputError("not-hypatia", message)
    if plan.fibre:
        message = "Hypatia has no links between stations: leave out terrestrial_rate_bps"
        raise InputError("not-hypatia", message)
    listed = sky.wiring if policy.isl == "listed" else None
    wiring = listed or _fixed_links(plan, sky)
    if step <= 0 or step % MILLISECOND:
        raise InputError("bad-step", "the step must be a positive whole number of milliseconds")
    yield "tles.txt", _tles(wiring, sky.during(plan.start, plan.end), plan.start, plan.end)
    yield "isls.txt", "".join(f"{a} {b}\n" for a, b in wiring.pairs)
    yield from _stations(sky.stations)
    yield "gsl_interfaces_info.txt", "".join(f"{n},1,1.000000\n" for n in range(plan.n_sites))
    yield "description.txt", _description(sky, policy, plan.start)
    length = plan.end - plan.start
    folder = f"dynamic_state_{step // MILLISECOND}ms_for_{length / SECOND:g}s"
    ports = interface_numbers(wiring, sky.n_satellites)
    before: IntArray | None = None
    for at in range(plan.start, plan.end, step):
        after = at - plan.start
        hops = next_hops(plan, sky.n_satellites, at)
        yield f"{folder}/fstate_{after}.txt", _changes(hops, before, ports)
        yield f"{folder}/gsl_if_bandwidth_{after}.txt", "" if after else _bandwidths(plan, ports)
        before = hops


@dataclass(frozen=True, slots=True)
class InterfaceNumbers:
    """Hypatia's numbering of the network interfaces of each node."""

    laser: dict[tuple[int, int], int]
    """The interface that a satellite uses to reach a peer, keyed by (satellite, peer)."""
    lasers: tuple[int, ...]
    """Number of lasers of each satellite, which is also the number of its ground interface."""

    def of(self, here: int, there: int) -> int:
        """Return the interface of `here` that leads to `there`, or -1 if either node is -1."""
        if there < 0 or here < 0:
            return -1
        satellites = len(self.lasers)
        if here >= satellites:
            return 0
        return self.lasers[here] if there >= satellites else self.laser[here, there]


def interface_numbers(wiring: FixedLinks, satellites: int) -> InterfaceNumbers:
    """Number each satellite's laser interfaces in the order in which its links are listed."""
    laser = dict[tuple[int, int], int]()
    lasers = [0] * satellites
    for a, b in wiring.pairs:
        for here, there in ((a, b), (b, a)):
            laser[here, there] = lasers[here]
            lasers[here] += 1
    return InterfaceNumbers(laser, tuple(lasers))


def next_hops(plan: ContactPlan, satellites: int, at: Instant) -> IntArray:
    """Return the next hop on the shortest path from every node to every ground station.

    The array has the shape (nodes, stations). It holds -1 where there is no path, and for a
    station's route to itself.
    """
    graph = graph_of(plan)
    assert graph is not None
    stations = np.arange(satellites, plan.n_sites, dtype=np.int32)
    _, hops = all_next_hops(snapshot_at(graph, at), stations)
    hops[stations, stations - satellites] = NOWHERE
    return hops.astype(np.int64)


def _changes(hops: IntArray, before: IntArray | None, ports: InterfaceNumbers) -> str:
    """Return the text of a state file: the next hops that differ from `before`, or all if None."""
    changed = np.ones(hops.shape, dtype=bool) if before is None else hops != before
    satellites = len(ports.lasers)
    lines = []
    for here, station in np.argwhere(changed).tolist():
        there = int(hops[here, station])
        if here != satellites + station:
            out = ports.of(here, there)
            into = ports.of(there, here)
            lines.append(f"{here},{satellites + station},{there},{out},{into}\n")
    return "".join(lines)


def _bandwidths(plan: ContactPlan, ports: InterfaceNumbers) -> str:
    own = [*ports.lasers, *([0] * (plan.n_sites - len(ports.lasers)))]
    return "".join(f"{node},{port},1.000000\n" for node, port in enumerate(own))


def _fixed_links(plan: ContactPlan, sky: Sky) -> FixedLinks:
    """Return every pair of satellites that has a contact in the plan as a permanent link.

    Hypatia cannot switch a laser off, but the exported routes avoid it while it is off.
    """
    lasers = plan.b < sky.n_satellites
    pairs = sorted(set(zip(plan.a[lasers].tolist(), plan.b[lasers].tolist(), strict=True)))
    shell = sky.shells[0] if len(sky.shells) == 1 else None
    planes, slots = (shell.planes, shell.slots) if shell else (1, sky.n_satellites)
    return FixedLinks(planes, slots, tuple(pairs))


def _tles(wiring: FixedLinks, sky: Sky, start: Instant, end: Instant) -> str:
    """Return the text of tles.txt, with `start` as the epoch, because Hypatia counts time
    from it.
    """
    satellites = sky.satellites
    if not isinstance(satellites, Sgp4):
        sets = [("Satellite", *lines) for lines in synthesize_tles(sky, start)]
    else:
        # Hypatia expects a satellite's number after the first space in its name.
        sets = [
            ("-".join(e.name.split()[:-1]) or "Satellite", *tle_at(e, number, start))
            for number, e in enumerate(satellites.elements, start=1)
        ]
    for at in () if sky.shells else (start, (start + end) // 2, end):
        apart_km = deviations_km([lines[1:] for lines in sets], sky, at)
        if not apart_km.max() <= DEVIATION_MAX_KM:
            message = (
                f"Hypatia needs elements with the epoch {format_time(start)}, which would put "
                f"{sky.names[int(apart_km.argmax())]} over {DEVIATION_MAX_KM:g} km from its true "
                "position: leave it out, or export a shorter span near the epoch of its elements"
            )
            raise InputError("not-hypatia", message)
    lines = [f"{wiring.planes} {wiring.slots}"]
    for number, (title, first, second) in enumerate(sets):
        lines += [f"{for_plan(title)} {number}", first, second]
    return "\n".join(lines) + "\n"


def _stations(stations: tuple[GroundStation, ...]) -> Iterator[File]:
    basic = []
    extended = []
    for number, s in enumerate(stations):
        name = for_plan(s.name).replace(" ", "-").replace(",", "")
        head = f"{number},{name},{s.latitude_deg!r},{s.longitude_deg!r}"
        x, y, z = _cartesian_m(s)
        basic.append(f"{head},{1e3 * s.altitude_km:g}\n")
        extended.append(f"{head},{1e3 * s.altitude_km:f},{x:f},{y:f},{z:f}\n")
    yield "ground_stations.basic.txt", "".join(basic)
    yield "ground_stations.txt", "".join(extended)


def _cartesian_m(station: GroundStation) -> tuple[float, float, float]:
    """Return a station's Earth-fixed position in metres, on the WGS-72 ellipsoid."""
    latitude = math.radians(station.latitude_deg)
    longitude = math.radians(station.longitude_deg)
    height = 1e3 * station.altitude_km
    normal = _A_M / math.sqrt(1 - (_ECCENTRICITY * math.sin(latitude)) ** 2)
    across = (normal + height) * math.cos(latitude)
    z = (normal * (1 - _ECCENTRICITY**2) + height) * math.sin(latitude)
    return across * math.cos(longitude), across * math.sin(longitude), z


def _description(sky: Sky, policy: LinkPolicy, at: Instant) -> str:
    """Return the text of description.txt, which states the maximum length of each kind of link.

    The limits come from the link policy, or else from the line of sight of the highest satellite.
    The longest laser link in the plan would not be a safe limit: SGP4 places the satellites some
    kilometres differently, and satgenpy aborts if a link in isls.txt exceeds the limit.
    """
    radii = np.linalg.norm(sky.states(at)[0], axis=1)
    highest = float(np.nanmax(radii[: sky.n_satellites]))
    isl = policy.isl_range_max_km
    gsl = policy.ground_range_max_km
    if isl is None:
        isl = 2 * math.sqrt(highest**2 - (EARTH_RADIUS_KM + policy.grazing_altitude_km) ** 2)
    if gsl is None:
        lowest = math.radians(policy.min_elevation_deg - _PLUMB_DEG)
        ground = float(radii[sky.n_satellites :].min())
        up = ground * math.sin(lowest)
        gsl = math.sqrt(highest**2 - ground**2 + up**2) - up
    return f"max_gsl_length_m={1e3 * gsl:.10f}\nmax_isl_length_m={1e3 * isl:.10f}\n"
