"""Link policies and routing rules of a user beside the built-in ones, on the same questions.

A question is a pair of stations and an instant. Its answer is the way of one packet through an
empty mesh. A packet that is not delivered counts as infinitely late and far.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import pairwise
from typing import NamedTuple

import numpy as np

from meshd.contacts import ContactPlan, LinkPolicy, build_plan
from meshd.contacts.topology_metrics import topology_metrics
from meshd.intake.functions import UserFunction
from meshd.routing.answer import great_circle_rtt_ms
from meshd.routing.earliest_arrival import earliest_arrival_at
from meshd.routing.overlay import EMPTY
from meshd.routing.own_rule import OwnRule, check_rule
from meshd.routing.shortest_path import objective_of, snapshot_route
from meshd.sky import Sky
from protocols.bounds import HOP_LIMIT_MAX
from protocols.types import HOUR, MILLISECOND, SECOND, Duration, Instant

LIFETIME_NS = 2 * SECOND
"""A packet that takes longer is not delivered: light goes 15 times around the Earth in it."""

BUILT_IN_RULES = ("delay", "hops")

Pair = tuple[int, int]


class GradedPath(NamedTuple):
    """The sites of a path, none without one; its delay; the sites whose links were read."""

    path: tuple[int, ...]
    delay_ns: Duration
    sites_read: int


@dataclass(frozen=True, slots=True)
class Grade:
    """One link policy under one routing rule. None: so many are undelivered that there is none."""

    links: str
    routing: str
    packets: int
    delivered: float
    stretch_median: float | None
    stretch_p95: float | None
    """One-way delay over that of light along the great circle."""
    hops_median: float | None
    route_changes_per_pair_hour: float
    sites_read: int
    """The state of a rule: the most sites whose links it has read for one decision."""
    acquisitions_per_satellite_hour: float
    """The state of a policy: how often a terminal turns to a new peer."""
    plan_s: float
    route_ms: float
    """Processor time: of the contact plan, and for one packet from end to end."""


@dataclass(frozen=True, slots=True)
class Exam:
    """What all are asked."""

    sky: Sky
    pairs: Sequence[Pair]
    instants: range

    def grades(
        self,
        policy: LinkPolicy,
        rules: Sequence[str | UserFunction],
        advance: Callable[[float], None],
    ) -> Iterator[Grade]:
        """The grade of each rule over the links of a policy. Raises InputError "bad-function"."""
        began = time.process_time()
        plan = build_plan(self.sky, policy, self.instants.start, self.instants.stop + LIFETIME_NS)
        plan_s = time.process_time() - began
        for number, rule in enumerate(rules):
            find = _finder(plan, rule)
            ways = []
            began = time.process_time()
            for at in self.instants:
                ways.append([find(pair, at) for pair in self.pairs])
                advance((number + len(ways) / len(self.instants)) / len(rules))
            seconds = plan_s, time.process_time() - began
            yield self._grade(plan, (policy.name, str(rule)), ways, seconds)

    def _grade(
        self,
        plan: ContactPlan,
        names: tuple[str, str],
        ways: list[list[GradedPath]],
        seconds: tuple[float, float],
    ) -> Grade:
        ground_ms = [great_circle_rtt_ms(plan, *pair, plan.start) / 2 for pair in self.pairs]
        every = [way for row in ways for way in row]
        stretch = [
            way.delay_ns / MILLISECOND / max(least_ms, 1e-6) if way.path else math.inf
            for row in ways
            for way, least_ms in zip(row, ground_ms, strict=True)
        ]
        changes = sum(
            before.path != after.path
            for rows in pairwise(ways)
            for before, after in zip(*rows, strict=True)
        )
        hours = max(1, len(ways) - 1) * self.instants.step / HOUR
        lasers = topology_metrics(plan, self.sky.n_satellites)
        return Grade(
            *names,
            packets=len(every),
            delivered=sum(bool(way.path) for way in every) / len(every),
            stretch_median=_quantile(stretch, 0.5),
            stretch_p95=_quantile(stretch, 0.95),
            hops_median=_quantile([len(w.path) - 1 if w.path else math.inf for w in every], 0.5),
            route_changes_per_pair_hour=changes / len(self.pairs) / hours,
            sites_read=max(way.sites_read for way in every),
            acquisitions_per_satellite_hour=lasers.acquisitions_per_satellite_hour,
            plan_s=seconds[0],
            route_ms=1e3 * seconds[1] / len(every),
        )


def _quantile(values: list[float], share: float) -> float | None:
    value = float(np.quantile(values, share, method="inverted_cdf"))
    return value if math.isfinite(value) else None


def _finder(plan: ContactPlan, rule: str | UserFunction) -> Callable[[Pair, Instant], GradedPath]:
    if isinstance(rule, UserFunction):
        check_rule(replace(plan, routing=rule))
        find = partial(_by_rule, OwnRule(plan, rule))
    else:
        find = partial(_earliest if rule == "delay" else _fewest_hops, plan)

    def way(pair: Pair, at: Instant) -> GradedPath:
        found = find(pair, at)
        is_lost = found.delay_ns > LIFETIME_NS or len(found.path) > HOP_LIMIT_MAX + 1
        return found._replace(path=()) if is_lost else found

    return way


def _by_rule(rule: OwnRule, pair: Pair, at: Instant) -> GradedPath:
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
