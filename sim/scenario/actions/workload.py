"""The timeline actions of users: packets, letters, jobs, files, streams and served models."""

from typing import Annotated, Literal

import msgspec
from msgspec import UNSET, Meta, UnsetType

from meshd.base.mesh_tables import Label, MemorySize, NodeSelector, Positive
from meshd.base.units import parse_duration
from protocols.bounds import (
    BLOB_BYTES_MAX,
    DEADLINE_S_MAX,
    WORK_S_MAX,
)
from protocols.gpus import GpuCount, GpuMemory
from protocols.jobspec import FILE_PATH, VERIFY, JobPriority
from protocols.servers import Concurrency
from protocols.types import SECOND
from sim.scenario.actions.base import (
    JOB_ID,
    Arrivals,
    BlobSize,
    FileSize,
    LetterSize,
    PayloadSize,
    PlacedAction,
    RandomDataSize,
    RegionalAction,
    TimedAction,
)

CompressionRatio = Annotated[float, Meta(ge=1, le=1_000_000)]
"""The size of some data divided by its compressed size."""


class Send(TimedAction, frozen=True, kw_only=True, tag="send"):
    """An action that sends one packet from one node to another."""

    source: str = msgspec.field(name="from")
    """The node that sends."""
    destination: str = msgspec.field(name="to")
    """The node that receives."""
    size_bytes: PayloadSize = 256
    """Size of a packet's payload."""
    lifetime: str = "60s"
    """Time after which a packet expires if it has not arrived."""
    durable: bool = False
    """Whether each relay writes the packet to disk before it acknowledges it."""


class Ping(TimedAction, frozen=True, kw_only=True, tag="ping"):
    """An action that sends an echo request, which counts as arrived when the reply is back."""

    source: str = msgspec.field(name="from")
    """The node that sends."""
    destination: str = msgspec.field(name="to")
    """The node that receives."""
    size_bytes: PayloadSize = 64
    """Size of a packet's payload."""
    lifetime: str = "60s"
    """Time after which a packet expires if it has not arrived."""


class Post(TimedAction, frozen=True, kw_only=True, tag="post"):
    """An action that sends a letter: a message that is retransmitted until it arrives or
    expires.
    """

    source: str = msgspec.field(name="from")
    """The node that sends."""
    destination: str = msgspec.field(name="to")
    """The node that receives."""
    size_bytes: LetterSize = 256
    """Size of a letter's payload."""
    stream: str = ""
    """Name of the stream whose letters are delivered in order; empty for no ordering."""
    lifetime: str = "1h"
    """Time after which a letter expires if it has not arrived."""
    urgent: bool = False
    """Whether the letter overtakes ordinary ones. Its payload may then have up to 4 KiB."""


