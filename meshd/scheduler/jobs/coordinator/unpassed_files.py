"""Warns a job's user of a shard that has run without the files of earlier stages.

Such a run does not fail, because most programs never read those files. One that does may succeed
with a wrong answer, and the job's log is neither stored nor shown unasked.
"""

from __future__ import annotations

from meshd.core import Effect
from meshd.core.files import FILES_DISCARDED_NOTE
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.coordinator.offers import has_unconfirmed_files
from meshd.scheduler.jobs.coordinator.setback_table import Cause
from meshd.scheduler.jobs.coordinator.store import JobStore
from meshd.scheduler.jobs.states import FILES_UNPASSED


def check_run(store: JobStore, job: ActiveJob, number: int) -> list[Effect]:
    """Store a warning if the coordinator could not give a finished run its files."""
    row = job.shards[number]
    if row.reused or row.holder is None or job.row.spec.work(job.spec_of(number)).kind == "onnx":
        return []
    if Cause.FILES_DISCARDED in job.watches[number].setbacks.counts:
        return _warn(store, job, number, "they did not arrive")
    if has_unconfirmed_files(job, number):
        return _warn(store, job, number, "the verifying nodes did not agree on them")
    return []


def check_log(store: JobStore, job: ActiveJob, number: int, text: str) -> list[Effect]:
    """Store a warning if a run's log says that its worker could not put the files in place."""
    if FILES_DISCARDED_NOTE not in text or not job.spec_of(number).takes:
        return []
    return _warn(store, job, number, "the job uses that name, or they could not be unpacked")


def _warn(store: JobStore, job: ActiveJob, number: int, reason: str) -> list[Effect]:
    text = (
        f"shard {job.shard_of(number)} ran without the files of earlier stages in upstream-out/, "
        f"because {reason}; the results may be wrong if the program reads those files, and "
        "`meshd job logs` names any further such shards"
    )
    return [store.keep_job(job)] if job.warn(FILES_UNPASSED, text) else []
