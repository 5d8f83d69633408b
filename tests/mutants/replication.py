"""Planted bugs in the replication of jobs."""

from meshd.scheduler.jobs.guardian.replica import ReplicatedJob
from meshd.scheduler.replication.state import HardState
from tests.mutants.registry import mutant


@mutant("a minority commits", HardState, "is_majority")
def minority_commits(original):
    return lambda self, nodes: len(nodes) > 0


@mutant("replicas keep the files of jobs that have ended", ReplicatedJob, "release_blobs")
def files_of_ended_jobs(original):
    return lambda self: []
