"""The effects that start and stop the run of a shard, and the event that reports its end.

A worker process needs only these of a node's vocabulary, so it imports them from here.
"""

from dataclasses import dataclass, field
from typing import Literal

from msgspec import UNSET, UnsetType

from meshd.core.gpus import GpuGrant
from protocols.files import OutputFile
from protocols.gpus import GpuUse
from protocols.job import TurnFault, TurnOutput
from protocols.jobspec import NO_OPTIONS, RunOptions
from protocols.sketch import Sketch
from protocols.types import Cid, Duration


@dataclass(frozen=True, slots=True)
class ProgramAccess:
    """The folder and the rights of a resident program, which a command beside it gets."""

    key: str
    """The key of the program's folder and user."""
    name: str
    ports: tuple[str, ...]
    services: tuple[str, ...]
    is_started_here: bool = False
    """Whether this node is the origin, and so the sink that must keep the output on its disk."""
    secrets: tuple[str, ...] = field(default=(), repr=False)
    """The values that are masked in the command's output."""


@dataclass(frozen=True, slots=True)
class WarmOwner:
    """The job with an initializer, and its user, whose batches may share a process."""

    job: str
    """The job together with its coordinator, as the `StopShard` of its idle processes names it."""
    user: str


@dataclass(frozen=True, slots=True)
class RunShard:
    """A request to run one shard of a job in a worker process, under resource limits.

    The driver reports the outcome with exactly one `ShardFinished`.
    """

    run: str
    """The id of this run, by which later events and `StopShard` refer to it."""
    kind: Literal["onnx", "wasm", "command"]
    model: Cid | None
    """The blob that holds the ONNX model or WebAssembly module, or None if there is none."""
    inputs: tuple[Cid, ...]
    command: tuple[str, ...]
    wall_ns: Duration
    """Limit on the run time in real nanoseconds, regardless of the mission clock's speed."""
    memory_bytes: int
    output_bytes_max: int
    estimate_ns: Duration
    """The run time that the submitter expects. A simulator lets the shard run this long."""
    fuel: int = 0
    """Maximum number of WebAssembly instructions to execute, or 0 for no limit."""
    files: tuple[tuple[str, Cid], ...] = ()
    """Additional files that the shard reads, as pairs of relative path and blob."""
    speed: float = 1.0
    """Fraction of full speed at which the shard may run; below 1 if the node is too hot."""
    sketch: bool = False
    """Whether to return a sketch, a compact summary by which outputs of runs are compared."""
    checkpoint_ns: Duration = 0
    """Minimum interval between two checkpoints, or 0 if the shard saves no state."""
    state: Cid | None = None
    """The checkpoint of an earlier run to resume from, or None to start from the beginning."""
    given_options: RunOptions | UnsetType = UNSET
    """Further options of the run, or UNSET for the defaults. Read them through `options`.

    An unset field is not encoded, so effects in older recordings keep their checksums.
    """
    scratch_bytes_max: int | UnsetType = UNSET
    """Limit on the disk space of the files that the program creates, or UNSET for the default."""
    passed_files: tuple[tuple[str, Cid], ...] | UnsetType = UNSET
    """The files that earlier shards left in `out/`, or UNSET if there are none.

    Each pair is the name of a subfolder of `upstream-out/`, and the tar archive to unpack there.
    """
    cores: int | UnsetType = UNSET
    """Number of slots that the shard occupies, or UNSET for one."""
    is_turn: bool | UnsetType = UNSET
    """True if the shard is a turn of a service, which may write answers; otherwise UNSET."""
    beside: ProgramAccess | UnsetType = UNSET
    """The resident program beside which a command runs without a slot, or UNSET for none."""
    gpus: GpuGrant | UnsetType = UNSET
    """The GPUs that the node has lent to the run, or UNSET for none."""
    programs: str | UnsetType = UNSET
    """The folder with the programs of the command's wheels, once they are installed, or UNSET."""
    warm: WarmOwner | UnsetType = UNSET
    """The owner whose next batch may get this run's process, or UNSET if that ends with the run."""

    @property
    def options(self) -> RunOptions:
        """The further options of the run, or the defaults if none were given."""
        return self.given_options or NO_OPTIONS

    @property
    def cids(self) -> tuple[Cid, ...]:
        """The content ids of all stored blobs that the shard needs in order to run."""
        own = tuple(cid for cid in (self.model, self.state) if cid is not None)
        files = (cid for _, cid in (*self.files, *(self.passed_files or ())))
        if self.beside:
            inline = self.options.inline_contents
            files = (cid for cid in files if cid not in inline)
        return (*own, *self.inputs, *files, *self.options.cids)


@dataclass(frozen=True, slots=True)
class StopShard:
    """A request to stop a running shard, identified by the `run` id of its `RunShard`."""

    run: str
    """The id of the run, or a `WarmOwner.job` to end the processes that wait for its batches."""


@dataclass(frozen=True, slots=True)
class ShardFinished:
    """A report that the run of a shard, requested with `RunShard`, has succeeded or failed."""

    run: str
    code: str
    """The outcome: "ok", or an error code such as "wall-limit", "memory-limit" or "crashed"."""
    message: str = ""
    output: Cid | None = None
    """The blob that holds the shard's output, or None if there is no output."""
    output_bytes: int = 0
    wall_ns: Duration = 0
    """The elapsed time of the run."""
    sketch: Sketch | None = None
    """A compact summary of the output for comparing runs, if `RunShard` asked for one."""
    data: bytes | None = None
    """The bytes of the output if it is small, otherwise None."""
    accelerator: str | UnsetType = UNSET
    """The device that the model ran on, or UNSET if the job did not ask for an accelerator."""
    out_files: tuple[Cid, ...] | UnsetType = UNSET
    """The blob that archives a program's other files in `out/`, or () if it left none."""
    urgent: bool | UnsetType = UNSET
    """True if the program has marked its result as urgent, otherwise UNSET."""
    to_publish: tuple[OutputFile, ...] | UnsetType = UNSET
    """The stored files that `output` lists, or UNSET if the run is not to publish any."""
    out_files_bytes: int | UnsetType = UNSET
    """The size of the archive in `out_files`, or UNSET if there is none."""
    turn: TurnOutput | UnsetType = UNSET
    """The answers and the standard error of a service's turn, or UNSET for any other shard."""
    turn_fault: TurnFault | UnsetType = UNSET
    """How the run of a service's turn has failed, or UNSET for any other outcome or shard."""
    peak_bytes: int | UnsetType = UNSET
    """The most memory that a program held before a shortage, or UNSET if none had started."""
    gpu_use: GpuUse | UnsetType = UNSET
    """The measurements of the run's GPUs, or UNSET if it had none."""
