"""Opens and closes libp2p connections, and maps dial failures to meshd's error codes."""

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

import trio
from libp2p.abc import IHost, INetStream
from libp2p.custom_types import TProtocol
from libp2p.peer.id import ID
from libp2p.protocol_muxer.exceptions import MultiselectClientError
from libp2p.protocol_muxer.multiselect_communicator import MultiselectCommunicator
from libp2p.security.exceptions import HandshakeFailure
from libp2p.security.noise.exceptions import PeerIDMismatchesPubkey
from libp2p.stream_muxer.exceptions import MuxedStreamEOF, MuxedStreamError
from libp2p.transport.exceptions import (
    MuxerUpgradeFailure,
    OpenConnectionError,
    SecurityUpgradeFailure,
)
from multiaddr import Multiaddr

from meshd.host.adapters.address import host_and_port, multiaddr_of, parse_node_id, split_address
from meshd.host.adapters.interfaces import family_of, host_of_socket
from meshd.host.adapters.libp2p.stream import StreamLost
from meshd.host.adapters.libp2p.yamux_stream import YamuxStream
from protocols.errors import MeshError
from protocols.types import NodeId

# Really a SwarmConn. It and Swarm are typed as Any because py-libp2p's abstract interfaces lack
# members that this package uses (events, streams, dial_addr).
Connection = Any


class Libp2pStream:
    """An adapter that presents a libp2p stream as a `ByteStream` and as a `DirectStream`.

    It uses the underlying yamux stream directly, because the library's `NetStream` takes a lock on
    every call.
    """

    def __init__(self, stream: Any) -> None:
        self._stream = stream
        self._muxed: YamuxStream = stream.muxed_stream

    async def read(self, count: int) -> bytes:
        """Return up to `count` bytes, or b"" once the peer has closed the stream.

        Raises:
            StreamLost: The stream was reset or the connection was lost.
        """
        try:
            return await self._muxed.read(count)
        except MuxedStreamEOF:
            return b""
        except MuxedStreamError as error:
            raise StreamLost from error

    async def feed(self, consume: Callable[[bytes | memoryview], bool]) -> bool:
        try:
            await self._muxed.feed(consume)
        except MuxedStreamEOF:
            return False
        except MuxedStreamError as error:
            raise StreamLost from error
        return True

    async def write(self, data: bytes) -> None:
        """Write all of `data` to the stream.

        Raises:
            StreamLost: The stream is broken, or its flow-control window stayed empty for 5 s.
        """
        try:
            await self._muxed.write(data)
        except MuxedStreamError as error:
            raise StreamLost from error

    def write_nowait(self, data: bytes | memoryview) -> bool:
        return self._muxed.write_nowait(data)

    async def drain(self) -> None:
        try:
            await self._muxed.drain()
        except MuxedStreamError as error:
            raise StreamLost from error

    async def finish(self) -> None:
        """Close our side of the stream. This succeeds even if the peer is already gone."""
        await self._stream.close()


async def resolve(address: str, within_s: float) -> list[str]:
    """Resolve a multiaddr with a DNS name to multiaddrs with IP addresses, IPv4 first.

    An address that already has an IP address is returned unchanged. The system's resolver is used,
    because py-libp2p's ignores /etc/hosts and search domains.

    Raises:
        MeshError: "bad-address", or "unknown-host" if the lookup fails or exceeds `within_s`.
    """
    node, where = split_address(address)
    if where.startswith("/ip"):
        return [address]
    name, port = host_and_port(where)
    try:
        with trio.fail_after(within_s):
            entries = await trio.socket.getaddrinfo(name, port, family_of(where))
    except (OSError, UnicodeError, trio.TooSlowError) as error:
        why = getattr(error, "strerror", None) or str(error) or "no answer"
        raise MeshError("unknown-host", f"{address}: cannot resolve {name}: {why}") from None
    hosts = dict.fromkeys(host_of_socket(entry[4]) for entry in sorted(entries, key=lambda e: e[0]))
    return [multiaddr_of(ip, port) + (f"/p2p/{node}" if node else "") for ip in hosts]


