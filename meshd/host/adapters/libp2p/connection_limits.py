"""Finds idle libp2p connections, and limits the number of connections per peer."""

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from libp2p.abc import IHost, INetConn, INetStream, INetwork, INotifee
from multiaddr import Multiaddr

from meshd.host.adapters.libp2p.dial import Connection, hang_up


def connections(host: IHost) -> list[Connection]:
    """Return the host's connections that are still open."""
    network: Any = host.get_network()
    return [connection for connection in network.get_connections() if not connection.is_closed]


class ConnectionUses:
    """Reference counts of the links and client requests on each connection, to find idle ones."""

    def __init__(self) -> None:
        self._users: Counter[Connection] = Counter()
        self._used: set[Connection] = set()
        """The connections on which a use has ended since the last check, and which may be
        reused.
        """
        self._idle_once: set[Connection] = set()
        """The connections that were idle at the last check, and expire if still idle at
        the next.
        """

    def begin(self, connection: Connection) -> None:
        self._users[connection] += 1

    def end(self, connection: Connection) -> None:
        self._users[connection] -= 1
        self._used.add(connection)

    @contextmanager
    def during(self, connection: Connection) -> Iterator[None]:
        self.begin(connection)
        try:
            yield
        finally:
            self.end(connection)

    def any(self, connection: Connection) -> bool:
        """Return whether any link or request is currently using the connection."""
        return self._users[connection] > 0

    def unused(self, up: Sequence[Connection]) -> list[Connection]:
        """Return the connections in `up` that have been idle ever since the previous call.

        Each call starts a new observation period, so call this at regular intervals.
        """
        unused = [c for c in up if not self._users[c] and c not in self._used]
        idle_twice = [connection for connection in unused if connection in self._idle_once]
        self._users = +self._users
        self._used.clear()
        self._idle_once = set(unused) - set(idle_twice)
        return idle_twice


class ConnectionLimiter(INotifee):
    """A libp2p network listener that closes a new connection if its peer already has too many."""

    def __init__(self, per_peer_max: int) -> None:
        self._max = per_peer_max

    async def connected(self, network: INetwork, conn: INetConn) -> None:
        swarm: Any = network
        of_peer = swarm.get_connections(conn.muxed_conn.peer_id)
        if sum(not connection.is_closed for connection in of_peer) > self._max:
            await hang_up(conn, within_s=1.0)

    async def disconnected(self, network: INetwork, conn: INetConn) -> None: ...
    async def opened_stream(self, network: INetwork, stream: INetStream) -> None: ...
    async def closed_stream(self, network: INetwork, stream: INetStream) -> None: ...
    async def listen(self, network: INetwork, multiaddr: Multiaddr) -> None: ...
    async def listen_close(self, network: INetwork, multiaddr: Multiaddr) -> None: ...
