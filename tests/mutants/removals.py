"""Planted bugs in the removal of jobs."""

from __future__ import annotations

from meshd.scheduler.jobs.removals import JobRemovals
from tests.mutants.registry import mutant
from tests.mutants.seed_kinds import REMOVALS


@mutant(
    "a removal is acknowledged, but nothing is deleted", JobRemovals, "_remove_for", among=REMOVALS
)
def removal_ignored(original):
    return lambda self, source, job, now: []
