"""A job whose shards form a chain, and the messages that its coordinator exchanges."""

from meshd.core import Effect
from protocols.job import Finished, Offer
from protocols.jobspec import ShardSpec
from protocols.types import SECOND, NodeId
from tests.scheduler.jobs.coordinator_harness import OUT, J, messages

CHAIN = (ShardSpec(command=("one",)), ShardSpec(command=("two",), takes=(0,)))
"""Two shards, of which the second takes the output of the first."""


def offers(effects: list[Effect]) -> list[tuple[NodeId, Offer]]:
    return [(node, message) for node, message in messages(effects) if isinstance(message, Offer)]


def finished(shard: int, epoch: int = 1, output: str = OUT, code: str = "ok") -> Finished:
    ok = code == "ok"
    return Finished(J, shard, epoch, code, "", output if ok else None, 3, SECOND)
