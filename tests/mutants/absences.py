"""Planted bugs in what a node learns of a job that has ended in its absence."""

from meshd.scheduler.jobs.guardian.outcome_queries import OutcomeQueries
from meshd.scheduler.jobs.sink.redirected_results import RedirectedResults
from sim.fuzz.absences import ABSENCE_SEEDS
from tests.mutants.registry import mutant
from tests.mutants.seed_kinds import SeedKind

ABSENCES = SeedKind(first=ABSENCE_SEEDS.start)


@mutant("a node never asks how a lapsed job has ended", OutcomeQueries, "add", among=ABSENCES)
def outcome_lost(original):
    return lambda self, job, now: None


@mutant("an origin leaves its results at a new sink", RedirectedResults, "on_ended", among=ABSENCES)
def results_left_behind(original):
    return lambda self, job, now: None
