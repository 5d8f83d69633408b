"""Reproduction of Kassing et al., "Exploring the 'Internet from space' with Hypatia", IMC 2020.

The figures that do not need a TCP simulation are reproduced. Parameters, city pairs, time steps and
definitions follow the scripts under `paper/`, `satgenpy/satgen/post_analysis/` and `satviz/` in
Hypatia's repository.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from itertools import combinations, product
from typing import Any, NamedTuple

import numpy as np

from meshd.host.offline import OfflineSource
from meshd.orbits.contacts.trajectory import FloatArray
from meshd.orbits.kernels.graph import snapshot_at
from meshd.orbits.kernels.shortest_path import bucket_search
from meshd.orbits.sky import GroundStation, great_circle_km
from meshd.orbits.sky.stations import zenith
from meshd.queries.timeline import samples_of, timeline_of
from meshd.routing.shortest_path import SnapshotTree, snapshot_tree
from protocols.types import MILLISECOND, SECOND, SPEED_OF_LIGHT_KM_S, Instant
from sim.report.paper_figures import (
    COLOURS,
    GREY,
    Axes,
    PaperFigure,
    add_legend,
    draw_distributions,
    draw_land,
    draw_links,
    draw_series,
)
from sim.report.study_folder import Columns, Findings, joined
from sim.research.all_pairs import PairHistory, pair_paths
from sim.research.study import Advance, Study, ignore_progress, open_study, part_of

PAPER = (
    "Simon Kassing, Debopam Bhattacherjee, André Baptista Águas, Jens Eirik Saethre and Ankit "
    'Singla: Exploring the "Internet from space" with Hypatia. IMC 2020.'
)
"""Citation of Hypatia's paper, written to the study's `CITATION.md`."""

LEFT_OUT = {
    "1": "a drawing",
    "2": "the speed of Hypatia's own packet simulator, with UDP and TCP",
    "3, two of three curves": "round trips of ns-3's pings and TCP; the computed one is drawn",
    "4, 5": "windows and rates of TCP",
    "10, 14, 15": "links under the load of TCP flows",
    "18a, 18b, 19": "TCP over lasers and over ground relays",
}
"""The figures of Hypatia's paper that are not reproduced, each with what it shows."""

TELESAT = "Telesat T1"
"""Name that Hypatia's paper gives to Telesat's shell at 1,015 km."""

KUIPER = "Kuiper K1"
"""Name that Hypatia's paper gives to Kuiper's shell at 630 km."""

STARLINK = "Starlink S1"
"""Name that Hypatia's paper gives to Starlink's shell at 550 km."""

SHELLS = {TELESAT: "telesat_1015", KUIPER: "kuiper_630", STARLINK: "starlink_550"}
"""Constellation preset for each of the three shells that Hypatia's paper studies."""

PAIRS = {
    "3a": ("Rio de Janeiro", "Saint Petersburg"),
    "3b": ("Manila", "Dalian"),
    "3c": ("Istanbul", "Nairobi"),
}
"""City pair whose RTT is plotted in each panel of figure 3 of Hypatia's paper."""

MOMENTS_MS = {"12b": 160_000, "13a": 46_800, "13b": 139_900, "17a": 159_400, "17b": 158_300}
"""Time after the start that each snapshot figure shows. Figures not listed show the start.

The time for 12b is not from the paper. It is chosen so that no satellite is in range.
"""
STEP_MS = 100
"""Time step at which paths are recomputed, as in Hypatia's paper."""

STEPS_OF_FIGURE_9_MS = (50, 100, 1_000)
"""Time steps that figure 9 of Hypatia's paper compares, from finest to coarsest."""

GEODESIC_MIN_KM = 500
"""Minimum great-circle distance for a city pair to be included in figure 6."""

DISTRIBUTIONS = {
    "6": ("max_rtt_to_geodesic", "Max. RTT / geodesic RTT"),
    "7a": ("max_rtt_ms", "Max. RTT (ms)"),
    "7b": ("rtt_range_ms", "Max. RTT − min. RTT (ms)"),
    "7c": ("max_to_min_rtt", "Max. RTT / min. RTT"),
    "8a": ("path_changes", "Path changes"),
    "8b": ("hop_range", "Max. hops − min. hops"),
    "8c": ("max_to_min_hops", "Max. hops / min. hops"),
}
"""Column of the pair table and axis label for each CDF figure, keyed by figure number."""


