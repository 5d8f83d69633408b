"""The request about a service, its result, and the event that it causes."""

from dataclasses import dataclass
from typing import Literal

import msgspec

from meshd.core.answers import RequestResult
from protocols.service import ReportedTurn, ServiceCall, ServiceStatus
from protocols.types import Cid, JobId, NodeId


class CallService(msgspec.Struct, frozen=True, tag="CallService"):
    """A request at any node about a service. The result is `ServiceReported`.

    After any refusal but "outcome-unknown" and "time-out", the request has changed nothing.
    """

    address: str
    """The service's name, its identity `NAME@TAG`, or its address `NAME@TAG:SITE,SITE`."""
    verb: Literal["show", "ask", "stop", "logs", "state", "program", "update", "remove"]
    id: str = ""
    """The idempotency key, which "ask" and "update" need."""
    text: str = ""
    wait_s: float = 30.0
    force: bool = False
    """Whether a "stop" that finds no majority has the nodes in reach forget the service."""
    is_anonymous: bool = False
    """Whether `id` is random, because the user has given none."""
    wants_state: bool = False
    """Whether to fetch a state that answers an "ask" and is cut, as "state" always does."""
    spec: bytes = b""
    """The `protocols.jobspec.JobSpec` of an "update", encoded as msgpack."""
    every_s: float | None = None
    """The interval between turns after an "update", or None to keep it."""
    version: int | None = None
    """The version of the program that an "update" must replace, or None for the present one."""
    is_dry_run: bool = False
    """Whether an "update" is only checked, without a trial turn."""
    project: str = ""
    """The project that the service belongs to after an "update", or "" to keep the present one."""


class ServiceReported(RequestResult, frozen=True, tag="ServiceReported"):
    """The result of `CallService`, and of the start of a service with guardians."""

    status: ServiceStatus
    address: str
    turn: int
    """The turn that has processed the request of an "ask", or else the latest one."""
    state: Cid | None
    """The state after that turn."""
    head: bytes | None = None
    """The first bytes of that state, or None if the node that has answered lacks them."""
    is_cut: bool = False
    """Whether the state is longer than `head`. If it was fetched, it is held for a few seconds."""
    answer: bytes | None = None
    """The program's answer to an "ask", or None if the state is the answer."""
    is_forgotten: bool = False
    """Whether an "ask" was applied so long ago that its answer is no longer kept."""
    logs: tuple[ReportedTurn, ...] = ()
    """The recent turns, oldest first, for "logs"."""
    spec: bytes = b""
    """The encoded `JobSpec` of a turn for "program", or the one that an "update" has replaced."""
    changes: tuple[str, ...] = ()
    """The differences that the dry run of an "update" has found, in words."""
    absent: tuple[NodeId, ...] = ()
    """The nodes that could take the trial turn of that update, if none of them is in reach."""
    request_ids: Cid | None = None
    """The blob with the `SavedIds` of that state, for "state". Its fetch may have failed."""


class ConfirmLeadership(msgspec.Struct, frozen=True, tag="ConfirmLeadership"):
    """A request to wake some groups that this node leads, and to wait briefly for their quorums.

    Afterwards, their statuses call this node the leader only if it has not been replaced.
    """

    groups: tuple[JobId, ...]


@dataclass(frozen=True, slots=True)
class ServiceCalled:
    """A request to send a call once to some nodes, and to drop their earlier replies to it."""

    nodes: tuple[NodeId, ...]
    """The ids of the nodes, which may include this one, or the addresses of their sites."""
    call: ServiceCall
