"""Builds the jobs that programs submit through `Mesh`."""

import logging
from pathlib import Path

from msgspec.structs import replace

from meshd.base.intake.documents import ParsedDocument
from meshd.base.python_version import python_version
from meshd.client.connection import Client
from meshd.client.generated_job import check_generated_job
from meshd.client.published import held_file_finder
from meshd.host.jobfiles.build import BuiltJob, build
from meshd.host.jobfiles.read import check_job, read_job
from meshd.host.jobfiles.schema import Job
from protocols.errors import InputError

_log = logging.getLogger("meshd")


def build_job(client: Client, job: Job | Path, folder: Path | None, split: int) -> BuiltJob:
    """Validate a job or job file, log its warnings, and build its specification and blobs."""
    if isinstance(job, Job):
        if job.has_function_keys or job.requirements:
            return _build_python_job(client, job, folder and Path(folder), split)
        document = ParsedDocument(replace(job, requirements=()).to_document())
        written = check_job(document, Path(folder or Path.cwd()), "the job", "job")
    else:
        written = read_job(Path(job))
    if any(work.image for work in written.job.works.values()):
        client.machine.require_installation("image")
    for warning in written.warnings:
        _log.warning(warning)
    return build(written, split, held_file_finder(client))


def _build_python_job(client: Client, job: Job, given: Path | None, split: int) -> BuiltJob:
    """Build a job that has a function or requirements, and so needs this version of Python."""
    from meshd.client.function_job import build_function_job
    from meshd.client.requirements import add_requirements

    folder = given or Path.cwd()
    if split != 1:
        raise InputError("usage", "only a model can be split into stages; give this job shards")
    if job.requirements and any(work.image for work in job.works.values()):
        raise InputError("bad-job-file", "'image' brings its own packages: remove 'requirements'")
    if job.requirements:
        client.machine.require_installation("requirements")
    is_pickled = job.has_function_keys
    if is_pickled:
        built = build_function_job(job, folder, client.machine.hash_seed)
    elif all(tuple(work.command[:1]) == ("python",) for work in job.works.values()):
        keys = replace(job, requirements=()).to_document()
        parsed = check_generated_job(keys, folder, "the job", "job")
        built = build(parsed, find=held_file_finder(client))
    else:
        message = "'requirements' needs a 'function', or a command that starts with \"python\""
        raise InputError("bad-job-file", message)
    built.spec["python"] = python_version()
    add_requirements(
        client, built, job.requirements or (), folder=given, is_portable=not is_pickled
    )
    return built
