"""Sends a new node's request for a certificate to a daemon, before the node itself has started."""

from collections.abc import Sequence

import trio
from libp2p.abc import IHost

from meshd.host.adapters.address import validate_address
from meshd.host.adapters.identity import Identity
from meshd.host.adapters.libp2p.dial import Libp2pStream, dial, hang_up, resolve
from meshd.host.adapters.libp2p.host import BoundedTcp, build_host, disable_auto_connect
from meshd.host.adapters.libp2p.stream import READ_BYTES_MAX, StreamLost
from protocols.client import Failure
from protocols.errors import MeshError, ProtocolError
from protocols.frame import FrameDecoder, encode_frame
from protocols.join import JOIN_PROTOCOL, JOIN_STREAM, Certified, Join

DIAL_S = 10.0
"""Timeout for resolving one address, for connecting to it, and for negotiating the protocol."""

RESPONSE_S = 60.0
"""Timeout for the daemon's response, which exceeds the daemon's own wait for the operator."""


async def request_certificate(
    identity: Identity, addresses: Sequence[str], request: Join
) -> tuple[str, Certified] | MeshError:
    """Send a request to the first of a daemon's addresses that answers.

    Returns:
        That address and the operator's response, or the error if there is no certificate. The error
        is returned because py-libp2p would wrap a raised one in exception groups.
    """
    host = build_host(identity, BoundedTcp(0), connections_max=1, negotiate_s=DIAL_S)
    async with host.run([]):
        await disable_auto_connect(host)
        try:
            return await _ask_any(host, addresses, request)
        except MeshError as error:
            return error


async def _ask_any(host: IHost, addresses: Sequence[str], request: Join) -> tuple[str, Certified]:
    errors = []
    for address in addresses:
        node, _ = validate_address(address)
        try:
            resolved = await resolve(address, DIAL_S)
        except MeshError as error:
            errors.append(error)
            continue
        for each in resolved:
            try:
                connection, stream = await dial(
                    host, node, each, JOIN_PROTOCOL, dial_s=DIAL_S, negotiate_s=DIAL_S
                )
            except MeshError as error:
                errors.append(error)
                continue
            try:
                return address, await _exchange(Libp2pStream(stream), request)
            finally:
                await hang_up(connection, within_s=1.0)
    reasons = "; ".join(error.message for error in errors)
    raise MeshError(errors[0].code, f"cannot reach the daemon that the token names: {reasons}")


async def _exchange(stream: Libp2pStream, request: Join) -> Certified:
    """Write the request and read the response, raising a `Failure` as a `MeshError`."""
    decoder = FrameDecoder()
    try:
        with trio.fail_after(RESPONSE_S):
            await stream.write(encode_frame(JOIN_STREAM.encode(request)))
            frames: list[bytes] = []
            while not frames:
                if not (data := await stream.read(READ_BYTES_MAX)):
                    raise StreamLost
                frames += decoder.feed(data)
    except trio.TooSlowError:
        raise MeshError("time-out", f"the daemon did not respond in {RESPONSE_S:g} s") from None
    except StreamLost:
        raise MeshError("dial-closed", "the daemon disconnected before it responded") from None
    match JOIN_STREAM.decode(frames[0]):
        case Certified() as response:
            return response
        case Failure(code=code, message=message):
            raise MeshError(code, message)
    raise ProtocolError("bad-message", "the daemon responded with a request")
