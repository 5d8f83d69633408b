"""Asks other nodes what they keep of an ended job, before a request relies on them."""

from collections.abc import Callable, Sequence

from meshd.core import JobInspected
from meshd.core.answers import RequestResult
from meshd.core.job_requests import (
    JobInspection,
)
from meshd.node.requests.context import RequestContext
from meshd.node.requests.job_archive import load_job
from meshd.node.requests.procedure import Procedure, WaitUntil
from meshd.scheduler.jobs.identity import given_id
from meshd.scheduler.jobs.states import JobView
from protocols.errors import MeshError
from protocols.types import NodeId

INSPECTION_S = 5.0
"""Time for which a request waits for a job's sink and holders to say what they keep."""

REFRESH_S = 5.0
"""Time for which a request waits for the lists of files of the nodes that are in contact."""

RESUBMIT = "submit it again under a new id"
"""The advice for a job that no node can run again."""


def inspect_job(context: RequestContext, request: JobInspection) -> Procedure[RequestResult]:
    """Ask an ended job's sink and holders what they keep, and wait for those in contact."""
    yield from load_job(context, request.job)
    detector = context.node.publications.losses
    yield JobInspected(request.job)
    yield WaitUntil(
        lambda: not detector.is_inspecting(request.job, context.clock.now()), INSPECTION_S
    )
    yield from load_job(context, request.job)  # It may have been archived during the wait.
    return RequestResult()


def lists_have_arrived(context: RequestContext, nodes: Sequence[NodeId] = ()) -> Callable[[], bool]:
    """Return the condition that the nodes in contact have answered a `FilesWanted`."""
    listings = context.node.listings.view()
    asked = [listings[node] for node in nodes or listings if node in listings]
    return lambda: not any(each.is_awaited for each in asked)


def referral(context: RequestContext, view: JobView, verb: str, fallback: str) -> MeshError:
    """Return the "not-leading" error with which a guardian refuses a request about an ended job.

    The user is never sent to a node that has denied the job in the latest `inspect_job`.

    Args:
        verb: What the user wants to do with the job, such as "retry".
        fallback: The advice for the case that no node is in charge of the job any more.
    """
    answers = context.node.publications.losses.in_charge(view)
    name_of = context.names.name_of
    message = f"this node only guards {given_id(view)}"
    if confirmed := [name_of(node) for node, answer in answers.items() if answer]:
        message += f"; {verb} it on {' or '.join(confirmed)}"
    elif unheard := [name_of(node) for node, answer in answers.items() if answer is None]:
        message += f"; {verb} it on {' or '.join(unheard)}. If the job is unknown there, {fallback}"
    else:
        home = name_of(view.row.home or context.me)
        message += f", and {home} no longer has it, as after a restore or a lost disk; {fallback}"
    return MeshError("not-leading", message)
