"""Planted bugs in the reuse of an earlier job's shards."""

from msgspec.structs import replace

from meshd.scheduler.jobs import shard_keys
from meshd.scheduler.jobs.coordinator import action_cache
from tests.mutants.registry import mutant
from tests.mutants.seed_kinds import CHAINS


@mutant("a key ignores the outputs that a shard takes", shard_keys.ShardKeys, "of", among=CHAINS)
def key_without_inputs(original):
    return lambda self, shard, outputs: original(self, shard, dict.fromkeys(outputs, ("", None)))


@mutant("a key ignores the shard's program", shard_keys, "settings_of", among=CHAINS)
def key_without_program(original):
    return lambda spec, work: original(spec, replace(work, model=None))


@mutant("a job with verification reuses unverified results", action_cache, "rule_of", among=CHAINS)
def unverified_result_reused(original):
    return lambda verify: original("none")
