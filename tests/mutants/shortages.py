"""Planted bugs in the handling of scarce memory and tasks."""

from meshd.core import shortage
from meshd.scheduler.jobs.holder import shard_runner
from tests.mutants.registry import mutant
from tests.mutants.seed_kinds import SHORTAGES


@mutant("a harmed run's exit status is trusted", shortage, "shortage_between", among=SHORTAGES)
def harmed_run_counts(original):
    return lambda before, after: ""


@mutant("a shortage costs a retry", shard_runner, "SHORTAGES", among=SHORTAGES)
def shortage_costs_a_retry(original):
    return ()
