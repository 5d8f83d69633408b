"""Records of the control API that describe or control the daemon itself."""

from typing import Annotated

import msgspec
from msgspec import Meta

from meshd.daemon.api.schema.base import Request
from meshd.daemon.api.schema.gpus import GpuStatus
from meshd.daemon.api.schema.health import ProblemGroup
from meshd.daemon.api.schema.links import DownLink


class DaemonIdentity(msgspec.Struct):
    """The identity of a daemon and the addresses at which it can be reached."""

    id: str
    """The node's id, which is its libp2p peer id."""
    name: str
    """The node's human-readable name."""
    site: str
    """The satellite or ground station that the node runs on; empty if it has none."""
    version: str
    """The installed version of meshd."""
    home: str
    """Path of the daemon's home folder."""
    pid: int
    """The daemon's process id."""
    addresses: list[str]
    """The multiaddrs that the daemon announces for other nodes to dial."""
    open: bool
    """Whether no operator is trusted, so that only `allow` keeps strangers out."""


class LatticeSummary(msgspec.Struct):
    """A summary of the lattice that a daemon is in, which takes the place of a contact plan."""

    sky: str
    """Digest of the orbits and ground stations from which links are computed."""
    policy: str
    """Code of the link policy, which decides which sites link to each other."""
    sites: int
    """Number of satellites and ground stations in the lattice."""
    contacts: int
    """Number of sites with which this node has an open contact now."""
    contacts_unknown: int
    """Number of those sites at which this node knows of no daemon."""


class PlanSummary(msgspec.Struct):
    """A summary of the contact plan (the predicted link schedule) that a daemon routes by."""

    sky: str
    """Digest of the orbits and ground stations from which the plan was computed."""
    policy: str
    """Code of the link policy, which decides which sites link to each other."""
    start: str
    """Start of the period that the plan covers."""
    end: str
    """End of the period that the plan covers."""
    sites: int
    """Number of satellites and ground stations in the plan."""
    contacts: int
    """Number of contacts in the plan."""
    digest: str
    """Digest of the plan's contents, for comparing the plans of two nodes."""
    rules: str = ""
    """The version of the rules that derive links from orbit files, and the time of any upcoming
    switch to a newer version, as text.
    """


class RecordingStatus(msgspec.Struct):
    """The state of the flight recorder, which logs a node's events for `meshsim replay`."""

    file: str
    """Absolute path of the recording."""
    state: str
    """`recording` while the recorder runs; otherwise the reason why it stopped."""
    events: int
    """Number of events recorded so far."""
    bytes: int
    """Number of bytes written so far."""
    bytes_max: int
    """Size in bytes at which recording stops."""


class OperatorInfo(msgspec.Struct):
    """An operator (a certificate authority for nodes) that the daemon trusts."""

    id: str
    """The operator's id, which encodes its public key."""
    name: str
    """The operator's human-readable name."""
    satellites: list[str]
    """Name patterns of the satellites that belong to the operator, such as `ONE-*`."""
    keys: list[str] = []
    """Ids of the operator's keys that are in use, which are several after a succession."""
    retired_keys: list[str] = []
    """Ids of the operator's keys that are retired."""


class CertificateInfo(msgspec.Struct):
    """The certificate that an operator issued to this node."""

    operator: str
    """Id of the operator that signed the certificate."""
    serial: int
    """Serial number by which the operator can revoke the certificate."""
    site: str
    """The satellite or ground station that the node is certified for; empty for none."""
    roles: list[str]
    """Roles granted to the node. `elements` allows it to publish orbital elements."""
    not_before: str
    """Start of the certificate's validity period."""
    not_after: str
    """End of the certificate's validity period."""
    revoked: bool = False
    """Whether the daemon knows that the certificate is revoked."""


class TrustStatus(msgspec.Struct):
    """A daemon's trust settings, which decide which nodes it accepts into the mesh."""

    open: bool
    """Whether the mesh is open: no operator is trusted, so nodes need no certificate."""
    operators: list[OperatorInfo]
    """The operators whose certificates the daemon accepts."""
    allow: list[str]
    """Allow-list of node ids. If it is not empty, other nodes are refused."""
    certificate: CertificateInfo | None
    """This node's own certificate; null if it has none."""
    revoked: dict[str, list[int]]
    """Serial numbers of revoked certificates, by operator id."""
    revoked_tokens: dict[str, list[str]] = {}
    """Ids of the revoked access tokens that have not expired yet, by operator id."""
    adopted: list[str] = []
    """Ids of the nodes of `meshd operator adopt`, which need not present their certificates."""


