"""The `Scenario` struct and its tables. Field names are the keys of a scenario's TOML file."""

from typing import Annotated, Literal, TypeAlias, get_args

import msgspec
from msgspec import UNSET, Meta, UnsetType

from meshd.base.mesh_tables import (
    DEFAULT_EPOCH,
    Cable,
    Hardware,
    LinkRate,
    Mebibytes,
    NodePair,
    Slots,
    Subset,
    TransferMemory,
)
from meshd.orbits.contacts.access_profile import AccessProfile
from meshd.orbits.contacts.link_policy import Ground, Lasers
from meshd.orbits.contacts.plan import GIVEN_RATE_BPS
from meshd.orbits.sky import parse_duration, parse_time
from meshd.scheduler.power.spacecraft_table import Amount, SpacecraftTable
from protocols.gpus import GpuCount, GpuMemory
from protocols.types import Duration, Instant
from sim.scenario.actions import (
    Action,
    Arrivals,
    LetterSize,
    MemorySize,
    NodeSelector,
    PayloadSize,
    Positive,
    Submit,
)

ItemCount: TypeAlias = Annotated[int, Meta(ge=0, le=1_000_000)]
LaserPolicy: TypeAlias = Annotated[
    str, Meta(extra_json_schema={"anyOf": [{"enum": [*get_args(Lasers)]}, {"pattern": r"\.py:"}]})
]
"""The name of a built-in inter-satellite link policy, or a `FILE.py:FUNCTION`.

`check_names` rejects other values, because msgspec has no union of literals and free text.
"""
Mode: TypeAlias = Literal["full", "flows", "packets", "paths"]
"""The simulation mode, which sets how much of each node the heap driver runs (see modes.py)."""
WHOLE_MODES = ("full", "flows")
"""The modes that run whole nodes, with invariant checks and a trace."""
RosterKind: TypeAlias = Literal["neighbours", "all", "none"]


