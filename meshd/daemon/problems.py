"""Detection of a daemon's operational problems, each with advice for the operator.

The problems are shown by `meshd status`, `meshd doctor` and `meshd connect`, and in the log.
`report_problems` passes those that only the daemon can see to the node, which reports them.
"""

import shlex
import shutil
from collections.abc import Iterator
from itertools import islice

import trio

from meshd.cluster.tolerances import CLOCK_TOLERANCE_NS
from meshd.core import ProblemsFound
from meshd.daemon.api.schema import Problem
from meshd.daemon.context import DaemonContext
from meshd.daemon.handlers.events import EventLog
from meshd.daemon.health import node_problems
from meshd.daemon.link_faults import fault_problems
from meshd.daemon.sky_health import own_orbit_problems, sky_problems
from meshd.host.adapters.clock import format_epoch
from meshd.host.backup.row_damage import DISCARD_ADVICE
from meshd.network.forwarding.handshake import DUPLICATE, Neighbour
from meshd.network.forwarding.link_contacts import EDGE_NS
from meshd.network.gossip.gossip import DUPLICATE_REPORT_NS
from meshd.node.health.health import CLOCK_WRONG, EXPIRED
from meshd.node.health.own_problems import STORE_DAMAGED, clipped
from meshd.orbits.sky.timescale import format_time
from protocols.errors import MeshError
from protocols.link import Instance
from protocols.types import MINUTE, SECOND, NodeId

NEW_KEY = "stop the daemon in the copied home, and start it in a new home with only its config.toml"
"""Advice shown when two daemons run with the same key because a home was copied."""


SHOWN_MAX = 10
"""Maximum number of problems of one kind that are listed."""


LOOK_S = 5.0
"""Interval at which a daemon looks for problems that its node cannot see, in real seconds."""

ORBIT_LOOK_NS = 10 * MINUTE
"""Interval at which a daemon checks its own orbit while the contact plan stays the same."""

LOW_DISK_BYTES = 1 << 30
"""Free space below which a disk is reported as filling, or a fifth of a smaller disk."""


_REPORTED_AS = {
    "clock-error": (CLOCK_WRONG,),
    "clock-mismatch": (CLOCK_WRONG,),
    "files-skipped": ("files-full", "file-unpublished"),
}
"""The codes in the node's report for each problem that a status lists under another code."""

_SOURCE = "daemon"
"""The source under which a daemon passes problems to its node."""

_ONLY_REPORTED = ("disk-filling", "elements-old")
"""The codes of that source that a status takes from the node. It looks up all others anew."""


