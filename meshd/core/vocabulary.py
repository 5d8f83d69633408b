"""All events and effects, and the interface of a machine. Import them from `meshd.core`."""

from typing import Protocol, TypeAlias

from meshd.core.archive import JobsWanted, ReadRows, RowsRead
from meshd.core.clock import ClockStepped
from meshd.core.effects import (
    CloseBlob,
    CloseLink,
    ElementsReceived,
    FlushBlobs,
    LetterArrived,
    LetterKept,
    LetterSettled,
    Note,
    OpenBlob,
    OpenLink,
    Persist,
    ReadBlob,
    RecallOutput,
    ReleaseBlob,
    ReportJob,
    SendFrame,
    SkyVersionsHeld,
    WriteBlob,
)
from meshd.core.effects import HeldVersion as HeldVersion
from meshd.core.events import (
    AddressesChanged,
    BlobKept,
    BlobOpened,
    BlobRejected,
    BootstrapAddressChanged,
    DrainChanged,
    Draining,
    FrameReceived,
    JobCancelled,
    JobForgotten,
    JobInspected,
    JobRetried,
    JobSubmitted,
    Leaving,
    LetterPosted,
    LetterTaken,
    LinkDown,
    LinkFailed,
    LinkUp,
    ModelsChanged,
    PieceWritten,
    PlanLoaded,
    RecordsLoaded,
    ReplicaLoadChanged,
    RetiredSite,
    RetirementsChanged,
    RosterLoaded,
    ServiceEnded,
    ServiceRequested,
    ServiceUpdateWanted,
    ServiceWanted,
    ShardCheckpointed,
    ShardLogged,
    ShardStalled,
    SkyRulesChanged,
    Started,
    StoreChanged,
    TimerFired,
)
from meshd.core.files import (
    FileAdded,
    FileExpected,
    FilePublished,
    FileRemoved,
    FilesWanted,
    OriginalsChanged,
)
from meshd.core.following import BlobLoaded, LoadBlob, OutputsResolved
from meshd.core.gpus import GpuProbed, GpusClaimed, GpusReleased, GrantGpus, ProbeGpu
from meshd.core.health import ProblemNoted, ProblemOccurred, ProblemsFound
from meshd.core.holds import BlobsHeld, HoldsChanged, RunReleased
from meshd.core.holds import OwnerKind as OwnerKind
from meshd.core.packs import BasesFound, BlobPacked, FindBases, KeepAsBase, PackBlob, UnpackBlob
from meshd.core.paths import FindPath, LivenessHinted, NodeLocated, PathFound
from meshd.core.renewals import RenewalOffered, RenewalWanted
from meshd.core.requests import RequestAbandoned, RequestAnswered, RequestMade
from meshd.core.residents import (
    DeleteResidentFolder,
    EndResident,
    KeepEnvironments,
    ResidentCommanded,
    ResidentEnded,
    ResidentHeartbeat,
    ResidentLoadChanged,
    ResidentLogged,
    ResidentReadLetter,
    ResidentStarted,
    RunResident,
)
from meshd.core.run_queries import ReadTails, RunsWanted, TailsRead
from meshd.core.service_calls import ServiceCalled
from meshd.core.shard_runs import RunShard, ShardFinished, StopShard
from meshd.core.signals import (
    BlobFailed,
    BlobPushed,
    BlobShrunk,
    BlobStored,
    BlobUnwanted,
    BlobWanted,
    ClockMeasured,
    GpusChanged,
    LinkLost,
    LinkReady,
    MessageReceived,
    NodeForgotten,
    OutagesChanged,
    PassMissed,
    PayloadAccepted,
    PayloadArrived,
    PayloadLost,
    PayloadOffered,
    PresenceCarried,
    Publish,
    RoutesChanged,
    Signal,
    SkyStatementAccepted,
    StandingLinkRequested,
    StatementAccepted,
    TrustRevoked,
    VerdictChanged,
)
from meshd.core.standing import (
    StandingJobRemoved,
    StandingJobStopped,
    StandingJobWanted,
    StandingResultsReleased,
)
from meshd.core.storage import BlobDamaged
from meshd.core.zones import RollCallModelled, ZonesWanted
from protocols.types import Instant

