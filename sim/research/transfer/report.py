"""Describes a planned transfer in words, as a table of its legs and as a figure."""

from collections.abc import Sequence
from typing import Any

import numpy as np

from meshd.base.units import format_rate
from meshd.cli.output import format_duration
from meshd.orbits.contacts.trajectory import FloatArray
from protocols.types import SECOND, Instant
from sim.report.paper_figures import PaperFigure, draw_series
from sim.report.study_folder import Findings
from sim.research.transfer.capacity import Bottleneck, EndCapacity
from sim.research.transfer.links import TransferLinks
from sim.research.transfer.schedule import Leg

NETWORK_LIMIT_SHARE = 0.9
"""Share of the ends' capacity below which the network between them counts as the limit."""

CONTACT_LIMIT_SHARE = 0.5
"""Share of the time with a link below which an end's contacts count as the limit."""

CURVE_POINTS = 400
"""Number of instants at which the figure shows a transfer's progress."""


def format_size(size_bytes: float) -> str:
    """Format an amount of data in decimal units, such as "1.5 PB"."""
    for unit in ("B", "kB", "MB", "GB", "TB", "PB"):
        if size_bytes < 999.95:
            return f"{size_bytes:.4g} {unit}"
        size_bytes /= 1000
    return f"{size_bytes:.4g} EB"


def format_span(seconds: float) -> str:
    """Format a duration of anything from microseconds to years."""
    days = seconds / 86_400
    if days >= 2:
        return f"{days / 365.25:,.1f} years" if days > 730 else f"{days:.1f} days"
    return format_duration(seconds) if seconds >= 1 else f"{seconds * 1e3:.3g} ms"


def describe_limit(
    bottleneck: Bottleneck, names: Sequence[str], paths: int, share_of_bound: float
) -> dict[str, Any]:
    """Return what limits a transfer: its `kind`, the `site` concerned and a `text` for people."""
    if share_of_bound < NETWORK_LIMIT_SHARE:
        text = (
            f"the paths between the ends, which carry {share_of_bound:.0%} of what the links of "
            "the ends could"
        )
        return {"kind": "network", "site": None, "text": text}
    name = names[bottleneck.end]
    if bottleneck.contact_share < CONTACT_LIMIT_SHARE:
        kind = "contacts"
    else:
        kind = "paths" if bottleneck.links > paths else "links"
    subject = "the number of paths at" if kind == "paths" else f"the {kind} of"
    used = f"of which up to {paths} carry" if bottleneck.links > paths else "which carry"
    text = (
        f"{subject} {name}: in contact {bottleneck.contact_share:.1%} of the time, with "
        f"{bottleneck.links:.1f} links on average, {used} {format_rate(bottleneck.rate_bps, 4)}"
    )
    return {"kind": kind, "site": name, "text": text}


def peak_paths(legs: Sequence[Leg], ends: tuple[int, int]) -> int:
    """Return the most legs that leave the source at once, or that reach the target at once."""
    peak = 0
    for place, end in zip((0, -1), ends, strict=True):
        own = [leg for leg in legs if leg.sites[place] == end]
        steps = sorted([(leg.begin, 1) for leg in own] + [(leg.finish, -1) for leg in own])
        peak = max(peak, int(np.cumsum([step for _, step in steps]).max(initial=0)))
    return peak


def schedule_findings(legs: Sequence[Leg], links: TransferLinks, capacity: EndCapacity) -> Findings:
    """Return the figures, the table `legs` and the figure `progress` of a schedule."""
    start = capacity.start
    begins_s = np.array([leg.begin - start for leg in legs]) / SECOND
    finishes_s = np.array([leg.finish - start for leg in legs]) / SECOND
    edges_s = np.unique([0.0, *begins_s, *finishes_s])
    sent = _bytes_by(edges_s, [leg for leg in legs if leg.sites[0] == links.source], start)
    arrived = _bytes_by(edges_s, [leg for leg in legs if leg.sites[-1] == links.target], start)
    is_stored = any(leg.sites[-1] != links.target for leg in legs)
    summary = {
        "legs": len(legs),
        "paths_used": peak_paths(legs, (links.source, links.target)),
        "stored_max_bytes": round(float((sent - arrived).max())) if is_stored else 0,
    }
    table = {
        "begin_s": begins_s,
        "finish_s": finishes_s,
        "rate_gbps": [leg.rate_bps / 1e9 for leg in legs],
        "bytes": [round(leg.bits / 8) for leg in legs],
        "from": [links.names[leg.sites[0]] for leg in legs],
        "to": [links.names[leg.sites[-1]] for leg in legs],
        "path": [" > ".join(links.names[site] for site in leg.sites) for leg in legs],
    }
    seconds = np.linspace(0, edges_s[-1], CURVE_POINTS)
    series = {
        "sent": (seconds, np.interp(seconds, edges_s, sent) / 1e12),
        "arrived": (seconds, np.interp(seconds, edges_s, arrived) / 1e12),
        "bound on arrivals": (seconds, capacity.bits_by(seconds) / 8e12),
    }
    figure = PaperFigure(lambda axes: draw_series(axes, series, "Data (TB)"))
    return Findings(summary, {"legs": table}, {"progress": figure})


def _bytes_by(edges_s: FloatArray, legs: Sequence[Leg], start: Instant) -> FloatArray:
    """Return what some legs have carried by each of `edges_s`, which include all their edges."""
    steps_bps = np.zeros(edges_s.size)
    for leg in legs:
        period_s = np.array([leg.begin - start, leg.finish - start]) / SECOND
        steps_bps[np.searchsorted(edges_s, period_s)] += (leg.rate_bps, -leg.rate_bps)
    return np.append(0.0, np.cumsum(np.cumsum(steps_bps)[:-1] * np.diff(edges_s)) / 8)
