"""The laser links that a new version of the sky carries over, and a count of those that move.

The publisher of a version lists the links that are up when it takes effect. All nodes then prefer
those pairs (`policies/kept.py`), without having to know the sky that came before.
"""

from dataclasses import dataclass, field
from functools import lru_cache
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
    peers: dict[str, list[str]] = {name: [] for name in after.names[: after.n_satellites]}
    links, _ = _links_before(_ByDigest(before.digest, policy.code, before, policy), at)
    for one, other in sorted(links):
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
    _, old = _links_before(_ByDigest(before.digest, policy.code, before, policy), at)
    plan = build_plan(after, policy, at, at + SECOND)
    new = _links(plan, at)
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


@dataclass(frozen=True, slots=True)
class _ByDigest:
    """A sky and a link policy as the key of a cache, which compares only their fingerprints."""

    digest: str
    code: str
    sky: Sky = field(compare=False)
    policy: LinkPolicy = field(compare=False)


@lru_cache(1)
def _links_before(source: _ByDigest, at: Instant) -> tuple[set[_Link], set[_Link]]:
    """Return the laser links that are up shortly before an instant, and those that are up at it.

    The policy may release pairs at that very instant, and their successors are not up until they
    have locked on. The result is cached, because a large plan takes seconds.
    """
    plan = build_plan(source.sky, source.policy, at - source.policy.acquisition_ns, at + SECOND)
    return _links(plan, plan.start), _links(plan, at)


def _links(plan: ContactPlan, at: Instant) -> set[_Link]:
    rows = plan.open_rows(at)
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
    usable = after_acquisition(visible, policy.acquisition_ns, needs_lock=policy.uses_rules_5)
    return int(clip(usable, (plan.start, plan.start + 1)).pair.size)
