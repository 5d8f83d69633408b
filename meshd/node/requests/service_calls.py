"""The request that shows, asks or stops a service with guardians, at any node.

A change is sent only to a leader that has just reported a majority. A side without one can thus
refuse with the certainty that nothing has happened. Once a copy of the call has gone unanswered,
only committed state can decide it, and without that its outcome is unknown.
"""

from __future__ import annotations

import re

from meshd.core.service_calls import CallService, ServiceCalled, ServiceReported
from meshd.node.requests.context import RequestContext
from meshd.node.requests.job_ownership import check_own
from meshd.node.requests.procedure import Procedure, WaitUntil
from meshd.node.requests.service_search import (
    ROUND_S,
    SURVEY_S,
    Countdown,
    ServiceSearch,
    address_of,
    is_live,
)
from meshd.node.requests.services import unknown_service
from meshd.scheduler.jobs.guarded.record import REQUEST_IDS_MAX
from meshd.scheduler.jobs.ownership import OTHER_OPERATOR
from protocols.bounds import TEXT_MAX
from protocols.errors import InputError, MeshError
from protocols.service import REQUEST_ID_MAX, ServiceCall, ServiceReply, ServiceStatus
from protocols.types import NodeId

CALL_WAIT_S_MAX = 3_600
"""Maximum time, in seconds, for which a request waits for a service with guardians."""

_REQUEST_ID = re.compile(rf"[!-~]{{1,{REQUEST_ID_MAX}}}")
"""Pattern of a valid id of a request, which is printable ASCII without spaces."""

_FORCE = "; if they are lost for good, --force deletes what is left of the service"
"""The advice for a stop that has found no majority."""


def call_service(context: RequestContext, request: CallService) -> Procedure[ServiceReported]:
    """Find a service's guardians, check that it is the caller's, and make the call."""
    if fault := _fault(request):
        raise InputError("bad-request", fault)
    timeout = Countdown(context, request.wait_s)
    search = ServiceSearch.from_address(context, request.address)
    yield from search.survey(min(SURVEY_S, request.wait_s))
    while request.verb != "show" and not search.found() and search.silent() and timeout.left_s:
        yield from search.round(timeout)
    status = _choose(context, search)
    warnings = search.warnings() if status.is_stopped else []
    if warnings and request.verb != "show":
        advice = f"try again later, or name the stopped one: {status.group}"
        raise MeshError("no-quorum", f"{warnings[0]}; {advice}")
    search.service = status.group  # No retry may reach a later service of the same name.
    call = _Call(context, search, request)
    reply = yield from (call.read() if request.verb == "show" else call.commit(timeout))
    if reply is None and request.force and search.reporters(status):
        return (yield from _discard(context, search))
    if reply is None:
        raise _no_quorum(search, _FORCE if request.verb == "stop" and not request.force else "")
    if reply.code:
        raise MeshError(reply.code, reply.message)
    status = reply.services[0] if reply.services else search.found()[0][1]
    address = address_of(context, status)
    return ServiceReported(
        status, address, reply.turn, reply.state, reply.head, warnings=tuple(warnings)
    )


def _fault(request: CallService) -> str:
    """Return why a request is invalid, or "" if it is not."""
    if not 0 < request.wait_s <= CALL_WAIT_S_MAX:
        return f"the time to wait for a service must be above 0 and at most {CALL_WAIT_S_MAX:,} s"
    if request.verb == "ask" and not _REQUEST_ID.fullmatch(request.id):
        return f"a request's id must be 1 to {REQUEST_ID_MAX} ASCII characters without spaces"
    if request.force and request.verb != "stop":
        return "only the stop of a service can be forced"
    if len(request.text) > TEXT_MAX:
        return f"a request's text must have at most {TEXT_MAX:,} characters"
    return ""


def _choose(context: RequestContext, search: ServiceSearch) -> ServiceStatus:
    """Return the one service that a search has found, if the caller may use it."""
    name = search.service
    found = [status for _, status in search.found()]
    if not found and search.silent():
        raise _no_quorum(search)
    if not found and OTHER_OPERATOR in search.codes.values():
        message = f"only another operator's nodes may have a service {name!r}"
        raise MeshError(OTHER_OPERATOR, f"{message}; use a daemon of that operator")
    if not found:
        raise unknown_service(context, name)
    live = [each for each in found if is_live(each) and context.caller.sees(each.user)]
    if len(live) > 1:
        identities = " or ".join(each.group for each in live)
        message = f"{name} was started at nodes that did not know of each other"
        raise InputError("ambiguous-service", f"{message}; name one service: {identities}")
    status = (live or found)[0]
    check_own(context, name, status.user, "service")
    return status