class Submit(PlacedAction, frozen=True, kw_only=True, tag="submit"):
    """An action that submits a job of equal shards at node `from`, with results sent to node `to`.

    The job has `stages` stages of `shards` shards each. A shard of a later stage takes as input the
    output of the shard at the same position in the previous stage. With `gather`, one additional
    shard takes all outputs of the last stage. With `workflow`, the job replays a recorded workflow.
    """

    shards: Annotated[int, Meta(ge=0, le=10_000)] = 0
    """Number of shards in each stage. `workflow`, `published` or `outputs_of` replaces it."""
    source: str = msgspec.field(name="from")
    """The node at which the job is submitted."""
    sink: str = msgspec.field(name="to")
    """The node that receives the results."""
    name: str = "job"
    """The job's name, by which other actions can refer to it."""
    estimate_s: Annotated[float, Meta(gt=0, le=WORK_S_MAX)] = 10.0
    """Run time of one shard on a node of speed 1, in seconds."""
    deadline_s: Annotated[float, Meta(gt=0, le=DEADLINE_S_MAX)] = 600.0
    """Time after its submission at which the job fails if it has not completed."""
    model_bytes: FileSize = 100_000
    """Size of the model or program that the shards share."""
    input_bytes: FileSize = 10_000
    """Size of the input of each shard in the first stage."""
    stages: Annotated[int, Meta(ge=1, le=64)] = 1
    """Number of stages, each of which takes the outputs of the previous one."""
    gather: bool = False
    """Whether one more shard takes all outputs of the last stage."""
    verify: Annotated[str, Meta(pattern=VERIFY)] = "none"
    """Policy for verifying results by redundant execution: none, dup, spot:0.1 or vote:3."""
    checkpoint_s: Annotated[float, Meta(ge=0)] = 0.0
    """Interval between a shard's checkpoints, in seconds; 0 disables checkpoints."""
    id: Annotated[str, Meta(pattern=JOB_ID)] = ""
    """The id that the client chooses for the job. If empty, jobs are numbered from `job-1`.

    Jobs at different nodes may have the same id.
    """
    guardians: Literal[0, 1, 3, 5, 7] = 0
    """Number of nodes that replicate the job; 0 for the default."""
    strict: str = ""
    """Time after which the job is withdrawn unless it is durable. If empty, it is not strict."""
    varying: bool = False
    """Whether each run of a first-stage shard has a different output, as if it were random."""
    priority: JobPriority | UnsetType = UNSET
    """Priority from 0 to 9, by default 5. A node starts the shards with a higher one first."""
    output_bytes: Annotated[int, Meta(ge=8, le=BLOB_BYTES_MAX)] | UnsetType = UNSET
    """Size of the output of each shard, in every stage. By default it is 64 bytes.

    It cannot be combined with `varying`.
    """
    count: Annotated[int, Meta(ge=0, le=1_000_000)] | UnsetType = UNSET
    """Number of such jobs, which arrive at `rate_hz` from the time of the action.

    Such a flow of jobs needs `rate_hz`, and cannot have an `id`.
    """
    rate_hz: Positive | UnsetType = UNSET
    """Mean number of jobs per second. It needs `count`."""
    arrivals: Arrivals | UnsetType = UNSET
    """The arrival process of the `count` jobs, by default `periodic`."""
    workflow: Annotated[str, Meta(min_length=1)] | UnsetType = UNSET
    """A file in WfFormat next to the scenario, whose tasks become the job's shards."""
    published: Annotated[str, Meta(min_length=1, max_length=200)] | UnsetType = UNSET
    """A pattern of published files. The first stage has one shard for each file that matches.

    Only running nodes count. Without a match, the job fails with `no-such-files` (heap driver
    only).
    """
    partial: bool | UnsetType = UNSET
    """Whether the job runs although files that `published` matches are missing or doubled."""
    outputs_of: Annotated[str, Meta(min_length=1, max_length=128)] | UnsetType = UNSET
    """The id or name of a job with `publish` to wait for. The first stage has one shard for each of
    its outputs, which `published` narrows.
    """
    takes: Literal["each", "all"] | UnsetType = UNSET
    """Whether the first stage has a shard for each file of `outputs_of`, or one for all."""
    user: Annotated[str, Meta(min_length=1, max_length=64)] | UnsetType = UNSET
    """The user whose fair share the job counts against. By default it is the node's owner."""
    cores: Annotated[int, Meta(ge=1, le=1_024)] | UnsetType = UNSET
    """Number of slots that each shard occupies, or the most that a task of a workflow does."""
    memory_mb: MemorySize | UnsetType = UNSET
    """The memory that each shard reserves, in mebibytes. By default it reserves none."""
    speculate: bool | UnsetType = UNSET
    """Whether a straggler gets a backup copy, which it does by default."""
    publish: Annotated[str, Meta(max_length=128, pattern=FILE_PATH)] | UnsetType = UNSET
    """The prefix under which the job's outputs are published on the nodes that made them."""
    publish_copies: Literal[1, 2] | UnsetType = UNSET
    """Number of nodes that hold each published output. The default is 1."""
    reuse: Annotated[str, Meta(min_length=1)] | UnsetType = UNSET
    """The id or name of an earlier job, whose files this job has and whose shards it reuses.

    Only `node.blobs = "cached"` keeps more of that job than its results.
    """
    changed_inputs: tuple[Annotated[int, Meta(ge=0)], ...] | UnsetType = UNSET
    """The shards, from 0, whose inputs differ from those of the job in `reuse`."""
    changed_stages: tuple[Annotated[int, Meta(ge=1)], ...] | UnsetType = UNSET
    """The stages, from 1, whose programs differ from those of the job in `reuse`."""
    table: Annotated[str, Meta(min_length=1)] | UnsetType = UNSET
    """A CSV or JSON Lines file next to the scenario with one job a row. Times count from `at`.

    Its headings are keys of a job, and the other keys here are their defaults. `shards` is then 1
    by default, `to` is the node in `from`, and a place in the table can replace `from`.
    """
    columns: dict[str, str] | UnsetType = UNSET
    """The column of `table` that gives each key, or a weighted sum like `0.5 + 0.03 * tokens`."""
    load: Annotated[float, Meta(gt=0, le=1_000)] | UnsetType = UNSET
    """Mean number of jobs for each row of `table`, in the same span of time. The default is 1."""
    part: tuple[str, str] | UnsetType = UNSET
    """The times in `table` between which rows are used, such as `["1h", "70m"]`; all by default."""
    input_compression_ratio: CompressionRatio | UnsetType = UNSET
    """Factor by which each input shrinks on a slow route. By default it does not shrink."""
    output_compression_ratio: CompressionRatio | UnsetType = UNSET
    """Factor by which each output shrinks on a slow route. It needs `output_bytes`."""
    model_family: Annotated[str, Meta(min_length=1, max_length=64)] | UnsetType = UNSET
    """A name that jobs share if their models are versions of one file, of up to 64 MiB.

    Each such model has real random bytes, of which 16 differ from the common original.
    """

    @property
    def shards_in_all(self) -> int:
        """Total number of shards in all stages, including the gather shard."""
        return self.shards * self.stages + self.gather


