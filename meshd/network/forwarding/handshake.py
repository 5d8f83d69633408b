"""Helpers for the link handshake: validating `Hello`, sending `Bye`, and recording refusals."""

from __future__ import annotations

from typing import NamedTuple

from meshd.core import Effect, SendFrame
from meshd.network.forwarding.lanes import FLIGHT_BYTES_MAX
from meshd.orbits.contacts.link_policy import function_digests
from meshd.routing.router import Router
from protocols import LINK
from protocols.bounds import TEXT_MAX
from protocols.errors import ProtocolError
from protocols.link import VERSION, Bye, Hello
from protocols.types import Duration, Instant, LinkId, NodeId

REFUSALS_MAX = 64
"""Maximum number of nodes whose latest refusal of a link is remembered."""

REFUSED = "refused-there"
"""Error code for a link that the other end has refused with a `Bye` message."""
FUNCTION_MISMATCH = "function-mismatch"
"""Error code for a neighbour that uses a different user-supplied link policy or routing rule."""


def check_hello(hello: Hello, node: NodeId) -> None:
    """Check the protocol version and node id in a hello received on the link to `node`.

    Raises:
        ProtocolError: "version-mismatch" if the link protocol versions differ, or "id-mismatch" if
            the hello names a different node.
    """
    if hello.version != VERSION:
        raise ProtocolError(
            "version-mismatch",
            f"the peer uses version {hello.version} of the link protocol, but this daemon uses "
            f"{VERSION}: run the same meshd at both ends",
        )
    if hello.node != node:
        raise ProtocolError("id-mismatch", f"the peer's hello names node {hello.node}")


def check_functions(hello: Hello, policy_code: str) -> None:
    """Check that a neighbour uses the same user-supplied link policy and routing rule as this node.

    The check is skipped if either node has no constellation.

    Args:
        policy_code: This node's policy string, which includes the digests of those functions.

    Raises:
        ProtocolError: "function-mismatch" if either function differs.
    """
    if hello.policy == policy_code:
        return
    ours = function_digests(policy_code)
    theirs = function_digests(hello.policy)
    for key, what in (("links", "link policy"), ("routing", "routing rule")):
        if policy_code and hello.policy and ours.get(key) != theirs.get(key):
            here, there = (each.get(key, "the built-in one") for each in (ours, theirs))
            raise ProtocolError(
                FUNCTION_MISMATCH,
                f"{hello.name} uses a different {what} ({there:.16}) than its neighbour "
                f"({here}): give all nodes the same file and function",
            )


def bye_effects(link: LinkId, features: tuple[str, ...], error: ProtocolError) -> list[Effect]:
    """Return the effect that sends a `Bye` telling the peer why its link is being closed.

    The list is empty if the peer's `features` do not include support for `Bye`.
    """
    if "bye" not in features:
        return []
    return [SendFrame(link, LINK.encode(Bye(error.code, error.message[:TEXT_MAX])))]


class LinkRefusal(NamedTuple):
    """The reason that another node gave in its `Bye` for refusing a link with this node."""

    node: NodeId
    code: str
    message: str
    at: Instant


class LinkRefusals:
    """The latest link refusal from each node, kept until a handshake with that node succeeds."""

    def __init__(self) -> None:
        self._refusals: dict[NodeId, LinkRefusal] = {}

    def view(self) -> tuple[LinkRefusal, ...]:
        """Return the recorded refusals, oldest first."""
        return tuple(self._refusals.values())

    def record(self, node: NodeId, bye: Bye, now: Instant) -> None:
        self.forget(node)
        self._refusals[node] = LinkRefusal(node, bye.code, bye.message, now)
        if len(self._refusals) > REFUSALS_MAX:
            del self._refusals[next(iter(self._refusals))]

    def forget(self, node: NodeId) -> None:
        self._refusals.pop(node, None)


def full_queue_ns(router: Router, peer: NodeId, now: Instant) -> Duration:
    """Return the time to drain a full send window in each direction of a link, at its own rate.

    The result is 0 if no contact is open, because the rate of an unplanned link is unknown.
    """
    return round(FLIGHT_BYTES_MAX * sum(router.byte_times_ns(peer, now)))
