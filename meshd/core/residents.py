"""The effects, events, requests and views of resident programs."""

from dataclasses import dataclass, field

import msgspec

from meshd.core.answers import RequestResult
from meshd.core.folder_owner import FolderOwner
from meshd.core.folder_quota import NEW_ACCOUNT, FolderAccount
from meshd.core.shard_runs import RunShard
from protocols.jobspec import JobSpec, ResidentSpec
from protocols.types import Cid, Duration, NodeId, PacketId


@dataclass(frozen=True, slots=True)
class RunResident:
    """A request to start the process of a resident program, which holds no slot.

    The driver reports `ResidentStarted` once the process runs, and exactly one `ResidentEnded`.
    """

    program: str
    """The key of the program's folder and user. Updates keep it, and no namesake shares it."""
    name: str
    version: int
    settings: ResidentSpec
    shard: RunShard
    """The command with its files, options and limits, in the form that workers take."""
    account: FolderAccount = NEW_ACCOUNT
    """The account of the program's folder as of its previous run."""
    is_trial: bool = False
    """Whether this is an update that may still be rolled back."""
    owner: FolderOwner | None = None
    """The record that the driver keeps beside the folder, so that a restore can find it."""

    @property
    def run(self) -> str:
        """The id by which later events and `EndResident` refer to this process."""
        return self.shard.run


@dataclass(frozen=True, slots=True)
class EndResident:
    """A request to send a process SIGTERM, and SIGKILL after `STOP_GRACE_S`.

    The driver ignores it for a run that is unknown, or that is already being ended.
    """

    run: str


@dataclass(frozen=True, slots=True)
class DeleteResidentFolder:
    """A request to delete the folder of a program that has no running process, if it has one."""

    program: str


@dataclass(frozen=True, slots=True)
class KeepEnvironments:
    """A request to delete the Python environments that resident programs no longer need.

    It follows the commit that adds or drops a version, and precedes the start of a new one.
    """

    wheels: tuple[tuple[Cid, ...], ...]
    """The wheels of each environment that a version on this node still needs."""


@dataclass(frozen=True, slots=True)
class ResidentStarted:
    """A report that a program's files are prepared, and that its process runs."""

    run: str
    account: FolderAccount = NEW_ACCOUNT
    """The result of `FolderAccount.at_start` for this run."""


@dataclass(frozen=True, slots=True)
class ResidentLogged:
    """A piece of text that a resident program has written to standard output or error."""

    run: str
    text: str


@dataclass(frozen=True, slots=True)
class ResidentHeartbeat:
    """A program's sign of life, which resets its watchdog."""

    run: str
    metrics: tuple[tuple[str, float], ...] = ()
    """The names and values of the metrics that it sets. Its other metrics keep their values."""


@dataclass(frozen=True, slots=True)
class ResidentReadLetter:
    """A report that a program has been given a letter, which it works on until `LetterTaken`."""

    run: str
    number: int
    """The letter's number in the mailbox."""
    letter: PacketId


@dataclass(frozen=True, slots=True)
class ResidentEnded:
    """A report that a program's process has ended, or could not be started."""

    run: str
    message: str = ""
    """The reason in one line, such as an exception, or "" if the program has just returned."""
    code: str = ""
    """The error code for which the driver has ended it, such as "disk-full", or ""."""


@dataclass(frozen=True, slots=True)
class ResidentLoadChanged:
    """A report of how much computing all resident programs on this node are doing."""

    slots: float
    """The programs' recent CPU time per unit of time."""


