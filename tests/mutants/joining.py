"""Planted bugs in how nodes join, return and go dark."""

from meshd.network.forwarding.planned_gaps import PlannedGaps
from meshd.network.forwarding.seeds import Seeds
from meshd.scheduler.jobs.holder.stealing import WorkStealing
from tests.mutants.registry import mutant


@mutant("a node asks for work only when it has just finished a shard", WorkStealing, "review")
def steals_only_after_a_shard(original):
    return lambda self, now: []


@mutant("a seed's further address replaces its earlier ones", Seeds, "addresses")
def one_address_of_a_seed(original):
    return lambda self: {node: addresses[:1] for node, addresses in original(self).items()}


@mutant("a node dials its seed whenever its last contact ends", PlannedGaps, "is_gap")
def gap_bridged_by_a_seed(original):
    return lambda self, now: False
