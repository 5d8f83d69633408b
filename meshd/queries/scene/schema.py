"""The records that the dashboard requests and draws.

Times are Unix timestamps in seconds, on the mission clock. Nodes are identified by a key, which is
the node's site, or its name if it has no site. All daemons of a mesh use the same keys.
"""

from collections.abc import Iterable
from typing import Annotated, Literal

import msgspec

from protocols.types import MINUTE, SECOND, Instant

FRAME_NS = 5 * MINUTE
"""Duration of one dashboard frame, for which orbit states are sent at both ends.

Cubic interpolation between the two states stays within 0.3 km of a low Earth orbit.
"""


class SceneRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Cursors from the previous dashboard update, so that only newer data is sent."""

    events: int = 0
    """Number of events that the client has already received."""
    shards: int = 0
    """Version of the shard history that the client has already received."""


class InstantRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Query for a point in time, or for the five-minute frame that contains it."""

    at_s: Annotated[float, msgspec.Meta(ge=-4e9, le=9e9)]
    """The point in time, as a Unix timestamp on the mission clock."""

    @property
    def at(self) -> Instant:
        """The requested time in nanoseconds, rounded to a whole millisecond."""
        return round(self.at_s * 1_000) * (SECOND // 1_000)

    @property
    def frame(self) -> tuple[Instant, Instant]:
        """The start and end of the five-minute frame that contains the requested time."""
        begin = self.at - self.at % FRAME_NS
        return begin, begin + FRAME_NS


class FrameRequest(InstantRequest, frozen=True):
    """Query for the five-minute frame that contains a point in time."""

    site: str = ""
    """A site whose contacts the frame of a lattice should list in full. The frame of a contact plan
    always lists all contacts.
    """


class PairRequest(InstantRequest, frozen=True):
    """Query about two nodes or sites at a point in time."""

    a: str
    """Key of the first end: its site, or its node name if it has no site."""
    b: str
    """Key of the second end: its site, or its node name if it has no site."""
    brief: bool = False
    """Whether the answer covers only that instant. A route in a lattice then takes one search,
    where a whole frame takes thirty or more.
    """


class SceneShell(msgspec.Struct):
    """The formula for the Earth-fixed positions of all satellites of one shell of a lattice.

    Angles are in radians, and times in seconds after the start of the frame. With planes and slots
    counted from 0, a satellite's ascending node is at the longitude `node + plane * node_step +
    time * node_rate`, and its argument of latitude is `phase + plane * phase_step + slot * 2 pi /
    slots + time * phase_rate`.
    """

    prefix: str
    """The start of each satellite's name. `PLANE-SLOT` follows it, with both counted from 1."""
    planes: int
    """Number of orbital planes (rings)."""
    slots: int
    """Number of satellites in each plane."""
    relay: bool
    """Whether the satellites only forward packets, and run no jobs."""
    access: bool
    """Whether ground stations link to the satellites."""
    radius: float
    """Radius of the orbits, in Earth radii."""
    inclination: float
    """Inclination of the orbits."""
    node: float
    """Longitude of the first plane's ascending node at the start of the frame."""
    node_step: float
    """Difference in longitude between the ascending nodes of consecutive planes."""
    node_rate: float
    """Change of the nodes' longitudes in one second, which includes the rotation of the Earth."""
    phase: float
    """Argument of latitude of the first satellite at the start of the frame."""
    phase_step: float
    """Angle by which each plane's satellites are ahead of those of the previous plane."""
    phase_rate: float
    """Change of the argument of latitude in one second."""


class SceneFrame(msgspec.Struct, omit_defaults=True):
    """Predicted positions and contacts for five minutes. Binary arrays are little-endian and
    base64-encoded.
    """

    begin_s: float
    """Start of the frame, as a Unix timestamp."""
    horizon_s: float
    """End of the contact plan, as a Unix timestamp. Contacts that finish there may actually
    continue.
    """
    names: tuple[str, ...]
    """Names of all sites, satellites first. The arrays identify sites by their index in
    this list.
    """
    satellites: int
    """Number of sites that are satellites."""
    knots: bytes
    """Interpolation knots as float32 of shape (2, sites, 6). For each end of the frame and each
    site: the Earth-fixed position in Earth radii, then the velocity in Earth radii per five
    minutes. Empty if there are no orbits.
    """
    contacts: bytes
    """Contacts as int32 of shape (contacts, 4): two site indices, then the start and end in
    milliseconds after `begin_s`.
    """
    sun: list[float]
    """Earth-fixed unit vector towards the Sun at the start of the frame."""
    shells: list[SceneShell] = []
    """The shells of a lattice; omitted for a contact plan. The other fields of a lattice's frame
    cover only the ground stations, the sites of known daemons, and the requested site with its
    peers.
    """


class SceneNode(msgspec.Struct, omit_defaults=True):
    """The state of a node at one point in time. Fields that have their default value are
    omitted.
    """

    key: str
    """The node's key: its site, or its name if it has no site."""
    state: str = "alive"
    """The node's state, such as `alive`, `suspect`, `gone` or `left`."""
    name: str = ""
    """The node's human-readable name; empty in a simulation run."""
    id: str = ""
    """The node's id; empty in a simulation run."""
    slots: int | None = None
    """Number of shards that the node can run concurrently, if known."""
    used: int | None = None
    """Number of shards running on the node, if known."""
    allocated: int = 0
    """Number of shards that the node holds, whether running or queued."""
    charge: float | None = None
    """Battery charge as a fraction of capacity, if known."""
    reserve: float | None = None
    """Predicted battery charge above the floor, as advertised through gossip. 0.15 means 0.15 or
    more.
    """
    temperature_c: float | None = None
    """The node's temperature in degrees Celsius, if known. For a daemon's peers, this is the
    predicted peak.
    """
    accusers: list[str] = []
    """Keys of the nodes that suspect this node of having failed."""
    side: int = 0
    """The side of a simulated network partition that the node is on. Links between different sides
    are down.
    """
    drained: bool = False
    """Whether the node is drained, and so accepts no work."""
    behind: bool = False
    """Whether the node has yet to report a published version of the sky, or its withdrawal."""
    gpus: int = 0
    """Number of GPUs that the node offers."""
    gpu_memory_mb: int = 0
    """Memory of the largest of them, in mebibytes."""


class SceneLink(msgspec.Struct, omit_defaults=True):
    """The observed state of a link, which supplements the contact plan. Fields that have their
    default value are omitted.
    """

    a: str
    """Key of the node at one end."""
    b: str
    """Key of the node at the other end."""
    failed: bool = False
    """Whether the link is known to be down."""
    standing: bool = False
    """Whether this is a standing (persistent) link, which the contact plan does not predict."""
    rtt_ms: float | None = None
    """Round-trip time of the link, if known."""
    bytes_s: float = 0
    """Recent traffic on the link, in bytes per second."""
    full_ms: dict[str, float] = {}
    """Time that a packet waits in each direction that is full, by the key of the sending end."""
    fault: str = ""
    """The injected fault that affects the link, such as `cut` or `slowed (delay 100ms)`."""


class SceneZone(msgspec.Struct):
    """The known load of one zone of a lattice, which is a run of satellites in one ring."""

    first: str
    """Name of the zone's first satellite."""
    satellites: int
    """Number of satellites in the zone."""
    reported: int
    """Number of those satellites whose load is known. The other figures cover only these."""
    slots: int
    """Number of shards that they can run concurrently."""
    used: int
    """Number of shards running on them."""


class SceneProblem(msgspec.Struct):
    """A problem of a node, as that node has reported it or another has observed it."""

    node: str
    """Key of the node that has the problem."""
    code: str
    """Stable code that identifies the kind of problem."""
    message: str
    """Human-readable description of the problem. It may be another node's text."""
    advice: str
    """Suggested fix."""
    age_s: float
    """Mission time that has passed since the latest report or observation."""
    witness: str | None
    """Name of the node that observed the problem; null if the affected node reported it."""


class SceneState(msgspec.Struct):
    """The state of nodes and links at one point in time. A daemon lists all of them; a simulation
    run lists only those that changed since the previous state.
    """

    at_s: float
    """Time of the state, as a Unix timestamp."""
    nodes: list[SceneNode]
    """The states of the nodes."""
    links: list[SceneLink]
    """The states of the links about which more is known than the contact plan predicts."""


class SceneEvent(msgspec.Struct):
    """An event that is marked on the dashboard's timeline."""

    at_s: float
    """Time of the event, as a Unix timestamp."""
    kind: str
    """The type of event, such as `link-down` or `job-completed`."""
    text: str
    """Short label that names the job, model, node or error code concerned."""


class ShardBar(msgspec.Struct, array_like=True, gc=False):
    """One run of a shard on a node, drawn as a bar on the dashboard's timeline. It is encoded as a
    JSON array of its fields, in order.
    """

    number: int
    """Identifier of the bar. A later bar with the same number replaces the earlier one."""
    job: str
    """Id of the job that the shard belongs to."""
    shard: int
    """Index of the shard within the job."""
    node: str
    """Key of the node that holds the shard."""
    origin: Literal["accepted", "guest"]
    """`accepted` if this daemon coordinates the job; `guest` if it runs the shard for
    another node.
    """
    held_s: float
    """Time at which the node accepted the shard, as a Unix timestamp."""
    started_s: float | None = None
    """Time at which the shard started running, as a Unix timestamp; null if unknown."""
    finished_s: float | None = None
    """Time at which the run ended, as a Unix timestamp; null while it continues."""
    code: str = ""
    """`ok`, or the reason why the run ended without a result; empty while it continues."""
    version: int = 0
    """Version of the shard history at which this bar last changed."""


class SceneUpdate(msgspec.Struct, kw_only=True):
    """The dashboard's main data set. The page loads it at startup, and polls a live daemon for it
    every few seconds.
    """

    title: str
    """Heading of the page: the constellation, the catalog files, or the scenario and seed."""
    me: str = ""
    """Key of the daemon that answered; empty for a simulation run."""
    note: str = ""
    """A notice for the viewer, for example that only the start of a run can be shown; usually
    empty.
    """
    start_s: float
    """Time at which the daemon or run started, as a Unix timestamp."""
    now_s: float
    """Current mission time, or the end of a finished run, as a Unix timestamp."""
    end_s: float
    """End of the timeline, as a Unix timestamp: the end of the contact plan or of the run."""
    speed: float = 1.0
    """Rate of the mission clock, in mission seconds per real second."""
    sky: str = ""
    """Cache key of the orbit data: when it changes, cached frames are stale. Empty if there is no
    contact plan.
    """
    has_orbits: bool
    """Whether site positions are available to draw."""
    routes: list[tuple[str, str]]
    """Suggested routes to display, as pairs of node or site keys."""
    states: list[SceneState]
    """Node and link states in time order. A live daemon sends only the current state."""
    events: list[SceneEvent]
    """The timeline events that are newer than the request's cursor."""
    shards: list[ShardBar]
    """The shard runs that changed after the request's cursor."""
    waits: dict[int, str] = {}
    """The reason why each held shard that does not run is waiting, by the number of its bar."""
    cursors: SceneRequest = SceneRequest()
    """The cursors to send with the next request."""
    has_more: bool = False
    """Whether more shard runs are available immediately, using the new cursors."""
    faults: list[list[str]] | None = None
    """Manually injected faults, each as the key of a node or the two keys of a link; null if fault
    injection is unavailable.
    """
    fault_kinds: list[str] = []
    """Description of each entry of `faults`, such as `cut` or `slowed (delay 100ms)`."""
    has_passes: bool = False
    """Whether the daemon is at a site of a constellation, so that `/v1/passes` answers."""
    is_lattice: bool = False
    """Whether the daemon is in a lattice, whose frames describe shells and not every satellite."""
    zones: list[SceneZone] = []
    """The zones of a lattice whose load is known at least in part. The others are left out."""
    zones_total: int = 0
    """Number of zones in the lattice whose satellites may run jobs; 0 without a lattice."""
    problems: list[SceneProblem] = []
    """Up to 200 problems of nodes, those of the rarest kinds first."""
    troubled: int = 0
    """Number of nodes that are known to have a problem."""


class WaitingRoute(msgspec.Struct):
    """The way of a packet that has to wait for a contact, at its source or on board."""

    path: list[str]
    """Keys of the sites or nodes that it passes."""
    departs_s: list[float]
    """Time at which it leaves each of them but the last, unless it gets there only later."""
    arrives_s: float
    """Time of its arrival, as a Unix timestamp."""

    @classmethod
    def of(cls, path: Iterable[str], departs: Iterable[Instant], arrives: Instant) -> WaitingRoute:
        return cls(list(path), [each / SECOND for each in departs], arrives / SECOND)


class RouteSpan(msgspec.Struct, omit_defaults=True):
    """A short period during which the best path between two sites stays the same."""

    begin_s: float
    """Start of the period, as a Unix timestamp."""
    finish_s: float
    """End of the period, as a Unix timestamp."""
    path: list[str]
    """Keys of the sites or nodes on the path; empty if no path is open."""
    rtt_ms: float | None
    """Round-trip time at the start of the period; null if there is no route."""
    rtt_end_ms: float | None
    """Round-trip time at the end of the period; null if there is no route."""
    why: str
    """Human-readable reason why this path became the best one, or why there is no route."""
    instead_of: list[str] = []
    """A lattice's best path if nothing had failed; omitted if that is `path`."""
    longer_ms: float | None = None
    """Extra round-trip time of `path` over `instead_of`; omitted unless both exist."""
    waiting: WaitingRoute | None = None
    """The route with the earliest arrival if no path is open; omitted if there is none."""


class SceneRoute(msgspec.Struct):
    """The route between two sites during one five-minute frame."""

    spans: list[RouteSpan]
    """Consecutive periods with their paths, which cover the frame unless the query is brief."""
    basis: Literal["plan", "members", "standing", "lattice"]
    """`plan` routes over all sites, `members` only over live nodes, and `standing` over the current
    standing links, which no plan predicts. `lattice` routes over all satellites of a lattice that
    are not known to have failed.
    """
    measured: list[tuple[float, float, bool]] = []
    """Packets measured in a simulation run, each as its send time, its latency in milliseconds, and
    whether that latency is a round trip.
    """


class PairReasons(msgspec.Struct):
    """An explanation of the direct link between two sites, and their second-best path."""

    link: str
    """Human-readable reason why the two sites are or are not directly linked."""
    next_best: list[str] = []
    """Names of the sites on the second-best path; empty if there is none."""
    longer_ms: float | None = None
    """Extra round-trip time of the second-best path over the best one; null if there is none."""
