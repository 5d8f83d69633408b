"""Asks other nodes what they keep of an ended job, before a request relies on them."""

from __future__ import annotations

from meshd.core import JobInspected
from meshd.daemon.context import DaemonContext
from meshd.scheduler.jobs.identity import given_id
from meshd.scheduler.jobs.outputs.losses import JobLosses
from meshd.scheduler.jobs.states import JobView
from protocols.errors import MeshError

INSPECTION_S = 5.0
"""Time for which a request waits for a job's sink and holders to say what they keep."""

RESUBMIT = "submit it again under a new id"
"""The advice for a job that no node can run again."""


async def inspect_job(context: DaemonContext, view: JobView) -> JobLosses:
    """Ask an ended job's sink and holders what they keep, and return what it has lost."""
    detector = context.node.publications.losses
    now = context.clock.now
    await context.driver.submit(JobInspected(view.job))
    await context.driver.wait_until(
        lambda: not detector.is_inspecting(view.job, now()), INSPECTION_S
    )
    return detector.losses(view, now())


def referral(context: DaemonContext, view: JobView, verb: str, fallback: str) -> MeshError:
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
