"""Comparison of a terminal's measured round-trip times (RTTs) with the model's prediction.

Geometry predicts the propagation delay: from the terminal over satellites to a gateway, and over
fibre to the point of presence (PoP). An access profile may add to it. Measurements are grouped into
Starlink's 15 s slots, and the minimum RTT in a slot is called its floor.
"""

from collections.abc import Sequence
from itertools import pairwise
from typing import Any, NamedTuple

import numpy as np

from meshd.orbits.contacts.access_profile import STARLINK_SLOT_NS, AccessProfile
from meshd.orbits.contacts.terrestrial import FIBRE_INDEX
from meshd.orbits.contacts.trajectory import FloatArray, IntArray
from meshd.orbits.sky import GroundStation, format_time, great_circle_km
from protocols.errors import InputError
from protocols.types import MILLISECOND, SECOND
from sim.report.paper_figures import GREY, Axes, PaperFigure, add_legend, draw_series, line_style
from sim.report.study_folder import Columns, Findings
from sim.research.access import AccessModel, slot_edges, slots_of
from sim.research.access_fit import group_medians
from sim.research.access_report import compare_percentiles, distribution_figure, rhythm_figure
from sim.research.readback import correlation
from sim.research.round_trips import RoundTrips
from sim.research.selection import LIGHT_KM_MS, POLICIES
from sim.research.study import Advance, Study, ignore_progress
from sim.research.tracks import Fleet, resting_at

PHASE_NS = 250 * MILLISECOND
"""Bin width for grouping probes by their offset within a 15 s slot, across all slots."""
PHASE_PROBES_MIN = 8
"""Minimum number of probes that every bin needs for delay and loss within a slot to be reported."""


class Observation(NamedTuple):
    """Measured RTTs within a study's span, beside what geometry predicts for them."""

    measured: RoundTrips
    probes_outside: int
    """Number of the file's probes that lie outside the span."""
    slot: IntArray
    """The row of `slots` for each probe."""
    slots: Columns

    @property
    def geometry_ms(self) -> FloatArray:
        """The light time of each probe's round trip, or NaN if its slot has no path."""
        return np.asarray(self.slots["predicted_ms"][self.slot])


def observe(
    study: Study,
    measured: RoundTrips,
    terminal: GroundStation,
    onwards: Sequence[GroundStation],
    advance: Advance = ignore_progress,
) -> Observation:
    """Group measured RTTs into slots, and predict the light time of each slot.

    Args:
        study: The constellation and time span. Its ground stations act as gateways.
        terminal: The location of the user terminal that took the measurements.
        onwards: The terrestrial route after the gateway: the PoP, then optionally the server.

    Raises:
        InputError: "bad-window" if no RTT was measured during the span, and "no-route" if the
            terminal has no path to a gateway in any slot with measurements.
    """
    within = measured.during(study.start, study.end)
    if np.isnan(within.rtt_ms).all():
        raise InputError(
            "bad-window", "no round trip was measured in this span: change --at or --for"
        )
    edges = np.array(slot_edges(study, STARLINK_SLOT_NS))
    slot = np.searchsorted(edges, within.sent_at, side="right") - 1
    slots = {
        "after_s": (edges[:-1] - study.start) / SECOND,
        **_measured_by_slot(within, slot, edges.size - 1),
        **predicted_by_slot(study, terminal, onwards, advance),
    }
    if np.isnan(slots["floor_ms"] + slots["predicted_ms"]).all():
        message = f"{terminal.name} sees no satellite that has a path to a gateway"
        raise InputError("no-route", f"{message}: check the places, or add more shells")
    return Observation(within, measured.sent_at.size - within.sent_at.size, slot, slots)


