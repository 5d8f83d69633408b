"""Simulation of the access network, which connects user terminals to satellites and gateways.

Time is divided into slots, and each terminal selects one satellite per slot. `slots_of` yields a
`SlotState` for each slot, with every terminal's satellite, gateway, round-trip time (RTT) and
handover. The ground stations of the constellation act as gateways. Paths are computed at the start
of each slot. There is no admission control: a terminal is never refused because of load.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import pairwise
from typing import NamedTuple

import numpy as np
from scipy.sparse import csr_array
from scipy.sparse.csgraph import dijkstra

from meshd.orbits.contacts.access_profile import STARLINK_PHASE_NS, STARLINK_SLOT_NS, AccessProfile
from meshd.orbits.contacts.trajectory import FloatArray, IntArray
from protocols.errors import InputError
from protocols.types import MILLISECOND, SECOND, Duration, Instant
from sim.research.network import Network, network_at
from sim.research.rain import Rain, SlantPath
from sim.research.selection import LIGHT_KM_MS, NONE, SelectionPolicy, SlotSky, select, sight
from sim.research.study import Study
from sim.research.tracks import Fleet, Whereabouts

SLOTS_MAX = 100_000
"""Maximum number of time slots in one study of user terminals."""


@dataclass(frozen=True, slots=True, eq=False)
class AccessModel:
    """Parameters of the access network: satellite selection, handover cost and rain."""

    policy: SelectionPolicy
    slot_ns: Duration = STARLINK_SLOT_NS
    """Interval at which each terminal selects a satellite."""
    switch_ns: Duration = 0
    """Time for which a terminal receives nothing while it switches to another satellite."""
    rain: Rain | None = None
    """Rain that attenuates the ground links, or None for clear weather."""
    seed: int = 1
    """Seed for the random numbers that a selection policy can use."""
    onward_ms: FloatArray | None = None
    """One-way terrestrial delay from each gateway to the server that RTTs are measured to.

    If None, RTTs are measured to the gateway itself.
    """
    profile: AccessProfile | None = None
    """Delay that is added to the light time of every terminal, or None for geometry alone."""


class Handovers(NamedTuple):
    """The handovers at the start of one slot, with one array element per handover.

    Gap and loss describe the effect on a constant-rate stream from the gateway to the terminal.
    """

    terminal: IntArray
    """Index of the terminal that is handed over, in ascending order."""
    before: IntArray
    """The satellite that served the terminal before the handover."""
    gap_ms: FloatArray
    """Time for which the terminal receives no packets."""
    lost_ms: FloatArray
    """Length of the sending interval whose packets are all lost in the handover."""
    rtt_before_ms: FloatArray
    rtt_after_ms: FloatArray


@dataclass(frozen=True, slots=True, eq=False)
class SlotState:
    """The state of the access network during one time slot.

    The arrays from `satellite` to `rate_share` have one element per terminal. A terminal without
    service has `NONE` in the integer arrays and NaN in the others. Satellites and gateways are
    identified by their site index.
    """

    begin: Instant
    finish: Instant
    where: Whereabouts
    """Positions of all terminals at the start of the slot."""
    satellite: IntArray
    gateway: IntArray
    elevation_deg: FloatArray
    rtt_ms: FloatArray
    rate_share: FloatArray
    """Fraction of the clear-weather rate that each terminal's link keeps under rain fade."""
    network: Network
    feeder: IntArray
    """Index in `network` of the gateway uplink that carries each satellite's traffic.

    The entry is `NONE` for a satellite that no gateway can reach.
    """
    handovers: Handovers


class _LastServed(NamedTuple):
    """Each terminal's satellite and one-way delay at the end of the last slot with service."""

    satellite: IntArray
    one_way_ms: FloatArray
    until: IntArray


