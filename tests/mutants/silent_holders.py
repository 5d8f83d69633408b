"""Planted bugs in the handling of a holder that is silent for a few seconds."""

from meshd.scheduler.jobs.coordinator import returning_holders
from meshd.scheduler.jobs.coordinator.returning_holders import ReturnedRun
from sim.fuzz.silences import SILENCE_SEEDS
from tests.mutants.registry import mutant
from tests.mutants.seed_kinds import SeedKind

SILENCES = SeedKind(first=SILENCE_SEEDS.start)


@mutant("a silent holder is told to stop", returning_holders, "is_adoptable", among=SILENCES)
def silent_holder_released(original):
    return lambda job, shard: False


@mutant("a returning holder yields to a later run", returning_holders, "judge", among=SILENCES)
def second_run_wins(original):
    def judge(*arguments):
        decision = original(*arguments)
        return ReturnedRun.USELESS if decision is ReturnedRun.CONTINUED else decision

    return judge
