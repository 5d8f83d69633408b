"""Reports on a daemon's constellation: orbits that run out, and satellites that starve."""

from __future__ import annotations

from collections.abc import Iterator

from meshd.daemon.api.schema import Problem
from meshd.daemon.context import DaemonContext
from meshd.daemon.planner import PlanSource
from meshd.orbits.contacts.starvation import describe_starvation
from meshd.orbits.sky.expiry import NOTICE_NS, Expiry, describe_expiries, expiries
from protocols.types import Instant


def sky_problems(context: DaemonContext) -> Iterator[Problem]:
    """Yield the problems of a daemon's constellation, which `meshd doctor` counts as warnings."""
    source = context.plan_source
    if source is None:
        return
    now = context.clock.now()
    authority = "--publish" if context.node.trust.policy.open else "--operator KEY"
    advice = f"publish newer orbits: meshd elements FILE --at TIME {authority}"
    for is_over, message in describe_expiries(expiring_orbits(source, now), now):
        yield Problem("orbit-expired" if is_over else "orbit-expiring", message, advice)
    plan = context.node.router.plan
    if plan is not None and (message := describe_starvation(plan, source.policy)):
        advice = "to share the antennas, start every node with --ground fair"
        yield Problem("satellite-starved", message, advice)


def expiring_orbits(source: PlanSource, now: Instant) -> list[Expiry]:
    """Return the orbits that have run out, or soon will unless something more is published."""
    if source.sky.wiring is not None:  # Hypatia's elements describe ideal shells, which never age.
        return []
    horizon = now + NOTICE_NS
    pending = sorted(at for at in source.updates.instants if now < at < horizon)
    later = ((at, source.over(at, horizon).sky) for at in pending)
    return expiries(now, source.over(now, horizon).sky, later)
