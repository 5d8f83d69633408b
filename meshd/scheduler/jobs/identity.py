"""The identity of a job, which tells two submissions with the same id apart.

Users choose ids such as "nightly", and two of them may choose the same one at nodes that cannot
reach each other. Such a job therefore gets an identity, such as "nightly@3f9a01c2", whose tag is a
hash of the node and the time of its submission. Nodes use the identity in all messages and rows.
Users see the id that they gave. A random id is its own identity.
"""

from collections.abc import Iterable
from hashlib import blake2b

from meshd.scheduler.jobs.job_ids import IdKind, parse_id, tagged_id, untagged
from meshd.scheduler.jobs.states import JobView
from protocols.jobspec import JobSpec
from protocols.types import Instant, JobId, NodeId

WITHDRAWN = "withdrawn"
"""The code of a job that a strict submission withdrew, because too few guardians had it in time."""

JOB_EXISTS = "job-exists"
"""The code with which a job is refused if a different job has its id."""

VOID_CODES = (WITHDRAWN, JOB_EXISTS)
"""The codes of jobs that have ended without ever being accepted."""

STEM_KEPT = 16
"""Number of leading characters of a long id that its identity keeps. A hash replaces the rest."""

_STEM_MAX = 28
"""Maximum length of an identity before its mark, which leaves room for the number of an attempt."""

_GUARDED_RUNS = 10**14
"""Lowest number of a turn of a service with guardians. An id has room for its 15 digits."""


class IdentityIndex:
    """Finds the identities of an id among many names of jobs, without reading the others."""

    def __init__(self) -> None:
        self._by_stem: dict[str, set[JobId]] = {}

    def add(self, name: JobId) -> None:
        parsed = parse_id(name)
        if parsed.tag:
            self._by_stem.setdefault(parsed.stem, set()).add(name)

    def discard(self, name: JobId) -> None:
        stem = parse_id(name).stem
        names = self._by_stem.get(stem, set())
        names.discard(name)
        if not names:
            self._by_stem.pop(stem, None)

    def of(self, job: JobId) -> list[JobId]:
        """Return the identities of the id `job` that were added, alone or with an attempt."""
        return identities_among(job, self._by_stem.get(stem_of(job), ()))


def identity_of(job: JobId, origin: NodeId, now: Instant) -> JobId:
    """Return the identity of the job that is submitted with the id `job` at `origin` at `now`."""
    tag = blake2b(f"{origin} {now}".encode(), digest_size=4).hexdigest()
    return tagged_id(stem_of(job), tag)


def stem_of(job: JobId) -> JobId:
    """Return what all identities of an id have before their mark: the id, unless it is long."""
    if len(job) <= _STEM_MAX:
        return job
    digest = blake2b(job.encode(), digest_size=(_STEM_MAX - STEM_KEPT) // 2).hexdigest()
    return JobId(job[:STEM_KEPT] + digest)


def identities_among(job: JobId, names: Iterable[JobId]) -> list[JobId]:
    """Return the identities of the id `job` that occur in `names`, alone or with an attempt."""
    prefix = tagged_id(stem_of(job), "")
    return sorted({parse_id(name).first for name in names if name.startswith(prefix)})


def given_id(view: JobView) -> JobId:
    """Return the id under which a user submitted the job of which `view` is any attempt."""
    return view.row.long_id or untagged(view.row.retry_of or view.job)


def is_void(view: JobView) -> bool:
    """Return whether a job ended without ever being accepted, which leaves its id free."""
    return view.row.code in VOID_CODES


def meant_by_id(views: list[JobView], me: NodeId) -> list[JobView]:
    """Choose among jobs with one id those that the id can mean at node `me`.

    Accepted jobs go before void ones, and the node's own before those of others. Of several jobs
    from one origin, only the latest counts. The id is ambiguous if more than one job remains.
    """
    views = [view for view in views if not is_void(view)] or views
    views = [view for view in views if view.row.home in (me, None)] or views
    oldest_first = sorted(views, key=lambda view: (view.row.submitted_at, view.job))
    return list({view.row.home: view for view in oldest_first}.values())


def service_of(job: JobId, spec: JobSpec) -> str | None:
    """Return the name of the service of which a job is a turn, or None if it is not a turn.

    A user's job from before ids had tags may have a turn's id, so it must also be built like one.
    """
    parsed = parse_id(job)
    is_single = spec.guardians == len(spec.shards) == len(spec.placement.nodes) == 1
    return parsed.stem if parsed.kind is IdKind.TURN and spec.name == job and is_single else None


def first_guarded_run(group: JobId, term: int, incarnation: int) -> int:
    """Return the number from which one leader of a service with guardians counts its turns.

    It is a hash, because a leader cannot know which ids its predecessors have used. A node that
    still holds one of their turns would answer an offer of the same id with that turn's state.
    """
    digest = blake2b(f"{group} {term} {incarnation}".encode(), digest_size=8).digest()
    return _GUARDED_RUNS + int.from_bytes(digest, "big") % (8 * _GUARDED_RUNS)


def is_guarded_turn(job: JobId, spec: JobSpec) -> bool:
    """Return whether a job is a turn of a service with guardians."""
    return service_of(job, spec) is not None and parse_id(job).run >= _GUARDED_RUNS