async def dial(
    host: IHost, node: NodeId, address: str, protocol: str, *, dial_s: float, negotiate_s: float
) -> tuple[Connection, INetStream]:
    """Open a new connection to a node, and return it with a stream that speaks `protocol`.

    `dial_s` is the timeout for connecting, and `negotiate_s` the timeout for opening the stream.

    Raises:
        MeshError: "bad-address", "id-mismatch", "dial-refused", "dial-unreachable", "dial-timeout",
            "noise-failed", "protocol-unsupported", "dial-closed" (the peer closed the connection)
            or "dial-failed".
    """
    addressed_node, where = split_address(address)
    if addressed_node not in (None, node):
        raise MeshError(
            "id-mismatch", f"{address} is the address of {addressed_node}, not of {node}"
        )
    network: Any = host.get_network()
    connection: Connection = None
    try:
        # Not `host.connect`: that refuses a node for 60 s after one failure, waits 250 ms after
        # each success, and may return an old connection to another address.
        with trio.fail_after(dial_s):
            connection = await network.dial_addr(Multiaddr(where), ID.from_base58(node))
        with trio.fail_after(negotiate_s):
            stream: INetStream = await connection.new_stream()
            await host.multiselect_client.select_one_of(  # type: ignore[attr-defined]
                [TProtocol(protocol)], MultiselectCommunicator(stream), negotiate_s
            )
    except Exception as error:
        # The library raises many types here, down to KeyError; each means a failed dial.
        if connection is not None:
            await hang_up(connection, within_s=1.0)
        code, reason = _failure(error)
        raise MeshError(code, f"{address}: {reason}") from error
    stream.set_protocol(TProtocol(protocol))
    return connection, stream


def answering_node(error: MeshError) -> NodeId | None:
    """Return the node that answered in place of the dialled one, given the error from `dial`.

    py-libp2p names that node only at the end of a message. The id is a mere hint, since a dial of
    that node authenticates it anew.
    """
    for cause in _causes(error):
        if isinstance(cause, PeerIDMismatchesPubkey):
            with suppress(MeshError):  # A libp2p peer may have a kind of key that no node has.
                return parse_node_id(str(cause).rpartition("=")[2])
    return None


_ABANDON_S = 5.0
"""Time for which `hang_up` still waits for py-libp2p after it has closed a connection's socket."""


async def hang_up(connection: Connection, *, within_s: float) -> None:
    """Close a connection gracefully, or close its socket if that takes longer than `within_s`.

    The close is shielded from cancellation, because py-libp2p would otherwise consider the
    connection closed and leak its socket. It is abandoned if even closing the socket does not end
    it, because the shield would otherwise keep the process from exiting.
    """

    async def drop() -> None:
        await trio.sleep(within_s)
        # This aborts pending writes, so that `close` below can return and free its resources.
        await connection.muxed_conn.secured_conn.close()

    with trio.CancelScope(deadline=trio.current_time() + within_s + _ABANDON_S, shield=True):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(drop)
            await connection.close()
            nursery.cancel_scope.cancel()


_FAILURES: tuple[tuple[type[BaseException], str, str], ...] = (
    (MeshError, "", ""),
    (PeerIDMismatchesPubkey, "id-mismatch", "a different node answered at that address"),
    (ConnectionRefusedError, "dial-refused", "nothing listens there"),
    (TimeoutError, "dial-timeout", "no answer"),
    (trio.TooSlowError, "dial-timeout", "no answer in time"),
    (HandshakeFailure, "noise-failed", "the Noise handshake failed"),
    (MuxerUpgradeFailure, "protocol-unsupported", "it does not speak yamux"),
)
"""The (exception type, error code, message) of each dial failure, in order of precedence.

The first type that occurs anywhere among an exception's causes determines the result. A `MeshError`
keeps its own code and message.
"""


def _failure(error: BaseException) -> tuple[str, str]:
    """Return the error code and message that describe the exception from a failed dial."""
    causes = list(_causes(error))
    for kind, code, reason in _FAILURES:
        for cause in causes:
            if isinstance(cause, kind):
                return (
                    (cause.code, cause.message) if isinstance(cause, MeshError) else (code, reason)
                )
    kinds = {type(cause) for cause in causes}
    if SecurityUpgradeFailure in kinds:
        if any("not supported" in str(cause) for cause in causes):
            return "noise-failed", "it does not speak Noise"
        return "dial-closed", "the peer disconnected, or does not speak libp2p"
    if MultiselectClientError in kinds and "not supported" in str(error):
        # The library has no exception type for an unsupported protocol, so match on the text.
        return "protocol-unsupported", "it is a libp2p node, but does not speak meshd"
    if OpenConnectionError in kinds:
        return "dial-unreachable", _last_message(causes)
    if MultiselectClientError in kinds:
        return "dial-closed", "the peer disconnected during protocol negotiation"
    return "dial-failed", _last_message(causes)


def _last_message(causes: list[BaseException]) -> str:
    return next((str(cause) for cause in reversed(causes) if str(cause)), "no reason was given")


def _causes(error: BaseException) -> Iterator[BaseException]:
    """Yield an exception and, recursively, its causes, contexts and exception group members."""
    pending = [error]
    seen = {id(error)}
    while pending:
        current = pending.pop()
        yield current
        inner = current.exceptions if isinstance(current, BaseExceptionGroup) else ()
        for cause in (current.__cause__, current.__context__, *inner):
            if cause is not None and id(cause) not in seen:
                seen.add(id(cause))
                pending.append(cause)