PUBLISHED_RTT_MS = {
    "Rio de Janeiro to Saint Petersburg": (
        (96, 111),
        "section 4.1 of the paper, second hand; compare the path change at 33 s",
    ),
    "Manila to Dalian": ((25.23, 48.17), "the expected output of Hypatia's integration test"),
    "Istanbul to Nairobi": ((47, 70), "section 4.1 of the paper, second hand"),
    "Paris to Luanda": ((85, 117), "figure 13, as in the README of Hypatia's repository"),
}
"""The published RTTs of single pairs, each with its source.

Hypatia's repository is github.com/snkas/hypatia. "Second hand" values were read in another
project's quotation of the paper, not in the paper itself.
"""

PUBLISHED_BELOW_TWICE = 0.8
"""The paper's lower bound on the share of pairs whose maximum RTT is below twice the geodesic's."""


def reproduce(
    rule: str = "hypatia", duration: str = "200s", advance: Advance = ignore_progress
) -> Findings:
    """Compute the figures and tables of Hypatia's paper that do not need TCP.

    Args:
        rule: "hypatia" to form ground links as Hypatia's code does, or "honest" to enforce the
            minimum elevations that the paper states.
        duration: The simulated time span.
    """
    studies = {
        name: open_study(OfflineSource(f"{rule}:{shell}"), duration=duration)
        for name, shell in SHELLS.items()
    }
    histories = {}
    for number, (name, study) in enumerate(studies.items()):
        steps_ms = STEPS_OF_FIGURE_9_MS if name == KUIPER else (STEP_MS,)
        histories[name] = _histories(study, steps_ms, part_of(advance, number, len(studies)))
    findings = _all_pairs(studies, {name: each[STEP_MS] for name, each in histories.items()})
    findings |= _steps(histories[KUIPER]) | _single_pairs(studies) | _relays(studies[KUIPER])
    maps = {f"11{x}": _shell_map(study) for x, study in zip("abc", studies.values(), strict=True)}
    figures = {**findings.figures, **maps}
    order = sorted(figures, key=lambda name: (int(name.rstrip("abc")), name))
    summary = {**findings.summary, "figures": order, "left_out": LEFT_OUT}
    summary["published"] = {
        "rtt": {pair: {"ms": ms, "source": why} for pair, (ms, why) in PUBLISHED_RTT_MS.items()},
        "below_twice_geodesic_min": PUBLISHED_BELOW_TWICE,
    }
    named = {f"figure-{name}": figures[name] for name in order}
    return Findings(summary, findings.tables, named, credits=[PAPER])


# --- figures 6 to 9: all pairs --------------------------------------------------------------------


def _histories(study: Study, steps_ms: tuple[int, ...], advance: Advance) -> dict[int, PairHistory]:
    histories = {step: PairHistory(pair_paths(study.graph, study.start)) for step in steps_ms}
    length_ms = (study.end - study.start) // MILLISECOND
    for after_ms in range(min(steps_ms), length_ms, min(steps_ms)):
        paths = pair_paths(study.graph, study.start + after_ms * MILLISECOND)
        for step, history in histories.items():
            if after_ms % step == 0:
                history.add(paths)
        advance(after_ms / length_ms)
    return histories


def _pair_table(study: Study, history: PairHistory) -> Columns:
    pairs = list(combinations(study.sky.stations, 2))
    geodesic_km = np.array([great_circle_km(*pair) for pair in pairs])
    light_ms = (
        np.where(geodesic_km >= GEODESIC_MIN_KM, 2e3 * geodesic_km, np.nan) / SPEED_OF_LIGHT_KM_S
    )
    return {
        "source": [a.name for a, _ in pairs],
        "target": [b.name for _, b in pairs],
        "max_rtt_to_geodesic": history.most_ms / light_ms,
        "max_rtt_ms": history.most_ms,
        "rtt_range_ms": history.most_ms - history.least_ms,
        "max_to_min_rtt": history.most_ms / history.least_ms,
        "path_changes": history.changes,
        "hop_range": history.most_hops - history.least_hops,
        "max_to_min_hops": history.most_hops / history.least_hops,
    }


