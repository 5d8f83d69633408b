"""Statistics for `meshsim terminals`: handovers, RTTs, and the load on beams and gateways.

One hour with 100,000 terminals has millions of handovers, too many to store. The summary and
figures cover all of them by using histograms. The tables have individual rows only for a small set
of "followed" terminals.
"""

from dataclasses import dataclass
from typing import Any

import numpy as np

from meshd.orbits.contacts.access_profile import RANGED
from meshd.orbits.contacts.trajectory import FloatArray, IntArray
from meshd.orbits.sky.stations import EARTH_MEAN_RADIUS_KM
from protocols.errors import InputError
from protocols.types import HOUR, SECOND
from sim.report.paper_figures import PaperFigure, draw_distributions, draw_series
from sim.report.study_folder import Columns, Findings, joined
from sim.research.access import AccessModel, SlotState, slot_edges, slots_of
from sim.research.selection import NONE
from sim.research.study import Advance, Study, ignore_progress
from sim.research.tracks import Fleet

FOLLOWED_ROWS_MAX = 2_000_000
"""Maximum number of rows in `terminals.csv`, which has one per followed terminal and slot."""

CELL_KM = 24.0
"""Width of the ground cell that one satellite beam covers."""
PACKET_BITS = 12_000
"""Packet size (1,500 bytes) used to express the data lost in a handover as a packet count."""

MEASURES = {
    "rtt_ms": "round trip to the gateway, ms",
    "gap_ms": "gap of a handover, ms",
    "lost_packets": "packets lost in a handover",
    "rtt_step_ms": "step of the round trip in a handover, ms",
    "satellite_terminals": "terminals of a satellite in use",
    "satellite_beams": "beams of a satellite in use",
    "beam_load_percent": "load of a beam, %",
    "gateway_gbps": "load of a gateway in use, Gb/s",
    "feeder_load_percent": "load of a gateway's link in use, %",
}
"""Printed label of each quantity whose distribution `meshsim terminals` reports."""


@dataclass(frozen=True, slots=True)
class Usage:
    """The downlink rate of each user terminal, and the capacity of a beam in clear weather."""

    terminal_bps: float = 1e6
    beam_bps: float = 1e9


class Histogram:
    """A fixed-size, log-linear histogram of non-negative values, for approximate quantiles.

    Values are rounded to 11 significant bits, so a quantile has a relative error of at most 0.05%.
    """

    _SHIFT = 13
    """Number of low mantissa bits dropped from a float32 to get its bin index.

    This works because the bit patterns of non-negative floats sort in the same order as their
    values.
    """

    def __init__(self) -> None:
        self._counts = np.zeros(1 << (31 - self._SHIFT), np.int64)
        self._most = -np.inf

    def add(self, values: Any) -> None:
        if values.size:
            bits = np.abs(values).astype(np.float32).view(np.int32)
            counts = np.bincount((bits + (1 << (self._SHIFT - 1))) >> self._SHIFT)
            self._counts[: counts.size] += counts
            self._most = max(self._most, float(values.max()))

    def quantiles(self, shares: Any) -> FloatArray:
        """Return the quantiles at the given fractions (0 to 1), or NaNs if there are no values."""
        total = np.cumsum(self._counts)
        if total[-1] == 0:
            return np.full(len(shares), np.nan)
        bins = np.searchsorted(total, np.maximum(np.asarray(shares) * total[-1], 1))
        values = (bins << self._SHIFT).astype(np.int32).view(np.float32).astype(np.float64)
        return np.asarray(np.minimum(values, self._most))

    def summary(self) -> dict[str, float]:
        """Return the median, the 90th and 99th percentiles and the maximum, or NaNs if empty."""
        p50, p90, p99 = self.quantiles((0.5, 0.9, 0.99)).tolist()
        return {"p50": p50, "p90": p90, "p99": p99, "max": self._most if p50 == p50 else np.nan}


