"""The grammar of job ids. This is the only module that builds an id from parts, or takes one apart.

| id                  | job                                                    |
|---------------------|--------------------------------------------------------|
| `nightly@3f9a01c2`  | a user's job, with the id that they chose and a tag    |
| `nightly@3f9a01c2~2`| its second attempt                                     |
| `nightly+HEX`       | a child job, which runs some of its parent's shards    |
| `standing-HEX-r2`   | a repeated run of a standing job's task                |
| `report.7`          | a turn of the service "report"                         |

A user may choose an id that looks like a task or a turn. It then always gets a tag, and an id with
a tag is a user's job whatever its stem is. No choice of an id can therefore get a job deleted.
"""

import re
from enum import Enum, auto
from functools import lru_cache
from typing import NamedTuple

from protocols.children import CHILD_MARK
from protocols.types import JobId

PARSED_IDS_MAX = 4_096
"""Size of the LRU cache of parsed ids."""

_PARENT_KEPT = 23
"""Number of leading characters of a parent's id with which the ids of its children begin."""

_TASK = re.compile(r"(standing-[0-9a-f]{24})(?:-r([0-9]{1,40}))?")
"""Pattern of the id of a job that runs a task: the task's id, and any number of the run."""

_TURN = re.compile(r"(.*)\.([0-9]{1,40})")
"""Pattern of the id of a turn: the service's name, and the number of the run."""


class IdKind(Enum):
    """The kind of a job, by what has started it."""

    USER = auto()
    CHILD = auto()
    TASK = auto()
    TURN = auto()
    """A service's turn, unless the id is older than tags. `service_of` also checks the job."""


class ParsedId(NamedTuple):
    """The parts of a job's id."""

    kind: IdKind
    first: JobId
    """The id without the number of an attempt."""
    stem: str
    """The id that a user chose, the id of a task, the name of a service, or a child's whole id."""
    tag: str = ""
    attempt: str = ""
    """The suffix of a retry, such as "~2", or "" for the first attempt."""
    run: int = 0
    """The number of a task's run or of a service's turn."""


@lru_cache(PARSED_IDS_MAX)
def parse_id(job: str) -> ParsedId:
    """Take an id apart. It never fails, because a peer may send any text as an id."""
    if CHILD_MARK in job:  # It begins with its parent's id, which may be that of a retry.
        return ParsedId(IdKind.CHILD, JobId(job), job)
    for kind, pattern in ((IdKind.TASK, _TASK), (IdKind.TURN, _TURN)):
        if match := pattern.fullmatch(job):
            return ParsedId(kind, JobId(job), match[1], run=int(match[2] or 0))
    first, mark, number = job.partition("~")
    stem, _, tag = first.partition("@")
    return ParsedId(IdKind.USER, JobId(first), stem, tag, mark + number)


def is_child(job: JobId) -> bool:
    """Return whether an id is that of a child job."""
    return parse_id(job).kind is IdKind.CHILD


def is_task(job: JobId) -> bool:
    """Return whether an id is that of a job that runs a task of a standing job."""
    return parse_id(job).kind is IdKind.TASK


def is_tagged(text: str) -> bool:
    """Return whether a text has the form of an identity, such as "nightly@3f9a01c2"."""
    return re.fullmatch(r"[A-Za-z0-9._-]+@[0-9a-f]{8}", text) is not None


def is_random(text: str) -> bool:
    """Return whether a text has the form of the id that a job gets if its user chooses none."""
    return re.fullmatch(r"[0-9a-f]{16}", text) is not None


def untagged(job: str) -> JobId:
    """Return an id without its tag. This is the id that a user chose, unless that is long."""
    parsed = parse_id(job)
    return JobId(parsed.stem + parsed.attempt if parsed.tag else job)


def tagged_id(stem: str, tag: str) -> JobId:
    """Return the id of a user's job that has a tag."""
    return JobId(f"{stem}@{tag}")


def retry_id(first: str, attempt: int) -> JobId:
    """Return the id of the second or a later attempt at a job."""
    return JobId(f"{first}~{attempt}")


def child_id(parent: JobId, number: int) -> JobId:
    """Return the id of a child job, given a random number of 64 bits."""
    return JobId(f"{untagged(parent)[:_PARENT_KEPT]}{CHILD_MARK}{number:016x}")


def task_id(digest: bytes) -> JobId:
    """Return the id of a standing job's task, given a digest of 12 bytes."""
    return JobId(f"standing-{digest.hex()}")


def task_run_id(task: JobId, run: int) -> JobId:
    """Return the id of the job for one run of a task, counted from 0."""
    return JobId(f"{task}-r{run}") if run else task


def turn_id(service: str, run: int) -> JobId:
    """Return the id of the job for one turn of a service."""
    return JobId(f"{service}.{run}")