class MemberCounts(msgspec.Struct):
    """The number of known nodes in each membership state."""

    alive: int
    """Number of nodes that are believed to be running and are not dark."""
    dark: int
    """Number of nodes that have no contact at present, as the contact plan predicts."""
    suspect: int
    """Number of nodes that a neighbour suspects of having failed."""
    gone: int
    """Number of nodes declared dead: they are suspected, and no route reaches them."""
    left: int
    """Number of nodes that announced their shutdown."""


class LinkRefusalInfo(msgspec.Struct):
    """A report that another node refused a link with this one."""

    node: str
    """Id of the node that refused the link."""
    name: str
    """Name of the node that refused the link."""
    code: str
    """Error code of the refusal."""
    message: str
    """Human-readable reason for the refusal."""
    at: str
    """Time of the refusal."""


class PowerStatus(msgspec.Struct):
    """The battery and thermal state of a solar-powered node."""

    craft: str
    """Name of the spacecraft model, as set with `--craft`."""
    charge: float
    """Battery charge, as a fraction of capacity from 0 to 1."""
    floor: float
    """Fraction of battery capacity below which no work is scheduled."""
    temperature_k: float
    """Temperature of the computers and the radiator, in kelvin."""
    speed: float
    """Compute speed as a fraction of full speed; below 1 during thermal throttling."""
    sunlit: bool
    """Whether the spacecraft is in sunlight."""
    light_changes_at: str | None
    """Time at which the next eclipse begins or ends; null if none is predicted."""


class Problem(msgspec.Struct):
    """A problem that the daemon has detected and that its owner should fix."""

    code: str
    """Stable code that identifies the kind of problem."""
    message: str
    """Human-readable description of the problem."""
    advice: str
    """Suggested fix, or the consequence of leaving the problem unfixed."""


class SkyLag(msgspec.Struct):
    """A node that is behind: it has not reported the latest published changes to the sky."""

    node: str
    """Id of the node."""
    name: str
    """Name of the node."""
    lacks: list[int]
    """Numbers of the versions that it lacks, earliest first; none if it missed a withdrawal."""
    effective_at: str | None
    """Time at which the first of those versions takes effect; null if there is none."""
    in_effect: bool
    """Whether that time has passed, so that the node's contact plan differs from the mesh's."""


class SandboxStatus(msgspec.Struct):
    """The level of the sandbox that a daemon was asked for, and the levels that are in force."""

    level: str
    """The level that was asked for: "basic", "strict" or "off"."""
    commands: str
    """The level at which commands run, or "refused" if this machine cannot confine them.

    A local mesh then reports "off", which applies only to its owner's commands.
    """
    runtimes: str
    """The level at which ONNX models and WebAssembly modules run."""
    obstacle: str
    """The reason that this machine cannot confine programs; empty if it can."""
    image_obstacle: str
    """The reason that this machine cannot run commands in container images; empty if it can."""


class RestoreRecord(msgspec.Struct):
    """The record that a node's home was restored from an older copy."""

    at: str
    """The time of the restore by the system clock, in UTC."""
    backup_at: str | None
    """The time of the backup, or null if the copy was declared with `meshd up --restored`."""


