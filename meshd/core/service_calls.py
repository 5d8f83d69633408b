"""The request about a service that has guardians, its result, and the event that it causes."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

import msgspec

from meshd.core.answers import RequestResult
from protocols.service import ServiceCall, ServiceStatus
from protocols.types import Cid, NodeId


class CallService(msgspec.Struct, frozen=True, tag="CallService"):
    """A request at any node about a service with guardians. The result is `ServiceReported`.

    After any refusal but "outcome-unknown", the request has not changed the service's state.
    """

    address: str
    """The service's name, its identity `NAME@TAG`, or its address `NAME@TAG:SITE,SITE`."""
    verb: Literal["show", "ask", "stop"]
    id: str = ""
    """The idempotency key, which "ask" needs."""
    text: str = ""
    wait_s: float = 30.0
    force: bool = False
    """Whether a "stop" that finds no majority has the nodes in reach forget the service."""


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


@dataclass(frozen=True, slots=True)
class ServiceCalled:
    """A request to send a call once to some nodes, and to drop their earlier replies to it."""

    nodes: tuple[NodeId, ...]
    """The ids of the nodes, which may include this one, or the addresses of their sites."""
    call: ServiceCall
