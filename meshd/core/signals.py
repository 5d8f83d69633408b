"""Signals: the messages that the state machines inside one node send to each other.

A signal leaves a machine as an effect and reaches its subscribers as an event. `meshd/node/node.py`
has the table of subscribers. The driver also receives the signals that concern it, such as payloads
addressed to applications.
"""

from dataclasses import dataclass
from typing import Literal, TypeAlias

from msgspec import UNSET, UnsetType

from meshd.core.holds import OwnerKind
from protocols import LinkMessage
from protocols.certificate import CertificateRevocation, Revocations
from protocols.priority import Priority
from protocols.record import Body, Record
from protocols.sky import SkyHoldings, SkyManifest
from protocols.transfer_budget import DEFAULT_BUDGET, TransferBudget
from protocols.types import Cid, Duration, Instant, LinkId, NodeId, PacketId


@dataclass(frozen=True, slots=True)
class BlobStored:
    """A signal that a blob is complete, has been verified against its hash, and is on disk."""

    cid: Cid
    size: int


@dataclass(frozen=True, slots=True)
class PayloadOffered:
    """A request from a local application or machine to send a payload to a port on some node.

    The forwarder wraps the payload in a packet and routes it to the destination.
    """

    packet: PacketId
    destination: NodeId
    port: str
    payload: bytes
    lifetime_ns: Duration
    """Time after which the packet is dropped if it has not been delivered."""
    durable: bool = False
    """Whether each relay must write the packet to disk before acknowledging it.

    On the source node, the sender is responsible for persisting the payload.
    """
    priority: Priority = Priority.INTERACTIVE
    haul_bytes: int | None = None
    """Number of bytes that the destination will download from this node because of the payload.

    The nodes on the path add the transfer to the load of their links, and the destination learns
    their backlog. 0 only queries the backlog, and None does neither.
    """
    avoid: tuple[tuple[NodeId, NodeId], ...] | UnsetType = UNSET
    """Links, as pairs of nodes, that the packet should avoid if another route exists."""


@dataclass(frozen=True, slots=True)
class PayloadArrived:
    """A signal that a payload addressed to a port on this node has been delivered."""

    packet: PacketId
    source: NodeId
    port: str
    payload: bytes
    sent_at: Instant
    hops: tuple[NodeId, ...]
    """The nodes on the path that the packet took, in order."""
    arrived: tuple[Instant, ...]
    """The time at which the packet reached each node in `hops`, on this node's clock."""
    behind_ns: Duration = 0
    """Time that the busiest link on the path needs to finish the transfers announced earlier.

    This is 0 unless the sender set `PayloadOffered.haul_bytes`.
    """
    is_urgent: bool | UnsetType = UNSET
    """True if the packet was durable control traffic, as that of an urgent letter is."""


@dataclass(frozen=True, slots=True)
class PayloadLost:
    """A signal that a packet was dropped before it reached its destination."""

    packet: PacketId
    port: str
    destination: NodeId
    code: str
    """The error code that gives the reason for the drop."""
    node: NodeId
    """The node that dropped the packet."""

    @property
    def is_unrouted(self) -> bool:
        """Whether the packet lacked a route that arrives in time, which a new link may bring."""
        return self.code in ("no-route", "expires-before-arrival", "unknown-node")


@dataclass(frozen=True, slots=True)
class PayloadAccepted:
    """A signal that the first hop has acknowledged a bulk payload sent by this node.

    Senders use it for flow control: there is now room to offer another payload.
    """

    packet: PacketId


@dataclass(frozen=True, slots=True)
class LinkReady:
    """A signal that the handshake with a neighbour is complete and the link can carry traffic."""

    link: LinkId
    node: NodeId
    planned: bool
    """Whether the contact plan predicts this link. False for a standing link."""
    delay_ns: Duration
    """The one-way delay of the link."""
    thin_bps: int | None = None
    """The measured rate of a standing link to the neighbour, or None unless that is thin."""
    budget: TransferBudget = DEFAULT_BUDGET
    """The transfer budget that the neighbour has advertised in its hello."""


@dataclass(frozen=True, slots=True)
class LinkLost:
    """A signal that a link to a neighbour has gone down, or that a required link failed to open."""

    link: LinkId | None
    """The link that went down, or None if it never came up."""
    node: NodeId
    expected: bool
    """Whether the link ended because its predicted contact was over, which is not a failure."""
    code: str


@dataclass(frozen=True, slots=True)
class PassMissed:
    """A signal that a predicted pass is over, and that its peer was not heard in any part of it."""

    node: NodeId


@dataclass(frozen=True, slots=True)
class MessageReceived:
    """A signal that carries one decoded message from a neighbour whose handshake is complete."""

    link: LinkId
    node: NodeId
    message: LinkMessage


@dataclass(frozen=True, slots=True)
class Publish:
    """A request to sign a statement about this node and spread it through the mesh by gossip."""

    body: Body
    ttl_ns: Duration
    """The time to live of the statement."""
    anew: bool = False
    """Whether to publish the statement even if all nodes already know it, as from the roster."""


@dataclass(frozen=True, slots=True)
class StatementAccepted:
    """A signal that gossip has verified a new statement, which replaces the author's previous one.

    The signal is also emitted for this node's own statements.
    """

    author: NodeId
    body: Body
    issued_at: Instant


@dataclass(frozen=True, slots=True)
class SkyStatementAccepted:
    """A signal like `StatementAccepted` for the few statements that concern versions of the sky."""

    author: NodeId
    body: SkyManifest | SkyHoldings | Revocations | CertificateRevocation
    issued_at: Instant


