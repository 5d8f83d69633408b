"""`Outcome` and its parts: the complete results of a run, in one format for all drivers."""

from typing import Literal, TypeAlias

import msgspec

from protocols.forward import CONGESTED
from protocols.types import SECOND, Duration, Instant
from sim.history.entries import Entry
from sim.outcomes.program_log import ProgramRecord

LATENESS_COUNTER = "late_ms_worst"
"""Name of the real driver's counter for its worst lag behind real time, in milliseconds."""

FLOW_BYTES_COUNTER = "flow_bytes"
"""The name of the counter of the bytes that reached their destination in flows, not in packets."""

WHOLE_PEAK_COUNTER = "nodes_whole_peak"
"""Name of the counter for the most nodes that were whole at one time, if some were dormant."""

DIRECTION_UTILISATION = "link_utilisation"
"""Name of the sampled metric that holds the utilisation of one direction of a link, as "a>b"."""

UNREPEATABLE = "a saved folder cannot repeat this run"
"""The opening of the warning of a run that has used something which its folder cannot hold."""

CurveStyle: TypeAlias = Literal["line", "dots", "losses", "bound"]
"""The ways to draw a curve: joined, as separate dots, as red crosses, or as a dashed reference."""


class PacketOutcome(msgspec.Struct):
    """The record of one packet sent by an application, which is filled in while the mesh runs.

    A ping counts as arrived when its reply is back at the source.
    """

    packet: str
    source: str
    destination: str
    port: str
    size_bytes: int
    sent_at: Instant
    predicted_at: Instant | None = None
    """Arrival time that the source's router predicted on sending; None if it had no route."""
    predicted_path: tuple[str, ...] = ()
    arrived_at: Instant | None = None
    path: tuple[str, ...] = ()
    """The nodes that the packet visited, including both ends; empty until it arrives."""
    lost: str = ""
    """The error code with which the packet was dropped; "" if it was not dropped."""
    sending_ns: Duration | None = None
    """Serialisation delay, summed over all hops; None if the driver cannot measure it."""
    queued_ns: Duration | None = None
    """Time spent behind other packets, summed over all hops; None if not measured.

    A packet queues in custody while its send window or its next hop is full, and then in the link.
    """

    @property
    def is_congested(self) -> bool:
        """Whether the packet was dropped because the queue for its next hop was too long."""
        return self.lost == CONGESTED and self.arrived_at is None

    @property
    def latency_ns(self) -> Duration | None:
        """Time from sending to arrival (the round trip for a ping); None if it has not arrived."""
        return None if self.arrived_at is None else self.arrived_at - self.sent_at

    @property
    def excess_ns(self) -> Duration | None:
        """Latency beyond the prediction made on sending; None without an arrival or a
        prediction.
        """
        if self.arrived_at is None or self.predicted_at is None:
            return None
        return self.arrived_at - self.predicted_at

    @property
    def waited_ns(self) -> Duration | None:
        """The excess latency that serialisation and queueing do not explain; None if unknown.

        It comes from waiting for a link to become ready, or from a path other than predicted.
        """
        if self.excess_ns is None or self.sending_ns is None or self.queued_ns is None:
            return None
        return self.excess_ns - self.sending_ns - self.queued_ns


class LetterOutcome(msgspec.Struct):
    """The record of one letter sent by an application. It counts as delivered when acknowledged."""

    letter: str
    source: str
    destination: str
    stream: str
    posted_at: Instant
    state: str = "sending"
    """The delivery state: "sending", "ok", or the error code with which the letter failed."""
    settled_at: Instant | None = None
    """Time at which the sender learned the final state; None while the letter is being sent."""
    arrived_at: Instant | None = None
    """Time at which the letter became readable at its destination; None until then."""

    @property
    def is_lost(self) -> bool:
        """Whether the sender has given the letter up, and it has not arrived."""
        return self.arrived_at is None and self.state not in ("ok", "sending")


