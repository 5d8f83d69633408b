"""Relays requests to join a closed mesh to the `meshd operator invite` commands that wait here.

The daemon knows neither an invitation's secret nor the operator's key, and decides nothing.
"""

from collections.abc import AsyncIterator
from dataclasses import dataclass, field

import trio

from meshd.daemon.api.schema.invitations import InvitationAnswer, InvitationReply, InvitationUpdate
from protocols.client import Failure
from protocols.errors import InputError, MeshError, NotFound, ProtocolError
from protocols.join import JOIN_STREAM, Certified, Join
from protocols.types import NodeId

INVITATIONS_MAX = 64
"""Maximum number of invitations that wait at one daemon."""

KEEPALIVE_S = 1.0
"""Interval between the keepalives on an invitation's stream, at which its command checks expiry."""

REPLY_S = 30.0
"""Time for which a request to join waits for the operator's command to respond."""


@dataclass(slots=True)
class _Pending:
    """A request to join that waits for the operator's response."""

    request: Join
    is_delivered: bool = False
    response: Certified | Failure | None = None
    """The operator's response. It stays None if the invitation ends first."""
    settled: trio.Event = field(default_factory=trio.Event)


@dataclass(slots=True)
class _Invitation:
    """An invitation whose command is waiting, with its open requests in order of arrival."""

    pending: dict[NodeId, _Pending] = field(default_factory=dict)
    arrived: trio.Event = field(default_factory=trio.Event)


class InvitationsApi:
    """The rendezvous between new nodes, which use libp2p, and commands on the control API."""

    def __init__(self) -> None:
        self._invitations: dict[str, _Invitation] = {}

    async def wait(self, invitation: str) -> AsyncIterator[InvitationUpdate]:
        """Keep an invitation open for as long as the client reads its stream of requests.

        Raises:
            MeshError: "invitation-exists" if another client already waits for this invitation.
        """
        if invitation in self._invitations:
            raise MeshError("invitation-exists", "another command waits for this invitation")
        return self._updates(invitation)

    async def _updates(self, key: str) -> AsyncIterator[InvitationUpdate]:
        invitation = _Invitation()
        if self._invitations.setdefault(key, invitation) is not invitation:
            return
        try:
            while True:
                invitation.arrived = trio.Event()
                fresh = [each for each in invitation.pending.values() if not each.is_delivered]
                for pending in fresh:
                    pending.is_delivered = True
                    yield InvitationUpdate(JOIN_STREAM.encode(pending.request))
                yield InvitationUpdate(None)
                with trio.move_on_after(KEEPALIVE_S):
                    await invitation.arrived.wait()
        finally:
            del self._invitations[key]
            for pending in invitation.pending.values():
                pending.settled.set()

    def reply(self, invitation: str, request: InvitationReply) -> InvitationAnswer:
        """Pass the operator's response on to the node that is waiting for it.

        Raises:
            InputError: "bad-request" if the response is neither `Certified` nor `Failure`.
        """
        try:
            response = JOIN_STREAM.decode(request.response)
        except ProtocolError as error:
            raise InputError("bad-request", f"the response is invalid: {error.message}") from None
        if isinstance(response, Join):
            raise InputError("bad-request", "the response must be `Certified` or `Failure`")
        known = self._invitations.get(invitation)
        pending = None if known is None else known.pending.get(NodeId(request.node))
        if pending is not None:
            pending.response = response
            pending.settled.set()
        return InvitationAnswer(relayed=pending is not None)

    async def join(self, request: Join, peer: NodeId) -> Certified | Failure:
        """Relay a new node's request, and return the operator's response.

        Args:
            peer: The id with which the node has authenticated its connection.

        Raises:
            MeshError: "id-mismatch", "unknown-invitation", "busy" or "time-out".
        """
        if request.node != peer:
            raise MeshError("id-mismatch", "a node can ask only for its own certificate")
        invitation = self._invitations.get(request.invitation)
        if invitation is None:
            raise _unknown()
        if peer in invitation.pending:
            raise MeshError("busy", "this node already has an open request to join")
        pending = invitation.pending[peer] = _Pending(request)
        invitation.arrived.set()
        try:
            with trio.move_on_after(REPLY_S):
                await pending.settled.wait()
        finally:
            del invitation.pending[peer]
        if not pending.settled.is_set():
            raise MeshError("time-out", f"the operator's command did not respond in {REPLY_S:g} s")
        if pending.response is None:
            raise _unknown()
        return pending.response


def _unknown() -> NotFound:
    return NotFound(
        "unknown-invitation",
        "no `meshd operator invite` waits for this token: it has been used, has expired or was "
        "cancelled; ask for a new one",
    )
