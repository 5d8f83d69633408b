"""Comparison of a user's link policies and routing rules with the built-in ones.

This implements `meshsim grade`. Every combination routes the same test packets, one for each pair
of ground stations and each instant, through an otherwise idle mesh. An undelivered packet counts as
having infinite delay and hop count.
"""

import math
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import pairwise
from typing import NamedTuple

import numpy as np

from meshd.base.intake.functions import UserFunction
from meshd.orbits.contacts import ContactPlan, LinkPolicy, build_plan
from meshd.orbits.contacts.plan_builder import laser_counts
from meshd.orbits.contacts.topology_metrics import topology_metrics
from meshd.orbits.sky import Sky
from meshd.queries.answer import great_circle_rtt_ms
from meshd.routing.earliest_arrival import earliest_arrival_at
from meshd.routing.overlay import EMPTY
from meshd.routing.own_rule import OwnRule, check_rule
from meshd.routing.shortest_path import objective_of, snapshot_route
from protocols.bounds import HOP_LIMIT_MAX
from protocols.types import HOUR, MILLISECOND, SECOND, Duration, Instant

LIFETIME_NS = 2 * SECOND
"""Delay above which a packet counts as undelivered. Light circles the Earth 15 times in it."""

BUILT_IN_RULES = ("delay", "hops")
"""Names of the built-in routing rules: earliest arrival, and fewest hops."""

Pair = tuple[int, int]
"""Site indices of a packet's source and destination."""


class GradedPath(NamedTuple):
    """The route that a routing rule found for one test packet."""

    path: tuple[int, ...]
    """Sites on the route, including both ends. Empty if the packet was not delivered."""
    delay_ns: Duration
    sites_read: int
    """Largest number of sites whose links the rule read for one routing decision."""


@dataclass(frozen=True, slots=True)
class Grade:
    """The metrics of one link policy combined with one routing rule.

    A quantile is None if so many packets were undelivered that it is infinite.
    """

    links: str
    """Name of the link policy."""
    routing: str
    """Name of the routing rule."""
    packets: int
    delivered: float
    """Fraction of the test packets that were delivered."""
    stretch_median: float | None
    """Median ratio of a packet's one-way delay to the light time along the great circle."""
    stretch_p95: float | None
    """95th percentile of the ratio of one-way delay to the light time along the great circle."""
    hops_median: float | None
    route_changes_per_pair_hour: float
    sites_read: int
    """Largest number of sites whose links the rule read for one routing decision.

    This measures how much network state the rule needs.
    """
    acquisitions_per_satellite_hour: float
    """Rate of laser acquisitions, including repeated and abandoned ones, which measures churn."""
    plan_s: float
    """CPU time taken to build the contact plan."""
    route_ms: float
    """Mean CPU time taken to route one packet from source to destination."""
    lasers_requested: int
    """Mean number of laser links that the link policy selects."""
    lasers_usable: int
    """Mean number of those links that are in sight, within the policy's limits, and acquired."""


