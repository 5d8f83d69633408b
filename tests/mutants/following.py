"""Planted bugs in jobs that follow others."""

from meshd.scheduler.jobs.coordinator.starts import FollowerStarts
from tests.mutants.registry import mutant
from tests.mutants.seed_kinds import CHAINS


@mutant("a following job starts without one of the outputs", FollowerStarts, "decide", among=CHAINS)
def output_left_out(original):
    return lambda self, job, outputs, now: original(self, job, outputs[1:] or outputs, now)
