"""The files of a simulated job with `reuse`: those of the earlier job, unless it changes them."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from protocols.types import JobId
from sim.scenario.actions import Submit

FileKey = int | str
"""The value from which the contents of one job's own files are derived."""


@dataclass(frozen=True, slots=True)
class Lineage:
    """The job that has last changed each input and each program of a series of jobs."""

    first: FileKey
    inputs: Mapping[int, FileKey] = field(default_factory=dict)
    programs: Mapping[int, FileKey] = field(default_factory=dict)
    """The changed programs, by stage from 0."""
    earlier: JobId | None = None
    """The identity of the job that is reused, or None for the first of the series."""

    def continued(self, earlier: JobId, submit: Submit, key: FileKey) -> Lineage:
        """Return the lineage of a job that reuses `earlier`, which has this lineage."""
        inputs = dict.fromkeys(submit.changed_inputs or (), key)
        programs = {stage - 1: key for stage in submit.changed_stages or ()}
        return Lineage(
            self.first, {**self.inputs, **inputs}, {**self.programs, **programs}, earlier
        )


def file_key(submit: Submit, number: int) -> FileKey:
    """Return the key of the files of the run's `number`-th job."""
    return f"{submit.id}/{submit.name}" if submit.id else number


def reuse_mistakes(job: Submit) -> list[tuple[str, bool, str]]:
    """Return the checks of a job's changes, each as its key, whether it fails, and the message."""
    inputs = job.changed_inputs or ()
    stages = job.changed_stages or ()
    last = job.stages + job.gather
    alone = "only a job with `reuse` can differ from an earlier one: add `reuse`"
    beyond = f"the job has {job.shards} inputs of its own, which are counted from 0"
    return [
        ("changed_inputs", bool(inputs) and not job.reuse, alone),
        ("changed_stages", bool(stages) and not job.reuse, alone),
        ("changed_inputs", max(inputs, default=-1) >= job.shards, beyond),
        ("changed_stages", max(stages, default=0) > last, f"the job's last stage is {last}"),
    ]
