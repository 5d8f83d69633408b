"""Computes the dashboard's frames, routes and link explanations from a lattice.

A frame describes each shell by the few numbers of its formula, from which the page computes every
position itself. Only the sites about which there is more to say are listed.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterator
from itertools import pairwise

import numpy as np

from meshd.orbits.lattice import Avoid, Lattice, LatticePath, PathFinder
from meshd.orbits.lattice.explain import why_link_ended, why_no_path, why_not_linked
from meshd.orbits.lattice.lattice import light_times_ns
from meshd.orbits.sky.propagate import EARTH_RADIUS_KM
from meshd.orbits.sky.timescale import EARTH_ROTATION_RAD_S, gmst
from meshd.orbits.sky.walker import WALKER_EPOCH
from meshd.queries.scene.prediction import STRAIGHT_NS, frame_of_states
from meshd.queries.scene.schema import FRAME_NS, PairReasons, RouteSpan, SceneFrame, SceneShell
from protocols.types import MILLISECOND, MINUTE, SECOND, Instant

CONTACTS_NS = FRAME_NS + 2 * MINUTE
"""Time from the start of a lattice's frame for which it lists contacts."""

VELOCITY_STEP_NS = 10 * MILLISECOND
"""Time between the two positions from which a site's velocity is computed."""


def lattice_frame(
    lattice: Lattice, begin: Instant, known: Collection[int], focus: int | None
) -> SceneFrame:
    """Return the five-minute frame of a lattice that starts at `begin`.

    Args:
        known: The sites that have a daemon. They are listed with the contacts among them, together
            with all ground stations.
        focus: A site that is listed with all of its contacts and their peers, or None.
    """
    end = begin + CONTACTS_NS
    listed = {*known, *range(lattice.n_satellites, lattice.n_sites)}
    owners = {site for site in known if not lattice.is_station(site)}
    contacts = {
        (min(site, each.peer), max(site, each.peer), each.begin, each.finish)
        for site in sorted(owners if focus is None else {*owners, focus})
        for each in lattice.contacts_of(site, begin, end)
        if site == focus or each.peer in known
    }
    rows = np.array(sorted(contacts), np.int64).reshape(-1, 4)
    sites = np.union1d([*listed, *(() if focus is None else (focus,))], rows[:, :2]).astype(int)
    positions, later = (
        np.stack([lattice.positions(sites, at + step) for at in (begin, begin + FRAME_NS)])
        for step in (0, VELOCITY_STEP_NS)
    )
    frame = frame_of_states(
        (begin, end),
        tuple(map(lattice.name_of, sites.tolist())),
        int((sites < lattice.n_satellites).sum()),
        np.stack([positions, (later - positions) * (SECOND / VELOCITY_STEP_NS)]),
        np.column_stack([np.searchsorted(sites, rows[:, :2]), rows[:, 2:]]),
    )
    frame.shells = list(_shells(lattice, begin))
    return frame


def _shells(lattice: Lattice, at: Instant) -> Iterator[SceneShell]:
    """Yield the formula of each shell in the Earth-fixed frame, counting time from `at`."""
    seconds = (at - WALKER_EPOCH) / SECOND
    for number, shell in enumerate(lattice.shells):
        row = lattice.tables.shells[number]
        yield SceneShell(
            prefix=lattice.name_of(int(row["first"])).removesuffix("1-1"),
            planes=shell.planes,
            slots=shell.slots,
            relay=shell.relay,
            access=number in lattice.access_shells,
            radius=float(row["radius"]) / EARTH_RADIUS_KM,
            inclination=math.radians(shell.inclination_deg),
            node=float(row["node"] + row["node_rate"] * seconds - gmst(at)) % math.tau,
            node_step=float(row["arc"]) / shell.planes,
            node_rate=float(row["node_rate"]) - EARTH_ROTATION_RAD_S,
            phase=float(row["phase"] + row["phase_rate"] * seconds) % math.tau,
            phase_step=float(row["lead"]),
            phase_rate=float(row["phase_rate"]),
        )