class _JobAction(TimedAction, frozen=True, kw_only=True):
    """Base class of a client's requests about a job that has been submitted."""

    job: str = "job"
    """The job's id or name. If several jobs have it, the request is about the first."""


class Cancel(_JobAction, frozen=True, kw_only=True, tag="cancel"):
    """An action that cancels a running job, like `meshd job cancel`."""

    source: str | UnsetType = msgspec.field(name="from", default=UNSET)
    """The node that is asked. By default the job's coordinator under `heap`, or else its origin."""


class Retry(_JobAction, frozen=True, kw_only=True, tag="retry"):
    """An action that starts the next attempt at a job, like `meshd job retry` at its origin."""

    lost: bool = False
    """Accepted, but not needed: every retry makes lost results and outputs again."""


class Remove(_JobAction, frozen=True, kw_only=True, tag="remove"):
    """An action that removes an ended job and its results, like `meshd job rm` at its origin.

    The run keeps the job's outcome, and checks that the job vanishes from its sink and guardians.
    """

    outputs: bool = False
    """Whether the job's published outputs are removed too, on all their holders."""


class Serve(PlacedAction, frozen=True, kw_only=True, tag="serve"):
    """An action that starts a stateful service, managed by the node `from`.

    The service runs `turns` times, at the interval `every`. Each turn computes the next state from
    the previous one.
    """

    source: str = msgspec.field(name="from")
    """The node that manages the service."""
    name: str = "service"
    """The name of the service."""
    turns: Annotated[int, Meta(ge=1, le=10_000)] = 10
    """Number of times that the service runs."""
    every: str = "5s"
    """Interval between turns, or `never` if only requests cause turns after the first."""
    estimate_s: Positive = 1.0
    """Run time of one turn on a node of speed 1, in seconds."""
    program_bytes: BlobSize = 1_000
    """Size of the service's program."""
    state_bytes: Annotated[int, Meta(ge=64, le=16_000_000)] | UnsetType = UNSET
    """Size of the service's state; 64 by default."""
    guardians: Literal[1, 3, 5, 7] | UnsetType = UNSET
    """Number of nodes that replicate the state. With 3 or more, the service outlives `from`. The
    default is 3 where three nodes stay in contact, and otherwise 1.
    """
    answers: bool | UnsetType = UNSET
    """Whether the program answers each request with its position in the ledger, counted from 1."""
    turn_timeout_s: Annotated[float, Meta(gt=0, le=86_400)] | UnsetType = UNSET
    """Time after which a turn is killed, in seconds; 60 by default."""