def validate(observed: Observation, profile: AccessProfile | None, seed: int) -> Findings:
    """Compare the distributions of measured and predicted RTTs, and break down the difference.

    Args:
        profile: The access profile that is added to geometry, if any.
        seed: The seed with which the profile is sampled.
    """
    measured, outside, slot, slots = observed
    both = ~np.isnan(slots["floor_ms"] + slots["predicted_ms"])
    phases = _by_phase(measured, measured.rtt_ms - slots["floor_ms"][slot])
    prediction = compare_percentiles(measured, observed.geometry_ms, profile, seed)
    outages = _outages(measured)
    gaps_ns = measured.gaps_ns()
    summary = {
        "format": measured.format,
        "probes": measured.sent_at.size,
        "probes_outside": outside,
        "loss": _mean(measured.loss),
        "outages": [
            dict(zip(outages, row, strict=True)) for row in zip(*outages.values(), strict=True)
        ],
        "gaps": gaps_ns.size,
        "gaps_s": float(gaps_ns.sum() / SECOND),
        "slots": int(both.sum()),
        "slots_without_path": int((~np.isnan(slots["floor_ms"]) & ~both).sum()),
        **_parts({name: column[both] for name, column in slots.items()}),
        "median_ms": float(np.nanmedian(measured.rtt_ms)),
        "percentiles": prediction.percentiles,
        "scheduling": _scheduling(phases) if phases else None,
    }
    tables = {"slots": slots, "outages": outages, **({"phases": phases} if phases else {})}
    figures = {"distribution": distribution_figure(prediction), **_figures(slots, phases)}
    if profile is not None and phases:
        figures["rhythm"] = rhythm_figure(prediction)
    return Findings(summary, tables, figures)


def _outages(measured: RoundTrips) -> Columns:
    """Tabulate the outages. One at either end of the probes is open: it may have lasted longer."""
    begin, end = measured.outages()
    return {
        "from": list(map(format_time, begin.tolist())),
        "length_s": ((end - begin) / SECOND).tolist(),
        "open": ((begin == measured.sent_at[0]) | (end > measured.sent_at[-1])).tolist(),
    }


def _mean(values: FloatArray) -> float:
    known = values[~np.isnan(values)]
    return float(known.mean()) if known.size else np.nan


def _measured_by_slot(measured: RoundTrips, slot: IntArray, count: int) -> Columns:
    floor_ms = np.full(count, np.nan)
    np.fmin.at(floor_ms, slot, measured.least_ms)
    return {
        "probes": np.bincount(slot, minlength=count),
        "floor_ms": floor_ms,
        "median_ms": group_medians(measured.rtt_ms, slot, count),
    }


def predicted_by_slot(
    study: Study,
    terminal: GroundStation,
    onwards: Sequence[GroundStation],
    advance: Advance = ignore_progress,
) -> Columns:
    """Predict each slot's RTT through the highest satellite and through the lowest-delay one.

    The second is a lower bound for whichever satellite Starlink actually chose.
    """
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
    """Break the measured RTT down into space, fibre, unexplained and queueing delay.

    Each component is a mean over slots. Those up to the floor add up to it.
    """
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
        "slots_below_prediction": int((floor < predicted).sum()),
        "slots_below_quickest": int((floor < slots["quickest_ms"]).sum()),
        "correlation": correlation(floor, predicted),
        "floor_step_ms": _mean(np.abs(np.diff(floor))[follows]),
        "predicted_step_ms": _mean(np.abs(np.diff(predicted))[follows]),
    }


def _by_phase(measured: RoundTrips, above_floor_ms: FloatArray) -> Columns:
    """Tabulate median excess delay and loss by the offset from second 0, 15, 30 or 45 of a minute.

    The table is empty if any bin has fewer than `PHASE_PROBES_MIN` probes.
    """
    count = STARLINK_SLOT_NS // PHASE_NS
    phase = measured.sent_at % STARLINK_SLOT_NS // PHASE_NS
    if np.bincount(phase, minlength=count).min() < PHASE_PROBES_MIN:
        return {}
    return {
        "second": np.arange(count) * PHASE_NS / SECOND,
        "above_floor_ms": group_medians(above_floor_ms, phase, count),
        "loss": np.bincount(phase, measured.loss) / np.bincount(phase),
    }


def _peak(phases: Columns, column: str, least: float) -> dict[str, float] | None:
    """Return the bin with the highest value in `column` if it is an outlier, else None.

    An outlier exceeds the median of all bins by more than `least`, and by more than six median
    absolute deviations.
    """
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


def _figures(slots: Columns, phases: Columns) -> dict[str, PaperFigure]:
    known = slots["probes"] > 0
    lines = {"Slot's median": "median_ms", "Slot's floor": "floor_ms", "Geometry": "predicted_ms"}
    series = {name: (slots["after_s"][known], slots[key][known]) for name, key in lines.items()}
    label = "Round trip (ms)"
    figures = {
        "rtt": PaperFigure(lambda axes: draw_series(axes, series, label, drawstyle="steps-post"))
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
