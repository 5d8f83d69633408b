"""Refuses requests about another operator's jobs, and says who has cancelled or removed a job."""

from meshd.node.requests.context import RequestContext
from meshd.scheduler.jobs.identity import given_id
from meshd.scheduler.jobs.ownership import OTHER_OPERATOR
from meshd.scheduler.jobs.states import JobView
from protocols.errors import MeshError
from protocols.removal import Requester


def operator_refusal(context: RequestContext, view: JobView, verb: str) -> MeshError | None:
    """Return the error for a request such as "cancel", or None if this node may make it."""
    if context.node.scheduler.catalogue.has_say(context.me, view.job):
        return None
    home = context.names.name_of(view.row.home or context.me)
    message = f"{given_id(view)} belongs to the operator of {home}, and not to this node's"
    return MeshError(OTHER_OPERATOR, f"{message}; ask that operator to {verb} it")


def describe_requester(context: RequestContext, by: Requester) -> str:
    """Say who has cancelled or removed a job, and at which node."""
    who = {None: "an unknown user", "": "the daemon's owner"}.get(by.user, f"user {by.user}")
    if user_name := context.facts.user_names.get(by.user or ""):
        who = f"{user_name} ({who})"
    return f"{who} at {context.names.name_of(by.node)}"


def check_own(context: RequestContext, name: str, user: str | None, noun: str = "job") -> None:
    """Refuse another user's work, which is remote or has taken its id since the guard looked."""
    if not context.caller.sees(user):
        message = f"the capability does not allow this: the {noun} {name} is not yours"
        raise MeshError("capability-refused", message)
