"""Answers `meshd route` under a user's routing rule, by tracing a packet once or at each step."""

from meshd.orbits.contacts.plan import ContactPlan
from meshd.queries.answer import RouteAnswer, route_of_hops
from meshd.queries.timeline import (
    Path,
    PathInterval,
    Progress,
    Timeline,
    check_step,
    merge_equal_paths,
)
from meshd.routing.overlay import EMPTY, Overlay
from meshd.routing.own_rule import OwnRule
from meshd.routing.shortest_path import DELAY
from protocols.errors import MeshError
from protocols.types import SECOND, Instant

RULE_STEP_NS = SECOND
"""Default sampling interval of a timeline under a user's routing rule.

The instants at which a rule changes its decision cannot be computed, so they have to be sampled.
"""


def route_by_rule(
    plan: ContactPlan, rule: OwnRule, ends: tuple[int, int], at: Instant
) -> RouteAnswer:
    """Trace a packet and its reply under a user's rule, and return the packet's route.

    Raises:
        MeshError: "no-route" if the packet does not arrive; the message says why.
    """
    there = rule.follow(ends, at)
    if there.why:
        raise MeshError("no-route", f"no route: {there.why}")
    arrive = there.hops[-1].arrive if there.hops else at
    back = rule.follow((ends[1], ends[0]), arrive)
    home = back.hops[-1].arrive if back.hops else at
    return route_of_hops(plan, ends[0], at, there.hops, None if back.why else home)


def timeline_by_rule(
    plan: ContactPlan, rule: OwnRule, ends: tuple[int, int], steps: range, progress: Progress
) -> Timeline:
    """Build a timeline from the result of `path_by_rule` at each instant in `steps`."""
    check_step(steps.step, steps.stop - steps.start)
    intervals = []
    for at in steps:
        path = path_by_rule(rule, ends, at)
        intervals.append(PathInterval(at, min(at + steps.step, steps.stop), path))
        progress(at)
    return Timeline(plan, *ends, DELAY, merge_equal_paths(intervals))


def path_by_rule(
    rule: OwnRule, ends: tuple[int, int], at: Instant, overlay: Overlay = EMPTY
) -> Path:
    """Return the sites that a packet visits under a user's rule, including both ends.

    A packet that does not arrive, or has to wait for a contact, has the empty path.
    """
    hops, why, _ = rule.follow(ends, at, overlay)
    ready = (at, *(hop.arrive for hop in hops))
    waits = any(hop.depart > instant for hop, instant in zip(hops, ready, strict=False))
    return () if why or waits else (ends[0], *(hop.node for hop in hops))