def _all_pairs(studies: Mapping[str, Study], histories: Mapping[str, PairHistory]) -> Findings:
    tables = {name: _pair_table(study, histories[name]) for name, study in studies.items()}

    def figure(column: str, label: str) -> PaperFigure:
        runs = {name: [table[column]] for name, table in tables.items()}
        return PaperFigure(lambda axes: draw_distributions(axes, runs, label, bands=False))

    medians = {
        name: {column: float(np.nanmedian(table[column])) for column, _ in DISTRIBUTIONS.values()}
        for name, table in tables.items()
    }
    rows = joined({"constellation": name, **table} for name, table in tables.items())
    figures = {number: figure(*shown) for number, shown in DISTRIBUTIONS.items()}
    ratios = {name: np.asarray(table["max_rtt_to_geodesic"]) for name, table in tables.items()}
    below = {name: float(np.mean(each[~np.isnan(each)] < 2)) for name, each in ratios.items()}
    return Findings({"medians": medians, "below_twice_geodesic": below}, {"pairs": rows}, figures)


def _steps(histories: Mapping[int, PairHistory]) -> Findings:
    """Build figure 9: path changes per time step, and the changes that coarser steps miss."""
    finest, *coarser = STEPS_OF_FIGURE_9_MS
    changes = {step: np.array(each.changes_by_step, float) for step, each in histories.items()}
    missed = {step: histories[finest].changes - histories[step].changes for step in coarser}

    def paint_changes(axes: Axes) -> None:
        runs = {f"{step} ms": [values] for step, values in changes.items()}
        draw_distributions(axes, runs, "Path changes in a time step", bands=False, whole=True)
        axes.set(xscale="log", xlim=(1, max(values.max(initial=2) for values in changes.values())))
        axes.xaxis.set(major_formatter="{x:g}", minor_formatter="")

    def paint_missed(axes: Axes) -> None:
        for count, hatch in enumerate(("", "///", "xxx")):
            shares = [np.mean(values == count) for values in missed.values()]
            style = {"color": COLOURS[count], "hatch": hatch, "label": f"{count} missed"}
            bars = axes.bar(np.arange(len(missed)) + (count - 1) / 4, shares, 0.25, **style)
            axes.bar_label(bars, fmt="%.3f", fontsize=7)
        axes.set_xticks(range(len(missed)), [f"{step} ms" for step in missed])
        axes.set(xlabel="Time step", ylabel="Fraction of pairs", ylim=(0, 1.1))
        add_legend(axes)

    table = joined({"step_ms": step, "path_changes": values} for step, values in changes.items())
    summary = {
        "pairs_with_missed_changes": {f"{s}ms": float(np.mean(m > 0)) for s, m in missed.items()}
    }
    figures = {"9a": PaperFigure(paint_changes), "9b": PaperFigure(paint_missed)}
    return Findings(summary, {"steps": table}, figures)


# --- figures 3, 12, 13 and 16 to 18: single pairs -------------------------------------------------


class _Curve(NamedTuple):
    after_s: FloatArray
    rtt_ms: FloatArray


def _curve(study: Study, source: str, target: str) -> _Curve:
    ends = study.site_of(source), study.site_of(target)
    timeline = timeline_of(study.plan, ends, (study.start, study.end))
    samples = samples_of(timeline, STEP_MS * MILLISECOND)
    return _Curve((samples.instants - study.start) / SECOND, samples.rtt_ns / MILLISECOND)


def _over_time(curves: Mapping[str, _Curve]) -> PaperFigure:
    return PaperFigure(lambda axes: draw_series(axes, curves, "Computed RTT (ms)"))


