"""The states of a job on its coordinator, and the one table of transitions between them.

A state lives in memory only. What is stored and shown is the coarser `JobStatus`, which is
"running" until the end of the job is committed. A shard's phases are in `states.MOVES`.
"""

from enum import StrEnum, auto


class JobState(StrEnum):
    """The state of a job on the node that coordinates it."""

    ACCEPTING = auto()
    """A strict submission waits to become durable, and is withdrawn if that takes too long."""
    FOLLOWING = auto()
    """The job waits for the outputs of another. Its start replaces it by a job that is RUNNING."""
    RUNNING = auto()
    AWAITING_SINK = auto()
    """The sink is missing, and is replaced unless it returns in time. Shards keep running."""
    SWITCHING_SINK = auto()
    """A new sink waits for its commit. The results at the old one no longer complete the job."""
    ENDING = auto()
    """The end waits for its commit. Holders keep their shards, in case a new leader goes on."""
    ENDED = auto()
    DROPPED = auto()
    """Another node leads the job, or it is archived or forgotten."""


class JobEvent(StrEnum):
    """An event that concerns a job as a whole."""

    BECAME_DURABLE = auto()
    OUTPUTS_AWAITED = auto()
    """A strict submission has become durable, and goes on to wait for its predecessor."""
    LEASE_GRANTED = auto()
    """A shard was offered to a node or adopted, under a new epoch."""
    SINK_MISSED = auto()
    SINK_FOUND = auto()
    SINK_PROPOSED = auto()
    SINK_COMMITTED = auto()
    FINISHED = auto()
    """The sink has every result that the job can still produce."""
    STOPPED = auto()
    """The job was cancelled or withdrawn, has failed, or has reached its deadline."""
    CLOSED = auto()
    """The end was committed, or the job's Raft group has lost its quorum or its id."""
    DROPPED = auto()


_EXITS = {JobEvent.CLOSED: JobState.ENDED, JobEvent.DROPPED: JobState.DROPPED}
"""The transitions of every job that has not ended."""

_WORK = {
    JobEvent.SINK_MISSED: JobState.AWAITING_SINK,
    JobEvent.SINK_PROPOSED: JobState.SWITCHING_SINK,
    JobEvent.SINK_COMMITTED: JobState.RUNNING,
    JobEvent.FINISHED: JobState.ENDING,
    JobEvent.STOPPED: JobState.ENDING,
    **_EXITS,
}
"""The transitions of an accepted job that has proposed neither a new sink nor its end."""

TRANSITIONS: dict[JobState, dict[JobEvent, JobState]] = {
    JobState.ACCEPTING: {
        JobEvent.BECAME_DURABLE: JobState.RUNNING,
        JobEvent.OUTPUTS_AWAITED: JobState.FOLLOWING,
        JobEvent.STOPPED: JobState.ENDING,
        **_EXITS,
    },
    JobState.FOLLOWING: {JobEvent.STOPPED: JobState.ENDING, **_EXITS},
    JobState.RUNNING: {JobEvent.LEASE_GRANTED: JobState.RUNNING, **_WORK},
    JobState.AWAITING_SINK: {
        JobEvent.LEASE_GRANTED: JobState.AWAITING_SINK,
        JobEvent.SINK_FOUND: JobState.RUNNING,
        **_WORK,
    },
    JobState.SWITCHING_SINK: {
        JobEvent.LEASE_GRANTED: JobState.SWITCHING_SINK,
        JobEvent.SINK_COMMITTED: JobState.RUNNING,
        JobEvent.STOPPED: JobState.ENDING,
        **_EXITS,
    },
    JobState.ENDING: {JobEvent.SINK_COMMITTED: JobState.ENDING, **_EXITS},
    # A quorum that returns after the job was given up may still commit a proposed sink.
    JobState.ENDED: {JobEvent.SINK_COMMITTED: JobState.ENDED, JobEvent.DROPPED: JobState.DROPPED},
    JobState.DROPPED: {},
}
"""The next state for each state and event. An event without an entry must not happen there."""
