"""Reports on a daemon's constellation: expiring orbits, starving satellites and lagging nodes."""

from collections.abc import Iterator

from meshd.base.names import some_names
from meshd.daemon.api.schema import Problem, SkyLag
from meshd.daemon.context import DaemonContext
from meshd.daemon.planner import PlanSource
from meshd.node.health.orbit import orbit_problems
from meshd.orbits.contacts.plan_builder import unusable_laser_warnings
from meshd.orbits.contacts.starvation import describe_starvation
from meshd.orbits.sky.booked_passes import RUNNING_OUT_NS
from meshd.orbits.sky.expiry import NOTICE_NS, Expiry, describe_expiries, expiries
from meshd.orbits.sky.sky import Sky
from meshd.orbits.sky.timescale import format_time
from protocols.certificate import ELEMENTS
from protocols.types import MINUTE, Instant

SOON_NS = 10 * MINUTE
"""Time before a version of the sky takes effect from which a node that lacks it is a problem."""


def sky_problems(context: DaemonContext) -> Iterator[Problem]:
    """Yield the problems of a daemon's constellation, which `meshd doctor` counts as warnings."""
    source = context.plan_source
    if source is None:
        return
    now = context.clock.now()
    trust = context.node.trust
    own = trust.certificates.get(context.me)
    may_publish = trust.policy.open or (own is not None and ELEMENTS in own.roles)
    authority = "--publish" if may_publish else "--operator FOLDER"
    advice = f"publish newer orbits: meshd elements FILE --at TIME {authority}"
    for is_over, message in describe_expiries(expiring_orbits(source, now), now):
        yield Problem("orbit-expired" if is_over else "orbit-expiring", message, advice)
    latest = max([now, *(at for at in source.updates.instants if at < now + RUNNING_OUT_NS)])
    for message in source.at(latest).sky.booked.warnings(now):
        advice = f"book more passes: meshd elements --bookings FILE --at TIME {authority}"
        yield Problem("bookings-ending", message, advice)
    plan = context.node.router.plan
    if plan is not None:
        if message := describe_starvation(plan, source.policy):
            advice = "to share the antennas, start every node with --ground fair"
            yield Problem("satellite-starved", message, advice)
        for message in unusable_laser_warnings(plan):
            yield Problem("lasers-unusable", message, "give every node the same new settings")
    yield from _late_nodes(context, now)


def nodes_behind(context: DaemonContext) -> list[SkyLag]:
    """Return the nodes that lack a published version of the sky, or its withdrawal, by name."""
    lags = (
        SkyLag(
            node=each.node,
            name=context.names.name_of(each.node),
            lacks=[version.listed.number for version in each.lacks],
            effective_at=format_time(each.lacks[0].listed.at) if each.lacks else None,
            in_effect=each.is_in_effect,
        )
        for each in context.node.sky.behind(context.clock.now())
    )
    return sorted(lags, key=lambda lag: (lag.name, lag.node))


def _late_nodes(context: DaemonContext, now: Instant) -> Iterator[Problem]:
    """Yield a problem if nodes lack a version that is in effect, or will be within `SOON_NS`.

    A node whose site the sky no longer has is left out, because no pass will bring it news.
    """
    directory = context.node.cluster.directory
    late = {
        each.node: each.lacks[0].listed
        for each in context.node.sky.behind(now)
        if each.lacks and each.lacks[0].listed.at <= now + SOON_NS
        if directory.site(each.node) is not None or not directory.members[each.node].presence.site
    }
    if not late:
        return
    first = min(late.values(), key=lambda version: version.at)
    message = (
        f"nodes are behind with the sky: {some_names(sorted(map(context.names.name_of, late)))}; "
        f"the first version that they lack is {first.number}, which "
        f"{'took' if first.at <= now else 'takes'} effect at {format_time(first.at)}"
    )
    advice = "each fetches what it lacks at its next contact (see meshd links NODE)"
    yield Problem("sky-behind", message, advice)


def expiring_orbits(source: PlanSource, now: Instant) -> list[Expiry]:
    """Return the orbits that have run out, or soon will unless something more is published."""
    if source.sky.wiring is not None:  # Hypatia's elements describe ideal shells, which never age.
        return []
    return expiries(now, *_skies_ahead(source, now))


def own_orbit_problems(context: DaemonContext) -> tuple[tuple[str, str], ...]:
    """Return the code and description of a problem with the orbit of this daemon's satellite."""
    source = context.plan_source
    if source is None or not context.site:
        return ()
    now = context.clock.now()
    sky, later = _skies_ahead(source, now)
    return orbit_problems(sky, context.site, now, later)


def _skies_ahead(source: PlanSource, now: Instant) -> tuple[Sky, Iterator[tuple[Instant, Sky]]]:
    """Return the sky in effect, and the sky from each change that is due within `NOTICE_NS`."""
    horizon = now + NOTICE_NS
    pending = sorted(at for at in source.updates.instants if now < at < horizon)
    return source.over(now, horizon).sky, ((at, source.over(at, horizon).sky) for at in pending)
