"""Checks the ids with which a request names the job whose outputs it takes or removes."""

from meshd.node.requests.context import RequestContext
from meshd.scheduler.jobs.attempts import first_id
from meshd.scheduler.jobs.identity import given_id, is_void, stem_of
from meshd.scheduler.jobs.job_ids import parse_id, untagged
from meshd.scheduler.jobs.states import JobView
from protocols.errors import NotFound
from protocols.types import JobId


def check_whole_id(name: str, view: JobView) -> None:
    """Raise "unknown-job" if a name has found a job only as a prefix of an id that a user chose.

    Once "run1" has been removed, it is a prefix of "run10". A random id may be abbreviated.
    """
    whole = given_id(view)
    if parse_id(first_id(view)).tag and name != whole and whole.startswith(name):
        message = f"there is no job {name!r} here; if you mean {whole}, give its whole id"
        raise NotFound("unknown-job", message)


def removed_reference(context: RequestContext, job: str | None, name: JobId) -> JobId | None:
    """Return the identity of the removed job `name`, if the caller's `job` follows or reuses it.

    A submission with an id thus stays idempotent after the removal of a job that it names.
    """
    catalogue = context.node.scheduler.catalogue
    if job is None or catalogue.named(name):
        return None
    for view in catalogue.named(JobId(job)):
        if is_void(view) or not context.caller.sees(view.row.user):
            continue
        spec = view.row.spec
        for identity in (spec.reuse, spec.outputs_of.job if spec.outputs_of else None):
            if identity and (identity == name or untagged(identity) == stem_of(name)):
                return identity
    return None
