"""The access network slot by slot: each terminal's satellite, gateway, round trip and hand-over.

`slots_of` yields a `SlotState` for each slot. The stations of the sky are the gateways. All ways
are of the slot's begin, and no terminal is refused for load.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import pairwise
from typing import NamedTuple

import numpy as np
from scipy.sparse import csr_array
from scipy.sparse.csgraph import dijkstra

from meshd.contacts.trajectory import FloatArray, IntArray
from protocols.errors import InputError
from protocols.types import MILLISECOND, SECOND, Duration, Instant
from sim.research.network import Network, network_at
from sim.research.rain import Rain, SlantPath
from sim.research.selection import LIGHT_KM_MS, NONE, SelectionPolicy, SlotSky, select, sight
from sim.research.study import Study
from sim.research.tracks import Fleet, Whereabouts

SLOTS_MAX = 100_000

STARLINK_SLOT_NS = 15 * SECOND
STARLINK_PHASE_NS = 12 * SECOND
"""Starlink turns its terminals at seconds 12, 27, 42 and 57 of each minute."""


@dataclass(frozen=True, slots=True, eq=False)
class AccessModel:
    """How terminals choose, and what a hand-over costs."""

    policy: SelectionPolicy
    slot_ns: Duration = STARLINK_SLOT_NS
    switch_ns: Duration = 0
    """For so long a terminal that turns to another satellite hears nothing."""
    rain: Rain | None = None
    seed: int = 1
    onward_ms: FloatArray | None = None
    """By gateway, one way over the ground to where round trips end."""


class Handovers(NamedTuple):
    """Those at the begin of one slot, as a steady stream from the gateway meets them."""

    terminal: IntArray
    before: IntArray
    """The satellite that it had last."""
    gap_ms: FloatArray
    """For so long nothing arrives."""
    lost_ms: FloatArray
    """What is sent for so long never arrives."""
    rtt_before_ms: FloatArray
    rtt_after_ms: FloatArray


@dataclass(frozen=True, slots=True, eq=False)
class SlotState:
    """By terminal; NONE and NaN for one that is not served. Satellites and gateways are sites."""

    begin: Instant
    finish: Instant
    where: Whereabouts
    satellite: IntArray
    gateway: IntArray
    elevation_deg: FloatArray
    rtt_ms: FloatArray
    rate_share: FloatArray
    """What rain leaves of its link."""
    network: Network
    feeder: IntArray
    """By satellite, the arc from its gateway into the sky."""
    handovers: Handovers


class _LastServed(NamedTuple):
    """By terminal, at the finish of the last slot in which it had a satellite."""

    satellite: IntArray
    one_way_ms: FloatArray
    until: IntArray


def slots_of(study: Study, fleet: Fleet, model: AccessModel) -> Iterator[SlotState]:
    """Raises InputError "bad-step" or "bad-options", and what `select` raises."""
    if study.policy.routing is not None:
        raise InputError("bad-options", "terminals take the quickest way to a gateway: no routing")
    size = fleet.size
    satellites = study.sky.n_satellites
    generator = np.random.default_rng(model.seed)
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
        links = current, gateway, elevation_deg * known, 2 * one_way_ms, share * known
        yield SlotState(begin, finish, now, *links, network, feeder, handovers)
        longer_ms = (sight(then, finish_km, current)[1] - range_km) / LIGHT_KM_MS
        for column, values in zip(last, (current, one_way_ms + longer_ms, finish), strict=True):
            np.copyto(column, values, where=served)
        now = then
        begin_km = finish_km


def slot_edges(study: Study, slot_ns: Duration) -> list[Instant]:
    """The start, the ticks of UTC on which terminals choose, and the end."""
    study.instants(slot_ns, SLOTS_MAX)
    first = study.start + slot_ns - (study.start - STARLINK_PHASE_NS) % slot_ns
    return [study.start, *range(first, study.end, slot_ns), study.end]


def _backhaul(
    network: Network, satellites: int, onward_ms: FloatArray | None
) -> tuple[FloatArray, IntArray]:
    """By satellite the delay from the quickest gateway, and the first arc of that way."""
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
    """Gateway and terminal turn at one instant, and the terminal has one beam.

    So what is under way on the old path is lost. The stream is back when its first packet has come
    along the new path and the terminal has turned.
    """
    has_both = (satellite != NONE) & (last.satellite != NONE)
    rows = np.flatnonzero(has_both & ((satellite != last.satellite) | (last.until < at)))
    old_ms = last.one_way_ms[rows]
    new_ms = one_way_ms[rows]
    gap_ms = (at - last.until[rows]) / MILLISECOND + np.maximum(switch_ns / MILLISECOND, new_ms)
    lost_ms = old_ms + gap_ms - new_ms
    return Handovers(rows, last.satellite[rows], gap_ms, lost_ms, 2 * old_ms, 2 * new_ms)