class StartResident(msgspec.Struct, frozen=True, tag="StartResident"):
    """A request to start a resident program, or to update one that this node has started.

    The result is `ResidentAdmitted`.
    """

    name: str
    spec: bytes
    """A `protocols.jobspec.JobSpec` of one command with the key `resident`, as msgpack."""
    nodes: tuple[NodeId, ...]
    """The nodes that are to run it. An update also goes to the program's present nodes."""
    on: tuple[str, ...] = ()
    """The names and patterns that the user gave for `nodes`. An update adds to the stored ones."""
    updates: bool = False
    canaries: tuple[NodeId, ...] = ()
    """The nodes that must prove the version first. By default, an update chooses one."""
    takes_over: bool = False
    """Whether the nodes are to hand over the program that another node has started there."""
    named: tuple[NodeId, ...] = ()
    """The nodes that were given without a pattern, which return if they were taken out."""
    is_dry_run: bool = False
    """Whether the request is only checked and answered, so that nothing is ordered or stored."""
    leaving: tuple[NodeId, ...] | None = None
    """The nodes that an update takes out. Unless it is None, `on` replaces the stored patterns."""
    project: str = ""
    """The name of the project whose table has last described the program, or ""."""


class StopResident(msgspec.Struct, frozen=True, tag="StopResident"):
    """A request to stop a program: everywhere if this node has started it, and otherwise here."""

    name: str
    here: bool = False
    """Whether only the copy on this node is meant, even if this node has started a namesake."""
    nodes: tuple[NodeId, ...] = ()
    """The only nodes to stop, which are taken out of the program. By default, all stop."""


class RemoveResident(msgspec.Struct, frozen=True, tag="RemoveResident"):
    """A request to delete a stopped program with its folders, in the scope of `StopResident`."""

    name: str
    here: bool = False


@dataclass(frozen=True, slots=True)
class ResidentCommanded:
    """A user's request about a resident program, which has passed all checks."""

    request: StartResident | StopResident | RemoveResident


@dataclass(frozen=True, slots=True)
class ResidentNodeView:
    """The state of a resident program on one node, as of that node's latest report."""

    node: NodeId
    state: str
    """A `ResidentState`, a state of a later release, or the code with which the node refuses."""
    version: int
    """The version that the node runs or has last run, or 0 if it has none."""
    restarts: int
    error: str
    """The program's last failure, or "" if it has had none."""
    log: str
    sandbox: str
    """The node's sandbox level, or "" if it is unknown or the node is simulated."""
    age_ns: Duration | None
    """The age of the report, or None if there has been none."""
    is_canary: bool = False
    is_held: bool = False
    """Whether the node waits for the canaries, even if `state` shows that it fails."""
    is_left_out: bool = False
    metrics: dict[str, float] = field(default_factory=dict)
    """The numbers that the process which ran at the time of the report had set."""
    rollback: str = ""
    """The output of the last run of a version that the node has rolled back, or ""."""


@dataclass(frozen=True, slots=True)
class ResidentView:
    """A resident program that this node has started, or that it runs for another node."""

    name: str
    origin: NodeId
    """The node that has started the program. If that is another, `nodes` lists only this one."""
    version: int
    """The latest version that was ordered."""
    spec: JobSpec | None
    """The job of that version, or None if this node knows the version only from reports."""
    on: tuple[str, ...]
    is_stopped: bool
    nodes: tuple[ResidentNodeView, ...]
    is_removed: bool = False
    """Whether the program is listed only until its nodes have confirmed its removal."""
    project: str = ""
    """The name of the project of a program that another node has started, or ""."""


class ResidentAdmitted(RequestResult, frozen=True, tag="ResidentAdmitted"):
    """The result of `StartResident`."""

    changes: tuple[str, ...]
    """The differences from the latest version, in words and without the value of any secret."""
    transfers: tuple[tuple[Cid, ...], ...]
    """Each distinct set of blobs that one of the nodes may have to fetch."""
    preview: ResidentView | None = None
    """The program as it would be after the request, if that is a dry run."""
    rejected_version: int = 0
    """The number under which a node has rolled back this same version, or 0 if none has."""
    room: dict[str, int] = msgspec.field(default_factory=dict)
    """The room for programs under each limit that the order counts against."""
