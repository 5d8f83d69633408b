"""The descriptions of what a job and a shard wait for, as users are given them."""

from typing import Literal, TypeAlias

import msgspec

AwaitedResource: TypeAlias = Literal["slot", "gpu", "node", "pass", "inputs", "power", "storage"]
"""The things for which a job can wait."""


class WaitStatus(msgspec.Struct, frozen=True):
    """The reason why no shard of a job is running, and the time at which one should start."""

    reason: AwaitedResource
    """`slot` (the nodes are busy), `gpu` (their GPUs are busy, reserved or withdrawn), `node` (none
    within reach may run it), `pass` (its node is out of contact), `inputs` (they are being fetched,
    or made by the job that it follows), `power` (its node lacks power or cooling) or `storage` (its
    node or its sink has no room).
    """
    message: str
    """The whole answer as one human-readable sentence, whose subject is the job."""
    node_name: str | None
    """Name of the node on which the job's next shard waits; null if it has no node yet."""
    shards_ahead: int
    """Number of shards that go first, in the coordinator's queue or on that node."""
    jobs_ahead: int
    """Number of jobs to which those shards belong."""
    expected_start: str | None
    """Time at which the job's next shard should start; null if there is no prediction."""
    after_deadline: bool
    """Whether the job would reach its deadline before the expected start."""


class ShardWait(msgspec.Struct, frozen=True):
    """The reason why one shard neither runs nor has been delivered."""

    reason: str
    """The thing that is awaited, such as `slot`, `stage`, `outage` or `second-holder`."""
    message: str
    """The reason as one human-readable sentence, whose subject is the shard."""
    node_name: str | None
    """Name of the node on which, or for which, the shard waits; null if there is none."""
    until: str | None
    """Time at which the wait should end; null if there is no prediction."""
