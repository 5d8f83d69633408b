"""Flow-level traffic study: the rate that each pair gets and the links that are saturated.

`share_at` computes the flows at one instant. `study_traffic` repeats that over a time span and
builds the tables and figures of `meshsim traffic`.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Literal, TypeAlias

import numpy as np

from meshd.host.adapters.terminal import print_warning
from meshd.orbits.contacts.plan_builder import laser_counts
from meshd.orbits.contacts.trajectory import FloatArray, IntArray
from meshd.routing.own_rule import rule_of
from protocols.errors import InputError
from protocols.types import MILLISECOND, SECOND, Instant
from sim.report.paper_figures import (
    PAGE_IN,
    Axes,
    PaperFigure,
    draw_distributions,
    draw_land,
    draw_links,
    draw_series,
)
from sim.report.study_folder import Columns, Findings, joined
from sim.research.demand import Demand
from sim.research.flows import FULL, max_min_fair, optimum_by_pair, optimum_over_links
from sim.research.network import (
    PATHS_MAX,
    Network,
    PathSet,
    candidate_paths,
    network_at,
    paths_by_rule,
)
from sim.research.rain import Rain
from sim.research.study import Advance, Study, ignore_progress

INSTANTS_MAX = 1_500
"""Maximum number of instants at which one traffic study computes flows."""

PAIR_ROWS_MAX = 5_000_000
"""Maximum number of rows in `pairs.csv`, which has one per source-target pair and instant."""

PATH_ROWS_MAX = 1_000_000
"""Maximum number of rows in `pairs.csv` for which the sites of every path are written."""

Optimum: TypeAlias = Literal["paths", "links", "none"]
"""The paths over which total throughput is maximised.

