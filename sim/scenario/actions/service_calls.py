"""The timeline actions with which any node asks, shows and stops a service with guardians."""

from __future__ import annotations

from typing import Annotated

import msgspec
from msgspec import Meta

from sim.scenario.actions.base import JOB_ID, TimedAction


class ServiceAction(TimedAction, frozen=True, kw_only=True):
    """Base class of the requests to a service that `serve` has started with `guardians`."""

    source: str = msgspec.field(name="from")
    """The node at which the request is made."""
    name: str = "service"
    """The name of the service."""
    wait: str = "30s"
    """Longest time to wait for the answer."""


class AskServiceAction(ServiceAction, frozen=True, kw_only=True, tag="ask-service"):
    """An action that sends a request to a service with guardians, as `meshd service ask` does.

    A modelled service is a ledger, which appends the id of each request to its state.
    """

    id: Annotated[str, Meta(pattern=JOB_ID)] = ""
    """Makes the request idempotent, also at another node. By default each request has a new id."""


class ShowServiceAction(ServiceAction, frozen=True, kw_only=True, tag="show-service"):
    """An action that reads the state of a service with guardians, as `meshd service show` does."""


class StopServiceAction(ServiceAction, frozen=True, kw_only=True, tag="stop-service"):
    """An action that stops a service with guardians, as `meshd service stop` does."""
