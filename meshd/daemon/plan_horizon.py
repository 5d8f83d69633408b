"""Decides how far ahead a daemon has to plan, and asks the planner for a longer plan in time.

A plan is extended for a destination to which it shows no route, and in a mesh with gaps up to the
deadlines of the node's jobs and shards. The node takes no part in this, except that it is given
the longer plan like any other.
"""

from collections.abc import Iterable
from itertools import filterfalse

import trio

from meshd.daemon.context import DaemonContext
from meshd.daemon.planner import HORIZON_MAX_NS, WINDOW_SMALL_NS, PendingUpdates
from meshd.node.node import Node
from meshd.orbits.geometry import is_sunlit
from meshd.routing.router import Router
from protocols.jobspec import RegionSpec
from protocols.types import Instant, NodeId

CHECK_S = 1.0
"""Interval at which a daemon checks whether its plan is long enough."""

GROWTH_FACTOR = 4
"""Factor by which a plan is lengthened, again and again, until it shows a missing route."""

EXTENSION_WAIT_S = 30.0
"""Longest time for which the submission of a job waits for a longer plan."""


async def follow_plan_demand(context: DaemonContext) -> None:
    """Extend the daemon's plan whenever it is too short, until cancelled."""
    router = context.node.router
    updates = _extensible(context)
    if updates is None:
        return
    checked: object = None
    while True:
        await trio.sleep(CHECK_S)
        letters = (each.posted.destination for each in context.node.letters.outbox.view())
        destinations = {*router.unrouted, *letters}
        router.unrouted.clear()
        deadline = _latest_deadline(context.node)
        demand = (router.plan, router.overlay, destinations, deadline)
        if demand == checked:
            continue
        checked = demand
        await plan_until(context, deadline)
        while (until := _next_horizon(router, destinations, context.clock.now())) is not None:
            if not await _extend(context, updates, until):
                break


async def plan_until(context: DaemonContext, deadline: Instant) -> None:
    """Wait for a plan that reaches a job's deadline, if the mesh has gaps and the plan can grow."""
    router = context.node.router
    updates = _extensible(context)
    if updates is None:
        return
    if deadline > (router.plan_end or deadline) and router.has_gaps(context.clock.now()):
        await _extend(context, updates, deadline)


async def prepare_regions(context: DaemonContext, regions: Iterable[RegionSpec]) -> None:
    """Compute an extended plan's passes over regions in a thread, before placement needs them."""
    router = context.node.router
    now = context.clock.now()
    end = router.plan_end or now
    if _extensible(context) and end > now + WINDOW_SMALL_NS:
        for region in filterfalse(is_sunlit, regions):
            await trio.to_thread.run_sync(context.node.cluster.geometry.passes, region, now, end)


def _extensible(context: DaemonContext) -> PendingUpdates | None:
    """Return the planner's inputs, or None if no planner computes this daemon's plans."""
    source = context.plan_source
    return None if source is None or source.updates.wanted_until is None else source.updates


def _latest_deadline(node: Node) -> Instant:
    """Return the latest deadline of the jobs that a node coordinates or holds shards of, or 0."""
    coordinated = (job.deadline for job in node.scheduler.catalogue.running.values())
    held = (shard.offer.ends_at for shard in node.scheduler.runner.held.values())
    return max((*coordinated, *held), default=0)


def _next_horizon(router: Router, destinations: Iterable[NodeId], now: Instant) -> Instant | None:
    """Return the end of the next longer plan to search for routes, or None if none is needed."""
    ahead_ns = (router.plan_end or now) - now
    if not 0 < ahead_ns < HORIZON_MAX_NS:
        return None
    if not any(router.needs_longer_plan(node, now) for node in destinations):
        return None
    return now + min(GROWTH_FACTOR * ahead_ns, HORIZON_MAX_NS)


async def _extend(context: DaemonContext, updates: PendingUpdates, until: Instant) -> bool:
    """Ask for a plan that reaches `until`, wait for it, and return whether the node has it."""
    router = context.node.router

    def is_settled() -> bool:
        return (router.plan_end or 0) >= min(until, updates.wanted_until or 0)

    updates.extend(until)
    with trio.move_on_after(EXTENSION_WAIT_S):
        while not is_settled():  # noqa: ASYNC110 - the planner has no event for a refusal
            await trio.sleep(CHECK_S / 50)
    return (router.plan_end or 0) >= until