def study_terminals(
    study: Study,
    fleet: Fleet,
    model: AccessModel,
    usage: Usage,
    followed: int,
    advance: Advance = ignore_progress,
) -> Findings:
    """Simulate user terminals over the study's span and summarise handovers, RTTs and load.

    Args:
        followed: The number of terminals, from the start of the fleet, that get table rows.

    Raises:
        InputError: "study-too-large" if `followed` times the number of slots exceeds
            `FOLLOWED_ROWS_MAX`, and any error of `slots_of`.
    """
    followed = min(followed, fleet.size)
    slots = len(slot_edges(study, model.slot_ns)) - 1
    if followed * slots > FOLLOWED_ROWS_MAX:
        message = f"{followed:,} followed terminals times {slots:,} slots exceed the limit"
        raise InputError(
            "study-too-large", f"{message} of {FOLLOWED_ROWS_MAX:,} rows: lower --follow"
        )
    tally = _Tally(study, fleet, usage, followed)
    for state in slots_of(study, fleet, model):
        tally.add(state)
        advance((state.finish - study.start) / (study.end - study.start))
    if model.profile is None:
        return tally.findings()
    access = {"loss": model.profile.mean_loss, "outage_share": model.profile.outage_share}
    return tally.findings() | Findings({"access": {**access, "rtt_ms": tally.rtt_percentiles()}})


