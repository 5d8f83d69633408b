"""The laser links that a new version of the sky carries over, and a count of those that move.

The publisher of a version lists the links that are up when it takes effect. All nodes then prefer
those pairs (`policies/kept.py`), without having to know the sky that came before.
"""

from __future__ import annotations

from typing import NamedTuple, TypeAlias

import numpy as np

from meshd.orbits.contacts.geometry import visibility_model_of
from meshd.orbits.contacts.intervals import after_acquisition, clip, shrink_by_element_age
from meshd.orbits.contacts.link_policy import LinkPolicy
from meshd.orbits.contacts.plan import ContactPlan
from meshd.orbits.contacts.plan_builder import build_plan
from meshd.orbits.contacts.policies.plus_grid import LaserPairs
from meshd.orbits.sky.changes import KeptLasers
from meshd.orbits.sky.elements import print_of
from meshd.orbits.sky.sky import Sky
from protocols.types import SECOND, Instant

FEW_ORBITS = 0.01
"""Share of the satellites up to which a version is first tried without any kept pairs."""

FEW_LINKS = 0.002
"""Share of the links that such a version may move, rather than list the links of all satellites."""

_Link: TypeAlias = tuple[str, str]
"""The names of the two satellites of a laser link, in ascending order."""


class LaserChanges(NamedTuple):
    """The numbers of laser links without and with a version, at the instant when it begins."""

    before: int
    after: int
    kept: int
    lost: int
    """The links that end although their satellites could still hold them."""
    infeasible: int
    """The links that end because a satellite is retired or its new orbit does not allow them."""
    new: int


def kept_lasers(before: Sky, after: Sky, policy: LinkPolicy, at: Instant) -> list[KeptLasers]:
    """Return the changes with which a version keeps the laser links that are up when it begins.

    Args:
        before: The sky that would be in effect at `at` without the version.
        after: The sky with the version's other changes.
        at: The instant at which the version takes effect.

    Returns:
        A change for every satellite of `after`, which replaces any earlier one. Each link is listed
            at one of its ends. The list is empty unless the policy is `fitted` or `nearest` and
            some orbit changes. It is also empty if a few orbits change and hardly move any link.
    """
    changed = _changed_satellites(before, after) if policy.isl in ("fitted", "nearest") else 0
    if not changed:
        return []
    if changed <= FEW_ORBITS * after.n_satellites:
        moved = laser_changes(before, after, policy, at)
        if moved.lost <= FEW_LINKS * moved.before:
            return []
    # A pair that is still locking on at `at` has nothing to lose.
    locked_at = at - policy.acquisition_ns
    peers: dict[str, list[str]] = {name: [] for name in after.names[: after.n_satellites]}
    for one, other in sorted(_links(_plan_at(before, policy, locked_at))):
        if one in peers and other in peers:
            peers[one].append(other)
    return [KeptLasers(name, tuple(own)) for name, own in peers.items()]


def laser_changes(before: Sky, after: Sky, policy: LinkPolicy, at: Instant) -> LaserChanges:
    """Count the laser links that a version keeps, ends and begins at the instant `at`.

    Args:
        before: The sky that would be in effect at `at` without the version.
        after: The sky with the whole version, including its kept pairs.

    Raises:
        InputError: As `build_plan` does, for example for a lattice.
    """
    old = _links(_plan_at(before, policy, at))
    plan = _plan_at(after, policy, at)
    new = _links(plan)
    ended = old - new
    lost = _count_feasible(ended, after, policy, plan)
    return LaserChanges(len(old), len(new), len(old & new), lost, len(ended) - lost, len(new - old))


def _changed_satellites(before: Sky, after: Sky) -> int:
    """Count the satellites that are added or retired, or that get another orbit."""
    return len({name for name, _ in _orbits(before) ^ _orbits(after)})


def _orbits(sky: Sky) -> set[tuple[str, object]]:
    """Return each satellite's name with its elements, or with the digest of each segment."""
    orbits: set[tuple[str, object]] = {(each.name, each.digest) for each in sky.segments}
    return orbits.union(zip(sky.names, map(print_of, sky.elements), strict=False))


def _plan_at(sky: Sky, policy: LinkPolicy, at: Instant) -> ContactPlan:
    return build_plan(sky, policy, at, at + SECOND)


def _links(plan: ContactPlan) -> set[_Link]:
    """Return the laser links that are up at the start of a plan."""
    rows = plan.open_rows(plan.start)
    ends = zip(plan.a[rows].tolist(), plan.b[rows].tolist(), strict=True)
    names = ((plan.names[a], plan.names[b]) for a, b in ends if plan.kinds[b] == "satellite")
    return {(min(two), max(two)) for two in names}


def _count_feasible(links: set[_Link], sky: Sky, policy: LinkPolicy, plan: ContactPlan) -> int:
    """Count the links that would be up at the start of a plan if the policy selected them."""
    index = {name: site for site, name in enumerate(sky.names[: sky.n_satellites])}
    ends = [sorted((index[a], index[b])) for a, b in links if a in index and b in index]
    if not ends or plan.trajectory is None:
        return 0
    a, b = np.array(ends, dtype=np.int64).T.copy()
    pairs = LaserPairs(a, b, np.ones(a.size, dtype=bool)).site_pairs()
    trajectory = plan.trajectory
    visible = visibility_model_of(sky, policy, trajectory).visible(pairs)
    epochs = sky.satellites.epochs() if policy.age_margin else None
    if epochs is not None:
        span = trajectory.start, trajectory.end
        visible = shrink_by_element_age(visible, pairs, epochs, span, sky.history)
    usable = after_acquisition(visible, policy.acquisition_ns)
    return int(clip(usable, (plan.start, plan.start + 1)).pair.size)
