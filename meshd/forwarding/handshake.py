"""The handshake of a link: checks a hello, says bye, and remembers which nodes refused us."""

from __future__ import annotations

from typing import NamedTuple

from meshd.contacts.link_policy import function_digests
from meshd.contacts.plan import Contact
from meshd.core import Effect, SendFrame
from meshd.forwarding.custody import FLIGHT_BYTES_MAX
from protocols import LINK
from protocols.bounds import TEXT_MAX
from protocols.errors import ProtocolError
from protocols.link import VERSION, Bye, Hello
from protocols.types import SECOND, Duration, Instant, LinkId, NodeId

REFUSALS_MAX = 64
REFUSED = "refused-there"
"""The code of a link that the other end has refused."""
FUNCTION_MISMATCH = "function-mismatch"


def check_hello(hello: Hello, node: NodeId) -> None:
    """Raises ProtocolError for a hello of another version, or of another node than its link's."""
    if hello.version != VERSION:
        raise ProtocolError(
            "version-mismatch",
            f"it speaks version {hello.version} of the link protocol, this daemon {VERSION}: "
            "run the same meshd at both ends",
        )
    if hello.node != node:
        raise ProtocolError("id-mismatch", f"its hello says {hello.node}")


def check_functions(hello: Hello, policy_code: str) -> None:
    """Raises ProtocolError where two nodes under a sky differ in the functions of their users."""
    ours = function_digests(policy_code)
    theirs = function_digests(hello.policy)
    for key, what in (("links", "link policy"), ("routing", "routing rule")):
        if policy_code and hello.policy and ours.get(key) != theirs.get(key):
            here, there = (each.get(key, "the built-in one") for each in (ours, theirs))
            raise ProtocolError(
                FUNCTION_MISMATCH,
                f"{hello.name} has another {what} ({there:.16}) than its neighbour ({here}): "
                "give all nodes the same file and function",
            )


def bye_effects(link: LinkId, features: tuple[str, ...], error: ProtocolError) -> list[Effect]:
    """Tell the other end why its link is closed, if it knows that message."""
    if "bye" not in features:
        return []
    return [SendFrame(link, LINK.encode(Bye(error.code, error.message[:TEXT_MAX])))]


class LinkRefusal(NamedTuple):
    """Why a node refuses links with this one, as its bye reports."""

    node: NodeId
    code: str
    message: str
    at: Instant


class LinkRefusals:
    """The last refusal of each node, until a handshake with it succeeds."""

    def __init__(self) -> None:
        self._refusals: dict[NodeId, LinkRefusal] = {}

    def view(self) -> tuple[LinkRefusal, ...]:
        """In the order in which they came."""
        return tuple(self._refusals.values())

    def record(self, node: NodeId, bye: Bye, now: Instant) -> None:
        self.forget(node)
        self._refusals[node] = LinkRefusal(node, bye.code, bye.message, now)
        if len(self._refusals) > REFUSALS_MAX:
            del self._refusals[next(iter(self._refusals))]

    def forget(self, node: NodeId) -> None:
        self._refusals.pop(node, None)


def full_queue_ns(contact: Contact | None) -> Duration:
    """How long full queues in both directions take to empty at the rate of a contact.

    0 for a link that no plan predicts: its rate is unknown.
    """
    if contact is None:
        return 0
    return round(2 * FLIGHT_BYTES_MAX * 8 * SECOND / contact.rate_bps)
