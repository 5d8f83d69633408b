"""Puts the outcomes and the logs of services, with or without guardians, into replies."""

from collections.abc import Sequence

from msgspec import msgpack

from meshd.cluster.cluster import Cluster
from meshd.scheduler.services.guarded.group import ServiceGroup
from meshd.scheduler.services.guarded.outcomes import RequestOutcome
from meshd.scheduler.services.service import LocalOutcome, LoggedTurn
from meshd.scheduler.services.status import describe_failure, named
from protocols.bounds import CHUNK_BYTES_MAX, STDERR_CHARACTERS_MAX, TEXT_MAX
from protocols.jobspec import JobSpec
from protocols.service import (
    REPORTED_TURNS_MAX,
    ReportedTurn,
    ServiceCall,
    ServiceReply,
)


def committed_reply(group: ServiceGroup, call: ServiceCall, text: str) -> ServiceReply | None:
    """Return the committed outcome of an "ask" or an "update", or None if it may yet get one."""
    name = group.definition.name
    outcome = group.outcome(call.request)
    if outcome is None:
        if group.forgotten_turn_of(has_id=not call.is_anonymous) >= call.since_turn:
            message = f"{name} no longer remembers whether it has processed {call.request}"
            return ServiceReply(call.number, "outcome-unknown", f"{message}; check its state")
        if group.is_stopped:
            return ServiceReply(call.number, "not-running", describe_end(name, group.reason))
        return None
    if not outcome.is_for(text):
        message = f"{name} has had another request with the id {call.request}; choose a new id"
        return ServiceReply(call.number, "request-exists", message)
    return outcome_reply(name, group.definition.spec, call, outcome)


def outcome_reply(
    name: str, spec: JobSpec, call: ServiceCall, outcome: RequestOutcome | LocalOutcome
) -> ServiceReply:
    """Return the reply to an "ask" or an "update" that has been decided."""
    code = outcome.code
    if not code:
        return ServiceReply(
            call.number, turn=outcome.turn, state=outcome.state, answer=outcome.answer
        )
    advice = ""
    if call.verb == "update":
        message = f"{name} keeps its program, because the update failed ({code})"
        message += f": {outcome.message}" if outcome.message else ""
    elif code in ("not-running", "request-refused") and outcome.message:  # No turn has had it.
        message = outcome.message
    else:
        message = describe_failure(name, spec, code, outcome.message)
        advice = "" if call.is_anonymous else "; another try needs a new id"
    return ServiceReply(call.number, code, abridged(message + advice))


def abridged(message: str) -> str:
    """Cut the middle out of a message that is too long for a reply, and mark the cut."""
    half = TEXT_MAX // 2 - 4
    return message if len(message) <= TEXT_MAX else f"{message[:half]} [...] {message[-half:]}"


def describe_end(name: str, reason: str) -> str:
    """Return the message for a client of a service that has stopped with a reason, or with ""."""
    if reason != "revoked":
        return f"{name} was stopped"
    return (
        f"{name} has ended, because the node that started it was revoked; to resume it, save its "
        f"state with `meshd service state {name} -o FILE`, and pass that to `meshd service run "
        "--state FILE`"
    )


def reported_log(log: Sequence[LoggedTurn], cluster: Cluster) -> tuple[ReportedTurn, ...]:
    """Return as many of the latest entries of a log as fit into a reply."""
    turns = [
        ReportedTurn(
            turn=each.turn,
            at=each.at,
            host=named(cluster, each.node) if each.node else None,
            code=each.code,
            requests=each.requests,
            is_trial=each.kind != "turn",
            stderr=(each.stderr or each.message)[-STDERR_CHARACTERS_MAX:],
        )
        for each in list(log)[-REPORTED_TURNS_MAX:]
    ]
    while len(msgpack.encode(turns)) > CHUNK_BYTES_MAX:
        del turns[0]
    return tuple(turns)
