"""Planted bugs in the supervision and the rollout of resident programs."""

from meshd.base.pauses import PauseAwareTimer
from meshd.scheduler.residents.rollout import Rollout
from meshd.scheduler.residents.supervisor import Supervisor
from meshd.scheduler.residents.takeovers import Namesakes
from protocols.resident import ResidentState
from sim.fuzz.residents import RESIDENTS_FIRST_SEED
from sim.fuzz.unattended import UNATTENDED_FIRST_SEED
from sim.scenario.actions import UpdateResidentAction
from tests.mutants.registry import mutant
from tests.mutants.seed_kinds import SeedKind

UPDATES = SeedKind(first=UNATTENDED_FIRST_SEED + RESIDENTS_FIRST_SEED, action=UpdateResidentAction)


def _has_two_takeovers(scenario):
    return sum(getattr(action, "take_over", False) for action in scenario.timeline) >= 2


TAKEOVERS = SeedKind(first=RESIDENTS_FIRST_SEED, has=_has_two_takeovers)


@mutant("a new process starts before the old one has exited", Supervisor, "_end", among=UPDATES)
def resident_exit_not_awaited(original):
    def end(self, process):
        original(self, process)
        self.process = None

    return end


@mutant("a failing update is never rolled back", Supervisor, "_should_roll_back", among=UPDATES)
def bad_update_kept(original):
    return lambda self: False


@mutant("a pause of the daemon proves a version", PauseAwareTimer, "advance", among=UPDATES)
def pause_proves_version(original):
    def advance(self, now):
        self.elapsed_ns += now - self._checked_at
        self._checked_at = now

    return advance


@mutant("a canary's proof releases no other node", Rollout, "_has_proven", among=UPDATES)
def canary_proof_ignored(original):
    return lambda self, node: False


@mutant("an older takeover wins if it arrives last", Namesakes, "refusal", among=TAKEOVERS)
def older_takeover_wins(original):
    def refusal(self, **options):
        code = original(self, **options)
        return "" if code == ResidentState.TAKEN_OVER and self._is_new_takeover else code

    return refusal
