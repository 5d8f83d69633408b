"""Recognises the folders `PREFIX/JOB` of jobs' outputs, in which nobody else may publish.

An identity with a tag is recognised by its form. A random id looks like any hash that a user may
put in a path, so it counts only if this node knows the job or lists its outputs.
"""

from meshd.scheduler.jobs.job_ids import is_random, is_tagged, parse_id
from meshd.scheduler.jobs.outputs.census import OutputCensus
from meshd.scheduler.jobs.scheduler import Scheduler
from protocols.types import JobId


def enclosing_folder(path: str, scheduler: Scheduler, census: OutputCensus | None = None) -> str:
    """Return the folder of a job's outputs that is or contains the folder `path`, or "" if none.

    Args:
        scheduler: The source of the known jobs. Their ids count with any text after an `@`, because
            a pattern such as `tiles/cut@*/**` would match it.
        census: The source of the listed outputs, whose search reads the names of all files.
    """
    parts = path.split("/")
    for index, part in enumerate(parts[1:], 1):
        prefix = "/".join(parts[:index])
        folder = f"{prefix}/{part}"
        if is_tagged(part) or _names_job(scheduler, prefix, part):
            return folder
        if census and is_random(part) and folder in census.folders_of(JobId(part)):
            return folder
    return ""


def folder_fault(folder: str) -> str:
    """Return why nothing can be published in the folder of a job, and what to do."""
    return f"{folder} is reserved for the outputs of one job; choose another folder"


def _names_job(scheduler: Scheduler, prefix: str, part: str) -> bool:
    job = JobId(parse_id(part).stem)
    stubs = scheduler.archive.stubs
    publishers = [
        view.job for view in scheduler.catalogue.named(job) if view.row.spec.publish == prefix
    ]
    publishers += [name for name in stubs.named(job) if stubs.by_name[name].publishes_in(prefix)]
    return any("@" in part or part == parse_id(name).first for name in publishers)
