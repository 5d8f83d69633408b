"""Planted bugs in the removal of jobs, and in the repair of their lost outputs."""

from meshd.node.requests import job_removal
from meshd.scheduler.jobs.outputs.disposal import OutputDisposal
from meshd.scheduler.jobs.outputs.losses import LossDetector
from meshd.scheduler.jobs.outputs.second_copies import SecondCopies
from meshd.scheduler.jobs.removals import JobRemovals
from tests.mutants.registry import mutant
from tests.mutants.seed_kinds import CHAINS, REMOVALS


@mutant(
    "a removal is acknowledged, but nothing is deleted", JobRemovals, "_remove_for", among=REMOVALS
)
def removal_ignored(original):
    return lambda self, source, job, now: []


@mutant("a lost second copy is not replaced", SecondCopies, "_replace", among=CHAINS)
def copy_not_replaced(original):
    return lambda self, node, files, now: self.retries.send(node, (), None, now)


@mutant("a job completes although a maker has been lost", LossDetector, "call_roll", among=CHAINS)
def lost_maker_ignored(original):
    return lambda self, job, now: None


@mutant("a node that returns keeps superseded outputs", OutputDisposal, "on_discard", among=CHAINS)
def superseded_outputs_stay(original):
    return lambda self, source, request: []


@mutant("outputs are removed under a running job", job_removal, "readers_refusal", among=CHAINS)
def readers_ignored(original):
    return lambda context, job: None