class Publish(TimedAction, frozen=True, kw_only=True, tag="publish"):
    """An action that creates a file on the node `from`, and publishes it there under a name.

    Nothing happens if the node is down or its disk is full.
    """

    source: str = msgspec.field(name="from")
    """The node that holds the file."""
    name: str
    """The name under which the file is published, such as `images/1.png`."""
    size_bytes: Annotated[int, Meta(ge=8, le=BLOB_BYTES_MAX)] = 100_000
    """Size of the file."""
    urgent: bool = False
    """Whether the file has the content that a standing job with `urgent_bytes` looks for."""


class Standing(RegionalAction, frozen=True, kw_only=True, tag="standing"):
    """An action that starts a standing job, whose results go to the node `from`.

    Each node in `on` runs the job on every file that it publishes from then on under a name that
    matches `pattern`.
    """

    source: str = msgspec.field(name="from")
    """The node that starts the job and collects its results."""
    pattern: Annotated[str, Meta(min_length=1, max_length=200)] = "**"
    """The pattern of the published names that the job takes."""
    on: NodeSelector = ""
    """The nodes that run the job on their own files."""
    name: Annotated[str, Meta(min_length=1, pattern=JOB_ID)] = "standing"
    """The name of the standing job."""
    estimate_s: Positive = 1.0
    """Run time for one file on a node of speed 1, in seconds."""
    model_bytes: BlobSize = 100_000
    """Size of the job's program."""
    output_bytes: BlobSize = 64
    """Size of a routine result."""
    urgent_bytes: Annotated[int, Meta(ge=0, le=BLOB_BYTES_MAX)] = 0
    """Size of the urgent result of a file that is `urgent`. With 0, all results are routine."""
    remove_files: bool | UnsetType = UNSET
    """Whether a node removes each file once its result is stored."""
    replace: bool | UnsetType = UNSET
    """Whether the running job of this name gets a new program, which has other outputs."""
    gpus: GpuCount | UnsetType = UNSET
    """Number of GPUs that each run has for itself. By default it has none."""
    gpu_memory_mb: GpuMemory | UnsetType = UNSET
    """The part of one GPU that each run has instead, in mebibytes."""


class OpenStream(TimedAction, frozen=True, kw_only=True, tag="stream"):
    """An action that opens a reliable stream, sends `size_bytes` through it and closes it."""

    source: str = msgspec.field(name="from")
    """The node that sends."""
    destination: str = msgspec.field(name="to")
    """The node that receives."""
    size_bytes: RandomDataSize = 100_000
    """Total number of bytes that are sent."""
    writes: Annotated[int, Meta(ge=1, le=1_000_000)] = 1
    """Number of equal pieces in which the bytes are written, at `rate_hz`."""
    rate_hz: Positive = 10.0
    """Number of writes per second."""


class _ServerAction(TimedAction, frozen=True, kw_only=True):
    """Base class of the actions that say how a modelled HTTP server behaves."""

    start: Annotated[str, Meta(min_length=1)] | UnsetType = UNSET
    """Time that a server takes to become healthy on a node of speed 1; `1s` by default."""
    healthy: bool | UnsetType = UNSET
    """Whether a server ever becomes healthy, which it does by default."""
    first_token: Annotated[str, Meta(min_length=1)] | UnsetType = UNSET
    """Time that a server takes for a first token, besides the prompt; `compute` by default."""
    concurrency: Concurrency | UnsetType = UNSET
    """Number of requests that a server answers at once, while the others wait in it.

    The default is the `concurrency` of a real server, and otherwise 8.
    """
    cores: Annotated[float, Meta(gt=0, le=1_024)] | UnsetType = UNSET
    """Number of cores that a server uses while it starts or has any request; 1 by default."""