class DaemonStatus(DaemonIdentity):
    """The identity, health and load of a daemon, as shown by `meshd status`."""

    mission_time: str
    """Current time on the mission clock, which determines where the satellites are."""
    speed: float
    """Rate of the mission clock, in mission seconds per real second."""
    clock_ahead_s: float | None
    """Median offset by which this node's clock is ahead of its neighbours' clocks; null if it has
    no neighbours.
    """
    uptime_s: float
    """Real time since the daemon started."""
    peers: int
    """Number of links that are up and have completed their handshake."""
    links_down: list[DownLink]
    """The standing links that are down, sorted by the name of the other end."""
    links_missing: list[str]
    """Names of the nodes that should be linked to this one according to the contact plan, but are
    not.
    """
    refused_by: list[LinkRefusalInfo]
    """The nodes that refused a link with this one, with their reasons."""
    members: int
    """Number of known nodes, including this one."""
    membership: MemberCounts
    """Number of known nodes in each membership state."""
    plan: PlanSummary | None
    """The contact plan in use; null if the daemon has no constellation or is in a lattice."""
    lattice: LatticeSummary | None
    """The lattice that the daemon is in; null unless its link policy is `lattice`."""
    trust: TrustStatus
    """The trusted operators and this node's certificate."""
    emulate_light: bool
    """Whether frames are artificially delayed by the light time of their link."""
    slots: int
    """Number of shards that the node can run concurrently."""
    memory_mb: int
    """Memory that shards may reserve on the node, in mebibytes."""
    memory_configured: bool
    """Whether `meshd up --memory` has set that size. If not, it is the machine's or container's."""
    transfer_memory_mb: int
    """The node's memory budget for data in flight, in mebibytes."""
    transfer_memory_configured: bool
    """Whether a setting or a simulation gives that budget. If not, the daemon has derived it."""
    kinds: list[str]
    """The kinds of shard that the node runs: `onnx` and `wasm` if their runtimes are installed,
    and `command` if it is allowed."""
    accepts_remote_jobs: bool
    """Whether the node runs work submitted by other nodes."""
    running: int
    """Number of shards running on this node."""
    queued: int
    """Number of shards on this node that are waiting for a slot or for their input."""
    jobs: dict[str, int]
    """Number of jobs that this node coordinates, by status."""
    held_packets: int
    """Number of packets that this node stores until their next hop accepts them."""
    blob_bytes: int
    """Number of bytes used in the blob store."""
    blob_bytes_max: int
    """Capacity of the blob store in bytes."""
    store: str
    """`ok`, or the error code that currently blocks database writes, such as `disk-full`."""
    events_handled: int
    """Number of events that the node has processed since the daemon started."""
    recording: RecordingStatus | None
    """State of the flight recorder; null unless the daemon was started with `--record`."""
    warnings: list[str]
    """Warnings about outdated orbital elements."""
    sandbox: SandboxStatus
    """The sandbox of the jobs that run on this node."""
    problems: list[Problem]
    """Problems that the daemon's owner should fix."""
    drained: bool
    """Whether the node is drained, and so accepts no work and relays no packets."""
    drained_nodes: list[str]
    """Names of all drained nodes of the mesh, including this one if it is drained."""
    requires_encryption: bool
    """Always true: the node refuses payloads to and from nodes that cannot encrypt them."""
    unencrypted_nodes: list[str]
    """Names of the nodes that offer no end-to-end encryption, unless they have left or died."""
    too_old_nodes: list[str]
    """Names of the nodes that get no work until they are upgraded, unless they left or died."""
    stopping: bool
    """Whether the daemon is shutting down or about to restart."""
    power: PowerStatus | None
    """Battery and thermal state; null on mains power."""
    nodes_behind: list[SkyLag]
    """The nodes that are behind with the sky, including this one while it fetches a version."""
    versions_awaited: list[int]
    """Numbers of the versions of the sky that this node knows of, but has yet to fetch."""
    node_problems: list[ProblemGroup]
    """The problems of other nodes, with one group for each kind, the most common first."""
    restored: RestoreRecord | None = None
    """The latest restore of this node's home, or null if it was never restored."""
    gpus: list[GpuStatus] = []
    """The GPUs that this node offers, including those that it has withdrawn."""
    saved_sent_bytes: int = 0
    """Bytes that compression and differences have saved in sending since the daemon started."""
    saved_received_bytes: int = 0
    """Bytes that compression and differences have saved in receiving since the daemon started."""


class DrainAnswer(msgspec.Struct):
    """The work that remains on a daemon after it has drained."""

    shards: int
    """Number of shards that the node still holds."""
    packets: int
    """Number of packets that the node has not yet been able to forward."""
    replicas: int = 0
    """Number of model replicas that still serve here, because no other node has loaded them."""
    outputs: int = 0
    """Number of the held shards that have finished, and whose outputs are only on this node."""


class UndrainAnswer(msgspec.Struct):
    """Confirmation that a daemon accepts work again."""

    was_drained: bool
    """Whether the daemon was drained before this request."""


class RestartAnswer(msgspec.Struct):
    """Confirmation of a request to restart. The restart is over when `stopping` in the daemon's
    status is false again.
    """

    warnings: list[str]
    """Consequences of the restart that the user may not expect, such as nodes being refused."""


class DashboardRequest(Request, frozen=True):
    """Options for serving the web dashboard."""

    port: Annotated[int, Meta(ge=0, le=65_535)] | None = None
    """Loopback port to listen on. If null, a port that is already open is reused; otherwise the
    default port is tried, then any free one.
    """
    read_only: bool = False
    """Whether the returned URLs allow viewing only."""


class DashboardAnswer(msgspec.Struct):
    """The URLs at which the web dashboard can be opened."""

    address: str
    """URL of the dashboard, including a reusable access token."""
    once: str
    """URL of the dashboard, including a single-use token."""


class StopAnswer(msgspec.Struct):
    """Confirmation of a request to stop the daemon or its dashboard."""

    stopping: bool
    """Always true. A daemon exits shortly after it sends this response."""
