"""Planted bugs in the declared restore."""

from meshd.node import restore
from tests.mutants.registry import mutant
from tests.mutants.seed_kinds import RESTORES


@mutant("a declared restore resumes the backup's jobs", restore, "restore_jobs", among=RESTORES)
def restored_jobs_resume(original):
    return lambda rows, now, me: ({}, [])
