"""What is wrong around a daemon, with what to do: for `status`, `doctor`, `connect` and the log."""

from __future__ import annotations

from collections.abc import Iterator

from meshd.adapters.clock import format_epoch
from meshd.api.schema import Problem
from meshd.daemon.context import DaemonContext
from meshd.daemon.handlers.events import EventLog
from meshd.forwarding.neighbours import DUPLICATE, EDGE_NS, Neighbour
from meshd.gossip.gossip import DUPLICATE_REPORT_NS, FUTURE_MAX_NS
from protocols.link import Instance
from protocols.types import SECOND

NEW_KEY = "stop the daemon of the copied home, and start it in an empty home with its config.toml"


def problems_of(context: DaemonContext, events: EventLog) -> Iterator[Problem]:
    yield from context.listeners.problems
    neighbours, name = context.node.neighbours, context.names.name_of
    for neighbour in neighbours.view():
        if neighbour.ready and (problem := clock_mismatch(context, neighbour)):
            yield problem
    since = context.clock.now() - 2 * DUPLICATE_REPORT_NS * context.node.config.pace
    copied = {node for node, at in events.duplicates.items() if at > since}
    if any(each.code == DUPLICATE and each.at > since for each in neighbours.refusals.view()):
        copied.add(context.me)
    for node in sorted(copied):
        whose = "this node" if node == context.me else name(node)
        yield Problem(DUPLICATE, f"two daemons run with the same key, that of {whose}", NEW_KEY)


def clock_mismatch(context: DaemonContext, neighbour: Neighbour) -> Problem | None:
    """Whether --epoch or --speed set it apart from us. A wrong UTC is `doctor`'s own check."""
    ours, theirs = context.node.config.instance, neighbour.instance
    name = context.names.name_of(neighbour.node)
    if ours is None:
        return None
    advice = f"restart {name} {_flags_for(ours)}"
    if theirs is None:  # release 0.1.0 does not show its clock
        differs = abs(neighbour.ahead_ns) > FUTURE_MAX_NS
        advice += ", or else set the clocks of both machines"
    else:
        apart_ns = ours.epoch - theirs.epoch + (theirs.anchor - ours.anchor) * ours.speed
        differs = ours.speed != theirs.speed or abs(apart_ns) > EDGE_NS
        advice = f"to join its mesh, restart this daemon {_flags_for(theirs)}; or {advice}"
    message = (
        f"{name} has another mission clock, {abs(neighbour.ahead_ns) / SECOND:,.0f} s from this "
        "one when they linked: routes and jobs between them can fail"
    )
    return Problem("clock-mismatch", message, advice) if differs else None


def _flags_for(clock: Instance) -> str:
    if not clock.anchor:
        return "without --epoch and --speed"
    return f"with --epoch {format_epoch(clock.epoch, clock.anchor)} --speed {clock.speed:.15g}"
