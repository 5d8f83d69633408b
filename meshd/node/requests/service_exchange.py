"""The retransmission of calls to a service that a search has found.

A change is sent only to a leader that has just reported a majority. A side without one can thus
refuse with the certainty that nothing has happened. Once a copy of the call has gone unanswered,
only committed state can decide it, and without that its outcome is unknown.
"""

import shlex
from collections.abc import Mapping

from msgspec.structs import replace

from meshd.core import BlobWanted, OwnerKind
from meshd.core.service_calls import ServiceCalled
from meshd.node.requests.context import RequestContext
from meshd.node.requests.procedure import BEFORE_CHANGE, Procedure, WaitUntil
from meshd.node.requests.service_search import (
    ROUND_S,
    SURVEY_S,
    Countdown,
    ServiceSearch,
    address_of,
)
from meshd.scheduler.jobs.timing import FETCH_NS
from meshd.scheduler.services.guarded.outcomes import REQUEST_IDS_MAX
from protocols.forward import site_address
from protocols.service import (
    ServiceCall,
    ServiceReply,
    ServiceStatus,
)
from protocols.types import Cid, NodeId

STALL_S = 10.0
"""Time without progress after which the fetch of a state ends, once its request has timed out."""


class ServiceExchange:
    """The calls of one request to the service on which its search has settled."""

    def __init__(self, context: RequestContext, search: ServiceSearch, timeout: Countdown) -> None:
        self._context = context
        self._calls = context.node.service_calls.caller
        self.search = search
        self.timeout = timeout
        self._call = ServiceCall(0, "find", search.service)
        """The present call, which gets its number when it is first sent."""

    @property
    def status(self) -> ServiceStatus:
        return self.search.found()[0][1]

    def gather(
        self, call: ServiceCall, nodes: list[NodeId]
    ) -> Procedure[dict[NodeId, ServiceReply]]:
        """Send a call that changes nothing, and return the replies that come within seconds."""
        self._call = call
        # This node's own reply is never lost, but may wait for a busy disk.
        within_s = max(SURVEY_S, self.timeout.left_s if nodes == [self._context.me] else 0)
        for _ in range(round(within_s / ROUND_S)):
            if not (silent := tuple(node for node in nodes if node not in self._replies())):
                break
            yield from self._send(silent, ROUND_S)
        return dict(self._replies())

    def read(self, call: ServiceCall) -> Procedure[ServiceReply | None]:
        """Return the reply of the best informed guardian, or None if there is none."""
        if (best := self.search.best_guardian()) is None:
            return None
        reply = (yield from self.gather(call, [best[0]])).get(best[0])
        return reply if reply and reply.code != "no-quorum" else None

    def commit(self, call: ServiceCall) -> Procedure[ServiceReply | None]:
        """Send a call to each leader in turn. Return None if none has taken it in time.

        Raises:
            InputError: "client-gone" if the client has hung up before any leader took the call.
        """
        self._call = call
        timeout = self.timeout
        is_in_doubt = False
        reply = None
        pause = Countdown(self._context, min(ROUND_S, timeout.left_s))
        while timeout.left_s and not self._final_reply():
            node, status = self.search.found()[0]
            if node and status.is_current:
                if not is_in_doubt:
                    yield BEFORE_CHANGE
                yield from self._send((node,), min(ROUND_S, timeout.left_s))
                reply = self._replies().get(node)
                is_in_doubt |= reply is None
                if reply and not is_in_doubt and reply.code not in ("no-quorum", "blob-missing"):
                    return reply
            if not (yield WaitUntil(self._final_reply, pause.left_s)) and timeout.left_s:
                pause = Countdown(self._context, min(ROUND_S, timeout.left_s))
                yield from self.search.round(timeout)
        if is_in_doubt and not self._final_reply():
            return self._unknown_outcome()
        return self._final_reply() or (reply if reply and reply.code == "blob-missing" else None)

    def fetch(self, state: Cid, request_ids: Cid | None = None) -> Procedure[bool]:
        """Fetch the blobs of the last call's reply, and return whether its state is leased here.

        A transfer may outlast the request's timeout for as long as it advances.
        """
        context = self._context
        blobs = context.node.blobs
        cids = (state, request_ids) if request_ids else (state,)
        source = next(node for node, reply in self._replies().items() if reply.state == state)
        guardians = tuple(each.node for each in self.status.guardians if each.node != context.me)
        holders = tuple(dict.fromkeys((context.me, source)))
        yield from self._keep(holders, cids)
        # In a lattice the call may have gone to a site, but a fetch needs a node's id.
        known = (each for each in (*self.status.guardians, self.status.home) if each)
        sites = {site_address(each.site): each.node for each in known if each.site is not None}
        source = sites.get(source, source)
        tenant = context.node.cluster.tenant_of(context.caller.user, context.me, source)
        kind = OwnerKind.DOWNLOAD
        for cid in (each for each in cids if each not in blobs.pins):
            yield BlobWanted(cid, source, FETCH_NS, fallbacks=guardians, owner=kind, tenant=tenant)
        advanced_at = None
        stall = Countdown(context, STALL_S)
        while not (yield WaitUntil(lambda: all(cid in blobs.pins for cid in cids), ROUND_S)):
            if (latest := list(map(blobs.advanced_at, cids))) != advanced_at:
                advanced_at = latest
                stall = Countdown(context, STALL_S)
            has_failed = all(blobs.progress(cid) is None for cid in cids)
            if has_failed or not (stall.left_s or self.timeout.left_s):
                break
            yield from self._keep(holders, cids)
        return state in blobs.pins

    def _keep(self, holders: tuple[NodeId, ...], cids: tuple[Cid, ...]) -> Procedure[None]:
        """Begin or renew the leases on some blobs."""
        for cid in cids:
            number = self._calls.next_number(self._context.clock.now())
            yield ServiceCalled(
                holders, ServiceCall(number, "keep", self.search.service, state=cid)
            )

    def _send(self, nodes: tuple[NodeId, ...], wait_s: float) -> Procedure[None]:
        """Send one copy of the call to each node, and wait for their replies."""
        if not self._call.number:
            number = self._calls.next_number(self._context.clock.now())
            self._call = replace(self._call, number=number, since_turn=self.status.turn)
        call = self._call
        awaited = set(nodes)
        yield ServiceCalled(nodes, call)
        yield WaitUntil(lambda: self._calls.replies_to(call).keys() >= awaited, wait_s)

    def _replies(self) -> Mapping[NodeId, ServiceReply]:
        return self._calls.replies_to(self._call)

    def _final_reply(self) -> ServiceReply | None:
        return next((reply for reply in self._replies().values() if reply.is_final), None)

    def _unknown_outcome(self) -> ServiceReply:
        call = self._call
        status = self.status
        why = f" ({status.message})" if status.message else ""
        address = address_of(self._context, status)
        advice = f"repeat it at any node, for {address}"
        if call.verb == "ask":
            window = REQUEST_IDS_MAX if call.is_anonymous else status.ids_max or REQUEST_IDS_MAX
            advice += f" with the id {call.request}, before {window:,} others are processed"
        elif call.verb == "update":
            advice = f"check its version with: meshd service show {shlex.quote(address)}"
        return ServiceReply(
            call.number,
            "outcome-unknown",
            f"{status.name} did not answer within {self.timeout.seconds:g} s{why}, but the request "
            f"may still take effect; {advice}",
        )
