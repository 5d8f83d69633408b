"""Builds a `ShardRunner` and offers for it, and reads its effects."""

import protocols
from meshd.core import Effect, PayloadOffered, RunShard, ShardFinished
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.jobs.holder.shard_runner import ShardRunner
from protocols.cid import cid_of
from protocols.job import Input, JobMessage, Offer
from protocols.jobspec import Limits
from protocols.types import SECOND, Cid, JobId, NodeId
from tests.node.machines import lone_context, new_runner

T0 = 1_000 * SECOND
"""The time at which each test starts."""

ME = NodeId("me")
"""The node under test."""

LEADER = NodeId("boss")
"""The coordinator that offers the shards."""

OTHER = NodeId("other")
"""A second coordinator."""

J = JobId("j")
ENDS_AT = T0 + 600 * SECOND
"""The deadline of the test job."""

MODEL = cid_of(b"model")
"""The model file of a shard that needs blobs."""

INPUT = cid_of(b"input")
"""The input of a shard that needs blobs."""

OUT = cid_of(b"out")
"""The output of a successful shard."""


def offer(shard: int = 0, *, blobs: bool = False, lease_s: float = 6.0, epoch: int = 1) -> Offer:
    model = MODEL if blobs else None
    inputs = (Input(INPUT, LEADER),) if blobs else ()
    kind = "onnx" if blobs else "command"
    lease = round(lease_s * SECOND)
    work = (kind, model, inputs, (), ("true",), Limits(), 2 * SECOND)
    return Offer(J, shard, epoch, *work, lease, ENDS_AT, 5)


def make_runner(slots: int = 1, kinds: tuple[str, ...] = ("onnx", "command")) -> ShardRunner:
    return new_runner(lone_context(ME), WorkPolicy(slots, kinds))


def messages(effects: list[Effect]) -> list[tuple[NodeId, JobMessage]]:
    return [
        (e.destination, protocols.JOB.decode(e.payload))
        for e in effects
        if isinstance(e, PayloadOffered)
    ]


def other_effects(effects: list[Effect]) -> list[Effect]:
    return [e for e in effects if not isinstance(e, PayloadOffered)]


def runs(effects: list[Effect]) -> list[str]:
    return [e.run for e in effects if isinstance(e, RunShard)]


def run_finished(run: str, output: Cid | None = OUT) -> ShardFinished:
    return ShardFinished(run, "ok" if output else "crashed", "", output, 3, SECOND)