def _curve_findings(curves: Mapping[str, _Curve], name: str, figures: Any) -> Findings:
    ranges = {
        pair: [float(extreme.reduce(curve.rtt_ms)) for extreme in (np.fmin, np.fmax)]
        for pair, curve in curves.items()
    }
    table = joined({"pair": pair, **curve._asdict()} for pair, curve in curves.items())
    return Findings({name: ranges}, {name: table}, figures)


def _single_pairs(studies: Mapping[str, Study]) -> Findings:
    kuiper = studies[KUIPER]
    starlink = studies[STARLINK]
    curves = {" to ".join(pair): _curve(kuiper, *pair) for pair in PAIRS.values()}
    figures = {
        number: _over_time({pair: curves[pair]}) for number, pair in zip(PAIRS, curves, strict=True)
    }
    curves["Paris to Luanda"] = _curve(starlink, "Paris", "Luanda")
    for number in ("13a", "13b"):
        tree = snapshot_tree(starlink.graph, starlink.site_of("Paris"), _moment(starlink, number))
        figures[number] = _path_map(starlink, tree, "Paris", "Luanda")
    for number in ("12a", "12b"):
        figures[number] = _sky_view(kuiper, "Saint Petersburg", _moment(kuiper, number))
    return _curve_findings(curves, "rtt", figures)


def _moment(study: Study, figure: str) -> Instant:
    return min(study.start + MOMENTS_MS.get(figure, 0) * MILLISECOND, study.end - 1)


@dataclass(frozen=True, slots=True)
class _BentPipe:
    """Router for bent-pipe paths, which alternate between satellites and ground relays.

    Inter-satellite links are not used. Only ground stations whose site index is at least
    `first_relay` forward traffic.
    """

    study: Study
    first_relay: int

    def tree(self, source: int, at: Instant) -> SnapshotTree:
        """Return the tree of shortest bent-pipe paths from `source` at time `at`."""
        snapshot = snapshot_at(self.study.graph, at)
        ground = snapshot.ground
        peer = snapshot.peer
        tail = np.repeat(np.arange(ground.size, dtype=np.int32), np.diff(snapshot.first))
        looped = np.where(ground[tail] | ground[peer], peer, tail)
        ends = ground & (np.arange(ground.size) < self.first_relay)
        labels = bucket_search(snapshot._replace(peer=looped, ground=ends), source)
        return SnapshotTree(source, at, labels)


def _relay_grid(a: GroundStation, b: GroundStation) -> list[GroundStation]:
    """Return a grid of ground relays that covers the area between two cities.

    The grid has four steps of latitude and eight of longitude from one city to the other, and
    extends one more step on each side. The points of the two cities are omitted.
    """
    north = (b.latitude_deg - a.latitude_deg) / 4
    east = (b.longitude_deg - a.longitude_deg) / 8
    return [
        GroundStation(
            f"relay {i + 1} {j + 1}", a.latitude_deg + i * north, a.longitude_deg + j * east
        )
        for i, j in product(range(-1, 6), range(-1, 10))
        if (i, j) not in ((0, 0), (4, 8))
    ]


def _relays(kuiper: Study) -> Findings:
    """Build figures 16 to 18, which compare laser and bent-pipe paths from Paris to Moscow."""
    paris = kuiper.site_of("Paris")
    moscow = kuiper.site_of("Moscow")
    cities = (kuiper.sky.stations[site - kuiper.sky.n_satellites] for site in (paris, moscow))
    pipe = _BentPipe(kuiper.with_stations(_relay_grid(*cities)), kuiper.sky.n_sites)
    lasers = _curve(kuiper, "Paris", "Moscow")
    instants = range(kuiper.start, kuiper.end, STEP_MS * MILLISECOND)
    one_way_ns = np.array([pipe.tree(paris, at).one_way_ns(moscow) or np.nan for at in instants])
    curves = {
        "Lasers": lasers,
        "Ground relays": _Curve(lasers.after_s, 2 * one_way_ns / MILLISECOND),
    }
    figures = {"18c": _over_time(curves)}
    trees: dict[str, Callable[[Instant], SnapshotTree]] = {
        "a": lambda at: snapshot_tree(pipe.study.graph, paris, at),
        "b": lambda at: pipe.tree(paris, at),
    }
    for number in ("16a", "16b", "17a", "17b"):
        tree = trees[number[-1]](_moment(kuiper, number))
        figures[number] = _path_map(pipe.study, tree, "Paris", "Moscow")
    return _curve_findings(curves, "paris_moscow", figures)


