"""The notices by which a holder tells a coordinator that a shard is behind time (port "job")."""

import msgspec

from protocols.bounds import Epoch, Job_, Nanoseconds, ShardIndex


class Overdue(msgspec.Struct, frozen=True, array_like=True, tag="overdue"):
    """A holder's notice that a shard has been running for clearly longer than it expected.

    It is sent once the run has lasted 1.5 times its expected time, and at least `OVERDUE_MIN_NS`
    longer than that time. It is repeated whenever the run's time has doubled, but is never sent
    into a gap. The coordinator may start a backup copy.
    """

    job: Job_
    shard: ShardIndex
    epoch: Epoch
    ran_ns: Nanoseconds
    """Time for which this run has lasted, without the wait for its inputs and its slot."""


class Overloaded(msgspec.Struct, frozen=True, array_like=True, tag="overloaded"):
    """A holder's notice that a queued shard is expected to start too late for its job's deadline.

    It goes only to a coordinator with the feature "v12", which may give up the whole job.
    """

    job: Job_
    shard: ShardIndex
    epoch: Epoch
