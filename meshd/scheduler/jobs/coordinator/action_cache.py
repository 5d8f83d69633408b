"""The action cache of a job: the finished runs of earlier jobs, by the keys of their shards.

It is read from those jobs' own rows, so there is no separate store that could disagree with them.
"""

from collections.abc import Callable, Iterator

from msgspec.structs import replace

from meshd.scheduler.jobs.attempts import attempt_ids, shard_folder
from meshd.scheduler.jobs.coordinator.verification import rule_of
from meshd.scheduler.jobs.shard_keys import ShardKeys
from meshd.scheduler.jobs.source_names import source_name
from meshd.scheduler.jobs.states import CachedRun, JobRow, JobStatus, JobView, Phase, ShardRow
from protocols.receipt import read_receipt
from protocols.types import JobId

REUSED_JOBS_MAX = 8
"""Maximum length of the series of incomplete jobs through which a job finds runs to reuse."""

JobFinder = Callable[[JobId], JobView | None]
"""A function that returns what a node knows of one attempt at a job."""


def action_cache(row: JobRow, find: JobFinder) -> dict[bytes, CachedRun]:
    """Return the runs that a job may reuse, by key. That of a later attempt wins.

    A retry also gets the intermediate outputs of its own earlier attempts.
    """
    runs = [run for view in reused_jobs(row, find) for run in runs_of(view)]
    for view in _attempts(row, row.retry_of, find):
        results = set(view.result_shards)
        runs += [each.row.run for each in view.shards if each.row.run and each.shard not in results]
    votes = rule_of(row.spec.verify).agree
    return {run.key: run for run in runs if run.votes >= votes}


def reused_jobs(row: JobRow, find: JobFinder) -> list[JobView]:
    """Return the attempts at the job in `reuse`, oldest first.

    A job that did not complete may have stopped before it got to some shards. The job that it
    reused is then included too, and so on.
    """
    views: list[JobView] = []
    job = row.spec.reuse or None
    for _ in range(REUSED_JOBS_MAX):
        attempts = _attempts(row, job, find)
        views = attempts + views
        if not attempts or attempts[-1].row.status is JobStatus.COMPLETED:
            break
        job = attempts[-1].row.spec.reuse or None
    return views


def _attempts(row: JobRow, job: JobId | None, find: JobFinder) -> list[JobView]:
    """Return the known attempts at `job`, oldest first, if they have the same user as `row`."""
    views = filter(None, map(find, attempt_ids(job) if job else ()))
    return [view for view in views if (view.row.home, view.row.user) == (row.home, row.user)]


def runs_of(view: JobView) -> Iterator[CachedRun]:
    """Yield the runs of one attempt at a job whose inputs are known for certain."""
    keys = ShardKeys(view.row)
    results = set(view.result_shards)
    recorded = {each.shard for each in view.shards if each.row.run}
    for each in view.shards:
        run = each.row.run
        own = view.rows[each.shard]
        if each.shard in results and own.phase is Phase.DELIVERED:
            run = run if each.shard in recorded else _unrecorded_run(view, each.shard, keys)
            node = own.maker or own.holder if view.row.spec.publish else view.sink
            # The sink keeps the first result, which may be that of a run on other inputs.
            if run and node and run.output == own.output:
                yield replace(run, node=node)
        elif run:
            yield run


def may_lack_input_name(job: JobRow, shard: int, row: ShardRow) -> bool:
    """Return whether a run may have lacked the `MESHD_INPUT_NAME` that its shard's key covers.

    The runs that release 0.5.0 has stored did not have it. A model reads no variables.
    """
    if row.named or not source_name(job, shard):
        return False
    return job.spec.work(job.spec.shards[shard]).kind != "onnx"


def _unrecorded_run(view: JobView, shard: int, keys: ShardKeys) -> CachedRun | None:
    """Return the run behind a delivered result, if the job alone determines its key."""
    spec = view.row.spec
    row = view.rows[shard]
    key = keys.of(shard, {})
    if key is None or row.receipt is None or may_lack_input_name(view.row, shard, row):
        return None
    if row.out_files is None and spec.work(spec.shards[shard]).kind != "onnx":
        return None  # The run may have left other files, which are unknown.
    folder = shard_folder(view.job, view.row, shard) if spec.publish else ""
    return CachedRun(key, read_receipt(row.receipt).output, row.out_files, view.sink, 1, folder)