def slots_of(study: Study, fleet: Fleet, model: AccessModel) -> Iterator[SlotState]:
    """Simulate the access network and yield the state of each time slot of the study.

    Raises:
        InputError: "bad-step" if the slot is shorter than 1 ms or there are too many slots,
            "bad-options" if a routing rule is set, and "bad-function" if a user's selection policy
            fails.
    """
    if study.policy.routing is not None:
        message = "terminals always use the lowest-delay path to a gateway: remove the routing rule"
        raise InputError("bad-options", message)
    size = fleet.size
    satellites = study.sky.n_satellites
    generator = np.random.default_rng(model.seed)
    profile_generator = generator.spawn(1)[0]  # a profile must not change the policy's choices
    current = np.full(size, NONE)
    last = _LastServed(np.full(size, NONE), np.zeros(size), np.zeros(size, np.int64))
    now = fleet.at(study.start)
    begin_km = study.fixed_positions_km(study.start)
    for begin, finish in pairwise(slot_edges(study, model.slot_ns)):
        then = fleet.at(finish)
        finish_km = study.fixed_positions_km(finish)
        network = network_at(study, begin, model.rain)
        backhaul_ms, feeder = _backhaul(network, satellites, model.onward_ms)
        load = np.bincount(current + 1, minlength=satellites + 1)[1:]
        limits = study.policy.min_elevation_deg, generator
        sky = SlotSky((finish - begin) / SECOND, begin_km, finish_km, backhaul_ms, load, *limits)
        current = select(model.policy, sky, now, then, current)
        sin, range_km = sight(now, begin_km, current)
        elevation_deg = np.degrees(np.arcsin(np.clip(sin, -1, 1)))
        share = _rate_shares(model.rain, now, elevation_deg)
        served = (current != NONE) & (share > 0)
        current = np.where(served, current, NONE)
        known = np.where(served, 1.0, np.nan)
        one_way_ms = (range_km / LIGHT_KM_MS + backhaul_ms[current]) * known
        gateway = np.where(served, np.append(network.tail, NONE)[feeder[current]], NONE)
        handovers = _handovers(last, current, one_way_ms, begin, model.switch_ns)
        rtt_ms = 2 * one_way_ms
        if model.profile is not None:  # each terminal sends one ping at a random time in the slot
            sent_at = profile_generator.integers(begin, finish, size)
            rtt_ms += model.profile.delays_ms(sent_at, *profile_generator.random((2, size)))
        links = current, gateway, elevation_deg * known, rtt_ms, share * known
        yield SlotState(begin, finish, now, *links, network, feeder, handovers)
        longer_ms = (sight(then, finish_km, current)[1] - range_km) / LIGHT_KM_MS
        np.copyto(last.satellite, current, where=served)
        np.copyto(last.one_way_ms, one_way_ms + longer_ms, where=served)
        np.copyto(last.until, finish, where=served)
        now = then
        begin_km = finish_km


def slot_edges(study: Study, slot_ns: Duration) -> list[Instant]:
    """Return the boundaries of all time slots, including the study's start and end.

    Inner boundaries are aligned to UTC, so the first and the last slot may be shorter.

    Raises:
        InputError: "bad-step" if `slot_ns` is below 1 ms or gives more than `SLOTS_MAX` slots.
    """
    study.instants(slot_ns, SLOTS_MAX)
    first = study.start + slot_ns - (study.start - STARLINK_PHASE_NS) % slot_ns
    return [study.start, *range(first, study.end, slot_ns), study.end]


def _backhaul(
    network: Network, satellites: int, onward_ms: FloatArray | None
) -> tuple[FloatArray, IntArray]:
    """Find the lowest-delay path to each satellite from any gateway.

    Returns:
        The one-way delay of each path in ms, and the index of its first arc (the gateway uplink).
            An unreachable satellite has an infinite delay and the arc `NONE`.
    """
    sites = network.ground.size
    upwards = np.flatnonzero(~network.ground[network.head])
    tail = network.tail[upwards]
    head = network.head[upwards]
    delay_ms = network.delay_ns[upwards] / MILLISECOND
    if onward_ms is not None:
        delay_ms += np.concatenate([np.zeros(satellites), onward_ms])[tail]
    graph = csr_array((delay_ms, (tail, head)), shape=(sites, sites))
    gateways = np.arange(satellites, sites)
    total_ms, before, _ = dijkstra(graph, indices=gateways, return_predecessors=True, min_only=True)
    before = before[:satellites].astype(np.int64)
    entry = np.where((before >= 0) & (before < satellites), before, np.arange(satellites))
    while not np.array_equal(entry, further := entry[entry]):
        entry = further
    feeder = np.where(before >= 0, network.arcs_between(before[entry], entry), NONE)
    return total_ms[:satellites], feeder


def _rate_shares(rain: Rain | None, where: Whereabouts, elevation_deg: FloatArray) -> FloatArray:
    if rain is None:
        return np.ones(elevation_deg.size)
    link = SlantPath(np.degrees(np.arcsin(where.up[:, 2])), where.altitude_km, elevation_deg)
    return rain.rate_share(rain.fade_db(link, rain.rate_mm_h, rain.terminal_frequency_ghz))


def _handovers(
    last: _LastServed, satellite: IntArray, one_way_ms: FloatArray, at: Instant, switch_ns: Duration
) -> Handovers:
    """Find the terminals that changed satellite or regained service, with their gap and loss.

    Handover is break-before-make: the gateway and the terminal switch at the same instant and the
    terminal has a single beam, so packets in flight on the old path are lost. The stream resumes
    once the terminal has finished switching and the first packet has arrived over the new path.
    """
    has_both = (satellite != NONE) & (last.satellite != NONE)
    rows = np.flatnonzero(has_both & ((satellite != last.satellite) | (last.until < at)))
    old_ms = last.one_way_ms[rows]
    new_ms = one_way_ms[rows]
    gap_ms = (at - last.until[rows]) / MILLISECOND + np.maximum(switch_ns / MILLISECOND, new_ms)
    lost_ms = old_ms + gap_ms - new_ms
    return Handovers(rows, last.satellite[rows], gap_ms, lost_ms, 2 * old_ms, 2 * new_ms)
