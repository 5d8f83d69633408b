"""API handlers for tunnels: exposing local ports to the mesh, port forwarding and a
SOCKS5 proxy.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from typing import TYPE_CHECKING

import trio
from msgspec.structs import replace

from meshd.api.serving_schema import (
    ExposedTarget,
    ExposeRequest,
    ForwardRequest,
    ProxyRequest,
    TunnelReport,
)
from meshd.daemon.applications.loader import Applications
from meshd.daemon.context import DaemonContext
from protocols.errors import MeshError, NotFound

if TYPE_CHECKING:
    from meshd.daemon.applications.tunnel_entry import TunnelEntry

REPORTS_MAX = 1_024
"""Maximum number of tunnel reports queued for a slow client.

Further reports are dropped, and the tunnels keep working.
"""


class TunnelsApi:
    """The handlers for `/v1/tunnels`.

    They are available only on the control socket, because they open sockets with the rights of the
    daemon's user.
    """

    def __init__(self, context: DaemonContext, applications: Applications) -> None:
        self._context = context
        self._applications = applications

    def exposed(self) -> list[ExposedTarget]:
        """List the targets that other nodes may reach through this daemon, with the
        allowed nodes.
        """
        name_of = self._context.names.name_of
        exposures = self._applications.tunnel_exit.exposures
        return [ExposedTarget(str(each), list(map(name_of, each.nodes))) for each in exposures]

    def expose(self, request: ExposeRequest) -> list[ExposedTarget]:
        """Expose targets to other nodes, or withdraw them, and return the new list of targets.

        Raises:
            InputError: "bad-port" if a target is malformed.
            NotFound: "not-exposed" if a target to withdraw is not exposed, or "unknown-node".
        """
        from meshd.streams.exposure import parse_exposure

        nodes = tuple(map(self._context.names.find, request.nodes))
        exposures = [replace(parse_exposure(text), nodes=nodes) for text in request.targets]
        known = [row.target for row in self.exposed()]
        if request.remove and (missing := [e for e in exposures if str(e) not in known]):
            message = f"{missing[0]} is not exposed; exposed targets: {', '.join(known) or 'none'}"
            raise NotFound("not-exposed", message)
        self._applications.tunnel_exit.change(exposures, wanted=not request.remove)
        return self.exposed()

    def forward(self, request: ForwardRequest) -> AsyncIterator[TunnelReport]:
        """Forward local ports to other nodes and stream reports, until the client disconnects.

        Raises:
            InputError: "bad-port" if a forwarding rule is malformed.
            MeshError: "cannot-listen" if a local port cannot be bound, or "unknown-node".
        """
        from meshd.streams.exposure import parse_forward

        forwards = [parse_forward(line) for line in request.forwards.splitlines()]
        return self._open(lambda entry: [entry.add_forward(each) for each in forwards])

    def proxy(self, request: ProxyRequest) -> AsyncIterator[TunnelReport]:
        """Run a SOCKS5 proxy into the mesh and stream reports, until the client disconnects."""
        return self._open(lambda entry: [entry.add_proxy(request.bind, request.port, request.via)])

    def _open(
        self, listen: Callable[[TunnelEntry], list[TunnelReport]]
    ) -> AsyncIterator[TunnelReport]:
        from meshd.daemon.applications.tunnel_entry import TunnelEntry

        reports, rows = trio.open_memory_channel[TunnelReport](REPORTS_MAX)

        def report(row: TunnelReport) -> None:
            with suppress(trio.WouldBlock):
                reports.send_nowait(row)

        entry = TunnelEntry(self._context, self._applications.streams, report)
        try:
            for row in listen(entry):
                report(row)
        except MeshError:
            entry.close()
            raise
        return self._while_read(entry, rows)

    async def _while_read(
        self, entry: TunnelEntry, rows: AsyncIterator[TunnelReport]
    ) -> AsyncIterator[TunnelReport]:
        """Run a tunnel entry in the background for as long as the client reads its reports."""
        life = trio.CancelScope()

        async def run() -> None:
            with life:
                await entry.run()

        self._applications.nursery.start_soon(run)
        try:
            async for row in rows:
                yield row
        finally:
            life.cancel()
