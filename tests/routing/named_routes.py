"""The best route between two named sites of a constellation."""

from meshd.orbits.contacts.link_policy import LinkPolicy
from meshd.orbits.contacts.plan_builder import build_plan
from meshd.orbits.sky.sky import Sky
from meshd.queries.answer import ROUTE_WINDOW_NS, RouteAnswer, route_answer
from protocols.types import Instant


def plan_route(
    sky: Sky, policy: LinkPolicy, source_name: str, target_name: str, at: Instant
) -> RouteAnswer | None:
    """Build a contact plan, and return the route with the least delay at `at`, if there is one."""
    source = sky.index_of(source_name)
    target = sky.index_of(target_name)
    plan = build_plan(sky, policy, at, at + ROUTE_WINDOW_NS)
    return route_answer(plan, source, target, at)
