"""Exports a contact plan as CZML for Cesium: moving satellites, stations and open links.

Positions are sampled every 30 s, in metres, and Cesium interpolates them with polynomials of degree
5. They are Earth-fixed, so satellites appear over the right places whichever model of the Earth's
rotation Cesium uses.
"""

import json
from collections.abc import Iterator
from typing import Any

import numpy as np

from meshd.orbits.contacts.plan import ContactPlan
from meshd.orbits.contacts.trajectory import FloatArray, IntArray
from meshd.orbits.sky.sky import Sky
from meshd.orbits.sky.stations import to_fixed
from meshd.orbits.sky.timescale import format_time
from protocols.errors import InputError
from protocols.types import SECOND

SITES_MAX = 20_000
"""Maximum number of sites in a CZML export.

Cesium cannot draw more at a usable frame rate. Each site takes 1 kB per ten minutes.
"""

_LASER = [230, 120, 90, 140]
"""RGBA colour of links between satellites."""

_RADIO = [120, 200, 230, 120]
"""RGBA colour of links to ground stations."""


def write_czml(plan: ContactPlan, sky: Sky) -> Iterator[str]:
    """Yield the lines of a CZML document that shows the plan's whole window.

    Raises:
        InputError: "plan-too-large" if the plan has more than `SITES_MAX` sites, or has no orbits.
    """
    if plan.n_sites > SITES_MAX or plan.trajectory is None:
        message = f"a CZML export needs a plan with orbits and at most {SITES_MAX:,} sites"
        raise InputError("plan-too-large", message)
    knots = plan.trajectory.knots()
    positions_m = 1e3 * to_fixed(plan.trajectory.positions, knots)
    yield "[" + json.dumps(_document(plan))
    for site in range(plan.n_sites):
        yield "," + json.dumps(_site(plan, sky, site, (knots, positions_m[:, site])))
    for pair, intervals in plan.intervals_by_pair().items():
        yield "," + json.dumps(_link(plan, pair, intervals))
    yield "]"


def _interval(begin: int, finish: int) -> str:
    return f"{format_time(begin)}/{format_time(finish)}"


def _document(plan: ContactPlan) -> dict[str, Any]:
    clock = {
        "interval": _interval(plan.start, plan.end),
        "currentTime": format_time(plan.start),
        "multiplier": 10,
        "range": "LOOP_STOP",
        "step": "SYSTEM_CLOCK_MULTIPLIER",
    }
    return {"id": "document", "name": "meshd", "version": "1.0", "clock": clock}


def _site(
    plan: ContactPlan, sky: Sky, site: int, track: tuple[IntArray, FloatArray]
) -> dict[str, Any]:
    """Return the CZML packet of one site. `track` holds its sample times and positions in
    metres.
    """
    name = plan.names[site]
    packet: dict[str, Any] = {"id": f"site-{site}", "name": name}
    if plan.kinds[site] == "ground":
        station = sky.stations[site - sky.n_satellites]
        degrees = [station.longitude_deg, station.latitude_deg, 1e3 * station.altitude_km]
        packet["position"] = {"cartographicDegrees": degrees}
        offset = {"cartesian2": [0, -14]}
        packet["label"] = {"text": name, "font": "12px sans-serif", "pixelOffset": offset}
        packet["point"] = {"pixelSize": 6, "color": {"rgba": [255, 210, 90, 255]}}
        return packet
    # Positions are NaN outside the span of an ephemeris, and after a satellite has decayed.
    known = np.isfinite(track[1]).all(axis=1)
    runs = np.flatnonzero(np.diff(known, prepend=False, append=False)).reshape(-1, 2) - (0, 1)
    spans = np.clip(track[0][runs], plan.start, plan.end).tolist()
    shown = [_interval(begin, finish) for begin, finish in spans if begin < finish]
    if not shown:
        return packet
    knots = track[0][known]
    positions_m = track[1][known]
    after = (knots - plan.start) / SECOND
    samples = np.column_stack([after, np.round(positions_m, 3)]).ravel().tolist()
    packet["availability"] = shown if shown[1:] else shown[0]
    packet["position"] = {
        "epoch": format_time(plan.start),
        "referenceFrame": "FIXED",
        "interpolationAlgorithm": "LAGRANGE",
        "interpolationDegree": 5,
        "cartesian": samples,
    }
    packet["point"] = {"pixelSize": 4, "color": {"rgba": [255, 255, 255, 220]}}
    return packet


def _link(
    plan: ContactPlan, pair: tuple[int, int], intervals: list[tuple[int, int]]
) -> dict[str, Any]:
    """Return the CZML packet of a line between two sites, visible only during their contacts."""
    a, b = pair
    ground = "ground" in (plan.kinds[a], plan.kinds[b])
    shown = [{"interval": _interval(plan.start, plan.end), "boolean": False}]
    shown += [{"interval": _interval(*span), "boolean": True} for span in intervals]
    line = {
        "show": shown,
        "positions": {"references": [f"site-{a}#position", f"site-{b}#position"]},
        "width": 1,
        "arcType": "NONE",
        "material": {"solidColor": {"color": {"rgba": _RADIO if ground else _LASER}}},
    }
    return {"id": f"link-{a}-{b}", "name": f"{plan.names[a]} - {plan.names[b]}", "polyline": line}