Event: TypeAlias = (
    Started
    | TimerFired
    | LinkUp
    | LinkDown
    | LinkFailed
    | FrameReceived
    | RecordsLoaded
    | RosterLoaded
    | RenewalWanted
    | RenewalOffered
    | BootstrapAddressChanged
    | PlanLoaded
    | RetirementsChanged
    | PathFound
    | LivenessHinted
    | NodeLocated
    | ZonesWanted
    | RollCallModelled
    | LetterPosted
    | LetterTaken
    | RequestMade
    | RequestAbandoned
    | JobSubmitted
    | JobCancelled
    | JobForgotten
    | JobInspected
    | JobRetried
    | ReportJob
    | ServiceWanted
    | ServiceRequested
    | ServiceUpdateWanted
    | ServiceEnded
    | ServiceCalled
    | StandingJobRemoved
    | StandingJobStopped
    | StandingJobWanted
    | StandingResultsReleased
    | ResidentCommanded
    | ResidentEnded
    | ResidentHeartbeat
    | ResidentLoadChanged
    | ResidentLogged
    | ResidentReadLetter
    | ResidentStarted
    | Draining
    | DrainChanged
    | AddressesChanged
    | StoreChanged
    | SkyRulesChanged
    | ModelsChanged
    | ReplicaLoadChanged
    | Leaving
    | ShardFinished
    | ShardLogged
    | ShardStalled
    | RunsWanted
    | TailsRead
    | ShardCheckpointed
    | BlobOpened
    | BasesFound
    | BlobPacked
    | BlobLoaded
    | OutputsResolved
    | JobsWanted
    | GpuProbed
    | GpusClaimed
    | GpusReleased
    | RowsRead
    | PieceWritten
    | BlobKept
    | BlobsHeld
    | HoldsChanged
    | RunReleased
    | BlobRejected
    | ProblemsFound
    | ProblemOccurred
    | ProblemNoted
    | BlobDamaged
    | ClockStepped
    | FilePublished
    | FileExpected
    | OriginalsChanged
    | FileRemoved
    | FileAdded
    | FilesWanted
    | Signal
)
"""Any input that a node or one of its machines can handle."""

Effect: TypeAlias = (
    OpenLink
    | CloseLink
    | SendFrame
    | Persist
    | FindPath
    | NodeLocated
    | RenewalOffered
    | LivenessHinted
    | ZonesWanted
    | RunShard
    | StopShard
    | DeleteResidentFolder
    | EndResident
    | KeepEnvironments
    | RunResident
    | ReadTails
    | OpenBlob
    | CloseBlob
    | FlushBlobs
    | RecallOutput
    | ReadBlob
    | LoadBlob
    | ReadRows
    | ProbeGpu
    | GrantGpus
    | GpusClaimed
    | GpusReleased
    | OutputsResolved
    | WriteBlob
    | ReleaseBlob
    | KeepAsBase
    | FindBases
    | PackBlob
    | UnpackBlob
    | RunReleased
    | ReportJob
    | Note
    | ElementsReceived
    | SkyVersionsHeld
    | LetterKept
    | LetterSettled
    | LetterArrived
    | RequestAnswered
    | FileAdded
    | FileRemoved
    | FilesWanted
    | JobSubmitted
    | JobCancelled
    | JobForgotten
    | ProblemsFound
    | ServiceUpdateWanted
    | Signal
)
"""Any output of a machine: an action for the driver, a notification or a signal."""


class Machine(Protocol):
    """A sans-I/O state machine that makes one part of a node's decisions.

    Both methods run to completion and never block.
    """

    def handle(self, event: Event, now: Instant) -> list[Effect]:
        """Process one event and return the effects to perform, in order.

        Args:
            event: The event to process.
            now: The current mission time, which is never earlier than in the previous call.
        """
        ...

    def next_deadline(self) -> Instant | None:
        """Return the mission time at which this machine next needs `TimerFired`, or None."""
        ...
