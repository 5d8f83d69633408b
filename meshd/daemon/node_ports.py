"""The interfaces and callbacks through which a daemon performs the effects of its node."""

from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from typing import TypeAlias

from meshd.core import (
    DeleteResidentFolder,
    ElementsReceived,
    EndResident,
    FindPath,
    KeepEnvironments,
    PathFound,
    ReportJob,
    RunResident,
    RunShard,
    ShardFinished,
    SkyVersionsHeld,
    StopShard,
)
from meshd.core.ports import BlobPort, ClockPort, LinkPort, StorePort, WorkerPort
from protocols.types import Duration

WorkStep: TypeAlias = ReportJob | RunShard | StopShard | ShardFinished
"""An effect or event that marks the progress of a job or of a shard running on this node."""

ResidentOrder: TypeAlias = RunResident | EndResident | DeleteResidentFolder | KeepEnvironments
"""An effect that concerns the process, the folder or the environments of a resident program."""


@dataclass(frozen=True, slots=True)
class NodePorts:
    """The I/O interfaces and callbacks through which a driver performs its node's effects."""

    clock: ClockPort
    links: LinkPort
    store: StorePort
    blobs: BlobPort
    workers: WorkerPort
    on_elements: Callable[[ElementsReceived], None] = lambda received: None
    """A callback that receives orbital elements that have arrived by gossip."""
    on_versions: Callable[[SkyVersionsHeld], None] = lambda held: None
    """A callback that receives the versions of the sky that the node holds, when they change."""
    on_work: Callable[[WorkStep], None] = lambda step: None
    """A callback that receives every job report and every start and end of a local shard."""
    find_path: Callable[[FindPath], Awaitable[PathFound]] | None = None
    """The function that searches the node's lattice off the event loop, if it is in one."""
    stepped_ns: Callable[[], Duration] = lambda: 0
    """The function that sums the large forward steps of `clock`, up to its latest reading."""
    on_resident: Callable[[ResidentOrder], None] = lambda order: None
    """A callback that begins to carry out an order about a resident program."""
    probe_gpu: Callable[[int], Awaitable[None]] | None = None
    """The function that tries a withdrawn GPU again and posts the result, if the node has any."""
    probe_disk: Callable[[], int] | None = None
    """The blocking function that waits for a small write, and returns the disk's free bytes."""
    runs_awaiting_disk: Callable[[], Iterable[str]] = tuple
    """The function that lists the runs whose inputs or results are being written to the disk."""