class Arrival(msgspec.Struct, frozen=True):
    """The arrival of a packet, a letter or a shard's result, to which a script can react."""

    at: Instant
    kind: Literal["packet", "letter", "result"]
    name: str
    """The id of the packet, letter or job, or the name of the standing job."""
    source: str
    """Name of the node that sent the packet or letter, or that computed the result."""
    destination: str
    """Name of the node at which it arrived. For a ping, that is the node that sent it."""
    shard: int | None = None
    """Index of the shard whose result this is; None for anything but the result of a job."""
    file: str = ""
    """Name of the published file that a standing job's result is about; empty for all else."""
    urgent: bool = False
    """Whether this is a standing job's result that its program has marked as urgent."""
    code: str = "ok"
    """The error code of a standing job's run that has failed; "ok" for all else."""
    version: int = 0
    """The version of the standing job's program that made the result, from 1; 0 for all else."""
    content: str = ""
    """The content id of the output in a standing job's result; empty for all else."""
    transfer: str = ""
    """The id of the transfer that is complete with this arrival; empty for all else."""


class StreamOutcome(msgspec.Struct):
    """The record of one stream. It ends well when its receiver has read everything and closed."""

    source: str
    destination: str
    size_bytes: int
    opened_at: Instant
    delivered_bytes: int = 0
    ended_at: Instant | None = None
    code: str = ""
    """The error code with which the stream ended; "" if it is open or has ended well."""


class RequestOutcome(msgspec.Struct):
    """The record of one request to a served model."""

    model: str
    source: str
    sent_at: Instant
    """The time at which the program had the request ready, even if its window was full."""
    ended_at: Instant | None = None
    node: str = ""
    """Name of the node whose replica answered; "" if none did."""
    code: str = ""
    """The error code with which the request ended; "" if it is waiting or was answered."""
    tokens: int | None = None
    """Number of tokens that have arrived from a language model, or None for a frame."""
    first_token_at: Instant | None = None
    verdict: str = ""
    """Either "on_time", "undecided" or the cause of a miss; "" if the request has no deadline."""

    @property
    def tokens_per_s(self) -> float | None:
        """The rate of the tokens after the first, or None unless a whole response had several."""
        if self.code or not (self.tokens and self.first_token_at and self.ended_at):
            return None
        took_ns = self.ended_at - self.first_token_at
        return (self.tokens - 1) * SECOND / took_ns if self.tokens > 1 and took_ns else None


class ShardOutcome(msgspec.Struct, frozen=True):
    """The state of one shard of a job at the time the outcome was taken."""

    index: int
    phase: str
    holder: str
    """Name of the node that holds the shard's lease, or held it last; "" if there is none."""
    epoch: int
    energy_j: float | None = None
    """Energy used, according to the shard's receipt; None without a receipt or on mains power."""
    battery_j: float | None = None
    """The part of `energy_j` that was drawn from the battery."""


class JobEvent(msgspec.Struct, frozen=True):
    """One progress report about a job. `what` takes the values of `meshd.core.ReportJob.what`."""

    at: Instant
    what: str
    shard: int | None = None
    node: str = ""
    code: str = ""
    expected_at: Instant | None = None
    """The predicted arrival of an offered shard's result. Only the heap driver records it."""


