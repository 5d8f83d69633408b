"""The stubs that a node keeps in memory for ended jobs whose records are only on its disk."""

import sys
from zlib import crc32

import msgspec

from meshd.scheduler.jobs.attempts import attempt_ids
from meshd.scheduler.jobs.identity import IdentityIndex
from meshd.scheduler.jobs.job_ids import is_random, parse_id
from meshd.scheduler.jobs.states import JobRow, JobStatus
from protocols.types import Instant, JobId


class JobStub(msgspec.Struct, frozen=True, gc=False):
    """The facts by which an archived attempt is found. Their size does not depend on its shards."""

    name: str | None
    """The job's name, or None if it is not ASCII and could take four times the room."""
    user: str | None
    long_id: JobId | None
    status: JobStatus
    submitted_at: Instant
    rows: int
    """Number of shards and their copies, each of which may have a stored row."""
    folder_crc: int | None
    """The checksum of the job's `publish`, or None if it has none."""

    @property
    def publishes(self) -> bool:
        return self.folder_crc is not None

    def publishes_in(self, folder: str) -> bool:
        return self.folder_crc == crc32(folder.encode())

    @classmethod
    def from_row(cls, row: JobRow) -> JobStub:
        return cls(
            name=row.spec.name if row.spec.name.isascii() else None,
            user=row.user and sys.intern(row.user),
            long_id=row.long_id,
            status=row.status,
            submitted_at=row.submitted_at,
            rows=len(row.spec.shards) + len(row.copies),
            folder_crc=crc32(row.spec.publish.encode()) if row.spec.publish else None,
        )


class JobStubs:
    """The table of archived attempts.

    Attributes:
        by_name: The stubs, least recently used first. Callers must not modify it.
    """

    def __init__(self) -> None:
        self.by_name: dict[JobId, JobStub] = {}
        self.identities = IdentityIndex()
        self._anonymous: dict[JobId, None] = {}
        """The attempts that have a random id and publish nothing, in the same order."""

    def add(self, name: JobId, row: JobRow) -> None:
        self.by_name[name] = JobStub.from_row(row)
        self.identities.add(name)
        if is_random(parse_id(name).first) and not row.spec.publish:
            self._anonymous[name] = None

    def pop(self, name: JobId) -> JobStub:
        self.identities.discard(name)
        self._anonymous.pop(name, None)
        return self.by_name.pop(name)

    def named(self, job: JobId) -> list[JobId]:
        """Return the archived attempts at the jobs that an id or an identity can mean."""
        firsts = (job, *self.identities.of(job)) if self.by_name else ()
        return [name for first in firsts for name in attempt_ids(first) if name in self.by_name]

    def least_needed(self) -> JobId:
        """Return the attempt to forget when the table is full."""
        return next(iter(self._anonymous or self.by_name))
