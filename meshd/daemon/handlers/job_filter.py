"""Decides which jobs a filtered listing includes."""

import re
from dataclasses import dataclass
from fnmatch import fnmatchcase

from meshd.daemon.api.schema.jobs import JobSummary, ListJobsRequest
from meshd.orbits.sky.timescale import parse_time
from meshd.scheduler.jobs.coordinator.stubs import JobStub
from meshd.scheduler.jobs.states import JobRow, JobStatus
from protocols.errors import InputError
from protocols.types import Instant


@dataclass(frozen=True, slots=True)
class JobFilter:
    """The validated filters of a `ListJobsRequest`. None stands for a filter that is not given."""

    statuses: list[str]
    pattern: str | None
    user: str | None
    since: Instant | None

    @classmethod
    def from_request(cls, request: ListJobsRequest, now: Instant) -> JobFilter:
        """Read the filters of a query.

        Raises:
            InputError: "bad-request" for an unknown status, or "bad-time" or "bad-duration".
        """
        known = [status.value for status in JobStatus]
        statuses = known if request.status is None else request.status.split(",")
        for status in statuses:
            if status not in known:
                message = f"{status!r} is not a status of jobs; use one of: {', '.join(known)}"
                raise InputError("bad-request", message)
        since = None
        if request.since is not None:
            is_time = re.match(r"[+-]|[0-9]{4}-", request.since)
            since = parse_time(request.since if is_time else f"-{request.since}", now)
        return cls(statuses, request.name, request.user, since)

    @property
    def admits_ended(self) -> bool:
        """Whether any job that has ended can pass, as all archived ones have."""
        return set(self.statuses) != {JobStatus.RUNNING.value}

    def admits_state(self, row: JobRow) -> bool:
        """Return whether a job passes the filters of status and time, which need no summary."""
        return self._admits_state(row.status, row.submitted_at)

    def admits(self, job: JobSummary, submitted_at: Instant) -> bool:
        """Return whether the latest attempt at a job passes all filters."""
        return (
            self._admits_state(job.status, submitted_at)
            and self._admits_names(job.name, job.job)
            and self.admits_user(job.user, job.user_name)
        )

    def may_admit(self, stub: JobStub, job: str) -> bool:
        """Return whether an archived job with this id is worth reading, whoever its user is."""
        return self._admits_state(stub.status, stub.submitted_at) and (
            stub.name is None or self._admits_names(stub.name, job)
        )

    def admits_user(self, user: str | None, user_name: str | None) -> bool:
        return self.user in (None, user, user_name)

    def _admits_state(self, status: str, submitted_at: Instant) -> bool:
        return status in self.statuses and (self.since is None or submitted_at >= self.since)

    def _admits_names(self, *names: str) -> bool:
        return self.pattern is None or any(fnmatchcase(name, self.pattern) for name in names)
