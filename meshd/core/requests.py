"""A user's request as an event, and the node's answer to it as an effect."""

from dataclasses import dataclass
from typing import TypeAlias

import msgspec

from meshd.core.answers import RequestRefusal, RequestResult
from meshd.core.job_requests import JobRequest
from meshd.core.operator_requests import OperatorRequest
from meshd.core.service_calls import CallService, ConfirmLeadership
from meshd.core.started_services import ListStartedServices
from protocols.errors import InputError
from protocols.types import Cid

UserRequest: TypeAlias = (
    JobRequest | OperatorRequest | CallService | ConfirmLeadership | ListStartedServices
)
"""Anything that a user can ask a node to do."""


class RequestCaller(msgspec.Struct, frozen=True):
    """The party that makes a request, whose token the driver has checked. By default, the owner."""

    user: str = ""
    """The user to whom new work belongs, or "" for the node's owner."""
    is_owner: bool = True
    is_client: bool = False
    """Whether the request has come from a libp2p client."""
    sees_all: bool = True
    """Whether the request covers the objects of every user, and not only the caller's own."""
    abbreviates: bool = True
    """Whether the caller may mean a job by a prefix of its id."""

    def sees(self, user: str | None) -> bool:
        """Return whether the request covers the objects of a user."""
        return self.sees_all or (bool(self.user) and user == self.user)


class HostFacts(msgspec.Struct, frozen=True, omit_defaults=True):
    """The facts that a request needs and that only the node's host can find out."""

    missing_blobs: tuple[Cid, ...] = ()
    """The blobs of the requested work that are not in the store."""
    store_refusal: RequestRefusal | None = None
    """The reason why the disk takes no new work, or None if it does."""
    has_orbits: bool = True
    """Whether the host has a constellation from which it makes contact plans."""
    refuses_commands: bool = False
    """Whether the host runs no commands because it cannot confine them."""
    user_names: dict[str, str] = {}
    """The names of the users whom the answer may mention, by their ids."""

    def check_store(self) -> None:
        """Raise "disk-full" or "store-locked" if the disk takes no new work."""
        if self.store_refusal:
            raise self.store_refusal.as_error()


NODE_OWNER = RequestCaller()
"""The caller of the requests that arrive on a daemon's control socket."""

HEALTHY_HOST = HostFacts()
"""The facts of a host that has no reason to refuse anything."""


@dataclass(frozen=True, slots=True)
class RequestMade:
    """A user's request. Unless the node stops first, it emits exactly one `RequestAnswered`."""

    id: int
    """A number that differs from that of every unanswered request at this node."""
    body: UserRequest
    caller: RequestCaller = NODE_OWNER
    facts: HostFacts = HEALTHY_HOST


@dataclass(frozen=True, slots=True)
class RequestAbandoned:
    """The caller of the `RequestMade` with the same id has hung up.

    A change that the request has not begun yet is refused. One that it has begun goes on.
    """

    id: int


@dataclass(frozen=True, slots=True)
class RequestAnswered:
    """The answer to the `RequestMade` with the same id.

    A result may rest on the writes of earlier events, so a driver passes it on only when all
    commits that have begun are on disk.
    """

    id: int
    outcome: RequestResult | RequestRefusal


def abandoned_error() -> InputError:
    """Return the refusal of a request whose caller has hung up."""
    return InputError("client-gone", "the client disconnected before its request was begun")