class ModelServer(_ServerAction, frozen=True, kw_only=True, tag="model-server"):
    """An action that describes the model which runs in the place of a client's real server.

    It applies to the versions that a client serves, updates or applies from then on.
    """

    name: str = "model"
    """The name of the served model."""
    compute: str = "10ms"
    """Time that each token after the first takes on a node of speed 1."""
    prompt_compute: Annotated[str, Meta(min_length=1)] | UnsetType = UNSET
    """Time for each token of a prompt, which has one for each character; `0s` by default."""


class ServeModel(_ServerAction, frozen=True, kw_only=True, tag="serve-model"):
    """An action that serves a model from the node `from`, as `meshd model serve` does.

    With neither `on` nor `over`, replicas are placed near the model's clients.
    """

    source: str = msgspec.field(name="from")
    """The node that controls the model at first."""
    name: str = "model"
    """The name of the served model."""
    on: NodeSelector = ()
    """The only nodes that may host replicas, in order of preference."""
    over: tuple[str, ...] = ()
    """The places over which replicas are kept: stations, cities, coordinates or regions."""
    replicas: Annotated[int, Meta(ge=1, le=16)] = 1
    """Minimum number of replicas for each place."""
    compute: str = "10ms"
    """Time that a frame, a step of a stage or a server's next token takes on a node of speed 1."""
    stages: Annotated[int, Meta(ge=0, le=16)] = 0
    """Number of pipeline stages of a language model, or 0 for a model that takes frames."""
    model_bytes: RandomDataSize = 100_000
    """Size of the model."""
    prompt_compute: Annotated[str, Meta(min_length=1)] | UnsetType = UNSET
    """Time that a stage takes for each token of a prompt. Without it, any step takes `compute`.

    A prompt is processed in steps of 64 tokens. A server adds this time to `first_token`.
    """
    hidden_bytes: Annotated[int, Meta(ge=8, le=1 << 18)] | UnsetType = UNSET
    """Size of the hidden state that a stage sends to the next for each token; 8 by default.

    meshd's own workers send 4 bytes for each number.
    """
    cache_row_bytes: Annotated[int, Meta(ge=8, le=1 << 21)] | UnsetType = UNSET
    """Size of one token's KV cache in one stage, which is copied to a standby; 8 by default."""
    radius_km: Annotated[float, Meta(ge=0, le=20_040)] | UnsetType = UNSET
    """Distance from each place of `over` within which a satellite serves it, as `--radius-km`."""
    operator: Label | UnsetType = UNSET
    """The operator whose nodes host it, such as `operator-0`, or `any`; by default its own."""
    gpus: GpuCount | UnsetType = UNSET
    """Number of GPUs that each replica has for itself. By default it has none."""
    gpu_memory_mb: GpuMemory | UnsetType = UNSET
    """The part of one GPU that each replica has instead, in mebibytes."""
    replicas_max: Annotated[int, Meta(ge=1, le=16)] | UnsetType = UNSET
    """Maximum number of replicas to which each place scales under load; 4 by default.

    A number below `replicas` turns scaling off.
    """
    server: bool | UnsetType = UNSET
    """Whether the model is a user's own HTTP server, which `infer` asks for `tokens`."""
    start_timeout: Annotated[str, Meta(min_length=1)] | UnsetType = UNSET
    """Time within which a server must become healthy; `10m` by default."""
    repeat: bool | UnsetType = UNSET
    """Whether a request is repeated if its server is lost before the first byte, as by default."""
    concurrency_per_gpu: Concurrency | UnsetType = UNSET
    """Number of requests that a server answers at once on each GPU, in place of `concurrency`.

    Without `gpus`, each replica then takes as many GPUs as the node with the fewest has.
    """


class UpdateModel(ServeModel, frozen=True, kw_only=True, tag="update-model"):
    """An action that orders a new version at the node that has served a model.

    As in `meshd model update`, a key that is left out gets its default. The model's file changes.
    """


class StopModel(TimedAction, frozen=True, kw_only=True, tag="stop-model"):
    """An action that stops a served model at the node that controls it at that time."""

    name: str = "model"
    """The name of the served model."""
    source: str = msgspec.field(name="from", default="")
    """The node at which the model is stopped instead, or "" for its controller."""


