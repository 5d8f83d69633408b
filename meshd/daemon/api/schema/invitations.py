"""Records of the control API with which an operator's command waits for a new node."""

import msgspec

from meshd.daemon.api.schema.base import Request


class InvitationUpdate(msgspec.Struct):
    """A line of the stream on which an operator's command waits for requests to join."""

    request: bytes | None
    """A `Join` message as msgpack; null in the first line and in the keepalives, which follow once
    a second.
    """


class InvitationReply(Request, frozen=True):
    """The operator's response to the request that its stream has delivered last."""

    node: str
    """Id of the node that made the request."""
    response: bytes
    """A `Certified` or `Failure` message as msgpack, which is passed on to that node."""


class InvitationAnswer(msgspec.Struct):
    """Confirmation of an operator's response to a request to join."""

    relayed: bool
    """Whether the node's request was still open, so that the response is sent to it."""
