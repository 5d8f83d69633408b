"""The link handshake: the state of a link, validating `Hello`, sending `Bye`, and refusals."""

from typing import NamedTuple

import msgspec

from meshd.core import Effect, LinkReady, Note, RenewalOffered, SendFrame
from meshd.core.trust.trust import RenewableExpiry
from meshd.network.forwarding.failure_detector import DELAY_STEP_NS
from meshd.network.forwarding.lanes import FLIGHT_BYTES_MAX
from meshd.orbits.contacts.link_policy import function_digests
from meshd.routing.router import Router
from protocols import LINK
from protocols.bounds import TEXT_MAX
from protocols.errors import ProtocolError
from protocols.link import VERSION, Bye, Hello, Instance
from protocols.transfer_budget import budget_in
from protocols.types import Duration, Instant, LinkId, NodeId

REFUSALS_MAX = 64
"""Maximum number of nodes whose latest refusal of a link is remembered."""

REFUSED = "refused-there"
"""Error code for a link that the other end has refused with a `Bye` message."""
FUNCTION_MISMATCH = "function-mismatch"
"""Error code for a neighbour that uses a different user-supplied link policy or routing rule."""

DUPLICATE = "duplicate-key"
"""Error code for two running daemons that use the same node key."""


class Neighbour(msgspec.Struct, frozen=True, gc=False):
    """The state of one link to a neighbouring node. It is `ready` once the handshake is
    complete.
    """

    link: LinkId
    node: NodeId
    dialled: bool
    """Whether this node opened the link, as opposed to accepting it."""
    opened_at: Instant
    standing: bool = False
    """Whether the link stays open regardless of the contact plan."""
    ready: bool = False
    delay_ns: Duration = 0
    """One-way delay, measured by the handshake and, on standing links, updated by heartbeats."""
    thin_bps: int | None = None
    """The measured rate of a standing link to the peer, or None unless that is thin."""
    ahead_ns: Duration = 0
    """Latest estimate of how far this node's clock is ahead of the peer's."""
    features: tuple[str, ...] = ()
    """The optional protocol features that the peer advertised in its hello."""
    instance: Instance | None = None
    """The identity of the peer's daemon process, or None if the peer has not sent it."""
    dialled_back: bool = False
    """Whether this node dialled only because the peer previously had a standing link to it."""
    is_unforeseen: bool = False
    """Whether the two ends have different skies, and only one of them predicts this pass."""

    @property
    def joins_daemons(self) -> bool:
        """Whether this is a standing link to a standalone daemon, so that its delay is noisy."""
        return self.standing and self.instance is not None

    def ready_signal(self) -> LinkReady:
        """Return the signal that this link is in use, with its latest measurements.

        A noisy delay is rounded up to the smallest change that is reported. Two links of a local
        network could otherwise seem faster than one, and a third node would relay the traffic.
        """
        delay_ns = max(self.delay_ns, DELAY_STEP_NS) if self.joins_daemons else self.delay_ns
        is_planned = not (self.standing or self.is_unforeseen)
        budget = budget_in(self.features)
        return LinkReady(self.link, self.node, is_planned, delay_ns, self.thin_bps, budget)


def are_two_daemons(one: Neighbour, other: Neighbour) -> bool:
    """Return whether two links lead to the same node id but to different daemon processes."""
    if one.node != other.node or one.instance is None or other.instance is None:
        return False
    return one.instance.id != other.instance.id


def duplicate_effects(
    first: Neighbour, copy: Neighbour, me: NodeId, instance: Instance
) -> list[Effect]:
    """Return the effects that warn the peer of `first`, and refuse a daemon that has its key."""
    why = ProtocolError(DUPLICATE, "another daemon with the same key is linked here")
    warning = msgspec.structs.replace(instance, duplicate=True)
    return [
        Note(DUPLICATE, {"node": first.node, "via": me}),
        SendFrame(first.link, LINK.encode(warning)),
        *bye_effects(copy.link, copy.features, why),
    ]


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
    renewal = error.renewal if isinstance(error, RenewableExpiry) else None
    return [SendFrame(link, LINK.encode(Bye(error.code, error.message[:TEXT_MAX], renewal)))]


def offered_renewal(bye: Bye) -> list[Effect]:
    """Return the signal that passes on the renewed certificate in a `Bye`, if it has one."""
    return [] if bye.renewal is None else [RenewalOffered(bye.renewal)]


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

    The result is 0 if no contact is open. `RateProbe` measures such a link instead.
    """
    if router.contact(peer, now) is None:
        return 0
    return round(FLIGHT_BYTES_MAX * sum(router.byte_times_ns(peer, now)))
