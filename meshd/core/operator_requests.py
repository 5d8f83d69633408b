"""The requests about standing jobs, services, outages and drains. Recordings store the tags."""

from typing import TypeAlias

import msgspec

from meshd.core.answers import RequestResult
from meshd.core.residents import RemoveResident, StartResident, StopResident
from protocols.outage import OutageSchedule, PlannedOutage
from protocols.types import Cid, Duration, NodeId


class StartStanding(msgspec.Struct, frozen=True, tag="StartStanding"):
    """A request to start a standing job or replace its program, as in `StandingJobWanted`."""

    name: str
    spec: bytes
    pattern: str
    nodes: tuple[NodeId, ...]
    takes_existing: bool = False
    removes_files: bool = False
    replaces: bool = False
    tolerates_name: bool = False
    """Whether an invalid name is only warned of, because scenarios may use a wider syntax."""
    is_dry_run: bool = False
    """Whether the request is only checked. Its result is then `ChangesPlanned`."""


class StopStanding(msgspec.Struct, frozen=True, tag="StopStanding"):
    """A request to stop a standing job. The results that already exist are still collected."""

    name: str


class ReleaseStanding(msgspec.Struct, frozen=True, tag="ReleaseStanding"):
    """A request to free the disk space of a standing job's results, up to the number `through`."""

    name: str
    through: int


class RemoveStanding(msgspec.Struct, frozen=True, tag="RemoveStanding"):
    """A request to delete a stopped standing job with all of its results."""

    name: str


class StartService(msgspec.Struct, frozen=True, tag="StartService"):
    """A request to start a service, which runs one turn of its program every `every_s` seconds."""

    name: str
    spec: bytes
    """The `protocols.jobspec.JobSpec` of one turn, encoded as msgpack."""
    every_s: float
    turns: int = 0
    """Number of turns to run, or 0 to run until the service is stopped."""
    names_model: bool = False
    """Whether the node's host serves a model under this name."""
    tolerates_name: bool = False
    """Whether an invalid name is only warned of, because scenarios may use a wider syntax."""
    guardians: int | msgspec.UnsetType = msgspec.UNSET
    """Number of nodes that replicate the service. With 1, only this one stores it.

    UNSET or 0 means 3 if three nodes stay in contact, and otherwise 1.
    """
    state: Cid | msgspec.UnsetType = msgspec.UNSET
    """The stored blob that the first turn gets as its state."""
    is_dry_run: bool = False
    """Whether the request is only checked. Its result is then `ChangesPlanned`."""
    project: str | msgspec.UnsetType = msgspec.UNSET
    """The name of the project whose table describes the service, if there is one."""
    request_ids: bytes | msgspec.UnsetType = msgspec.UNSET
    """The encoded `SavedIds` of the requests that `state` includes. They are a stored blob too."""


class AskService(msgspec.Struct, frozen=True, tag="AskService"):
    """A request to queue a text for a service's next turn, which is answered once it is queued."""

    name: str
    id: str
    """A unique id, by which a later `Note` reports the outcome of the turn."""
    text: str


class StopService(msgspec.Struct, frozen=True, tag="StopService"):
    """A request that a service run no more turns. Its last state is kept."""

    name: str


class PlanOutage(msgspec.Struct, frozen=True, tag="PlanOutage"):
    """A request to add an outage to a node's schedule. The result is `OutagesRevised`."""

    node: NodeId
    outage: PlannedOutage
    replaces: tuple[str, ...] = ()
    """The ids of the node's outages that this one replaces."""
    operator: str = ""
    """The id of the operator who will sign the schedule, or "" if the asked node signs it."""


class CancelOutages(msgspec.Struct, frozen=True, tag="CancelOutages"):
    """A request to cancel one outage, or all of a node. The result is `OutagesRevised`."""

    which: str
    """The id of an outage or the name of a node, as the user gave it."""
    node: NodeId | None = None
    """The node that `which` names, if any."""
    operator: str = ""
    """The id of the operator who will sign the schedule, or "" if the asked node signs it."""


class OutagesRevised(RequestResult, frozen=True, tag="OutagesRevised"):
    """The outages of a node that a request has planned or cancelled."""

    node: NodeId
    outages: tuple[PlannedOutage, ...]
    is_changed: bool = True
    unsigned: OutageSchedule | None = None
    """The new schedule, if it takes effect only when an operator has signed and loaded it."""


class StartDrain(msgspec.Struct, frozen=True, tag="StartDrain"):
    """A request that a node accept no more work, wait for its current work, and return the rest."""

    within_ns: Duration | None = None
    """Longest wait in mission time, or None for the default."""


class EndDrain(msgspec.Struct, frozen=True, tag="EndDrain"):
    """A request that a drained node accept work again. The result is `DrainEnded`."""


class DrainEnded(RequestResult, frozen=True, tag="DrainEnded"):
    """The result of `EndDrain`."""

    was_drained: bool


OperatorRequest: TypeAlias = (
    StartStanding
    | StopStanding
    | ReleaseStanding
    | RemoveStanding
    | StartResident
    | StopResident
    | RemoveResident
    | StartService
    | AskService
    | StopService
    | PlanOutage
    | CancelOutages
    | StartDrain
    | EndDrain
)
"""Any request that is not about an ordinary job."""
