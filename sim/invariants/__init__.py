"""Safety properties that the simulator checks after every event.

Each invariant keeps its own records, independent of the nodes, and compares the nodes with them. A
new feature adds its class to `INVARIANTS`. The liveness properties, which must hold some time after
the last fault, are in liveness.py.

These invariants of scheduling hold in every run:

- A node runs no more than its slots, and reserves no more than its memory. Exception: A shard that
  exceeds a size which nobody configured runs alone.
- A ready shard starts before one of lower priority. Exception: It has no room yet, and the other
  does not delay it (backfilling). Power or a slot that is reserved for a pipeline may hold it back.
- A preempted or displaced shard loses no retry.
- Work gets the GPUs that it needs. No GPU is lent twice, beyond its memory, to two operators at
  once or while it is withdrawn.
- No result of a sick GPU counts, and its shard loses no retry. After recovery, the GPU comes back.
- After recovery, each published output appears once, beside any second copy. Exception: A node is
  still asking whether to withdraw its file, or has lost its disk. The job has lost a sink.

These invariants of storage and standing jobs hold in every run:

- A node confirms nothing to another that is only in its memory while a commit is pending.
- No run that succeeds has used damaged content, and no node sends any.
- Each damage is reported once, and fails at most eight runs for each slot of its node.
- A node offers only the bases of a fetch's own tenant, and no pack stays pinned.
- A store stays within its limit, and evicts no blob that its node has pinned.
- A letter, file, result or standing job is deleted only on request, or when it is due in true time.
  Exception: Its blob is damaged, or the node takes a step of its clock for time that has passed.
- A running standing job takes every new file that matches. Exception: Its backlog is full.
- A file gets no error from a full store, a wrong clock or damage. Exception: The only copy of the
  file or of its result was damaged.
- After recovery, every file has the result of the version that it names. Exception: The program was
  damaged on all nodes, or a waiver applies.
- After recovery, each blob has one hold for each owner, even if it is damaged.
"""

from sim.invariants.blobs import FetchRetries
from sim.invariants.bounds import ResourceBounds
from sim.invariants.children import ChildResults
from sim.invariants.confirmations import StoredConfirmations
from sim.invariants.encryption import PayloadSecrecy
from sim.invariants.energy import EnergyConservation
from sim.invariants.files import FileKeeping
from sim.invariants.following import FollowedOutputs
from sim.invariants.gaps import QuietGaps
from sim.invariants.guarded_services import GuardedServiceSafety
from sim.invariants.health import HealthReports
from sim.invariants.invariant import Invariant
from sim.invariants.jobs import (
    CheckpointOwnership,
    EndingJobs,
    FailureIsolation,
    JobDurability,
    LeaseSafety,
    StageInputs,
)
from sim.invariants.joining import BootstrapDials, IdleSlots, PinnedLinks
from sim.invariants.keeping import DataKeeping
from sim.invariants.letters import LetterDelivery
from sim.invariants.membership import DetectorAccuracy
from sim.invariants.operator_keys import KeySuccession
from sim.invariants.operators import OperatorSeparation
from sim.invariants.outages import OutagePlanning
from sim.invariants.outputs import PublishedOutputs
from sim.invariants.packets import CustodyConservation, ForwardingRules, SourceAuthenticity
from sim.invariants.packs import PackSafety
from sim.invariants.passes import PassLinks
from sim.invariants.records import RecordAuthorization, RecordMonotonicity
from sim.invariants.recruitment import GuardianRecruitment
from sim.invariants.removals import OutputsInUse, RemovedJobs
from sim.invariants.renewals import CertificateRenewals
from sim.invariants.replication import ReplicationSafety
from sim.invariants.residents import ResidentRollouts, SingleResidents
from sim.invariants.reuse import ReusedOutputs
from sim.invariants.revocations import FinalRevocations
from sim.invariants.revoked_jobs import RevokedJobs
from sim.invariants.routes import ExistingLinks
from sim.invariants.services import ServiceContinuity
from sim.invariants.silences import SurvivingRuns
from sim.invariants.sky import SkyAgreement
from sim.invariants.sleep import WatchfulSleep
from sim.invariants.slots import MakingWay, SlotUse
from sim.invariants.standing import StandingResults
from sim.invariants.standing_outcomes import StandingOutcomes
from sim.invariants.storage import DamageContainment, StoreLimits
from sim.invariants.survival import OrphanedResults
from sim.invariants.takeovers import ResidentTakeovers

INVARIANTS: tuple[type[Invariant], ...] = (
    ForwardingRules,
    SourceAuthenticity,
    PayloadSecrecy,
    CustodyConservation,
    LetterDelivery,
    StoredConfirmations,
    RecordMonotonicity,
    RecordAuthorization,
    CertificateRenewals,
    KeySuccession,
    HealthReports,
    DetectorAccuracy,
    OutagePlanning,
    QuietGaps,
    PassLinks,
    ExistingLinks,
    SkyAgreement,
    LeaseSafety,
    SurvivingRuns,
    EndingJobs,
    ChildResults,
    ReplicationSafety,
    WatchfulSleep,
    StageInputs,
    ReusedOutputs,
    CheckpointOwnership,
    FetchRetries,
    PackSafety,
    DamageContainment,
    StoreLimits,
    DataKeeping,
    FileKeeping,
    PublishedOutputs,
    FollowedOutputs,
    ServiceContinuity,
    GuardedServiceSafety,
    StandingResults,
    StandingOutcomes,
    SingleResidents,
    ResidentRollouts,
    ResidentTakeovers,
    FinalRevocations,
    RevokedJobs,
    RemovedJobs,
    OutputsInUse,
    OperatorSeparation,
    JobDurability,
    GuardianRecruitment,
    OrphanedResults,
    FailureIsolation,
    SlotUse,
    MakingWay,
    IdleSlots,
    BootstrapDials,
    PinnedLinks,
    EnergyConservation,
    ResourceBounds,
)
"""The invariant classes that `InvariantChecker` instantiates, in the order they are checked."""