async def report_problems(context: DaemonContext) -> None:
    """Tell the node of each change in the problems that only the daemon can see."""
    posted: tuple[tuple[str, str], ...] = ()
    orbit: tuple[tuple[str, str], ...] = ()
    looked_at = None
    while True:
        state = (context.node.router.plan_ids, context.clock.now() // ORBIT_LOOK_NS)
        if state != looked_at:
            orbit = own_orbit_problems(context)
            looked_at = state
        local = [*_unrestored(context), *_full_ports(context)]
        local = [each for each in local if each.code not in _REPORTED_AS]
        disk = _low_disk(context, was_low="disk-filling" in dict(posted))
        found = (*((each.code, clipped(each.message)) for each in local), *disk, *orbit)
        if found != posted:
            context.driver.post(ProblemsFound(_SOURCE, found))
            posted = found
        await trio.sleep(LOOK_S)


def _low_disk(context: DaemonContext, *, was_low: bool) -> list[tuple[str, str]]:
    """Return the problem of a disk with little space. It ends at a quarter above the threshold."""
    try:
        total, _, free = shutil.disk_usage(context.home)
    except OSError:
        return []
    if free >= min(LOW_DISK_BYTES, total // 5) * (1.25 if was_low else 1):
        return []
    free_mb = float(f"{free / 1e6:.1g}")
    return [
        ("disk-filling", f"about {free_mb:,g} MB of {total / 1e6:,.0f} MB are free on the disk")
    ]


def problems_at_start(context: DaemonContext) -> Iterator[Problem]:
    """Yield the problems known at startup: unrestored or lost state, and an invalid certificate."""
    yield from _unrestored(context)
    for each in node_problems(context, context.me):
        if each.code in (EXPIRED, "certificate-not-yet", STORE_DAMAGED):
            yield Problem(each.code, each.message, each.advice)


def _unrestored(context: DaemonContext) -> Iterator[Problem]:
    """Yield a problem for each listen address, file and row that a start has not restored."""
    yield from context.listeners.problems
    yield from context.restore_failures
    if keys := context.node.set_aside:
        message = f"unreadable store rows were set aside ({len(keys)}): {', '.join(keys[:3])}"
        advice = f"see daemon.log for the cause. Restore a backup, or delete them: {DISCARD_ADVICE}"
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
    listed = list(_present_problems(context, events))
    yield from listed
    codes = {code for each in listed for code in (each.code, *_REPORTED_AS.get(each.code, ()))}
    codes |= context.node.health.found_by(_SOURCE).difference(_ONLY_REPORTED)
    for each in node_problems(context, context.me):
        if each.code not in codes:
            yield Problem(each.code, each.message, each.advice)


def _present_problems(context: DaemonContext, events: EventLog) -> Iterator[Problem]:
    """Yield the problems that the daemon can look up at this moment."""
    yield from problems_at_start(context)
    if problem := store_problem(context):
        yield problem
    yield from islice(fault_problems(context), SHOWN_MAX)
    yield from _refused_messages(context)
    yield from _full_ports(context)
    yield from sky_problems(context)
    neighbours = context.node.neighbours
    name = context.names.name_of
    yield from clock_problems(context)
    since = context.clock.now() - context.node.cluster.pace.stretch(2 * DUPLICATE_REPORT_NS)
    copied = {node for node, at in events.duplicates.items() if at > since}
    if any(each.code == DUPLICATE and each.at > since for each in neighbours.refusals.view()):
        copied.add(context.me)
    for node in sorted(copied):
        whose = "this node" if node == context.me else name(node)
        yield Problem(DUPLICATE, f"two daemons run with the same key, that of {whose}", NEW_KEY)


def clock_problems(context: DaemonContext) -> Iterator[Problem]:
    """Yield a problem for each neighbour whose clock differs, unless only that one is to blame.

    Such a neighbour's clock is listed among the problems of other nodes.
    """
    now = context.clock.now()

    def is_blamed(node: NodeId) -> bool:
        return any(each.code == CLOCK_WRONG for each in context.node.health.problems_of(node, now))

    for neighbour in context.node.neighbours.view():
        problem = clock_mismatch(context, neighbour) if neighbour.ready else None
        if problem is None:
            continue
        if problem.code != "clock-error" or is_blamed(context.me) or not is_blamed(neighbour.node):
            yield problem


def clock_mismatch(context: DaemonContext, neighbour: Neighbour) -> Problem | None:
    """Return a problem if a neighbour's clock is too far from ours, or set up differently.

    The code is "clock-mismatch" if `--epoch` or `--speed` differ, and "clock-error" if the clocks
    are merely further apart than is tolerated.
    """
    ours = context.node.config.instance
    theirs = neighbour.instance
    name = context.names.name_of(neighbour.node)
    if ours is None or theirs is None:
        return _clock_error(name, neighbour)
    apart_ns = ours.epoch - theirs.epoch + (theirs.anchor - ours.anchor) * ours.speed
    differs = ours.speed != theirs.speed or abs(apart_ns) > EDGE_NS
    advice = (
        f"to join its mesh, restart this daemon {_flags_for(theirs)}; "
        f"or restart {name} {_flags_for(ours)}"
    )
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
