"""The answers and the standard error of a service's turn, as its coordinator has received them.

Both travel in the holder's `Finished` report, and are stored in the write that marks the shard as
delivered. They therefore belong to the same run as the state, and cost no message of their own.
"""

from typing import NamedTuple

from meshd.scheduler.jobs.coordinator.job import ActiveJob
from protocols.job import TurnFault, TurnOutput, stderr_end


class TurnRun(NamedTuple):
    """Everything that one run of a turn has produced, other than the state."""

    answers: tuple[bytes, ...] | None = None
    """The lines of the answers file without their newlines, or None if there was no such file."""
    stderr: str = ""
    """The end of the program's standard error."""
    message: str = ""
    """The reason why the run has failed, or "" if it has succeeded or its holder gave none."""
    fault: TurnFault | None = None
    """How the run has failed, or None if it has succeeded or its holder has not said."""


def last_run(job: ActiveJob | None) -> TurnRun:
    """Return the latest run of a turn's job, which is empty if the job is unknown.

    The job's log stands for the standard error if the holder was lost.
    """
    if job is None:
        return TurnRun()
    row = job.shards[0]
    logged = (line.text for line in job.log.lines if line.stdout_offset is None)
    turn = row.turn or TurnOutput(None, stderr_end("".join(logged)))
    if turn.answers is None:
        return TurnRun(None, turn.stderr, row.message, row.turn_fault)
    lines = turn.answers.removesuffix(b"\n").split(b"\n") if turn.answers else ()
    return TurnRun(tuple(lines), turn.stderr, row.message, row.turn_fault)