class JobOutcome(msgspec.Struct, frozen=True):
    """The state and the history of one job at the time the outcome was taken."""

    job: str
    name: str
    node: str
    """Name of the node at which the job was submitted."""
    submitted_at: Instant
    status: str
    """The job's status as its daemon reports it, or "failed" if the job was refused.

    It is "unknown" while that daemon is down, unless the job had ended before.
    """
    code: str = ""
    ended_at: Instant | None = None
    shards: tuple[ShardOutcome, ...] = ()
    replaced: int = 0
    """Number of times that one of the job's shards was placed again."""
    steps: tuple[JobEvent, ...] = ()
    copies: int = 0
    """Number of entries at the end of `shards` that verify or back up another."""
    stages: tuple[str, ...] = ()
    """The name of each shard's stage, if the job has several."""
    warnings: tuple[str, ...] = ()
    """The warnings that a daemon gives about the job, and the reason if it was refused."""
    deadline: Instant | None = None
    """The time by which the job had to complete, or None if the run has not recorded it."""
    late_cause: str = ""
    """The cause that the coordinator has named when the job missed its deadline, or ""."""

    @property
    def size(self) -> int:
        """The number of the job's shards in all stages, without copies."""
        return len(self.shards) - self.copies

    @property
    def delivered(self) -> int:
        """The number of those shards whose work has reached the sink."""
        return sum(shard.phase == "delivered" for shard in self.shards[: self.size])


class ShardRun(msgspec.Struct, frozen=True, array_like=True):
    """One run of a shard on a node, with the times at which the node prepared it."""

    node: str
    job: str
    shard: int
    accepted_at: Instant
    ready_at: Instant
    """The time at which the shard's inputs had arrived."""
    started_at: Instant
    ended_at: Instant | None = None
    code: str = ""
    """The outcome of the run: "ok", an error code, or "" if it has not ended."""
    slots: int = 1
    node_slots: int = 0
    """Number of the slots that the node has, or 0 if the run has not recorded it."""
    gpus: float = 0.0
    """Number of GPUs that the run had. A part of one counts by its share of the memory."""
    node_gpus: int = 0


class WorkflowOutcome(msgspec.Struct, frozen=True):
    """The figures with which the replay of a workflow is compared."""

    job: str
    file: str
    tasks: int
    heft_s: float | None
    """The time that HEFT takes with full knowledge; None if some task fits no node."""
    bound_s: float | None
    """The larger of the critical path and the work divided by the slots; None without slots."""
    input_bytes: int
    final_bytes: int


class ProgramOutcome(msgspec.Struct, frozen=True):
    """The record of one unmodified program that the emulator ran."""

    name: str
    site: str
    command: str
    started_at: Instant | None
    """The time at which the program started; None if the run ended before that."""
    ended_at: Instant | None
    exit_code: int | None
    stopped: bool
    """Whether the emulator stopped the program because the run ended."""
    output: bytes
    """The standard output and standard error of the program, merged."""

    @property
    def has_failed(self) -> bool:
        """Whether the program never started, or ended by itself with an error."""
        return self.started_at is None or (not self.stopped and self.exit_code != 0)

    @property
    def ending(self) -> str:
        """A phrase that says how the program ended."""
        if self.started_at is None:
            return "never started"
        return "stopped at the end" if self.stopped else f"exited with {self.exit_code}"


class FlowPath(msgspec.Struct, frozen=True):
    """The path that the emulator gave the packets from one site to another for some time."""

    source: str
    destination: str
    begin: Instant
    finish: Instant
    path: tuple[str, ...]
    """The nodes on the path, including both ends; empty if there was no route."""
    delay_ns: Duration
    """The one-way delay of the path without queueing."""


class PairContacts(msgspec.Struct, frozen=True):
    """The periods, each as (begin, finish), in which two nodes were to have contact, and had it."""

    a: str
    b: str
    predicted: list[tuple[Instant, Instant]]
    actual: list[tuple[Instant, Instant]]


class TimelineEvent(msgspec.Struct, frozen=True):
    """A timeline action that was performed, with its time, its name and the nodes it affected."""

    at: Instant
    what: str
    nodes: tuple[str, ...] = ()


class Curve(msgspec.Struct, frozen=True):
    """A series of values over time, which a script has added to the overview figure of its run."""

    panel: str
    """The title of the panel in which the curve is drawn."""
    label: str
    style: CurveStyle
    points: tuple[tuple[Instant, float], ...]
    """The instant and the value of each point, in time order."""