@dataclass(frozen=True, slots=True)
class Exam:
    """The test set on which all link policies and routing rules are compared.

    One packet is routed for each pair of ground stations at each instant.
    """

    sky: Sky
    pairs: Sequence[Pair]
    instants: range
    seed: int = 0
    """The seed of the generators that the instances of a routing class get."""

    def grades(
        self,
        policy: LinkPolicy,
        rules: Sequence[str | UserFunction],
        advance: Callable[[float], None],
    ) -> Iterator[Grade]:
        """Build the contact plan for a link policy, and yield the grade of each routing rule on it.

        Args:
            rules: Names from `BUILT_IN_RULES`, or users' functions.
            advance: A progress callback, called with the fraction of the work that is done.

        Raises:
            InputError: "bad-function" if a user's link policy or routing rule fails.
        """
        began = time.process_time()
        plan = build_plan(self.sky, policy, self.instants.start, self.instants.stop + LIFETIME_NS)
        plan_s = time.process_time() - began
        for number, rule in enumerate(rules):
            find = _finder(plan, rule, self.seed)
            routes = []
            began = time.process_time()
            for at in self.instants:
                routes.append([find(pair, at) for pair in self.pairs])
                advance((number + len(routes) / len(self.instants)) / len(rules))
            seconds = plan_s, time.process_time() - began
            yield self._grade(plan, (policy.name, str(rule)), routes, seconds)

    def _grade(
        self,
        plan: ContactPlan,
        names: tuple[str, str],
        routes: list[list[GradedPath]],
        seconds: tuple[float, float],
    ) -> Grade:
        ground_ms = [great_circle_rtt_ms(plan, *pair, plan.start) / 2 for pair in self.pairs]
        every = [route for row in routes for route in row]
        stretch = [
            route.delay_ns / MILLISECOND / max(least_ms, 1e-6) if route.path else math.inf
            for row in routes
            for route, least_ms in zip(row, ground_ms, strict=True)
        ]
        changes = sum(
            before.path != after.path
            for rows in pairwise(routes)
            for before, after in zip(*rows, strict=True)
        )
        hours = max(1, len(routes) - 1) * self.instants.step / HOUR
        lasers = topology_metrics(plan, self.sky.n_satellites)
        counts = laser_counts(plan, self.instants)
        assert counts is not None
        return Grade(
            *names,
            packets=len(every),
            delivered=sum(bool(route.path) for route in every) / len(every),
            stretch_median=_quantile(stretch, 0.5),
            stretch_p95=_quantile(stretch, 0.95),
            hops_median=_quantile([len(r.path) - 1 if r.path else math.inf for r in every], 0.5),
            route_changes_per_pair_hour=changes / len(self.pairs) / hours,
            sites_read=max(route.sites_read for route in every),
            acquisitions_per_satellite_hour=lasers.acquisitions_per_satellite_hour,
            plan_s=seconds[0],
            route_ms=1e3 * seconds[1] / len(every),
            lasers_requested=counts.requested,
            lasers_usable=counts.usable,
        )


def _quantile(values: list[float], share: float) -> float | None:
    value = float(np.quantile(values, share, method="inverted_cdf"))
    return value if math.isfinite(value) else None


def _finder(
    plan: ContactPlan, rule: str | UserFunction, seed: int
) -> Callable[[Pair, Instant], GradedPath]:
    """Return a function that routes one packet by `rule`, within the lifetime and hop limits."""
    if isinstance(rule, UserFunction):
        check_rule(replace(plan, routing=rule))
        find = partial(_by_rule, OwnRule(plan, rule, seed), range(plan.n_sites))
    else:
        find = partial(_earliest if rule == "delay" else _fewest_hops, plan)

    def find_within_limits(pair: Pair, at: Instant) -> GradedPath:
        found = find(pair, at)
        is_lost = found.delay_ns > LIFETIME_NS or len(found.path) > HOP_LIMIT_MAX + 1
        return found._replace(path=()) if is_lost else found

    return find_within_limits


def _by_rule(rule: OwnRule, sites: range, pair: Pair, at: Instant) -> GradedPath:
    rule.exchange_announcements(at, sites)
    hops, why, sites_read = rule.follow(pair, at)
    if why:
        return GradedPath((), 0, sites_read)
    return GradedPath((pair[0], *(hop.node for hop in hops)), hops[-1].arrive - at, sites_read)


def _earliest(plan: ContactPlan, pair: Pair, at: Instant) -> GradedPath:
    hops = earliest_arrival_at(plan, pair[0], at, EMPTY, pair[1]).path(pair[1])
    if not hops:
        return GradedPath((), 0, plan.n_sites)
    return GradedPath((pair[0], *(hop.node for hop in hops)), hops[-1].arrive - at, plan.n_sites)


def _fewest_hops(plan: ContactPlan, pair: Pair, at: Instant) -> GradedPath:
    route = snapshot_route(plan, *pair, at, objective_of("hops"))
    return (
        GradedPath(route.path, route.one_way_ns, plan.n_sites)
        if route
        else GradedPath((), 0, plan.n_sites)
    )
