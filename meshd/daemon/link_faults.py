"""Reports the faults of a daemon's laboratory, and has its node measure the links that they slow.

A node measures the rate of a standing link only when the link opens, and derives its timeouts from
that. A link that becomes thin, or ceases to be, is therefore replaced make-before-break: the node
measures a second link to the same peer, and moves to it without ever losing that peer.
"""

from __future__ import annotations

from collections.abc import Iterator

import trio

from meshd.core import Note
from meshd.daemon.api.schema import Problem
from meshd.daemon.context import DaemonContext
from meshd.host.adapters.laboratory_folder import InjectedFault, LaboratoryState
from meshd.host.adapters.libp2p.links import Libp2pLinks, LinkInfo
from meshd.network.forwarding.neighbours import HANDSHAKE_NS
from meshd.orbits.sky.timescale import format_time
from meshd.routing.route_rates import THIN_BPS
from protocols.types import SECOND, LinkId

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
            self._links.close(old.link, "rate-changed")
        self._replacing.remove(old.link)


def _is_outdated(link: LinkInfo, links: Libp2pLinks) -> bool:
    """Return whether the rate of a link has changed from or to a thin one since it opened."""
    rates_bps = {link.first_rate_bps, links.rate_bps(link.node)}
    return len(rates_bps) > 1 and any(rate is not None and rate < THIN_BPS for rate in rates_bps)


async def wait_until_replaced(context: DaemonContext, links: Libp2pLinks) -> None:
    """Wait until the daemon's outdated links are replaced, for at most the time of a handshake.

    A transfer that began earlier would have to retransmit what it had queued on the old link.
    """

    def is_replaced() -> bool:
        standing = {each.link for each in context.node.neighbours.view() if each.standing}
        return not any(_is_outdated(each, links) for each in links.peers() if each.link in standing)

    await context.driver.wait_until(is_replaced, HANDSHAKE_NS / SECOND)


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
