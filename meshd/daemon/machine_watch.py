"""Background tasks that detect clock steps, sleep and address changes on the daemon's machine."""

import trio

from meshd.core import AddressesChanged, Note
from meshd.daemon.context import DaemonContext
from meshd.daemon.listeners import Listeners
from meshd.daemon.problems import clock_mismatch
from meshd.host.adapters.libp2p.links import Libp2pLinks
from protocols.types import SECOND, Duration, LinkId

POLL_S = 1.0
"""Interval at which the system clock and the machine's IP addresses are polled."""

STEP_MIN_NS = SECOND
"""Smallest step of the system clock that is reported as an event."""


class ClockSetBack(Exception):
    """The error that restarts the node when the system clock is set back by over a minute.

    Mission time is monotonic, so it cannot follow such a step within one run of the node.
    """

    def __init__(self, behind_ns: Duration) -> None:
        self.seconds = round(behind_ns / SECOND)
        """Number of seconds by which the system clock is behind mission time."""


async def watch_clock(context: DaemonContext) -> None:
    """Poll the system clock, report its steps, and wake the node and the planner after each.

    They need waking because trio's timers ignore clock steps and time spent asleep. The task also
    reports a neighbour whose clock is too far off or configured differently, once while it is so.

    Raises:
        ClockSetBack: If the clock was set back too far for mission time to follow.
    """
    clock = context.clock
    driver = context.driver
    reported = set[LinkId]()
    offset_ns = _utc_offset_ns(context)
    _wake(context)  # The clock may have been set while the daemon was starting.
    while True:
        await trio.sleep(POLL_S)
        if clock.is_lost():
            raise ClockSetBack(clock.ahead_ns())
        step_ns = _utc_offset_ns(context) - offset_ns
        offset_ns += step_ns
        if abs(step_ns) >= STEP_MIN_NS:
            code = "clock-jumped" if step_ns > 0 else "clock-slowed"
            driver.report(Note(code, {"seconds": round(abs(step_ns) / SECOND)}))
            _wake(context)
        ready = (neighbour for neighbour in context.node.neighbours.view() if neighbour.ready)
        found = [(each, problem) for each in ready if (problem := clock_mismatch(context, each))]
        for neighbour, problem in found:
            if neighbour.link not in reported:
                fields = {"node": neighbour.node, "message": problem.message}
                driver.report(Note(problem.code, {**fields, "advice": problem.advice}))
        reported = {neighbour.link for neighbour, _ in found}


async def watch_addresses(context: DaemonContext, listeners: Listeners, links: Libp2pLinks) -> None:
    """Poll the machine's IP addresses, and rebind and announce them when they change."""
    while True:
        await trio.sleep(POLL_S)
        if await listeners.follow(links):
            context.driver.post(AddressesChanged(listeners.announced))
            announced = " ".join(listeners.announced)
            context.driver.report(Note("addresses-changed", {"announced": announced}))


def _wake(context: DaemonContext) -> None:
    """Make the node and the planner compare their deadlines with the clock."""
    context.driver.wake()
    if context.plan_source is not None:
        context.plan_source.updates.wake()


def _utc_offset_ns(context: DaemonContext) -> int:
    """Return the offset of UTC from trio's monotonic clock; a change means a step or sleep."""
    return context.clock.real() - context.clock.ahead_ns() - round(trio.current_time() * SECOND)