@dataclass(frozen=True, slots=True)
class VerdictChanged:
    """A signal that failure detection now considers a node alive, suspect or dead ("gone")."""

    node: NodeId
    verdict: Literal["alive", "suspect", "gone"]
    has_left: bool = False
    """Whether a node that counts as gone has shut down cleanly or retired, rather than failed."""


@dataclass(frozen=True, slots=True)
class TrustRevoked:
    """A signal that a node's certificate is no longer valid, so its statements and links
    must go.
    """

    node: NodeId
    code: str


@dataclass(frozen=True, slots=True)
class PresenceCarried:
    """A signal that a packet has brought the presence of its source, which is not verified yet.

    In a lattice, this is how a node gets to know nodes beyond the reach of gossip.
    """

    source: NodeId
    record: Record


@dataclass(frozen=True, slots=True)
class NodeForgotten:
    """A signal that a node's presence has expired, so everything kept about the node can go.

    Only nodes in a lattice forget others. The forgotten node may well be alive, but far away.
    """

    node: NodeId


@dataclass(frozen=True, slots=True)
class StandingLinkRequested:
    """A request to add or remove a standing link, a link that no contact plan predicts.

    The request comes from a user (`meshd connect`) or from `Bootstrap`.
    """

    node: NodeId
    address: str
    wanted: bool = True
    """True to add the address, False to remove it. The node's other addresses are unaffected."""
    keep: bool = True
    """Whether the link is persisted across restarts. `Bootstrap` sets this to False."""
    fallbacks: tuple[str, ...] | UnsetType = UNSET
    """Further addresses to add, which are tried in order after `address`."""


@dataclass(frozen=True, slots=True)
class RoutesChanged:
    """A signal that routing information has changed, so waiting packets may now have a route."""


@dataclass(frozen=True, slots=True)
class ClockMeasured:
    """A signal that the offset between this node's clock and a neighbour's has changed."""

    node: NodeId
    ahead_ns: Duration
    """Time by which this node's clock is ahead of the neighbour's."""


@dataclass(frozen=True, slots=True)
class GpusChanged:
    """A signal that a GPU's health or a claim on GPUs has changed."""


@dataclass(frozen=True, slots=True)
class OutagesChanged:
    """A signal that a planned outage was added or cancelled, or that one has reached a new step."""


@dataclass(frozen=True, slots=True)
class BlobWanted:
    """A request to download a blob from the node `source`, unless it is already stored locally.

    The outcome is `BlobStored` or `BlobFailed`. A request keeps no blob: it is ignored unless an
    owner of the kind `owner` holds the blob, and the download ends when nobody does.
    """

    cid: Cid
    source: NodeId
    lifetime_ns: Duration
    """Idle timeout: the download fails if no piece arrives during this much time in contact."""
    priority: int = 5
    """Rank among the downloads from the same source, of which only the highest run.

    Shards and results have their job's priority, from 0 to 9. Urgent results have a higher one.
    """
    others: tuple[NodeId, ...] = ()
    """Further nodes that may have the blob. The one that would deliver it first is asked."""
    fallbacks: tuple[NodeId, ...] = ()
    """Nodes that keep backup copies. They are asked if the others fail, or are far slower."""
    repairs: bool | UnsetType = UNSET
    """True to fetch the blob only if it is lost, whoever holds it."""
    owner: OwnerKind = OwnerKind.UNNAMED
    """The kind of owner that asks. An unnamed request is itself a hold, until `BlobUnwanted`."""
    tenant: str | UnsetType = UNSET
    """The party for which the blob is fetched, or UNSET if it must not travel as a difference.

    Only the blobs of the same tenant serve as its bases, so that party must be allowed to read all.
    """
    position: int | UnsetType = UNSET
    """The blob's position among the parts of its file, if its owner holds them one at a time."""


@dataclass(frozen=True, slots=True)
class BlobShrunk:
    """A notice that a node fetches a blob from here as a pack, which is `saved_bytes` smaller."""

    cid: Cid
    node: NodeId
    saved_bytes: int


@dataclass(frozen=True, slots=True)
class BlobPushed:
    """A request to send a blob to a node that is about to need it, without waiting to be asked.

    Nothing is sent unless the blob is small and stored locally.
    """

    cid: Cid
    node: NodeId
    more: tuple[Cid, ...] | UnsetType = UNSET
    """Further blobs, in the order in which the node needs them. They travel in batches."""


@dataclass(frozen=True, slots=True)
class BlobUnwanted:
    """A request to end the hold of a `BlobWanted` without an owner. No machine sends it."""

    cid: Cid


@dataclass(frozen=True, slots=True)
class BlobFailed:
    """A signal that the download of a blob, requested with `BlobWanted`, has failed."""

    cid: Cid
    code: str


Signal: TypeAlias = (
    PayloadOffered
    | PayloadArrived
    | PayloadLost
    | PayloadAccepted
    | LinkReady
    | LinkLost
    | MessageReceived
    | Publish
    | StatementAccepted
    | SkyStatementAccepted
    | PassMissed
    | VerdictChanged
    | TrustRevoked
    | PresenceCarried
    | NodeForgotten
    | StandingLinkRequested
    | RoutesChanged
    | ClockMeasured
    | OutagesChanged
    | GpusChanged
    | BlobStored
    | BlobWanted
    | BlobPushed
    | BlobShrunk
    | BlobUnwanted
    | BlobFailed
)
"""Any message that one machine emits as an effect and other machines receive as an event."""
