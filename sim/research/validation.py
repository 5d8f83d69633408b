"""Measured round trips beside predicted ones, and what lies between them.

The prediction is light alone: terminal, satellites, gateway, and fibre to the point of presence
(PoP). The measurement is taken apart slot by slot: the least round trip of a slot is its floor.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise
from typing import Any

import numpy as np

from meshd.contacts.trajectory import FloatArray, IntArray
from meshd.routing.query import FIBRE_INDEX
from meshd.sky import GroundStation, great_circle_km
from protocols.errors import InputError
from protocols.types import MILLISECOND, SECOND
from sim.report.paper_figures import (
    GREY,
    Axes,
    PaperFigure,
    add_legend,
    draw_distributions,
    draw_series,
    line_style,
)
from sim.report.study_folder import Columns, Findings
from sim.research.access import STARLINK_SLOT_NS, AccessModel, slot_edges, slots_of
from sim.research.measurements import RoundTrips
from sim.research.readback import correlation
from sim.research.selection import LIGHT_KM_MS, POLICIES
from sim.research.study import Advance, Study, ignore_progress
from sim.research.tracks import Fleet, resting_at

PHASE_NS = 250 * MILLISECOND
"""The round trips of all slots are laid over each other in bins of this length."""
PHASE_PROBES_MIN = 8
"""With fewer in some bin nothing is said about the course of a slot."""


def validate(
    study: Study,
    measured: RoundTrips,
    terminal: GroundStation,
    onwards: Sequence[GroundStation],
    advance: Advance = ignore_progress,
) -> Findings:
    """The stations of the study are the gateways, from which fibre goes through `onwards`.

    Raises InputError "bad-window" or "no-route".
    """
    within = measured.during(study.start, study.end)
    if np.isnan(within.rtt_ms).all():
        raise InputError("bad-window", "no round trip was measured then: change --at or --for")
    edges = np.array(slot_edges(study, STARLINK_SLOT_NS))
    slot = np.searchsorted(edges, within.sent_at, side="right") - 1
    slots = {
        "after_s": (edges[:-1] - study.start) / SECOND,
        **_measured_by_slot(within, slot, edges.size - 1),
        **_predicted_by_slot(study, terminal, onwards, advance),
    }
    both = ~np.isnan(slots["floor_ms"]) & ~np.isnan(slots["predicted_ms"])
    if not both.any():
        message = f"in this sky {terminal.name} has no satellite with a way to a gateway"
        raise InputError("no-route", f"{message}: check the places, or take more shells")
    phases = _by_phase(within, within.rtt_ms - slots["floor_ms"][slot])
    summary = {
        "format": measured.format,
        "probes": within.sent_at.size,
        "probes_outside": measured.sent_at.size - within.sent_at.size,
        "loss": _mean(within.loss),
        "slots": int(both.sum()),
        "slots_without_path": int((~np.isnan(slots["floor_ms"]) & ~both).sum()),
        **_parts({name: column[both] for name, column in slots.items()}),
        "scheduling": _scheduling(phases) if phases else None,
    }
    tables = {"slots": slots, **({"phases": phases} if phases else {})}
    return Findings(summary, tables, _figures(within, slots, phases))


def _mean(values: FloatArray) -> float:
    known = values[~np.isnan(values)]
    return float(known.mean()) if known.size else np.nan


def _medians(values: FloatArray, group: IntArray, count: int) -> FloatArray:
    """Of each group of numbers 0 to count - 1; NaN for one without known values."""
    known = np.flatnonzero(~np.isnan(values))
    known = known[np.argsort(group[known], kind="stable")]
    parts = np.split(values[known], np.searchsorted(group[known], np.arange(1, count)))
    return np.array([np.median(part) if part.size else np.nan for part in parts])


def _measured_by_slot(measured: RoundTrips, slot: IntArray, count: int) -> Columns:
    floor_ms = np.full(count, np.nan)
    np.fmin.at(floor_ms, slot, measured.least_ms)
    return {
        "probes": np.bincount(slot, minlength=count),
        "floor_ms": floor_ms,
        "median_ms": _medians(measured.rtt_ms, slot, count),
    }


def _predicted_by_slot(
    study: Study, terminal: GroundStation, onwards: Sequence[GroundStation], advance: Advance
) -> Columns:
    """Over the highest satellite, and over the quickest: no choice of Starlink's can beat that."""
    beyond_km = sum(great_circle_km(a, b) for a, b in pairwise(onwards))
    to_pop_km = np.array([great_circle_km(gateway, onwards[0]) for gateway in study.sky.stations])
    fibre_ms = (to_pop_km + beyond_km) * FIBRE_INDEX / LIGHT_KM_MS
    fleet = Fleet((resting_at(terminal),), np.empty((0, 3)), np.empty((0, 3)), study.start)
    models = (AccessModel(POLICIES[name], onward_ms=fibre_ms) for name in ("highest", "quickest"))
    rows = []
    for highest, quickest in zip(*(slots_of(study, fleet, model) for model in models), strict=True):
        gateway = int(highest.gateway[0]) - study.sky.n_satellites
        fibre = 2 * fibre_ms[gateway] if gateway >= 0 else np.nan
        rows.append((highest.rtt_ms[0], fibre, quickest.rtt_ms[0]))
        advance((highest.finish - study.start) / (study.end - study.start))
    return dict(zip(("predicted_ms", "fibre_ms", "quickest_ms"), np.array(rows).T, strict=True))


