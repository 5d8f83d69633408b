"""Measures how many laser links move when daily catalogues are published as versions of the sky.

`python -m tests.bench.sky_updates FILE FILE...` takes the catalogues of consecutive days, and
prints one line of JSON for each update.
"""

import json
import sys
from collections.abc import Iterator, Sequence
from itertools import combinations, cycle
from typing import Any

import numpy as np

from meshd.host.adapters.sky_files import load_sky
from meshd.orbits.contacts import LinkPolicy, build_plan, policy_for
from meshd.orbits.contacts.kept_lasers import kept_lasers, laser_changes
from meshd.orbits.sky import CITIES, Sky, find_city
from meshd.orbits.sky.changes import encode_changes
from meshd.orbits.sky.proposal import Proposer
from meshd.orbits.sky.versions import SkyVersion, sky_with_versions
from meshd.routing import snapshot_route
from protocols.types import HOUR, MINUTE, SECOND, Instant

STATIONS = 20
"""Number of cities between all pairs of which routes are compared."""

TIMES_NS = (23 * HOUR, 24 * HOUR + 10 * MINUTE)
"""The times of day at which versions take turns to begin: within a block, and in a transition."""

HOURS_LATER = (0, 12)
"""The times after each version at which routes are compared."""


def measure(files: Sequence[str]) -> Iterator[dict[str, Any]]:
    """Publish each file after the first at the end of its day, and yield the figures."""
    base = load_sky(files[:1], [find_city(row[0]) for row in CITIES[:STATIONS]]).sky
    policy = policy_for(base)
    versions: list[SkyVersion] = []
    for file, time_ns in zip(files[1:], cycle(TIMES_NS)):
        loaded = load_sky([file])
        newest = int(np.quantile([each.epoch for each in loaded.sky.elements], 0.9))
        at = newest // (24 * HOUR) * 24 * HOUR + time_ns
        before = sky_with_versions(base, versions, at)
        proposer = Proposer(before, at)
        proposer.take_orbits(loaded, complete=True)
        orbits = tuple(proposer.proposal.changes)
        after = sky_with_versions(base, [*versions, SkyVersion(at, at, "", 0, orbits)], at)
        fresh = after.with_links(after.booked, ())
        changes = (*orbits, *kept_lasers(before, after, policy, at))
        versions.append(SkyVersion(at, at, "", 0, changes))
        after = sky_with_versions(base, versions, at)
        yield {
            "kept": laser_changes(before, after, policy, at)._asdict(),
            "fresh": laser_changes(before, fresh, policy, at)._asdict(),
            "bytes": [len(encode_changes(each)) for each in (orbits, changes)],
            "stretch": [_stretch(after, fresh, policy, at + h * HOUR) for h in HOURS_LATER],
        }


def _stretch(sky: Sky, fresh: Sky, policy: LinkPolicy, at: Instant) -> list[float]:
    """Return the median and the mean round trip between cities, relative to a fresh plan's."""
    delays = np.array([_delays(each, policy, at) for each in (sky, fresh)])
    own, best = delays[:, np.isfinite(delays[1])]
    return [round(float(average(own) / average(best)), 4) for average in (np.median, np.mean)]


def _delays(sky: Sky, policy: LinkPolicy, at: Instant) -> list[float]:
    plan = build_plan(sky, policy, at, at + SECOND)
    ends = combinations(range(sky.n_satellites, sky.n_sites), 2)
    routes = (snapshot_route(plan, a, b, at) for a, b in ends)
    return [np.inf if route is None else route.rtt_ns for route in routes]


if __name__ == "__main__":
    for figures in measure(sys.argv[1:]):
        sys.stdout.write(json.dumps(figures) + "\n")
