"""The timeline actions that ask, show, update and stop a service."""

from typing import Annotated, Literal, TypeAlias

import msgspec
from msgspec import UNSET, Meta, UnsetType

from sim.scenario.actions.base import JOB_ID, TimedAction

ProgramFault: TypeAlias = Literal["error", "hang", "extra-answer"]
"""The ways in which the program of a modelled service can fail a turn."""


class ServiceAction(TimedAction, frozen=True, kw_only=True):
    """Base class of the requests to a service that `serve` has started."""

    source: str = msgspec.field(name="from")
    """The node at which the request is made. Without guardians, use the node of `serve`."""
    name: str = "service"
    """The name of the service."""
    wait: str = "30s"
    """Longest time to wait for the answer."""


class AskServiceAction(ServiceAction, frozen=True, kw_only=True, tag="ask-service"):
    """An action that sends a request to a service, as `meshd service ask` does.

    A modelled service is a ledger, which appends the id of each request to its state.
    """

    id: Annotated[str, Meta(pattern=JOB_ID)] = ""
    """Makes the request idempotent, also at another node. This needs guardians."""
    count: Annotated[int, Meta(ge=1, le=1_000)] | UnsetType = UNSET
    """Number of requests to send at once. Their ids are `id` followed by `-1`, `-2` and so on."""
    causes: Literal[ProgramFault, "kill"] | UnsetType = UNSET
    """Makes each turn with this request end with an error, hang, or write one answer too many.

    With `kill`, the request is valid, but its program is killed from outside once.
    """


class UpdateServiceAction(ServiceAction, frozen=True, kw_only=True, tag="update-service"):
    """An action that replaces the program of a service, as `meshd service update` does.

    The new program is another file. All settings of `serve` but `answers` are kept.
    """

    answers: bool = False
    """Whether the new program answers each request with its position in the ledger."""
    causes: ProgramFault | UnsetType = UNSET
    """Makes every turn of the new program fail in this way, so that the update is refused."""


class ShowServiceAction(ServiceAction, frozen=True, kw_only=True, tag="show-service"):
    """An action that reads the state of a service, as `meshd service show` does."""


class StopServiceAction(ServiceAction, frozen=True, kw_only=True, tag="stop-service"):
    """An action that stops a service, as `meshd service stop` does."""
