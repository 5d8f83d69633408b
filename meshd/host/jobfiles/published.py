"""Turns the `published` patterns of a job into the files that they match, one for each shard."""

from collections.abc import Callable, Sequence
from typing import NamedTuple, TypeAlias

from msgspec.structs import replace

from meshd.host.jobfiles.read import stage_faults
from meshd.host.jobfiles.schema import Job
from protocols.bounds import SHARDS_MAX, WARNING_CHARS_MAX, WARNINGS_MAX
from protocols.errors import InputError


class HeldFile(NamedTuple):
    """A published file that is the input of a shard."""

    label: str
    """The names of the node and of the file, for display."""
    cid: str
    size: int
    node: str


class FoundFiles(NamedTuple):
    """The files that match a pattern, and the warnings that some are missing or repeated."""

    files: list[HeldFile]
    warnings: Sequence[str] = ()


HeldFileFinder: TypeAlias = Callable[[str, Sequence[str], bool], FoundFiles]
"""A function that finds the files for `published`, `published_on` and `partial`, or raises."""


def find_published(
    job: Job, find: HeldFileFinder | None
) -> tuple[Job, dict[str, list[HeldFile]], tuple[str, ...]]:
    """Look up the published inputs of a job.

    Returns:
        The job with one shard for each match, the files of each stage that has a pattern, and the
        warnings about them.

    Raises:
        InputError: "bad-job" if too many files match, or if the stages then do not fit together.
    """
    works = {
        name: work for name, work in job.works.items() if work.published and not work.outputs_of
    }
    if not works:
        return job, {}, ()
    if find is None:
        raise InputError("bad-job", "this kind of job cannot have 'published' inputs")
    found = {
        name: find(work.published, work.published_on, work.partial) for name, work in works.items()
    }
    held = {name: each.files for name, each in found.items()}
    warnings = bounded_warnings([warning for each in found.values() for warning in each.warnings])
    for name, files in held.items():
        if len(files) > SHARDS_MAX:
            message = f"{len(files):,} files match {works[name].published!r}, and a job can take"
            raise InputError("bad-job", f"{message} {SHARDS_MAX:,}; use a narrower pattern")
    if not job.stages:
        return replace(job, shards=len(held[""])), held, warnings
    stages = job.stages | {name: replace(job.stages[name], shards=len(held[name])) for name in held}
    if faults := [fault.message for fault in stage_faults(stages)]:
        raise InputError("bad-job", f"with the files that match now, {'; '.join(faults)}")
    return replace(job, stages=stages), held, warnings


def bounded_warnings(warnings: list[str]) -> tuple[str, ...]:
    """Return the distinct warnings, cut to the number and length that a job can store."""
    kept = [warning[:WARNING_CHARS_MAX] for warning in dict.fromkeys(warnings)]
    if len(kept) > WARNINGS_MAX:
        more = len(kept) - WARNINGS_MAX + 1
        kept[-more:] = [f"there are {more:,} more warnings about the job's inputs"]
    return tuple(kept)
