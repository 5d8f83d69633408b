"""Detection of a daemon's operational problems, each with advice for the operator.

The problems are shown by `meshd status`, `meshd doctor` and `meshd connect`, and in the log.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator

from meshd.daemon.api.schema import Problem
from meshd.daemon.context import DaemonContext
from meshd.daemon.handlers.events import EventLog
from meshd.daemon.sky_health import sky_problems
from meshd.host.adapters.clock import format_epoch
from meshd.host.adapters.lost_store import STORE
from meshd.network.forwarding.handshake import DUPLICATE, Neighbour
from meshd.network.forwarding.neighbours import EDGE_NS
from meshd.network.gossip.gossip import DUPLICATE_REPORT_NS
from meshd.node.stored_rows import SET_ASIDE_ROW
from meshd.orbits.sky.timescale import format_time
from meshd.routing.tolerances import CLOCK_TOLERANCE_NS
from protocols.errors import MeshError
from protocols.link import Instance
from protocols.types import SECOND

NEW_KEY = "stop the daemon in the copied home, and start it in a new home with only its config.toml"
"""Advice shown when two daemons run with the same key because a home was copied."""


SHOWN_MAX = 10
"""Maximum number of problems of one kind that are listed."""


def problems_at_start(context: DaemonContext) -> Iterator[Problem]:
    """Yield the problems known at startup: lost listen addresses and unrestored state."""
    yield from context.listeners.problems
    yield from context.restore_failures
    if keys := context.node.set_aside:
        message = f"unreadable store rows were set aside ({len(keys)}): {', '.join(keys[:3])}"
        query = f"DELETE FROM rows WHERE key LIKE '{SET_ASIDE_ROW}%'"
        advice = (
            "see daemon.log for the cause. To delete them, stop the daemon and run: "
            f'sqlite3 {STORE} "{query}"'
        )
        yield Problem("row-set-aside", message, advice)


def store_problem(context: DaemonContext) -> Problem | None:
    """Return a problem if the disk is full or the store is locked, or None if it is writable."""
    try:
        context.check_store()
    except MeshError as error:
        advice = "new letters and jobs are refused until this is fixed"
        return Problem(error.code, error.message, advice)
    return None


def _refused_messages(context: DaemonContext) -> Iterator[Problem]:
    """Yield a problem for each of the nodes that have sent the most undecodable messages."""
    counts = context.node.refusals.by_author
    for author in sorted(counts, key=lambda node: -counts[node].messages)[:SHOWN_MAX]:
        messages, code, reason, at = counts[author]
        message = (
            f"{messages:,} from {context.names.name_of(author)} refused; the last at "
            f"{format_time(at)}: {reason} [{code}]"
        )
        advice = "this is harmless if that node runs a different release; otherwise check it"
        yield Problem("messages-refused", f"unreadable messages: {message}", advice)


def _full_ports(context: DaemonContext) -> Iterator[Problem]:
    """Yield a problem for each mailbox port that refuses letters because it is full."""
    mailbox = context.node.letters.mailbox
    unread = mailbox.ports()
    for port in list(mailbox.refusing)[:SHOWN_MAX]:
        message = f"port {port!r} is full and refuses letters: {unread.get(port, 0):,} are unread"
        yield Problem(
            "mailbox-full", message, f"read them: meshd letter recv --port {shlex.quote(port)}"
        )


def problems_of(context: DaemonContext, events: EventLog) -> Iterator[Problem]:
    """Yield all current problems of a daemon, as listed by `meshd status` and `meshd doctor`."""
    yield from problems_at_start(context)
    if problem := store_problem(context):
        yield problem
    yield from _refused_messages(context)
    yield from _full_ports(context)
    yield from sky_problems(context)
    neighbours = context.node.neighbours
    name = context.names.name_of
    for neighbour in neighbours.view():
        if neighbour.ready and (problem := clock_mismatch(context, neighbour)):
            yield problem
    since = context.clock.now() - context.node.router.pace.stretch(2 * DUPLICATE_REPORT_NS)
    copied = {node for node, at in events.duplicates.items() if at > since}
    if any(each.code == DUPLICATE and each.at > since for each in neighbours.refusals.view()):
        copied.add(context.me)
    for node in sorted(copied):
        whose = "this node" if node == context.me else name(node)
        yield Problem(DUPLICATE, f"two daemons run with the same key, that of {whose}", NEW_KEY)


def clock_mismatch(context: DaemonContext, neighbour: Neighbour) -> Problem | None:
    """Return a problem if a neighbour's clock is too far from ours, or set up differently.

    The code is "clock-mismatch" if `--epoch` or `--speed` differ, and "clock-error" if the clocks
    are merely further apart than is tolerated.
    """
    ours = context.node.config.instance
    theirs = neighbour.instance
    name = context.names.name_of(neighbour.node)
    if ours is None:
        return _clock_error(name, neighbour)
    advice = f"restart {name} {_flags_for(ours)}"
    if theirs is None:  # release 0.1.0 does not send its clock settings
        differs = _clock_error(name, neighbour) is not None
        advice += ", or else set the clocks of both machines"
    else:
        apart_ns = ours.epoch - theirs.epoch + (theirs.anchor - ours.anchor) * ours.speed
        differs = ours.speed != theirs.speed or abs(apart_ns) > EDGE_NS
        advice = f"to join its mesh, restart this daemon {_flags_for(theirs)}; or {advice}"
    message = (
        f"{name} has a different mission clock, {abs(neighbour.ahead_ns) / SECOND:,.0f} s off: "
        "routes and jobs between the two nodes can fail"
    )
    return Problem("clock-mismatch", message, advice) if differs else _clock_error(name, neighbour)


def _clock_error(name: str, neighbour: Neighbour) -> Problem | None:
    """Return a problem if a neighbour's clock is off by more than the tolerance, to the second."""
    apart_s = round(abs(neighbour.ahead_ns) / SECOND)
    tolerated_s = CLOCK_TOLERANCE_NS // SECOND
    if apart_s <= tolerated_s:
        return None
    message = (
        f"this node's clock is {apart_s:,} s {'ahead of' if neighbour.ahead_ns > 0 else 'behind'} "
        f"that of {name}; beyond {tolerated_s} s, messages and work can be lost"
    )
    return Problem("clock-error", message, "synchronise the clocks of both machines with NTP")


def _flags_for(clock: Instance) -> str:
    """Describe the `meshd up` flags that reproduce a mission clock, for use in advice."""
    if not clock.anchor:
        return "without --epoch and --speed"
    return f"with --epoch {format_epoch(clock.epoch, clock.anchor)} --speed {clock.speed:.15g}"
