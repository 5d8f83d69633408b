"""Tunnels: what this daemon exposes, and the ports that it forwards for as long as one asks."""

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
"""That wait for a slow reader; later ones are dropped, and the tunnels go on."""


class TunnelsApi:
    """Offered on the control socket alone: it opens sockets as the daemon's user."""

    def __init__(self, context: DaemonContext, applications: Applications) -> None:
        self._context = context
        self._applications = applications

    def exposed(self) -> list[ExposedTarget]:
        name_of = self._context.names.name_of
        exposures = self._applications.tunnel_exit.exposures
        return [ExposedTarget(str(each), list(map(name_of, each.nodes))) for each in exposures]

    def expose(self, request: ExposeRequest) -> list[ExposedTarget]:
        """Raises InputError "bad-port", NotFound "not-exposed", and the codes of unknown nodes."""
        from meshd.streams.exposure import parse_exposure

        nodes = tuple(map(self._context.names.find, request.nodes))
        exposures = [replace(parse_exposure(text), nodes=nodes) for text in request.targets]
        known = [row.target for row in self.exposed()]
        if request.remove and (missing := [e for e in exposures if str(e) not in known]):
            message = f"{missing[0]} is not exposed; there is: {', '.join(known) or 'none'}"
            raise NotFound("not-exposed", message)
        self._applications.tunnel_exit.change(exposures, wanted=not request.remove)
        return self.exposed()

    def forward(self, request: ForwardRequest) -> AsyncIterator[TunnelReport]:
        """Raises InputError "bad-port", MeshError "cannot-listen", and the codes of a node."""
        from meshd.streams.exposure import parse_forward

        forwards = [parse_forward(line) for line in request.forwards.splitlines()]
        return self._open(lambda entry: [entry.add_forward(each) for each in forwards])

    def proxy(self, request: ProxyRequest) -> AsyncIterator[TunnelReport]:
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