class _Tally:
    """Accumulator that turns a sequence of slot states into histograms, tables and figures."""

    def __init__(self, study: Study, fleet: Fleet, usage: Usage, followed: int) -> None:
        self._study = study
        self._fleet = fleet
        self._usage = usage
        self._sites = np.array([*study.sky.names, ""], dtype=object)  # index NONE (-1) gives ""
        self._followed = np.array([fleet.name_of(n) for n in range(followed)], dtype=object)
        self._histograms = {name: Histogram() for name in MEASURES}
        self._tables: dict[str, list[Columns]] = {}
        self._served_ns = self._handovers = 0

    def add(self, state: SlotState) -> None:
        served = np.flatnonzero(state.satellite != NONE)
        handovers = state.handovers
        self._served_ns += served.size * (state.finish - state.begin)
        self._handovers += handovers.terminal.size
        lost = handovers.lost_ms / 1e3 * self._usage.terminal_bps / PACKET_BITS
        terminals = np.bincount(state.satellite[served], minlength=state.feeder.size)
        beams, beam_load = self._beams(state, served)
        feeder_load, gateways = self._gateways(state, terminals)
        measured = {
            "rtt_ms": state.rtt_ms[served],
            "gap_ms": handovers.gap_ms,
            "lost_packets": lost,
            "rtt_step_ms": np.abs(handovers.rtt_after_ms - handovers.rtt_before_ms),
            "satellite_terminals": terminals[terminals > 0],
            "satellite_beams": beams,
            "beam_load_percent": beam_load,
            "gateway_gbps": gateways["load_gbps"],
            "feeder_load_percent": feeder_load,
        }
        for name, values in measured.items():
            self._histograms[name].add(values)
        slot = {
            "served": served.size,
            "handovers": handovers.terminal.size,
            "satellites_in_use": beams.size,
            "beams": beam_load.size,
            "beams_overloaded": int((beam_load > 100).sum()),
            "feeder_links_overloaded": int((feeder_load > 100).sum()),
        }
        rows = {"slots": slot, "gateways": gateways, **self._rows_of_followed(state, lost)}
        for name, columns in rows.items():
            after_s = (state.begin - self._study.start) / SECOND
            self._tables.setdefault(name, []).append({"after_s": after_s, **columns})

    def _beams(self, state: SlotState, served: IntArray) -> tuple[IntArray, FloatArray]:
        """Return the number of beams of each satellite in use, and each beam's load in percent.

        A satellite has one beam for each ground cell in which it serves a terminal. A terminal
        under rain fade needs a larger share of its beam for the same rate.
        """
        x, y, z = state.where.up.T.take(served, axis=1)
        cells_per_rad = EARTH_MEAN_RADIUS_KM / CELL_KM
        row = np.floor(np.arcsin(z) * cells_per_rad)
        column = np.floor(np.arctan2(y, x) * cells_per_rad * np.cos((row + 0.5) / cells_per_rad))
        cell = ((row + 2048) * 4096 + column + 2048).astype(np.int64)
        keys, beam = np.unique(state.satellite[served] << 24 | cell, return_inverse=True)
        needed_bps = np.bincount(beam, self._usage.terminal_bps / state.rate_share[served])
        return np.unique(keys >> 24, return_counts=True)[1], 100 * needed_bps / self._usage.beam_bps

    def _gateways(self, state: SlotState, terminals: IntArray) -> tuple[FloatArray, Columns]:
        """Return the load in percent of each used feeder link, and table rows of used gateways."""
        network = state.network
        in_use = terminals > 0
        rate_bps = self._usage.terminal_bps
        by_arc = np.bincount(state.feeder[in_use], terminals[in_use], network.tail.size)
        by_site = np.bincount(network.tail, by_arc).astype(np.int64)
        arcs = np.flatnonzero(by_arc)
        sites = np.flatnonzero(by_site)
        rows = {
            "gateway": self._sites[sites],
            "terminals": by_site[sites],
            "load_gbps": by_site[sites] * rate_bps / 1e9,
        }
        return 100 * by_arc[arcs] * rate_bps / network.capacity_bps[arcs], rows

    def _rows_of_followed(self, state: SlotState, lost: FloatArray) -> dict[str, Columns]:
        rows = slice(self._followed.size)
        handovers = state.handovers
        own = slice(int(np.searchsorted(handovers.terminal, self._followed.size)))
        x, y, z = state.where.up[rows].T
        terminals = {
            "terminal": self._followed,
            "latitude_deg": np.degrees(np.arcsin(z)),
            "longitude_deg": np.degrees(np.arctan2(y, x)),
            "satellite": self._sites[state.satellite[rows]],
            "gateway": self._sites[state.gateway[rows]],
            "elevation_deg": state.elevation_deg[rows].copy(),  # a view would pin the whole array
            "rtt_ms": state.rtt_ms[rows].copy(),
            "rate_share": state.rate_share[rows].copy(),
        }
        changes = {
            "terminal": self._followed[handovers.terminal[own]],
            "from": self._sites[handovers.before[own]],
            "to": self._sites[state.satellite[handovers.terminal[own]]],
            "gap_ms": handovers.gap_ms[own].copy(),
            "lost_packets": lost[own].copy(),
            "rtt_before_ms": handovers.rtt_before_ms[own].copy(),
            "rtt_after_ms": handovers.rtt_after_ms[own].copy(),
        }
        return {"terminals": terminals, "handovers": changes}

    def rtt_percentiles(self) -> dict[str, float]:
        """Return those percentiles of the RTT for which an access profile can record a range."""
        values = self._histograms["rtt_ms"].quantiles([int(name[1:]) / 100 for name in RANGED])
        return dict(zip(RANGED, values.tolist(), strict=True))

    def findings(self) -> Findings:
        terminal_ns = self._fleet.size * (self._study.end - self._study.start)
        tables = {name: joined(parts) for name, parts in self._tables.items()}
        summary = {
            "terminals": self._fleet.size,
            "gateways": len(self._study.sky.stations),
            "slots": len(self._tables["slots"]),
            "served_share": self._served_ns / terminal_ns,
            "handovers": self._handovers,
            "handovers_per_terminal_hour": self._handovers * HOUR / terminal_ns,
            "measures": {name: each.summary() for name, each in self._histograms.items()},
        }
        return Findings(summary, tables, self._figures(tables["terminals"]))

    def _figures(self, followed: Columns) -> dict[str, PaperFigure]:
        def distributions(columns: dict[str, str], label: str) -> PaperFigure:
            shares = np.linspace(0, 1, 10_000)
            runs = {
                key: [self._histograms[name].quantiles(shares)] for key, name in columns.items()
            }
            return PaperFigure(lambda axes: draw_distributions(axes, runs, label, bands=False))

        times = {"Round trip": "rtt_ms", "Round-trip step": "rtt_step_ms", "Gap": "gap_ms"}
        loads = {"Beams": "beam_load_percent", "Links of gateways": "feeder_load_percent"}
        figures = {
            "delays": distributions(times, "Time (ms)"),
            "load": distributions(loads, "Load (%)"),
        }
        every = self._followed.size
        series = {
            track.name: (followed["after_s"][n::every], followed["rtt_ms"][n::every])
            for n, track in enumerate(self._fleet.tracks[: min(every, 4)])
        }
        if series:
            figures["tracks"] = PaperFigure(
                lambda axes: draw_series(axes, series, "Round trip (ms)", drawstyle="steps-post")
            )
        return figures
