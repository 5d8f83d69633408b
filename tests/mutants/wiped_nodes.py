"""Planted bugs that show when a wiped node meets peers with an outdated state."""

from meshd.network.letters import mailbox
from meshd.scheduler.replication import raft
from meshd.scheduler.replication.admission import GuardianAdmission
from sim.fuzz.lost_disks import LOST_DISK_SEEDS
from tests.mutants.registry import mutant, together_with
from tests.mutants.seed_kinds import SeedKind

LOST_DISKS = SeedKind(first=LOST_DISK_SEEDS.start)


@together_with(raft, "is_forming", lambda state: False)
@mutant(
    "a wiped guardian follows any leader that lists it as absent",
    GuardianAdmission,
    "is_admitted_by",
    among=LOST_DISKS,
)
def absent_guardian_admitted(original):
    def is_admitted_by(self, append, state):
        return self.me in (append.absent or ()) or original(self, append, state)

    return is_admitted_by


@mutant(
    "a wiped guardian votes by the state that it got as a learner",
    GuardianAdmission,
    "is_admitted_by",
    among=LOST_DISKS,
)
def wiped_learner_votes(original):
    def is_admitted_by(self, append, state):
        return self.me not in state.voters or original(self, append, state)

    return is_admitted_by


@together_with(mailbox, "STREAM_PASSED", "ok")
@mutant(
    "a letter with a lower number than its sender's earlier disk used is acknowledged and dropped",
    mailbox.Mailbox,
    "_position",
    among=LOST_DISKS,
)
def passed_letter_acknowledged(original):
    return lambda self, stream, epoch: original(self, stream, 0)
