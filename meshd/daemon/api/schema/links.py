"""Records of the control API for links, known nodes, pings and bootstrap addresses."""

from typing import Literal

import msgspec

from meshd.daemon.api.schema.base import MemberState, Request
from meshd.daemon.api.schema.health import NodeProblem


class LinkStatus(msgspec.Struct):
    """An open link to a neighbour. All delays are one-way."""

    node: str
    """Id of the neighbour."""
    name: str
    """Name of the neighbour."""
    site: str
    """The neighbour's satellite or ground station; empty if it has none."""
    kind: Literal["standing", "planned"]
    """`standing` for a persistent link made with `meshd connect`; otherwise `planned`."""
    ready: bool
    """Whether the handshake has completed."""
    direction: Literal["out", "in"]
    """`out` if this node dialled the connection, `in` if the neighbour did."""
    delay_ms: float | None
    """The link's predicted light time if it has one, otherwise `hello_delay_ms`."""
    hello_delay_ms: float | None
    """The delay determined during the handshake; null until the handshake completes."""
    measured_delay_ms: float | None
    """The delay measured with heartbeats; null if there is no measurement yet, or if the mission
    clock does not run at real speed.
    """
    state: MemberState
    """Membership state of the neighbour."""
    address: str
    """The neighbour's multiaddr."""
    since: str
    """Time at which the link came up."""
    frames_in: int
    """Number of frames received on the link."""
    frames_out: int
    """Number of frames sent on the link."""
    received_bytes: int
    """Number of bytes received on the link."""
    sent_bytes: int
    """Number of bytes sent on the link."""
    queue_wait_ms: float | None = None
    """Time that a packet of this node waits for the link, in the slowest priority, if the link is
    full; otherwise null.
    """


class DownLink(msgspec.Struct):
    """A standing link that either end has requested, but that is down."""

    node: str
    """Id of the node at the other end."""
    name: str
    """Name of that node, or its id if the name is not known."""
    since: str
    """Time at which the link was lost, or first failed to open after this daemon started."""
    code: str
    """Code of the latest failure, such as `silent` or `dial-refused`."""
    message: str
    """Human-readable description of that failure."""
    cut: bool
    """Whether a fault that `/v1/faults` lists keeps the link down."""


class PowerReserve(msgspec.Struct):
    """The power and thermal headroom that a solar-powered node advertises through gossip. The
    values are forecasts, so they stay constant until the node takes on more work.
    """

    charge_above_floor: float
    """Predicted battery charge above the floor at the end of the next eclipse, as a fraction of
    capacity. 0.15 means 0.15 or more.
    """
    temperature_k: int
    """Predicted peak temperature in kelvin. 333 means 333 or less."""
    begins_at: str | None
    """Earliest time at which the node could start a shard; null if it could start now."""


class KnownNode(msgspec.Struct):
    """A member of the mesh, with its state, distance and latest reported load. The load fields are
    null if the node has no current load report (beacon).
    """

    node: str
    """The node's id."""
    name: str
    """The node's human-readable name."""
    site: str
    """The satellite or ground station that the node runs on; empty if it has none."""
    addresses: list[str]
    """The multiaddrs at which the node can be dialled."""
    labels: list[str]
    """The node's labels, which jobs can require for placement."""
    accelerators: list[str]
    """The ONNX execution providers that the node offers, such as `cuda`."""
    features: list[str]
    """Feature flags, which show the node's release and what its machine offers."""
    me: bool
    """Whether this is the node that answered the request."""
    reachable: bool
    """Whether a route to the node is known."""
    delay_ms: float | None
    """Predicted one-way delay to the node; null if it is unreachable."""
    state: MemberState
    """Membership state: `alive`, `dark` (no contact at present, as planned), `suspect` (suspected
    of having failed), `gone` (declared dead) or `left` (shut down cleanly).
    """
    dark_until: str | None
    """Start of the node's next contact, if it has none at present; otherwise null."""
    slots: int | None
    """Number of shards that the node can run concurrently."""
    running: int | None
    """Number of shards running on the node."""
    queued: int | None
    """Number of shards waiting on the node."""
    wait_ms: float | None
    """The node's estimate of how long a new shard would wait for a slot."""
    kinds: list[str] | None
    """The kinds of shard that the node accepts from other nodes."""
    beacon_age_ms: float | None
    """Age of the node's latest load report."""
    sunlit: bool | None
    """Whether the node is predicted to be in sunlight; null if it is not a satellite."""
    light_changes_at: str | None
    """Time at which the node's next eclipse begins or ends; null if none is predicted."""
    power: PowerReserve | None
    """Advertised power headroom; null if the node reports no power constraint."""
    drained: bool = False
    """Whether the node has announced that it is drained, and so accepts no work."""
    operator: str | None = None
    """Id of the operator named in the node's certificate; null if it shows none. A daemon in open
    mode does not verify certificates.
    """
    encrypts: bool = False
    """Whether the node's newest presence offers end-to-end encryption. If not, relays can read the
    payloads that it sends and receives.
    """
    behind: bool = False
    """Whether the node has yet to report a published version of the sky, or its withdrawal."""
    memory_mb: int | None = None
    """Memory that shards may reserve on the node, in mebibytes; null if its release has no size."""
    memory_configured: bool = False
    """Whether `meshd up --memory` has set that size. If not, it is the machine's or container's."""
    problems: list[NodeProblem] = []
    """The node's problems, as of its latest report."""
    speed: float | None = None
    """Compute speed that the node advertises, after any throttling; null if it offers no slots."""
    too_old: bool = False
    """Whether the node must be upgraded before it gets any work. It still links and relays."""
    gpus: int = 0
    """Number of GPUs that the node offers, without those that it has withdrawn as sick."""
    gpu_memory_mb: int | None = None
    """Memory of the largest of them, in mebibytes; null if it offers none."""
    gpus_withdrawn: int = 0
    """Number of further GPUs that the node has withdrawn, and tries again by itself."""