"paths" uses each pair's candidate paths, "links" allows any path, and "none" skips the
optimisation.
"""

GBPS = 1e9
"""Bits per second in one Gb/s."""


@dataclass(frozen=True, slots=True)
class TrafficModel:
    """Parameters of a traffic study: the demand, and how it is routed and optimised."""

    demand: Callable[[Instant], Demand]
    """Function that returns the traffic matrix for a given time."""
    paths: int = 1
    """Maximum number of link-disjoint paths for each source-target pair."""
    optimum: Optimum = "paths"
    rain: Rain | None = None


@dataclass(frozen=True, slots=True, eq=False)
class Shares:
    """The allocation of link capacity to source-target pairs at one instant.

    `sources` and `targets` hold the site indices of each pair in `demand`.
    """

    at: Instant
    network: Network
    demand: Demand
    sources: IntArray
    targets: IntArray
    paths: PathSet
    path_bps: FloatArray
    """Max-min fair rate of each path in `paths`."""
    optimum_bps: FloatArray
    """Rate of each pair when total throughput is maximised, or NaN if that was skipped."""

    @property
    def fair_bps(self) -> FloatArray:
        """Max-min fair rate of each pair, summed over its paths."""
        return np.bincount(self.paths.pair, self.path_bps, self.sources.size).astype(np.float64)

    @property
    def load_bps(self) -> FloatArray:
        """Traffic on each arc (directed link) under the max-min fair allocation."""
        return np.asarray(self.paths.arcs.T @ self.path_bps)


def share_at(study: Study, model: TrafficModel, at: Instant) -> Shares:
    """Route the demand at time `at` and compute its max-min fair and maximum-throughput rates.

    Raises:
        InputError: "bad-count" if `model.paths` is out of range, "bad-demand" if a pair's ends are
            the same site, "bad-options" if a routing rule is combined with several paths, and
            "study-too-large" if the linear program is too large.
        NotFound: "unknown-site" if the demand names a place that is not in the study.
    """
    if not 1 <= model.paths <= PATHS_MAX:
        raise InputError("bad-count", f"--paths must be 1 to {PATHS_MAX}, not {model.paths}")
    demand = model.demand(at)
    network = network_at(study, at, model.rain)
    sites = np.array([study.site_of(name) for name in demand.names], dtype=np.int64)
    sources = sites[demand.source]
    targets = sites[demand.target]
    if (same := np.flatnonzero(sources == targets)).size:
        a, b = (demand.names[end[same[0]]] for end in (demand.source, demand.target))
        raise InputError("bad-demand", f"{a} sends to {b}, but both names refer to the same site")
    if (rule := rule_of(study.plan)) is None:
        paths = candidate_paths(network, sources, targets, model.paths)
    elif model.paths == 1:
        paths = paths_by_rule(network, rule, sources, targets, at)
    else:
        raise InputError("bad-options", "a routing rule gives each pair one path: omit --paths")
    optimum = np.full(sources.size, np.nan)
    if model.optimum == "links":
        optimum = optimum_over_links(network, sources, targets, demand.rate_bps)
    elif model.optimum == "paths":
        mirror = None if rule else demand.mirror()
        optimum = optimum_by_pair(network, paths, demand.rate_bps, mirror)
    fair = max_min_fair(network, paths, demand.rate_bps)
    return Shares(at, network, demand, sources, targets, paths, fair, optimum)


def study_traffic(
    study: Study, model: TrafficModel, instants: range, advance: Advance = ignore_progress
) -> tuple[Findings, Shares]:
    """Compute the flows at each of `instants` and build the study's summary, tables and figures.

    Returns:
        The findings, and the flows at the first instant.

    Raises:
        InputError: "study-too-large" if pairs times instants exceeds `PAIR_ROWS_MAX`, and any error
            of `share_at`.
    """
    if (rows := model.demand(instants[0]).source.size * len(instants)) > PAIR_ROWS_MAX:
        message = f"pairs times instants is {rows:,}, above the limit of {PAIR_ROWS_MAX:,}"
        raise InputError("study-too-large", f"{message}: give fewer --pairs, or a longer --step")
    names = np.array(study.plan.names, dtype=object)
    if rows > PATH_ROWS_MAX:
        print_warning(f"pairs.csv has over {PATH_ROWS_MAX:,} rows, so its column path is left out")
    first = share_at(study, model, instants[0])
    pairs = []
    links = []
    totals = []
    for number, at in enumerate(instants, start=1):
        shares = first if at == first.at else share_at(study, model, at)
        when = {"after_s": (at - study.start) / SECOND}
        written = {"path": _path_texts(shares, names)} if rows <= PATH_ROWS_MAX else {}
        pairs.append({**when, **_pairs(shares, names), **written})
        links.append({**when, **_links(shares, names)})
        totals.append({**when, **_totals(shares), **_lasers(study, at)})
        advance(number / len(instants))
    tables = {"instants": joined(totals), "pairs": joined(pairs), "links": joined(links)}
    figures = {"shares": _shares_figure(tables["pairs"])}
    if len(instants) > 1:
        figures["throughput"] = _throughput_figure(tables["instants"])
    if study.has_orbits:
        figures["map"] = _map_figure(first, study.map_points(first.at))
    return Findings({"instants": totals, "fullest": _fullest(first, names)}, tables, figures), first


def _pairs(shares: Shares, names: Any) -> Columns:
    paths = shares.paths
    count = shares.sources.size
    rtt_ms = np.full(count, np.nan)
    np.fmin.at(rtt_ms, paths.pair, 2 * (paths.arcs @ shares.network.delay_ns) / MILLISECOND)
    hops = np.full(count, np.nan)
    served, shortest = np.unique(paths.pair, return_index=True)
    hops[served] = np.diff(paths.arcs.indptr)[shortest]
    return {
        "source": names[shares.sources],
        "target": names[shares.targets],
        "demand_mbps": shares.demand.rate_bps / 1e6,
        "fair_mbps": shares.fair_bps / 1e6,
        "optimum_mbps": shares.optimum_bps / 1e6,
        "paths": np.bincount(paths.pair, minlength=count),
        "rtt_ms": rtt_ms,
        "hops": hops,
    }


def _path_texts(shares: Shares, names: Any) -> Any:
    """Return each pair's paths as text: sites joined by " > ", and paths by " | "."""
    texts: list[list[str]] = [[] for _ in shares.sources]
    for pair, sites in zip(shares.paths.pair.tolist(), shares.paths.sites, strict=True):
        texts[pair].append(" > ".join(names[sites]))
    return np.array([" | ".join(own) for own in texts], dtype=object)


