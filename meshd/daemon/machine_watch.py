"""Watches the machine under a daemon: its clock is set, it sleeps, it moves to another network."""

from __future__ import annotations

import trio

from meshd.adapters.libp2p.links import Libp2pLinks
from meshd.core import AddressesChanged, Note, TimerFired
from meshd.daemon.context import DaemonContext
from meshd.daemon.problems import clock_mismatch
from protocols.types import SECOND, Duration, LinkId

LOOK_S = 1.0
STEP_MIN_NS = SECOND
"""Smaller steps of the clock are followed without an event."""


class ClockSetBack(Exception):
    """UTC is too far behind mission time, which cannot go back: the node must start anew."""

    def __init__(self, behind_ns: Duration) -> None:
        self.seconds = round(behind_ns / SECOND)


async def watch_clock(context: DaemonContext) -> None:
    """Report steps, and wake what sleeps: trio's clock takes no part in them.

    Raises ClockSetBack.
    """
    clock = context.clock
    driver = context.driver
    reported = set[LinkId]()
    offset_ns = _utc_offset_ns(context)
    while True:
        await trio.sleep(LOOK_S)
        if clock.is_lost():
            raise ClockSetBack(clock.ahead_ns())
        step_ns = _utc_offset_ns(context) - offset_ns
        offset_ns += step_ns
        if abs(step_ns) >= STEP_MIN_NS:
            code = "clock-jumped" if step_ns > 0 else "clock-slowed"
            driver.report(Note(code, {"seconds": round(abs(step_ns) / SECOND)}))
            driver.post(TimerFired())
            if context.plan_source is not None:
                context.plan_source.updates.wake()
        ready = [neighbour for neighbour in context.node.neighbours.view() if neighbour.ready]
        for neighbour in ready:
            if neighbour.link not in reported and (problem := clock_mismatch(context, neighbour)):
                driver.report(
                    Note(problem.code, {"node": neighbour.node, "advice": problem.advice})
                )
        reported = {neighbour.link for neighbour in ready}


async def watch_addresses(context: DaemonContext, links: Libp2pLinks) -> None:
    listeners = context.listeners
    while True:
        await trio.sleep(LOOK_S)
        if await listeners.follow(links):
            context.driver.post(AddressesChanged(listeners.announced))
            announced = " ".join(listeners.announced)
            context.driver.report(Note("addresses-changed", {"announced": announced}))


def _utc_offset_ns(context: DaemonContext) -> int:
    """What the mission clock follows, less the time that this machine was awake."""
    return context.clock.real() - context.clock.ahead_ns() - round(trio.current_time() * SECOND)