def next_span(
    finder: PathFinder,
    ends: tuple[int, int],
    window: tuple[Instant, Instant],
    failed: Avoid,
    before: RouteSpan | None,
) -> tuple[RouteSpan, Instant]:
    """Return the best path at the start of a window as a span, and the instant at which it ends.

    A span ends when its path breaks, or else after `STRAIGHT_NS`. A path that has become shorter is
    therefore noticed up to that much later, which saves nine in ten searches.

    Args:
        failed: The satellites and links that are known to be down.
        before: The preceding span, from which a change of path is explained.
    """
    lattice = finder.lattice
    at = window[0]
    end = min(window[1], at - at % STRAIGHT_NS + STRAIGHT_NS)
    path = best = finder.find(*ends, at, lookahead_ns=end - at)
    if _touches(best, failed):
        path = finder.find(*ends, at, failed, lookahead_ns=end - at)
    finish = path.until if path.sites and path.until > at else end
    names = list(map(lattice.name_of, path.sites))
    span = RouteSpan(at / SECOND, finish / SECOND, names, None, None, "")
    if path is not best:
        span.instead_of = list(map(lattice.name_of, best.sites))
        span.longer_ms = 2 * (path.delay_ns - best.delay_ns) / MILLISECOND if names else None
    if names:
        span.rtt_ms, span.rtt_end_ms = (_rtt_ms(lattice, path, each) for each in (at, finish))
        span.why = "" if before is None else _why_changed(lattice, before, names, at)
    elif best.sites:
        span.why = "every path leads over a satellite or link that has failed"
    else:
        span.why = why_no_path(lattice, *ends, at)
    return span, finish


def _touches(path: LatticePath, failed: Avoid) -> bool:
    """Return whether a path leads over a satellite or link that has failed."""
    links = {frozenset(link) for link in failed.links}
    return any(site in failed.sites for site in path.sites[1:-1]) or any(
        frozenset(link) in links for link in pairwise(path.sites)
    )


def _rtt_ms(lattice: Lattice, path: LatticePath, at: Instant) -> float:
    light_ns = int(light_times_ns(lattice.hop_lengths_km(path.sites, at)).sum())
    return round(2 * light_ns / MILLISECOND, 3)


def _why_changed(lattice: Lattice, before: RouteSpan, names: list[str], at: Instant) -> str:
    """Return why a path replaced that of the preceding span, in the words of a route timeline."""
    if before.path == names:
        return before.why
    for a, b in pairwise(before.path):
        link = lattice.index_of(a), lattice.index_of(b)
        if lattice.path_until(link, at, at + 1) == at:
            return f"{a} - {b} ended: {why_link_ended(lattice, *link, at)}"
    return "became shorter"


def lattice_pair_reasons(
    finder: PathFinder, ends: tuple[int, int], at: Instant, failed: Avoid
) -> PairReasons:
    """Explain why two sites are or are not linked at an instant, and find their second-best path.

    That path is the cheapest of those that each omit one link of the best.
    """
    lattice = finder.lattice
    a, b = sorted(ends)
    if a == b:
        return PairReasons("both are the same site")
    if b not in lattice.peers_of(a, at):
        reasons = PairReasons(why_not_linked(lattice, a, b, at))
    elif lattice.is_station(b):
        reasons = PairReasons(f"above the minimum elevation at {lattice.name_of(b)}")
    else:
        reasons = PairReasons("in sight of each other, and paired by the policy lattice")
    best = finder.find(*ends, at, failed, lookahead_ns=0)
    found = (
        finder.find(*ends, at, Avoid(failed.sites, [*failed.links, link]), lookahead_ns=0)
        for link in pairwise(best.sites)
    )
    if others := [path for path in found if path.sites]:
        second = min(others, key=lambda path: path.length_km + finder.hop_km * path.hops)
        reasons.next_best = list(map(lattice.name_of, second.sites))
        reasons.longer_ms = 2 * (second.delay_ns - best.delay_ns) / MILLISECOND
    return reasons