def _parts(slots: Columns) -> dict[str, Any]:
    """Means over slots, so that the parts add up."""
    floor = slots["floor_ms"]
    predicted = slots["predicted_ms"]
    follows = np.diff(slots["after_s"]) <= STARLINK_SLOT_NS / SECOND
    return {
        "space_ms": _mean(predicted - slots["fibre_ms"]),
        "fibre_ms": _mean(slots["fibre_ms"]),
        "predicted_ms": _mean(predicted),
        "unexplained_ms": _mean(floor - predicted),
        "floor_ms": _mean(floor),
        "waiting_ms": _mean(slots["median_ms"] - floor),
        "median_ms": _mean(slots["median_ms"]),
        "slots_below_quickest": int((floor < slots["quickest_ms"]).sum()),
        "correlation": correlation(floor, predicted),
        "floor_step_ms": _mean(np.abs(np.diff(floor))[follows]),
        "predicted_step_ms": _mean(np.abs(np.diff(predicted))[follows]),
    }


def _by_phase(measured: RoundTrips, above_floor_ms: FloatArray) -> Columns:
    """By the time since second 0, 15, 30 or 45 of the minute; empty for too few probes."""
    count = STARLINK_SLOT_NS // PHASE_NS
    phase = measured.sent_at % STARLINK_SLOT_NS // PHASE_NS
    if np.bincount(phase, minlength=count).min() < PHASE_PROBES_MIN:
        return {}
    return {
        "second": np.arange(count) * PHASE_NS / SECOND,
        "above_floor_ms": _medians(above_floor_ms, phase, count),
        "loss": np.bincount(phase, measured.loss) / np.bincount(phase),
    }


def _peak(phases: Columns, column: str, least: float) -> dict[str, float] | None:
    """The highest bin, if it is `least` and six median deviations above the median of all."""
    known = ~np.isnan(phases[column])
    if not known.any():
        return None
    values = phases[column][known]
    usual = float(np.median(values))
    worst = int(values.argmax())
    if values[worst] - usual <= max(least, 6 * float(np.median(np.abs(values - usual)))):
        return None
    second = float(phases["second"][known][worst])
    return {"second": second, "value": float(values[worst]), "usual": usual}


def _scheduling(phases: Columns) -> dict[str, Any]:
    return {"delay": _peak(phases, "above_floor_ms", 1.0), "loss": _peak(phases, "loss", 0.05)}


def _figures(measured: RoundTrips, slots: Columns, phases: Columns) -> dict[str, PaperFigure]:
    known = slots["probes"] > 0
    lines = {"Slot's median": "median_ms", "Slot's floor": "floor_ms", "Predicted": "predicted_ms"}
    series = {name: (slots["after_s"][known], slots[key][known]) for name, key in lines.items()}
    runs = {"Measured": [measured.rtt_ms], **{name: [series[name][1]] for name in list(lines)[1:]}}
    label = "Round trip (ms)"
    figures = {
        "rtt": PaperFigure(lambda axes: draw_series(axes, series, label, drawstyle="steps-post")),
        "distribution": PaperFigure(
            lambda axes: draw_distributions(axes, runs, label, bands=False)
        ),
    }

    def paint(axes: Axes) -> None:
        edges = np.append(phases["second"], STARLINK_SLOT_NS / SECOND)
        axes.stairs(phases["above_floor_ms"], edges, baseline=None, label="Median", **line_style(0))
        axes.fill_between(
            edges,
            np.append(phases["loss"], 0),
            step="post",
            transform=axes.get_xaxis_transform(),
            color=line_style(1)["color"],
            alpha=0.4,
            lw=0,
            label="Loss (0 to 100%)",
        )
        axes.axvline(12, color=GREY, lw=0.6, ls=":")
        axes.set(xlabel="Second of the minute, modulo 15", ylabel="Above the slot's floor (ms)")
        axes.set(xlim=(0, edges[-1]), xticks=range(0, 16, 3), ylim=0)
        add_legend(axes)

    return {**figures, "phases": PaperFigure(paint)} if phases else figures
