"""Finds the node at a far site of a lattice when a user names that site.

A daemon in a lattice knows only its neighbourhood. To learn who is at another site it pings the
site's address, and the reply brings that node's signed presence.
"""

from collections.abc import Callable
from functools import partial
from inspect import isawaitable
from typing import Any

import trio

from meshd.core import PayloadArrived, PayloadLost, PayloadOffered
from meshd.daemon.api.hang_ups import check_client
from meshd.daemon.context import DaemonContext
from meshd.daemon.driver import Notification
from meshd.daemon.node_names import FarSite
from meshd.network.forwarding.echo import PING_PORT
from protocols.errors import NotFound
from protocols.forward import PacketIds, answer_id, site_address
from protocols.packet_labels import PacketLabel
from protocols.types import SECOND

LOOKUP_S = 10.0
"""Real seconds for which a daemon waits for the node at a far site to answer."""


class SiteLookup:
    """Looks up far sites on behalf of the handlers of the control API."""

    def __init__(self, context: DaemonContext) -> None:
        self._context = context
        self._ids = PacketIds(context.me, PacketLabel.SITE_LOOKUPS)

    def around(self, handler: Callable[..., Any]) -> Callable[..., Any]:
        """Wrap a handler so that a far site in its request is looked up and the request retried.

        Handlers resolve names before they change anything, so a second call is safe.
        """
        return partial(self._call, handler)

    async def _call(self, handler: Callable[..., Any], /, **arguments: Any) -> Any:
        asked: set[int] = set()
        while True:
            try:
                answer = handler(**arguments)
                return await answer if isawaitable(answer) else answer
            except FarSite as far:
                if far.site in asked:
                    raise
                asked.add(far.site)
                await self.look_up(far.site)
                check_client()

    async def look_up(self, site: int) -> None:
        """Ping a site and wait for the reply.

        Raises:
            NotFound: "unknown-node" if no node answers there.
        """
        context = self._context
        packet = self._ids.next(context.clock.now())
        lifetime_ns = round(LOOKUP_S * SECOND * context.clock.speed)
        address = site_address(site)

        def answers(notification: Notification) -> bool:
            if isinstance(notification, PayloadArrived):
                return notification.packet == answer_id(packet, "~")
            return isinstance(notification, PayloadLost) and notification.packet == packet

        answer: Notification | None = None
        with context.driver.subscribe(answers) as subscription, trio.move_on_after(LOOKUP_S):
            context.driver.post(PayloadOffered(packet, address, PING_PORT, b"", lifetime_ns))
            answer = await subscription.next()
        if isinstance(answer, PayloadArrived):
            return
        name = context.names.name_of
        why = f"no answer came within {LOOKUP_S:g} s"
        if isinstance(answer, PayloadLost):
            why = f"the lookup ended at {name(answer.node)} with {answer.code}"
        message = f"no daemon answers at {name(address)}: {why}; check the links with meshd links"
        raise NotFound("unknown-node", message)
