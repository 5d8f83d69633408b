"""API handlers for tunnels: exposing local ports to the mesh, port forwarding and a
SOCKS5 proxy.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from functools import cached_property
from typing import TYPE_CHECKING

import trio
from msgspec.structs import replace

from meshd.apps.tunnels.schema import (
    ExposedTarget,
    ExposeRequest,
    ForwardRequest,
    ProxyRequest,
    SavedForward,
    SaveForwardsRequest,
    TunnelReport,
)
from meshd.daemon.api.routes import Operation
from meshd.daemon.api.waiting import Waits
from meshd.daemon.applications.loader import Application
from protocols.errors import MeshError

if TYPE_CHECKING:
    from meshd.apps.tunnels.saved_forwards import SavedForwards
    from meshd.apps.tunnels.tunnel_entry import TunnelEntry
    from meshd.apps.tunnels.tunnel_exit import TunnelExit
    from meshd.daemon.applications.streams import MeshStream
    from protocols.stream import Target

EXPOSURES_FILE = "exposed.json"
"""Name of the file in the daemon's home that stores the targets of `meshd tunnel expose`."""

FORWARDS_FILE = "forwards.json"
"""Name of the file in the daemon's home that stores the detached port forwards."""

REPORTS_MAX = 1_024
"""Maximum number of tunnel reports queued for a slow client.

Further reports are dropped, and the tunnels keep working.
"""


class TunnelsApi(Application):
    """The handlers for `/v1/tunnels`.

    They are available only on the control socket, because they open sockets with the rights of the
    daemon's user.
    """

    targets = ("tcp", "udp")

    async def start(self) -> None:
        if (self._context.home / FORWARDS_FILE).exists():
            _ = self._saved_forwards  # Listen on their ports again.
        if (self._context.home / EXPOSURES_FILE).exists():
            _ = self._exit  # Report a damaged file now, not at the first connection.

    async def accept(self, stream: MeshStream, target: Target) -> None:
        await self._exit.accept(stream, target)

    @cached_property
    def _saved_forwards(self) -> SavedForwards:
        from meshd.apps.tunnels.saved_forwards import SavedForwards

        path = self._context.home / FORWARDS_FILE
        shared = self._applications
        saved_forwards = SavedForwards(self._context, path, shared.streams, shared.nursery)
        saved_forwards.restore()
        return saved_forwards

    @cached_property
    def _exit(self) -> TunnelExit:
        from meshd.apps.tunnels.tunnel_exit import TunnelExit

        tunnel_exit = TunnelExit(self._context, self._context.home / EXPOSURES_FILE)
        tunnel_exit.restore()
        return tunnel_exit

    def exposed(self) -> list[ExposedTarget]:
        """List the targets that other nodes may reach through this daemon, with the
        allowed nodes.
        """
        from meshd.apps.tunnels.hidden_servers import hidden_server_warning

        name_of = self._context.names.name_of
        return [
            ExposedTarget(
                str(each),
                list(map(name_of, each.nodes)),
                hidden_server_warning(self._context, each),
            )
            for each in self._exit.exposures
        ]

    def expose(self, request: ExposeRequest) -> list[ExposedTarget]:
        """Expose targets to other nodes, or withdraw them, and return the new list of targets.

        Raises:
            InputError: "bad-port" if a target is malformed, or "exposed-to-all".
            NotFound: "not-exposed" if a target to withdraw is not exposed, or "unknown-node".
            MeshError: "still-exposed", after the change, if a network includes a withdrawn target.
        """
        from meshd.apps.tunnels.exposure import (
            parse_exposure,
            wider_rule,
            with_rules,
            without_rules,
        )

        tunnel_exit = self._exit
        listed = {node for rule in tunnel_exit.exposures for node in rule.nodes}
        names = self._context.names
        find = names.find_listed if request.remove else names.find
        nodes = tuple(find(name, listed) for name in request.nodes)
        given = [replace(parse_exposure(text), nodes=nodes) for text in request.targets]
        change = without_rules if request.remove else with_rules
        tunnel_exit.save(change(tunnel_exit.exposures, given))
        for removed in given if request.remove else ():
            if (rule := wider_rule(tunnel_exit.exposures, removed)) is not None:
                message = f"the rule for {removed} is removed, but {rule} still allows access to it"
                raise MeshError("still-exposed", message)
        return self.exposed()

    def saved(self) -> list[SavedForward]:
        """List the port forwards that the daemon reopens at every start."""
        return self._saved_forwards.view()

    async def save(self, request: SaveForwardsRequest) -> list[SavedForward]:
        """Add or remove saved port forwards, and return the new list.

        Raises:
            MeshError: "bad-port", "cannot-listen", "forwards-full", "unknown-forward" or
                "unknown-node". Nothing has changed then.
        """
        if request.remove:
            await self._saved_forwards.remove(request.forwards)
        else:
            self._saved_forwards.add(request.forwards)
        return self.saved()

    def forward(self, request: ForwardRequest) -> AsyncIterator[TunnelReport]:
        """Forward local ports to other nodes and stream reports, until the client disconnects.

        Raises:
            InputError: "bad-port" if a forwarding rule is malformed.
            MeshError: "cannot-listen" if a local port cannot be bound, or "unknown-node".
        """
        from meshd.apps.tunnels.exposure import parse_forward

        forwards = [parse_forward(line) for line in request.forwards.splitlines()]
        return self._open(lambda entry: [entry.add_forward(each) for each in forwards])

    def proxy(self, request: ProxyRequest) -> AsyncIterator[TunnelReport]:
        """Run a SOCKS5 proxy into the mesh and stream reports, until the client disconnects."""
        return self._open(lambda entry: [entry.add_proxy(request.bind, request.port, request.via)])

    def _open(
        self, listen: Callable[[TunnelEntry], list[TunnelReport]]
    ) -> AsyncIterator[TunnelReport]:
        from meshd.apps.tunnels.tunnel_entry import TunnelEntry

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


APPLICATIONS = {"tunnels": TunnelsApi}
"""The handlers that the daemon creates, by the name under which its API object has them."""

OPERATIONS = (
    Operation(
        "GET",
        "/v1/tunnels/exposed",
        "List the targets that other nodes may reach through this one (control socket only)",
        TunnelsApi.exposed,
    ),
    Operation(
        "POST",
        "/v1/tunnels/exposed",
        "Add or remove exposed targets (control socket only)",
        TunnelsApi.expose,
    ),
    Operation(
        "GET",
        "/v1/tunnels/saved",
        "List the port forwards that survive a restart (control socket only)",
        TunnelsApi.saved,
    ),
    Operation(
        "POST",
        "/v1/tunnels/saved",
        "Add or remove port forwards that survive a restart (control socket only)",
        TunnelsApi.save,
    ),
    Operation(
        "POST",
        "/v1/tunnels/forward",
        "Forward local ports to other nodes until this request ends (control socket only)",
        TunnelsApi.forward,
        waits=Waits(),
    ),
    Operation(
        "POST",
        "/v1/tunnels/proxy",
        "Run a SOCKS5 proxy until this request ends (control socket only)",
        TunnelsApi.proxy,
        waits=Waits(),
    ),
)
"""The HTTP operations of this application."""
