"""Planted bugs in what an accepted job survives, in its identity, and in its checkpoints."""

from meshd.scheduler.jobs.coordinator.checkpoints import Checkpoints
from meshd.scheduler.jobs.coordinator.coordinator import JobCoordinator
from meshd.scheduler.jobs.coordinator.sink_failover import SinkFailover
from meshd.scheduler.jobs.guardian.acceptance import Durability
from meshd.scheduler.jobs.guardian.incarnation import GuardianMemory
from meshd.scheduler.jobs.guardian.replicator import JobReplicator
from meshd.scheduler.jobs.scheduler import Scheduler
from meshd.scheduler.replication.state import HardState
from tests.mutants.registry import mutant, together_with
from tests.mutants.seed_kinds import ABSENT_GUARDIANS, CHAINS, DISMISSED_GUARDIANS


@mutant("a job on a single disk is accepted without a warning", Durability, "is_safe")
def always_durable(original):
    return True


@mutant(
    "a guardian that never received a job never votes",
    GuardianMemory,
    "proves_absence",
    among=ABSENT_GUARDIANS,
)
def absent_guardian_abstains(original):
    return lambda self, request: False


@mutant(
    "a guardian that has deleted a job's rows never votes",
    HardState,
    "acknowledged",
    among=DISMISSED_GUARDIANS,
)
def dismissed_guardian_abstains(original):
    return property(lambda self: self.held if self.held.version else None)


@mutant("a guardian that has lost its disk votes", GuardianMemory, "proves_absence")
def blank_guardian_votes(original):
    return lambda self, request: True


@together_with(JobReplicator, "_is_about_other_job", lambda self, source, message: False)
@mutant("two jobs with one id share a Raft group", Scheduler, "identity_for")
def id_is_identity(original):
    return lambda self, job, now: job


@mutant(
    "a shard resumes from a checkpoint of other inputs",
    Checkpoints,
    "before_offer",
    among=CHAINS,
)
def checkpoint_of_other_inputs(original):
    return lambda self, job, shard: []


@mutant("a sink that has lost its disk gets no result again", SinkFailover, "on_results_lost")
def lost_results_stay_lost(original):
    return lambda self, job, now: []


@mutant("the job of a revoked node goes on", JobCoordinator, "_has_revoked_origin")
def revoked_job_goes_on(original):
    return lambda self, job: False


@mutant("a job that began alone never looks for guardians again", JobReplicator, "_next_attempt")
def alone_for_ever(original):
    return lambda self, job, now: job.deadline
