"""The commands that a `DaemonMesh` sends to its groups of daemons, with their reply types."""

from typing import Any, Protocol, TypeAlias, Union, get_args

import msgspec

from meshd.core import Note
from meshd.core.answers import RequestRefusal, RequestResult
from meshd.scheduler.jobs.states import JobView
from meshd.scheduler.power.solar_supply import PowerTotals
from protocols.jobspec import JobSpec
from protocols.record import Record
from protocols.types import Cid, Duration, Instant, JobId, NodeId, PacketId
from sim.engine.requests import Answer, ClientRequest
from sim.outcomes.samples import NodeSnapshot
from sim.scenario.actions import Calm, Disturb, Publish, Submit


class SendReply(msgspec.Struct, frozen=True):
    """The reply to `SendPacket`: when the source got the packet, and its router's prediction.

    `predicted` is the expected arrival time, or None if the router has no route.
    """

    at: Instant
    predicted: Instant | None
    predicted_path: tuple[NodeId, ...]


class Command[A](msgspec.Struct, frozen=True, tag=True):
    """The base class of commands to a group of daemons. The type parameter is the reply's type."""


class DaemonGroup(Protocol):
    """A set of daemons, in this process or another, on which commands can be executed."""

    async def execute[A](self, command: Command[A]) -> A: ...


class StartDaemons(Command[tuple[str, ...]], frozen=True):
    """Starts the named daemons, reusing any existing homes. The reply lists their addresses."""

    names: tuple[str, ...]


class GetPresences(Command[tuple[tuple[Record, ...], ...]], frozen=True):
    """Requests the signed presence records of each of the named daemons."""

    names: tuple[str, ...]


class LoadRecords(Command[None], frozen=True):
    """Gives each named daemon gossip records of other nodes. Daemons that are down are skipped."""

    records: tuple[tuple[str, tuple[Record, ...]], ...]


class KeepLink(Command[None], frozen=True):
    """Tells the daemon `name` to maintain a standing link to `node` at `address`."""

    name: str
    node: NodeId
    address: str


class SendPacket(Command[SendReply | None], frozen=True):
    """Tells the daemon `source` to send a packet. The reply is None if the daemon is down."""

    packet: PacketId
    source: str
    destination: NodeId
    port: str
    size_bytes: int
    lifetime_ns: Duration
    durable: bool


class SendLetter(Command[bool], frozen=True):
    """Tells the daemon `source` to send a letter. The reply is False if the daemon is down."""

    letter: PacketId
    source: str
    destination: NodeId
    stream: str
    size_bytes: int
    lifetime_ns: Duration
    is_urgent: bool


class UploadJob(Command[JobSpec], frozen=True):
    """Stores the files of a modelled job at its origin. It fails if that is down or has no room.

    `number` is the job's index within the run, which is used to generate its input files.
    """

    number: int
    action: Submit


class UploadBlob(Command[Cid], frozen=True):
    """Stores a blob on the daemon `name`. It fails if that is down or has no room."""

    name: str
    data: bytes


class MarkModelled(Command[None], frozen=True):
    """Declares blobs to be a scenario's synthetic files, which no real worker could run."""

    cids: tuple[Cid, ...]


class PostRequest(Command[Duration], frozen=True):
    """Passes a user's request to its daemon. The reply is that of `ClientRequest.patience_at`."""

    number: int
    request: ClientRequest
    cids: tuple[Cid, ...]
    """The blobs that the request needs."""


class AwaitAnswer(Command[Answer], frozen=True):
    """Waits for the answer to the `PostRequest` with the same number."""

    number: int


class PublishFile(Command[bool], frozen=True):
    """Publishes a file. A daemon that is down or full replies False."""

    action: Publish


class KillDaemon(Command[tuple[PacketId, ...]], frozen=True):
    """Kills a daemon. The reply lists the packets that it had in custody."""

    name: str


class SetPartitions(Command[None], frozen=True):
    """Replaces all network partitions between daemons; with all fields empty, it heals
    the network.
    """

    isolated_groups: tuple[tuple[str, ...], ...] = ()
    """Groups of daemons that are each partitioned from the rest of the mesh."""
    isolated_each: tuple[str, ...] = ()
    """Daemons that are each cut off from all other daemons."""
    cuts: tuple[tuple[str, str], ...] = ()
    """Pairs of daemons between which no traffic passes."""


class SetPaused(Command[None], frozen=True):
    """Pauses a daemon's event handling, or resumes it with the events that have queued up."""

    name: str
    paused: bool


class SetClockSkew(Command[None], frozen=True):
    """Sets the offset and drift of a daemon's clock. The setting survives restarts."""

    name: str
    offset_ns: Duration
    drift_ppm: int


class SetImpairment(Command[None], frozen=True):
    """Impairs links or ends their impairment. An `action` of None ends all impairments."""

    action: Disturb | Calm | None


class ReportNote(Command[None], frozen=True):
    """Adds a note to the events and the log of every running daemon in the group."""

    note: Note


class StartClock(Command[None], frozen=True):
    """Starts mission time at the wall-clock time `real_start`, once all daemons are up."""

    real_start: Instant


class GetSnapshots(Command[tuple[NodeSnapshot, ...]], frozen=True):
    """Requests a snapshot of the state of every running daemon in the group."""


class GetHeld(Command[tuple[PacketId, ...]], frozen=True):
    """Requests the ids of the packets that running daemons have in custody or have yet to take."""


class GetJobs(Command[tuple[JobView | None, ...]], frozen=True):
    """Requests the state of jobs, given as (daemon name, job id) pairs.

    An entry of the reply is None if the daemon is down or does not know the job.
    """

    jobs: tuple[tuple[str, JobId], ...]


class GetCounters(Command[dict[str, float]], frozen=True):
    """Requests the group's totals of events, connections and turns of services."""


class GetPowerTotals(Command[list[PowerTotals]], frozen=True):
    """Requests the power totals of the group's daemons, including those that have been killed."""


AnyCommand: TypeAlias = (
    StartDaemons
    | GetPresences
    | LoadRecords
    | KeepLink
    | SendPacket
    | SendLetter
    | UploadJob
    | UploadBlob
    | MarkModelled
    | PostRequest
    | AwaitAnswer
    | PublishFile
    | KillDaemon
    | SetPartitions
    | SetPaused
    | SetClockSkew
    | SetImpairment
    | ReportNote
    | StartClock
    | GetSnapshots
    | GetHeld
    | GetJobs
    | GetCounters
    | GetPowerTotals
)


def reply_type(kind: type[Command[Any]]) -> Any:
    """Return the type of the reply to a command class, for decoding the reply."""
    if kind is AwaitAnswer:
        return Union[(RequestRefusal, RequestResult, *RequestResult.__subclasses__())]
    return get_args(kind.__orig_bases__[0])[0]  # type: ignore[attr-defined]