class _Call:
    """One call to the service on which a search has settled, with its retransmissions."""

    def __init__(
        self, context: RequestContext, search: ServiceSearch, request: CallService
    ) -> None:
        self._context = context
        self._calls = context.node.service_calls
        self._search = search
        self._request = request
        self._message: ServiceCall | None = None

    def read(self) -> Procedure[ServiceReply]:
        """Get the details from the best informed guardian, or make do with the search's status."""
        node, status = self._search.found()[0]
        for _ in range(round(SURVEY_S / ROUND_S)):
            if node and status.role != "observer":
                reply = yield from self._send(node, status, ROUND_S)
                if reply and not reply.code:
                    return reply
        return ServiceReply(0, turn=status.turn, state=status.state)

    def commit(self, timeout: Countdown) -> Procedure[ServiceReply | None]:
        """Send the call to each leader in turn. Return None if none has taken it in time."""
        is_in_doubt = False
        pause = Countdown(self._context, min(ROUND_S, timeout.left_s))
        while timeout.left_s and not self._final_reply():
            node, status = self._search.found()[0]
            if node and status.is_current:
                reply = yield from self._send(node, status, min(ROUND_S, timeout.left_s))
                is_in_doubt |= reply is None
                if reply and not is_in_doubt and reply.code != "no-quorum":
                    return reply
            if not (yield WaitUntil(self._final_reply, pause.left_s)) and timeout.left_s:
                pause = Countdown(self._context, min(ROUND_S, timeout.left_s))
                yield from self._search.round(timeout)
        if is_in_doubt and not self._final_reply():
            raise self._unknown_outcome()
        return self._final_reply()

    def _send(
        self, node: NodeId, status: ServiceStatus, wait_s: float
    ) -> Procedure[ServiceReply | None]:
        """Send one copy of the call, and return the node's reply if it comes in time."""
        request = self._request
        number = self._calls.next_number(self._context.clock.now())
        message = self._message = self._message or ServiceCall(
            number, request.verb, status.group, request.id, request.text, status.turn
        )
        yield ServiceCalled((node,), message)
        yield WaitUntil(lambda: node in self._calls.replies_to(message), wait_s)
        return self._calls.replies_to(message).get(node)

    def _final_reply(self) -> ServiceReply | None:
        replies = self._calls.replies_to(self._message).values() if self._message else ()
        return next((reply for reply in replies if reply.is_final), None)

    def _unknown_outcome(self) -> MeshError:
        request = self._request
        status = self._search.found()[0][1]
        why = f" ({status.message})" if status.message else ""
        advice = f"repeat it at any node, for {address_of(self._context, status)}"
        if request.verb == "ask":
            advice += f" with the id {request.id}, before {REQUEST_IDS_MAX} others are processed"
        return MeshError(
            "outcome-unknown",
            f"{status.name} did not answer within {request.wait_s:g} s{why}, but the request may "
            f"still take effect; {advice}",
        )


def _discard(context: RequestContext, search: ServiceSearch) -> Procedure[ServiceReported]:
    """Have the nodes that have answered a search forget its service, and report which did."""
    calls = context.node.service_calls
    status = search.found()[0][1]
    nodes = search.reporters(status)
    call = ServiceCall(calls.next_number(context.clock.now()), "discard", status.group)
    yield ServiceCalled(tuple(dict.fromkeys((context.me, *nodes))), call)
    yield WaitUntil(lambda: calls.replies_to(call).keys() >= set(nodes), SURVEY_S)
    replies = calls.replies_to(call)
    if left := search.names_of(n for n in nodes if n not in replies or replies[n].code):
        message = f"{left} did not confirm the deletion of {status.name}, and may hear a leader"
        raise MeshError("outcome-unknown", f"{message}; stop it again")
    warning = (
        f"{status.name} was deleted at {search.names_of(nodes)}; it goes on if a majority of its "
        "guardians is alive elsewhere"
    )
    address = address_of(context, status)
    return ServiceReported(status, address, status.turn, status.state, warnings=(warning,))


def _no_quorum(search: ServiceSearch, advice: str = "") -> MeshError:
    reasons = [status.message for _, status in search.found() if status.message]
    if silent := search.names_of(search.silent()):
        reasons.append(f"no answer from {silent}")
    why = f" ({'; '.join(reasons)})" if reasons else ""
    return MeshError(
        "no-quorum",
        f"no majority of the guardians of {search.service} is in reach{why}, so this attempt has "
        f"changed nothing; try again later, or at another node{advice}",
    )