class Infer(TimedAction, frozen=True, kw_only=True, tag="infer"):
    """An action that sends `count` requests at `rate_hz` from the node `from` to a model.

    Requests with a time limit or from a `table` count in the metric `on_time`.
    """

    source: str = msgspec.field(name="from")
    """The node that sends the requests."""
    model: str = "model"
    """The name of the served model."""
    count: Annotated[int, Meta(ge=1, le=1_000_000)] = 1
    """Number of requests."""
    rate_hz: Positive = 10.0
    """Number of requests per second."""
    size_bytes: Annotated[int, Meta(ge=1, le=1 << 24)] = 1_000
    """Size of a frame. A prompt has one token for each byte."""
    tokens: Annotated[int, Meta(ge=0, le=65_536)] = 0
    """Number of tokens that a language model or a server generates, or 0 to send frames."""
    window: Annotated[int, Meta(ge=1, le=64)] = 8
    """Maximum number of frames in flight."""
    wait: str = "60s"
    """Time without an answer after which the frames in flight fail with `time-out`."""
    prompt_tokens: Annotated[int, Meta(ge=0, le=1 << 24)] | UnsetType = UNSET
    """Number of tokens in a prompt; `size_bytes` by default."""
    first_token_within: Annotated[str, Meta(min_length=1)] | UnsetType = UNSET
    """Time after a request by which its first token must arrive; `last_token_within` by default."""
    last_token_within: Annotated[str, Meta(min_length=1)] | UnsetType = UNSET
    """Time after a request by which its last token must arrive; `10m` by default."""
    table: Annotated[str, Meta(min_length=1)] | UnsetType = UNSET
    """A file next to the scenario with one request in each row, whose times count from `at`.

    Its columns can give `tokens`, `prompt_tokens`, both time limits, and `from` or a place.
    """
    columns: dict[str, str] | UnsetType = UNSET
    """The column of `table` that gives each key, or a weighted sum like `2 + 0.05 * tokens`."""
    load: Annotated[float, Meta(gt=0, le=1_000)] | UnsetType = UNSET
    """Mean number of requests for each row of `table`, in the same span of time; 1 by default."""
    part: tuple[str, str] | UnsetType = UNSET
    """The times in `table` between which rows are used, such as `["1h", "70m"]`; all by default."""

    @property
    def prompt_size(self) -> int:
        """Number of tokens in a prompt, or of bytes in a frame."""
        return self.size_bytes if self.prompt_tokens is UNSET else self.prompt_tokens

    @property
    def has_deadline(self) -> bool:
        """Whether the requests count in the metric `on_time`."""
        return bool(self.first_token_within or self.last_token_within or self.table)

    @property
    def deadline_s(self) -> float:
        """Time after a request with a deadline at which it is either on time or late."""
        return parse_duration(self.last_token_within or "10m") / SECOND


class MapCalls(RegionalAction, frozen=True, kw_only=True, tag="map"):
    """An action that opens an executor at the node `from`, and makes `count` calls at `rate_hz`."""

    source: str = msgspec.field(name="from")
    """The node that opens the executor."""
    count: Annotated[int, Meta(ge=1, le=1_000_000)] = 1
    """Number of calls."""
    rate_hz: Positive = 10.0
    """Number of calls per second."""
    compute: str = "100ms"
    """Run time of one call."""
    workers: Annotated[int, Meta(ge=1, le=256)] = 2
    """Maximum number of workers."""
    on: NodeSelector = ()
    """The only nodes that may run workers."""
    retries: Annotated[int, Meta(ge=0)] | None = None
    """Number of times that a call is rerun after the loss of its worker. Unlimited by default."""
    idle: str = "0s"
    """Time for which the executor stays open after its last call has ended."""
    stateful: bool = False
    """Whether the worker with index 0 holds state, and so keeps its slot while it is idle."""
    gpus: GpuCount | UnsetType = UNSET
    """Number of GPUs that each worker has for itself. By default it has none."""
    gpu_memory_mb: GpuMemory | UnsetType = UNSET
    """The part of one GPU that each worker has instead, in mebibytes."""