class Mark(msgspec.Struct, frozen=True):
    """An instant or a period that a script has labelled in the overview figure of its run."""

    label: str
    begin: Instant
    finish: Instant


class Sample(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One measurement of one metric at one instant, which is a row of `samples.csv`."""

    at: Instant
    metric: str
    subject: str
    """The thing measured: a node, a link as "a|b", its direction as "a>b", or "" for the mesh."""
    value: float


class Outcome(msgspec.Struct, frozen=True):
    """The complete results of one run. Instants are mission time in nanoseconds."""

    driver: str
    seed: int
    start: Instant
    finish: Instant
    nodes: tuple[str, ...]
    packets: tuple[PacketOutcome, ...] = ()
    jobs: tuple[JobOutcome, ...] = ()
    letters: tuple[LetterOutcome, ...] = ()
    happened: tuple[TimelineEvent, ...] = ()
    samples: tuple[Sample, ...] = ()
    counters: dict[str, float] = {}
    """Totals that the driver counted over the whole run, such as events, frames and bytes."""
    measured: dict[str, float] = {}
    """The custom metrics that the experiment's script recorded, by name."""
    broken: tuple[str, ...] = ()
    """Descriptions of the script's claims, and of any other checks, that failed."""
    trace_hash: str = ""
    """A hash that identifies the run, or "" if the driver is not deterministic.

    With whole nodes it covers every event and effect, and otherwise every packet outcome.
    """
    mode: str = "full"
    dormant: int = 0
    """Number of further nodes, which `nodes` does not list because they never became whole."""
    streams: tuple[StreamOutcome, ...] = ()
    requests: tuple[RequestOutcome, ...] = ()
    history: tuple[Entry, ...] = ()
    """The clients' requests and answers. Only the heap driver records them, with `liveness`."""
    results: tuple[Arrival, ...] = ()
    """The results of standing jobs, in the order of their arrival."""
    programs: tuple[ProgramOutcome, ...] = ()
    paths: tuple[FlowPath, ...] = ()
    """The paths of the emulator's flows. Those of one flow are in time order."""
    claims: int = 0
    """Number of claims that the script made, whether they held or not."""
    warnings: tuple[str, ...] = ()
    """Messages about what may make the run's figures differ from what its author meant."""
    lost_at: dict[str, Instant] = {}
    """The time at which each packet was dropped, by id. Releases up to 0.4.0 did not record it.

    An entry counts only if the packet is `lost`, since another copy may have survived. A packet
    whose source was down has no entry.
    """
    contacts: tuple[PairContacts, ...] = ()
    """The predicted and the actual contacts, if the scenario has `[truth]`."""
    workflows: tuple[WorkflowOutcome, ...] = ()
    """The baselines of the jobs that replay workflows."""
    runs: tuple[ShardRun, ...] = ()
    """The runs of shards in the order of their start. Only the heap driver records them."""
    curves: tuple[Curve, ...] = ()
    """The curves that the script has added to the overview figure, in the order of its calls."""
    marks: tuple[Mark, ...] = ()
    """The instants and periods that the script has labelled in the overview figure."""
    claims_held: dict[str, int] = {}
    """The number of times that each of the script's claims held, by its description."""
    client_jobs: tuple[JobOutcome, ...] | None = None
    """The jobs of clients, which `jobs` leaves out. None if the run did not record them."""
    client_letters: tuple[LetterOutcome, ...] | None = None
    """The letters of clients, which `letters` leaves out. None if the run did not record them."""
    program_log: tuple[ProgramRecord, ...] = ()
    """The log records of spawned programs, in the order of true time."""

    @property
    def all_jobs(self) -> tuple[JobOutcome, ...]:
        """The jobs of the scenario, followed by those of clients."""
        return (*self.jobs, *(self.client_jobs or ()))

    @property
    def all_letters(self) -> tuple[LetterOutcome, ...]:
        """The letters of the scenario, followed by those of clients."""
        return (*self.letters, *(self.client_letters or ()))
