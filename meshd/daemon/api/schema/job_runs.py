"""The records in which the API reports the runs of a job's unfinished shards."""

import msgspec


class JobRunStatus(msgspec.Struct):
    """One run of a shard, as its node has reported it."""

    shard: int
    """Index of the shard within the job, starting at 0."""
    copy: bool
    """Whether this is a verification or backup copy of the shard."""
    node: str
    """Id of the node that has the run."""
    node_name: str
    """Name of the node that has the run."""
    state: str
    """`fetching` (its inputs), `queued`, `running`, `done` or `stopped`."""
    wall_ms: float
    """Wall-clock time of the run so far; 0 if it has not begun."""
    at: str
    """Time at which the node's report arrived."""


class JobRuns(msgspec.Struct):
    """The runs of a job's unfinished shards."""

    runs: list[JobRunStatus]
    """The runs in the order of their shards, with the latest run of a shard last."""
    warnings: list[str]
    """Human-readable reasons why runs are missing or out of date."""