def _lasers(study: Study, at: Instant) -> dict[str, float]:
    """Return the numbers of requested and usable laser links, unless the plan was imported."""
    counts = laser_counts(study.plan, [at])
    return {"lasers_requested": counts.requested, "lasers_usable": counts.usable} if counts else {}


def _links(shares: Shares, names: Any) -> Columns:
    network = shares.network
    load = shares.load_bps
    used = np.flatnonzero(load)
    return {
        "from": names[network.tail[used]],
        "to": names[network.head[used]],
        "kind": np.array(["laser", "ground"], dtype=object)[network.is_ground_link[used] * 1],
        "capacity_gbps": network.capacity_bps[used] / GBPS,
        "load_gbps": load[used] / GBPS,
        "full": load[used] >= FULL * network.capacity_bps[used],
    }


def _totals(shares: Shares) -> dict[str, float]:
    network = shares.network
    wanted = shares.demand.rate_bps
    full = shares.load_bps >= FULL * network.capacity_bps
    return {
        "demand_gbps": float(wanted.sum()) / GBPS,
        "fair_gbps": float(shares.fair_bps.sum()) / GBPS,
        "optimum_gbps": float(shares.optimum_bps.sum()) / GBPS,
        "pairs": wanted.size,
        "pairs_satisfied": int((shares.fair_bps >= FULL * wanted).sum()),
        "pairs_without_path": wanted.size - np.unique(shares.paths.pair).size,
        "full_lasers": int((full & ~network.is_ground_link).sum()),
        "full_ground_links": int((full & network.is_ground_link).sum()),
    }


def _fullest(shares: Shares, names: Any, count: int = 5) -> list[dict[str, Any]]:
    """Return the `count` saturated links whose paths have the most unmet demand."""
    network = shares.network
    pair = shares.paths.pair
    unmet = (shares.demand.rate_bps - shares.fair_bps)[pair] / np.bincount(pair)[pair]
    behind = shares.paths.arcs.T @ unmet
    paths = shares.paths.arcs.sum(axis=0)
    full = np.flatnonzero(shares.load_bps >= FULL * network.capacity_bps)
    return [
        {
            "from": names[network.tail[arc]],
            "to": names[network.head[arc]],
            "capacity_gbps": float(network.capacity_bps[arc]) / GBPS,
            "paths": int(paths[arc]),
            "unmet_gbps": float(behind[arc]) / GBPS,
        }
        for arc in full[np.argsort(-behind[full].round(), kind="stable")][:count]
    ]


# --- figures --------------------------------------------------------------------------------------


def _shares_figure(pairs: Columns) -> PaperFigure:
    columns = {"Max-min fair": "fair_mbps", "Greatest sum": "optimum_mbps"}
    met = {name: [100 * pairs[column] / pairs["demand_mbps"]] for name, column in columns.items()}
    label = "Demand of a pair that is met (%)"
    return PaperFigure(lambda axes: draw_distributions(axes, met, label, bands=False))


def _throughput_figure(instants: Columns) -> PaperFigure:
    columns = {"Max-min fair": "fair_gbps", "Greatest sum": "optimum_gbps", "Demand": "demand_gbps"}
    series = {name: (instants["after_s"], instants[column]) for name, column in columns.items()}

    def paint(axes: Axes) -> None:
        draw_series(axes, series, "Throughput (Gb/s)")
        axes.set_ylim(bottom=0)

    return PaperFigure(paint)


def _map_figure(shares: Shares, points: FloatArray) -> PaperFigure:
    network = shares.network
    used = 100 * shares.load_bps / shares.network.capacity_bps
    arcs = np.argsort(used, kind="stable")[np.count_nonzero(used == 0) :]  # busiest drawn last

    def paint(axes: Axes) -> None:
        draw_land(axes)
        ends = points[network.tail[arcs]], points[network.head[arcs]]
        load = used[arcs]
        lines = draw_links(axes, *ends, array=load, linewidths=0.25 + load / 100, cmap="viridis_r")
        lines.set_clim(0, 100)
        axes.scatter(*points[np.union1d(shares.sources, shares.targets)].T, s=2, c="k", zorder=3)
        axes.figure.colorbar(lines, label="Load of a link (%)", shrink=0.8, pad=0.015)

    return PaperFigure(paint, PAGE_IN, 3.2)
