"""The stored record of who has removed the latest jobs, with their attempts' tombstones."""

from collections import OrderedDict
from collections.abc import Iterable
from typing import NamedTuple

import msgspec

from meshd.core import Effect, Note, Persist
from meshd.core.rows import RowKind, RowPolicy, packed
from meshd.scheduler.jobs.identity import identities_among
from protocols.bounds import Count
from protocols.removal import Requester
from protocols.types import Instant, JobId, NodeId

REMOVERS_MAX = 1_024
"""Number of removed jobs for which a node remembers who has removed them."""


class RemovedAttempt(NamedTuple):
    """The tombstone that a node keeps of a removed attempt."""

    home: NodeId | None
    deadline: Instant | None
    """The attempt's deadline, or None if this node had only its results."""
    at: Instant
    """The steady time of the removal."""


class RemoverRow(msgspec.Struct, frozen=True, array_like=True):
    """A stored removal: its sequence number, who asked for it, and the attempts that it deleted."""

    number: Count
    by: Requester
    attempts: dict[JobId, RemovedAttempt] = {}


REMOVER_ROW = RowKind("remover/", packed(RemoverRow), RowPolicy.FACT)
"""The row that says who has removed a job. The job's identity follows."""


class RemovalLog:
    """Remembers who has removed each of the latest jobs, also across restarts."""

    def __init__(self) -> None:
        self.by_job: OrderedDict[JobId, Requester] = OrderedDict()
        """The requester of each removal by the job's identity, oldest first."""
        self._number = 0

    def find(self, job: JobId) -> Requester | None:
        """Return who has removed the latest job with this id or identity, or None if unknown."""
        names = {job, *identities_among(job, self.by_job)}
        return next((by for name, by in reversed(self.by_job.items()) if name in names), None)

    def restore(self, rows: Iterable[tuple[str, bytes]]) -> list[tuple[JobId, RemovedAttempt]]:
        """Load the stored removals, and return the tombstones of their attempts, oldest first."""
        attempts: list[tuple[JobId, RemovedAttempt]] = []
        own = {key: REMOVER_ROW.decode(v) for key, v in rows if key.startswith(REMOVER_ROW.prefix)}
        for key, row in sorted(own.items(), key=lambda item: item[1].number):
            self._number = row.number
            self.by_job[JobId(key.removeprefix(REMOVER_ROW.prefix))] = row.by
            attempts += row.attempts.items()
        return attempts

    def add(self, job: JobId, by: Requester, attempts: dict[JobId, RemovedAttempt]) -> list[Effect]:
        """Record a removal, and return the effects that store and log it."""
        self._number += 1
        self.by_job[job] = by
        self.by_job.move_to_end(job)
        row = msgspec.msgpack.encode(RemoverRow(self._number, by, attempts))
        effects: list[Effect] = [Persist(REMOVER_ROW.prefix + job, row)]
        if len(self.by_job) > REMOVERS_MAX:
            effects.append(Persist(REMOVER_ROW.prefix + self.by_job.popitem(last=False)[0], None))
        return [*effects, Note("job-removed", {"job": job, **by.log_fields})]