# --- maps, drawn flat although the paper uses a globe ---------------------------------------------


def _draw_shell(axes: Axes, study: Study, at: Instant, colour: str) -> FloatArray:
    """Draw land, satellites and laser links on a map, and return the map coordinates of
    all sites.
    """
    points = study.map_points(at)
    plan = study.plan
    rows = plan.open_rows(at)
    rows = rows[plan.b[rows] < study.sky.n_satellites]
    draw_land(axes)
    draw_links(axes, points[plan.a[rows]], points[plan.b[rows]], color=colour, lw=0.2)
    axes.scatter(*points[: study.sky.n_satellites].T, s=1.0, color="#333333", lw=0, zorder=2)
    return points


def _shell_map(study: Study) -> PaperFigure:
    def paint(axes: Axes) -> None:
        _draw_shell(axes, study, study.start, COLOURS[5])
        axes.set_title(study.sky.names[0].rpartition(" ")[0])

    return PaperFigure(paint, height_in=1.9)


def _path_map(study: Study, tree: SnapshotTree, *cities: str) -> PaperFigure:
    target = study.site_of(cities[-1])
    path = np.array(tree.path(target), np.int64)
    one_way_ns = tree.one_way_ns(target)
    rtt = f"RTT {2 * one_way_ns / MILLISECOND:.1f} ms" if one_way_ns else "no path"

    def paint(axes: Axes) -> None:
        is_relayed = (path[1:-1] >= study.sky.n_satellites).any()
        points = _draw_shell(axes, study, tree.at, "none" if is_relayed else "#c4c4c4")
        axes.plot(*points[path].T, color=COLOURS[1], marker="o", ms=2.5)
        for site in path[path >= study.sky.n_satellites]:
            axes.plot(*points[site], color=COLOURS[0], marker="^", ms=5)
        shown = points[[tree.source, target, *path]]
        centre = (shown.max(0) + shown.min(0)) / 2
        half = np.ptp(shown, axis=0) / 2 + 6
        half = np.maximum(half, half[::-1] * (1.5, 1 / 1.5))
        axes.set(xlim=centre[0] + half[0] * np.array([-1, 1]))
        axes.set(ylim=centre[1] + half[1] * np.array([-1, 1]))
        axes.set_title(f"{' to '.join(cities)}, {(tree.at - study.start) / SECOND:g} s: {rtt}")

    return PaperFigure(paint, height_in=2.4)


def _sky_view(study: Study, city: str, at: Instant) -> PaperFigure:
    """Plot the azimuth and elevation of the satellites as seen from a city at time `at`."""
    site = study.site_of(city)
    satellites = study.sky.n_satellites
    positions = study.fixed_positions_km(at)
    up = zenith([study.sky.stations[site - satellites]])[0]
    east = np.cross((0, 0, 1), up) / np.hypot(*up[:2])
    lines = positions[:satellites] - positions[site]
    azimuth = np.degrees(np.arctan2(lines @ east, lines @ np.cross(up, east))) % 360
    elevation = np.degrees(np.arcsin(lines @ up / np.linalg.norm(lines, axis=1)))
    linked = np.array([study.plan.open_contact(site, n, at) is not None for n in range(satellites)])

    def paint(axes: Axes) -> None:
        axes.scatter(azimuth[~linked], elevation[~linked], s=6, color=GREY, label="Out of reach")
        axes.scatter(azimuth[linked], elevation[linked], s=18, color=COLOURS[1], label="In reach")
        axes.set(xlim=(0, 360), ylim=(0, 45), xticks=range(0, 361, 90), ylabel="Elevation (°)")
        axes.set_xlabel(f"Azimuth (°) from {city}, {(at - study.start) / SECOND:.0f} s")
        add_legend(axes)

    return PaperFigure(paint)