class ConnectRequest(Request, frozen=True):
    """A request to open a standing (persistent) link to another daemon."""

    address: str
    """Multiaddr of the other daemon, ending in `/p2p/ID`."""


class ConnectAnswer(msgspec.Struct):
    """A standing link that has been established."""

    node: str
    """Id of the node at the other end."""
    name: str
    """Name of the node at the other end."""
    address: str
    """The multiaddr that was dialled."""
    delay_ms: float | None
    """One-way delay of the link, as determined during the handshake."""
    warning: str | None
    """A warning if the two nodes have different constellations, link policies or clocks; otherwise
    null.
    """


class DisconnectAnswer(msgspec.Struct):
    """The result of removing a standing link."""

    node: str
    """Id of the node at the other end."""
    name: str
    """Name of the node at the other end."""
    was_linked: bool
    """Whether a link to the node existed before the request."""
    linked: bool
    """Whether a link is still up, as it is while the two nodes have a planned contact."""
    planned_until: str | None
    """End of the current planned contact with the node; null if there is none."""
    was_wanted: bool = False
    """Whether either end had requested a standing link, even if that was down."""
    warning: str | None = None
    """The reason why the link may be dialled again; null if none is known."""


class PingRequest(Request, frozen=True):
    """A request to measure the round-trip time to a node."""

    node: str
    """Name, site or id of the node to ping."""
    count: int = 1
    """Number of pings to send, from 1 to 100."""
    interval_s: float = 1.0
    """Pause between one ping's result and the next ping, from 0 to 60 seconds."""


class PingRow(msgspec.Struct):
    """The result of one ping."""

    seq: int
    """Sequence number of the ping, starting at 1."""
    ok: bool
    """Whether a reply arrived."""
    predicted_rtt_ms: float | None
    """Predicted round-trip time; null if there is no route."""
    measured_rtt_ms: float | None
    """Measured round-trip time; null if no reply arrived, or if the mission clock does not run at
    real speed.
    """
    hops: int | None
    """Number of hops on the predicted outbound path; null if there is no route."""
    path: list[str] | None
    """Names of the nodes on the predicted outbound path; null if there is no route."""
    code: str | None
    """Error code if the ping failed; otherwise null."""
    message: str | None
    """Human-readable reason if the ping failed; otherwise null."""


class PingAnswer(msgspec.Struct):
    """Measured and predicted round-trip times to a node."""

    node: str
    """Id of the node that was pinged."""
    name: str
    """Name of the node that was pinged."""
    note: str | None
    """A caveat about the measurements, for example that light time is not emulated; null if there
    is none.
    """
    sent: int
    """Number of pings sent."""
    received: int
    """Number of replies received."""
    pings: list[PingRow]
    """The result of each ping, in order."""


class TracedHop(msgspec.Struct):
    """One node on the return path of a trace. Times count from when the reply was sent."""

    node: str
    """Id of the node."""
    name: str
    """Name of the node."""
    predicted_ms: float | None
    """Predicted arrival time at this node; null if the reply did not follow the predicted path."""
    measured_ms: float | None
    """Measured arrival time at this node; null if the mission clock does not run at real speed."""


class TraceAnswer(msgspec.Struct):
    """One round trip to a node with per-hop timings, like `traceroute`."""

    node: str
    """Id of the target node."""
    name: str
    """Name of the target node."""
    note: str | None
    """A caveat about the measurements, for example that light time is not emulated; null if there
    is none.
    """
    direction: str
    """The direction that `hops` describes. Always `back`, since only the reply's hops are known."""
    predicted_path_there: list[str] | None
    """Names of the nodes on the predicted outbound path; null if there is none."""
    predicted_path_back: list[str] | None
    """Names of the nodes on the predicted return path; null if there is none."""
    predicted_rtt_ms: float | None
    """Predicted round-trip time; null if no route was predicted."""
    measured_rtt_ms: float | None
    """Measured round-trip time; null if the mission clock does not run at real speed."""
    hops: list[TracedHop]
    """The nodes that the reply passed through, from the target back to this node."""


class BootstrapRequest(Request, frozen=True):
    """A request to add or remove a bootstrap address, which the daemon dials whenever it is cut
    off.
    """

    address: str
    """Multiaddr ending in `/p2p/ID`. For removal, the node's name or id is also accepted."""
    wanted: bool = True
    """True adds the address; false removes it."""


class BootstrapAnswer(msgspec.Struct):
    """The bootstrap address that was added or removed."""

    node: str
    """Id of the bootstrap node."""
    address: str
    """Multiaddr of the bootstrap node; empty if the node to remove was not in the list."""
    wanted: bool
    """True if the address was added, false if it was removed."""


class BootstrapNode(msgspec.Struct):
    """A bootstrap node, which the daemon dials whenever it is cut off."""

    node: str
    """Id of the bootstrap node."""
    name: str
    """Name of the bootstrap node, or its id if the name is not known yet."""
    address: str
    """The multiaddr that is dialled."""
    linked: bool
    """Whether a link to the node is up."""
