"""Reports the faults of a daemon's laboratory, and has its node measure the links that they slow.

A node measures the rate of a standing link only when the link opens, and its delay only while it is
idle. Send windows, timeouts and routes depend on both. A link that has changed is therefore
replaced make-before-break: the node measures a second link to the same peer, and moves to it.
"""

import math
from collections.abc import Iterator

import trio

from meshd.core import Note
from meshd.daemon.api.schema import Problem
from meshd.daemon.context import DaemonContext
from meshd.host.adapters.laboratory_folder import InjectedFault, LaboratoryState
from meshd.host.adapters.libp2p.links import EmulatedShape, Libp2pLinks, LinkInfo
from meshd.network.forwarding.handshake import Neighbour
from meshd.network.forwarding.neighbours import HANDSHAKE_NS
from meshd.orbits.sky.timescale import format_time
from meshd.routing.route_rates import THIN_BPS
from protocols.types import SECOND, Instant, LinkId

DELAY_CHANGE_S = 0.01
"""Change of a link's delay from which it is measured anew. Send windows allow for a smaller one."""

OVERLAP_S = 0.25
"""Time for which a replaced link stays open, so that the peer too has finished its handshake."""


class FaultFollower:
    """A background task that reacts to each change of the laboratory on behalf of one daemon."""

    def __init__(self, context: DaemonContext, links: Libp2pLinks) -> None:
        self._context = context
        self._links = links
        self._replacing: set[LinkId] = set()

    async def run(self) -> None:
        """Follow the laboratory until cancelled. Faults from before the start are reported too."""
        laboratory = self._context.laboratory
        reported = LaboratoryState()
        async with trio.open_nursery() as nursery:
            while True:
                self._report(reported, laboratory.state)
                reported = laboratory.state
                for link in filter(self._needs_measuring, self._links.peers()):
                    self._replacing.add(link.link)
                    nursery.start_soon(self._replace, link)
                await laboratory.wait_for_change()

    def _report(self, before: LaboratoryState, after: LaboratoryState) -> None:
        ended = [each for each in before.faults if after.fault_at(each.ends) is None]
        injected = [each for each in after.faults if each not in before.faults]
        for code, faults in (("fault-ended", ended), ("fault-injected", injected)):
            for fault in faults:
                nodes = " and ".join(end_names(self._context, fault))
                self._context.driver.report(Note(code, {"nodes": nodes, "fault": fault.describe()}))

    def _needs_measuring(self, link: LinkInfo) -> bool:
        """Return whether it is up to this node to replace a link now."""
        return (
            _is_outdated(link, self._links)
            and link.link not in self._replacing
            and self._context.node.neighbours.wants_standing_link(link.node)
        )

    async def _replace(self, old: LinkInfo) -> None:
        neighbours = self._context.node.neighbours
        newest = max((each.link for each in self._links.peers()), default=old.link)

        def has_successor() -> bool:
            links = neighbours.view()
            return any(new.node == old.node and new.link > newest and new.ready for new in links)

        self._links.open(old.node, neighbours.standing_links().get(old.node, ()))
        if await self._context.driver.wait_until(has_successor, HANDSHAKE_NS / SECOND):
            await trio.sleep(OVERLAP_S)
            self._links.close(old.link, "remeasured")
        self._replacing.remove(old.link)


def _is_outdated(link: LinkInfo, links: Libp2pLinks) -> bool:
    """Return whether a link that is not cut has a new delay, or its rate was or has become thin."""
    shape = links.shape(link.node)
    if shape.delay_s == math.inf:
        return False
    if abs(shape.delay_s - link.first_shape.delay_s) >= DELAY_CHANGE_S:
        return True
    rates_bps = {link.first_shape.rate_bps, shape.rate_bps}
    return len(rates_bps) > 1 and any(rate is not None and rate < THIN_BPS for rate in rates_bps)


def _is_being_measured(neighbour: Neighbour, shape: EmulatedShape, now: Instant) -> bool:
    """Return whether a new link is in its handshake, or is taken for over twice its rate."""
    if shape.delay_s == math.inf or now >= neighbour.opened_at + HANDSHAKE_NS:
        return False
    assumed_bps = neighbour.thin_bps or THIN_BPS
    return not neighbour.ready or assumed_bps > 2 * (shape.rate_bps or math.inf)


async def wait_until_measured(context: DaemonContext, links: Libp2pLinks) -> None:
    """Wait until the node has measured its changed links, for at most the time of a handshake.

    A transfer that began earlier would send much of its data twice.
    """

    def is_measured() -> bool:
        standing = {each.link: each for each in context.node.neighbours.view() if each.standing}
        now = context.clock.now()
        return not any(
            _is_outdated(link, links)
            or _is_being_measured(standing[link.link], links.shape(link.node), now)
            for link in links.peers()
            if link.link in standing
        )

    await context.driver.wait_until(is_measured, HANDSHAKE_NS / SECOND)


def fault_problems(context: DaemonContext) -> Iterator[Problem]:
    """Yield a problem for each injected fault, beginning with those of this daemon's own links."""
    laboratory = context.laboratory
    if error := laboratory.read_error:
        yield Problem(error.code, error.message, "the links stay as they are until then")
    advice = "end it with: meshd local heal"
    if laboratory.folder is None:
        advice = 'end it with Restore in the dashboard, or POST /v1/faults with "failed": false'
    for fault in sorted(laboratory.state.faults, key=lambda each: context.me not in each.ends):
        subject = "the link between" if len(fault.ends) == 2 else "every link of"
        message = (
            f"injected fault: {subject} {' and '.join(end_names(context, fault))} has been "
            f"{fault.describe()} since {format_time(fault.since)}"
        )
        yield Problem("fault-injected", message, advice)
    for text in laboratory.scripted_faults():
        yield Problem("fault-injected", f"injected fault: {text}", "only the experiment can end it")


def end_names(context: DaemonContext, fault: InjectedFault) -> list[str]:
    """Return the names of a fault's nodes, even if it keeps this daemon from hearing of them."""
    names = context.laboratory.state.names
    return [names.get(node) or context.names.name_of(node) for node in fault.ends]