class LinkRules(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The `[link]` table: overrides of the constellation's link policy, and frame loss.

    A key of the policy that is left out keeps the constellation's default.
    """

    isl: LaserPolicy | None = None
    """The method that selects laser links: a built-in one such as `plus-grid`, `fitted`, `nearest`
    or `none`, or a function in a file next to the scenario, such as `mine.py:links`.
    """
    step: str | UnsetType = UNSET
    """Interval at which a user-written link policy is called."""
    routing: str | UnsetType = UNSET
    """The routing rule: the built-in `delay`, or a user function like `mine.py:avoid_poles`."""
    sources: tuple[tuple[str, str], ...] | UnsetType = UNSET
    """Name and source text of each file of user functions, filled in on opening the scenario."""
    terminals: int | None = None
    min_elevation_deg: float | None = None
    cross_plane_latitude_max_deg: float | None = None
    grazing_altitude_km: float | None = None
    isl_range_max_km: float | None = None
    isl_range_min_km: float | None = None
    slew_max_deg_s: float | None = None
    sun_exclusion_deg: float | None = None
    acquisition_ns: int | None = None
    age_margin: bool | None = None
    isl_rate_bps: Positive | None = None
    """Data rate of a laser link."""
    isl_full_rate_km: Positive | UnsetType = UNSET
    """Distance beyond which a laser's rate falls below `isl_rate_bps`."""
    ground_range_max_km: Positive | UnsetType = UNSET
    ground: Ground | None = None
    antennas: int | None = None
    ground_rate_bps: Positive | None = None
    uplink_rate_bps: Positive | UnsetType = UNSET
    """Data rate from a station to a satellite. Default: `ground_rate_bps`."""
    downlink_rate_bps: Positive | UnsetType = UNSET
    """Data rate from a satellite to a station. Default: `ground_rate_bps`."""
    terrestrial_rate_bps: Positive | UnsetType = UNSET
    """Data rate of the fibre between any two stations. By default there is no fibre."""
    rules: int | None = None
    """Version of the rules that order, identify and link a catalogue's satellites.

    The default is the current version.
    """
    loss: Annotated[float, Meta(ge=0, lt=1)] = 0.0
    """Probability that a frame is lost on a link.

    Under the full driver, TCP retransmits it, and waits 200 ms longer than the heap driver does.
    """
    lost_frames: Literal["resent", "dropped"] = "resent"
    """The handling of lost frames under the heap driver.

    With `resent`, the link retransmits a lost frame one round trip later, and later frames wait
    behind it. With `dropped`, the nodes must recover: they retransmit a lost packet after 2 s, and
    a lost handshake closes its link.
    """
    access: str | AccessProfile | UnsetType = UNSET
    """The access profile of user terminals: `starlink`, a file next to the scenario, or a table
    with the keys of such a file. Without it, or with "", links add only their light time.
    """
    dishes: NodeSelector | UnsetType = UNSET
    """The nodes that are user terminals, to which `access` applies. Default: all stations."""


class NodeRules(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The `[node]` table, which configures all nodes of a scenario."""

    slots: Slots = 1
    """Number of shards that a satellite can run at a time."""
    ground_slots: Slots = 0
    """Number of shards that a ground station can run at a time."""
    speed: Positive = 1.0
    """Speed that a node has and declares. At 1, a shard takes its `estimate_s`."""
    craft: str | SpacecraftTable = "none"
    """Power model of the satellites: `odc`, `ai1`, `cubesat`, `bench`, a spacecraft file next to
    the scenario, or a table with such a file's keys. `none` is mains power.

    Add `:cone`, as in `odc:cone`, for eclipses with a penumbra.
    """
    start_charge: Annotated[float, Meta(ge=0, le=1)] | UnsetType = UNSET
    """State of charge of every battery at the start, from 0 to 1. Default: that of an idle
    satellite at its place in its orbit.
    """
    start_temperature_k: Annotated[float, Meta(ge=100, le=1_000)] | UnsetType = UNSET
    """Temperature of every satellite at the start. Default: 293 K."""
    commit: str = "0ms"
    """Time that a database commit takes to reach the disk (heap driver only)."""
    crypto: Literal["modelled", "ed25519"] = "modelled"
    """Signature scheme of the heap driver; the other drivers always use real signatures.

    `modelled` signs with a keyed hash that takes 1 us. `ed25519` uses real keys and signatures.
    """
    beats: Literal["modelled", "frames"] = "modelled"
    """Simulation of heartbeats on idle links by the heap driver; other drivers always send them.

    `frames` sends each heartbeat as a frame. `modelled` only computes their effect.
    """
    blobs: Literal["gone", "cached"] = "gone"
    """The heap driver's treatment of blobs that a node no longer needs.

    `gone` deletes them immediately. `cached` keeps them while there is room, as a daemon does.
    """
    roster: RosterKind | None = None
    """The nodes that each node knows at the start (heap driver only).

    With `neighbours`, it discovers the rest by gossip, at a cost that is quadratic in the number of
    nodes. That is the default for up to 250 `members`, in a lattice, and if `expect` has `known_s`
    or `known_share`. Otherwise the default is `all`.
    """
    operators: Annotated[int, Meta(ge=0, le=8)] = 0
    """Number of operators, to which nodes are assigned round-robin (heap driver only).

    Each operator certifies its nodes. With 0, nodes need no certificate.
    """
    upsets_per_h: Annotated[float, Meta(ge=0)] = 0.0
    """Rate at which radiation corrupts results, per hour of computing (heap driver only).

    The rate applies to a quiet low orbit. It is ten times higher in the South Atlantic Anomaly and
    above 1,000 km, and zero on the ground.
    """
    asleep: NodeSelector = ()
    """Nodes that stay down until a `start` action in the timeline starts them."""
    whole: Literal["all", "reached"] | UnsetType = UNSET
    """The sites of a lattice that the heap driver simulates as whole nodes.

    With `reached`, a site becomes whole only when a packet reaches it or the scenario acts on it.
    The default is `all` up to 5,000 sites, and `reached` beyond.
    """
    placement: str | UnsetType = UNSET
    """A user's placement rule like `mine.py:place`, or `meshd` for the built-in one."""
    announce_condition: bool | UnsetType = UNSET
    """Whether nodes announce their charge, temperature and queued work at least once a minute.

    Only placement rules read them, so the default is true if `placement` names a user's rule.
    """
    memory_mb: MemorySize | UnsetType = UNSET
    """The memory that shards may reserve on each node, in mebibytes. Default: unlimited."""
    blobs_max_mb: Mebibytes | UnsetType = UNSET
    """Disk space for blobs on each node, in mebibytes.

    By default the heap driver sets no limit, and a real daemon has its usual one.

    A job whose files do not fit at its source fails with `store-full` or `blob-too-large`.
    """
    files_max_age: str | UnsetType = UNSET
    """Age at which a node removes a file that it has published."""
    files_max_mb: Mebibytes | UnsetType = UNSET
    """Total size of a node's published files beyond which it removes the oldest."""
    results_max_age: str | UnsetType = UNSET
    """Age at which a node deletes results."""
    results_max_mb: Mebibytes | UnsetType = UNSET
    """Total size of a node's results beyond which it deletes the oldest."""
    certificate_lifetime: str | UnsetType = UNSET
    """Time after the start at which the certificates end (heap driver only). Default: never."""
    transfer_memory_mb: TransferMemory | UnsetType = UNSET
    """Memory for data in flight on each node, in mebibytes, which sizes all windows.

    By default it follows from the node's planned links, `throughput_bps` and `memory_mb`, and is
    between 64 and 2,048. A link uses the smaller budget of its two ends.
    """
    throughput_bps: LinkRate | UnsetType = UNSET
    """Data rate that each node can sustain. Default: unlimited, whereas a real daemon has 4 Gb/s.

    It only sizes the default of `transfer_memory_mb`, and limits no link.
    """
    gpus: GpuCount | UnsetType = UNSET
    """Number of GPUs that a satellite has (heap driver only). By default it has none."""
    gpu_memory_mb: GpuMemory | UnsetType = UNSET
    """Memory of each GPU, in mebibytes. Default: 81,920."""
    array_w: Amount | UnsetType = UNSET
    """Power of the solar array in full sunlight, in place of that of `craft`."""
    gpu_each_w: Amount | UnsetType = UNSET
    """Power of each of the `gpus`. Their sum replaces the `gpu_w` of `craft`, in `work_w` too."""

    @property
    def certificate_lifetime_ns(self) -> Duration:
        """The key `certificate_lifetime`, or 0 if certificates never end."""
        return parse_duration(self.certificate_lifetime) if self.certificate_lifetime else 0


class ContactWindow(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A time window in which two nodes can link, given explicitly for a mesh without orbits.

    Nodes know its times and rates from their plan. Contacts of one pair that touch or overlap form
    one link, and those that overlap must have the same rates.
    """

    between: NodePair
    """The names of the two nodes."""
    begin: str = msgspec.field(name="from", default="0s")
    """Start of the contact, after the start of the run."""
    finish: str = msgspec.field(name="to", default="10000d")
    """End of the contact, after the start of the run. By default the contact outlasts the run."""
    rate_bps: LinkRate | UnsetType = UNSET
    """Data rate from the first node to the second, in bits per second. Default: 10 Gb/s."""
    back_rate_bps: LinkRate | UnsetType = UNSET
    """Data rate from the second node to the first. Default: `rate_bps`."""


def rates_of(
    link: Cable | ContactWindow, default_bps: float = GIVEN_RATE_BPS
) -> tuple[float, float]:
    """Return the data rates of a cable or a contact: from its first node, and back to it."""
    rate_bps = link.rate_bps or default_bps
    return rate_bps, link.back_rate_bps or rate_bps


class PacketFlow(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A flow of `count` packets, sent at `rate_hz` from time `at`, round-robin over `pairs`.

    With `drawn_pairs = N` instead of `pairs`, the seed chooses N pairs of stations for the whole
    flow. With neither, it chooses two random stations for each packet.
    """

    count: ItemCount
    """Number of packets. The run warns if it ends before all are sent."""
    rate_hz: Positive = 10.0
    """Mean number of packets per second, for all pairs together."""
    pairs: tuple[NodePair, ...] = ()
    """The sources and destinations, such as `[["London", "Sydney"]]`."""
    size_bytes: PayloadSize = 256
    """Size of a packet's payload."""
    at: str = "5s"
    """Time at which the flow begins."""
    lifetime: str = "60s"
    """Time after which a packet expires if it has not arrived."""
    ping: bool = False
    """Whether the packets are echo requests, which count as arrived when the reply is back."""
    durable: bool = False
    """Whether each relay writes a packet to disk before acknowledging it. Pings ignore this."""
    drawn_pairs: ItemCount = 0
    """Number of different pairs of stations that the seed chooses, in place of `pairs`."""
    arrivals: Arrivals | UnsetType = UNSET
    """The arrival process. By default it is `periodic`, with equal gaps from `at` on.

    In a `poisson` flow, the seed chooses the gaps and the pair of each item.
    """


class LetterFlow(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A flow of `count` letters, sent at `rate_hz` from time `at`, round-robin over `pairs`."""

    count: ItemCount
    """Number of letters. The run warns if it ends before all are sent."""
    pairs: Annotated[tuple[NodePair, ...], Meta(min_length=1)]
    """The sources and destinations, such as `[["London", "Sydney"]]`."""
    rate_hz: Positive = 10.0
    """Mean number of letters per second, for all pairs together."""
    size_bytes: LetterSize = 256
    """Size of a letter's payload."""
    stream: str = ""
    """Name of the stream whose letters are delivered in order; empty for no ordering."""
    at: str = "5s"
    """Time at which the flow begins."""
    lifetime: str = "1h"
    """Time after which a letter expires if it has not arrived."""
    arrivals: Arrivals | UnsetType = UNSET
    """The arrival process. By default it is `periodic`, with equal gaps from `at` on.

    In a `poisson` flow, the seed chooses the gaps and the pair of each item.
    """


class Liveness(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The `[liveness]` table, which checks that the mesh recovers (heap driver only)."""

    at: str
    """Time at which all faults end."""
    within: str = "60s"
    """Time after `at` within which the mesh must have recovered."""
    overtime: str | UnsetType = UNSET
    """Maximum time for which the run continues after its end, while jobs or services have work.

    It may be at most 540 s.
    """


class Truth(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The `[truth]` table: how the passes that really happen differ from the predicted ones."""

    catalog: str = ""
    """A later file of orbital elements, from which the stations' true passes are computed."""
    nodes: NodeSelector = "*"
    """The nodes whose passes get the errors from `shift` to `rate`.

    One of the two ends of a pass is enough.
    """
    shift: str = "0s"
    """Maximum time by which a whole pass moves, earlier or later, with a uniform distribution."""
    jitter: str = "0s"
    """Maximum time by which the start and the end of a pass each move, independently."""
    late_start: str = "0s"
    """Time by which every pass starts late."""
    early_end: str = "0s"
    """Time by which every pass ends early."""
    lost: Annotated[float, Meta(ge=0, le=1)] = 0.0
    """Probability that a pass does not happen at all."""
    interrupted: Annotated[float, Meta(ge=0, le=1)] = 0.0
    """Probability that a pass is interrupted once, at a random time."""
    interruption: str = "30s"
    """Duration of each interruption."""
    rate: Annotated[float, Meta(ge=1e-6, le=1)] = 1.0
    """Fraction of its predicted data rate that every pass has."""
    known: bool = False
    """Whether the nodes are given the true passes as their plan, which makes a baseline."""
    clock_error: str = "0s"
    """Difference between the two clocks that are furthest apart. The others lie between them."""

    @property
    def is_only_of_clocks(self) -> bool:
        """Whether the table has a clock error and no other key, so that passes are as predicted."""
        return self != Truth() and self == Truth(clock_error=self.clock_error)

    @property
    def is_random(self) -> bool:
        """Whether the true passes or clocks depend on the seed."""
        moves = parse_duration(self.shift) or parse_duration(self.jitter)
        return bool(
            moves or self.interrupted or 0 < self.lost < 1 or parse_duration(self.clock_error)
        )


class LaserFailures(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The `[laser_failures]` table: random `cut` faults of the links between satellites.

    It has either `share` or `mttf`. The seed chooses the links and the times.
    """

    share: Annotated[float, Meta(ge=0, le=1)] | UnsetType = UNSET
    """Fraction of the links that fail at `at` and are never repaired.

    With the same seed, the links of a larger share include those of a smaller one.
    """
    mttf: str | UnsetType = UNSET
    """Mean time to failure of each working link, with an exponential distribution."""
    mttr: str | UnsetType = UNSET
    """Mean time to repair of a link that has failed by `mttf`. By default none is repaired.

    The fraction `mttr / (mttf + mttr)` of the links is down on average, from `at` on.
    """
    at: str = "0s"
    """Time at which the failures begin."""


class SiteProgram(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """An unmodified program that the emulator runs at a site, as one of `[[programs]]`."""

    on: Annotated[str, Meta(min_length=1)]
    """The site that hosts the program: a station, a terminal or a satellite."""
    run: Annotated[str, Meta(min_length=1)]
    """The command, which `sh -c` runs in the folder in which meshsim was started."""
    at: str = ""
    """The start time. By default it is when the previous program listens, sends or has ended."""
    name: Annotated[str, Meta(pattern=r"^[a-z0-9_]{0,40}\Z")] = ""
    """The name of the program in metrics and in the run folder. Default: `program1` and so on.

    It may have lower-case letters, digits and `_`.
    """
    background: bool = False
    """Whether this is a server: the run does not wait for it, and stops it at the end."""
    interactive: bool = False
    """Whether the program takes over the terminal, as a shell does. Its output is not kept."""


class MeasuredLink(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A measured trace that the emulator replays on the links of a site, as one of `[[traces]]`."""

    site: str
    """The site whose link, to whichever satellite serves it, replays the trace."""
    file: str
    """The file or folder of the trace, next to the scenario."""
    direction: Literal["both", "up", "down"] = "both"
    """The traffic that the trace applies to: `up` leaves the site, and `down` arrives there."""


class EmulatorRules(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The `[emulator]` table: the path model of `meshsim path`, and what the emulator records."""

    rate: str = "100Mbps"
    """Maximum data rate of each endpoint, before any rain fade."""
    loss: Annotated[float, Meta(ge=0, le=0.99)] = 0.0
    """Fraction of packets lost in each direction of a path."""
    switch: str = "0ms"
    """Duration of the outage each time an endpoint switches to another satellite."""
    queue: Annotated[int, Meta(ge=1, le=1_000_000)] = 1000
    """Size of the queue of each link, in packets."""
    rain: tuple[str, ...] = ()
    """The rain model, written like the values of `--rain`."""
    pcap: bool = False
    """Whether to capture the packets of each site that hosts a program."""


class Scenario(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A simulation experiment: the mesh, its workload, its faults and the expected results.

    Every time (`at`) is a duration after `epoch`. The nodes come from exactly one of
    `constellation` (a preset or a constellation code), `catalog` (a file of orbital elements next
    to the scenario) and `members` (named nodes, joined by `contacts` and `cables`).
    """

    name: str = ""
    """The name with which the name of a run's folder begins. By default it is that of the file."""
    question: str = ""
    """The question that the experiment answers."""
    method: str = ""
    """A description of how the experiment answers its question."""
    expectation: str = ""
    """The expected answer in words. Only `expect` is checked."""
    duration: str = "60s"
    """The length of the run in simulated time.

    With a `table`, or an `infer` with a time limit, the default reaches the last deadline.
    """
    constellation: str = ""
    """A preset, such as `iridium`, or a constellation code."""
    catalog: str = ""
    """A file of orbital elements, or a Hypatia folder, next to the scenario."""
    stations: tuple[str, ...] = ()
    """The ground stations of a `constellation` or `catalog`: cities, or your own stations."""
    members: tuple[str, ...] = ()
    """The names of nodes without orbits."""
    contacts: tuple[ContactWindow, ...] = ()
    """The links between `members` that exist for a time."""
    contact_light: str = "5ms"
    """One-way propagation delay of every contact in `contacts`."""
    cables: tuple[Cable, ...] = ()
    """The permanent links between `members`."""
    subset: Subset = Subset()
    """The satellites that run a daemon. By default all of them do."""
    epoch: str = DEFAULT_EPOCH
    """The start time in UTC."""
    link: LinkRules = LinkRules()
    """The link policy, and the loss of links."""
    node: NodeRules = NodeRules()
    """The settings of all nodes."""
    packets: tuple[PacketFlow, ...] = ()
    """The flows of packets."""
    letters: tuple[LetterFlow, ...] = ()
    """The flows of letters, which are durable messages."""
    jobs: tuple[Submit, ...] = ()
    """The jobs, each with the keys of the action `submit`."""
    timeline: tuple[Action, ...] = ()
    """The faults and other timed actions."""
    liveness: Liveness | None = None
    """A check that the mesh recovers from its faults."""
    script: str = ""
    """Name of a Python file next to the scenario that defines `async def experiment(mesh)`."""
    sample_every: str = "1s"
    """Interval between samples.

    The default is one minute for each day begun in a run of over an hour, and 100 ms with
    `programs`.
    """
    expect: dict[str, float] = {}
    """Expected values, keyed by metric name (`meshsim metrics` lists the names).

    The suffix `_min` or `_max` on a name makes its value a bound instead of an exact value.
    """
    mode: Mode | Literal["auto"] = "auto"
    """The simulation mode. `auto` selects the fastest mode that supports the scenario.

    `flows` is approximate, so `auto` changes to it only when a large workflow or transfer begins.
    """
    invariants: bool = True
    """Whether the modes `full` and `flows` check the invariants after every event."""
    epoch_within: str = ""
    """If set, the run starts at a random whole second within this duration after `epoch`."""
    parameters: dict[str, int | float] | UnsetType = UNSET
    """Named numbers for the script, which `--set parameters.NAME=VALUE` changes.

    A script reads them from `mesh.parameters` or `world.options.parameters`. Each keeps the type
    with which it is written: 4 is an `int`, and 4.0 is a `float`.
    """
    programs: tuple[SiteProgram, ...] | UnsetType = UNSET
    """Unmodified programs that exchange real IP packets. They need the emulator."""
    traces: tuple[MeasuredLink, ...] | UnsetType = UNSET
    """The measured traces that the emulator replays."""
    emulator: EmulatorRules | UnsetType = UNSET
    """The settings of the emulator."""
    outlines: tuple[tuple[str, str], ...] | UnsetType = UNSET
    """Path and polygons of each GeoJSON file of the timeline, filled in on opening the scenario."""
    truth: Truth | UnsetType = UNSET
    """The errors of the predicted passes. Without it, links follow the nodes' contact plan."""
    bookings: str | tuple[str, ...] | UnsetType = UNSET
    """Files of the passes that are booked from the start. A station with any uses no others."""
    inline_files: tuple[tuple[str, str], ...] | UnsetType = UNSET
    """Name and text of files for `catalog`, `bookings`, `publish-sky` and `table`, in place of
    real ones.
    """
    hardware: tuple[Hardware, ...] | UnsetType = UNSET
    """The slots, memory, GPUs, speed and storage of the nodes that differ from the others."""
    laser_failures: LaserFailures | UnsetType = UNSET
    """Random failures of the links between satellites, by their share or by their mean times."""
    fitted_duration: str | UnsetType = UNSET
    """The default of `duration` that the requests need, filled in on opening the scenario.

    As long as `duration` equals it, both follow the requests.
    """

    @property
    def true_catalog(self) -> str:
        """The path of the catalogue in `[truth]`, or "" if there is none."""
        return self.truth.catalog if self.truth else ""

    def with_true_catalog(self, path: str) -> Scenario:
        """Return the scenario with another path for the catalogue in `[truth]`, if it has one."""
        if not self.truth or not self.truth.catalog:
            return self
        truth = msgspec.structs.replace(self.truth, catalog=path)
        return msgspec.structs.replace(self, truth=truth)

    @property
    def emulator_rules(self) -> EmulatorRules:
        """The `[emulator]` table, or its defaults if the scenario has none."""
        return self.emulator or EmulatorRules()

    @property
    def named_programs(self) -> dict[str, SiteProgram]:
        """The programs in the order of the file, each under its own or its default name."""
        numbered = enumerate(self.programs or (), 1)
        return {each.name or f"program{number}": each for number, each in numbered}

    @property
    def start(self) -> Instant:
        return parse_time(self.epoch)

    @property
    def duration_ns(self) -> Duration:
        return parse_duration(self.duration)

    @property
    def end(self) -> Instant:
        return self.start + self.duration_ns


class Expectation(msgspec.Struct, frozen=True):
    """The result of one clause of `expect`: the expected value, the measured one and the
    verdict.
    """

    name: str
    expected: float
    measured: float
    met: bool
    remark: str = ""
    """How failed or unfinished items affect `measured`; "" if they do not."""
