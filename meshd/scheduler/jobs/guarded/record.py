"""The replicated record of a service: its write-once definition, and its replaceable state."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from hashlib import blake2b
from typing import Annotated, Literal, TypeAlias

import msgspec
from msgspec import Meta
from msgspec.structs import replace

from meshd.core.rows import RowKind, RowPolicy, packed
from meshd.scheduler.replication.raft import HEAD_KEY
from meshd.scheduler.replication.register import REGISTER_KEY
from meshd.scheduler.replication.state import END_KEY, hard_states
from protocols.bounds import COUNT_MAX, Cid_, Code, Count, Name, Nanoseconds, Node_
from protocols.errors import UNREADABLE
from protocols.guard import Members
from protocols.jobspec import JobSpec

DEFINITION_KEY = "service"
"""Key of the row that holds the `ServiceDefinition`."""

REQUEST_IDS_MAX = 256
"""Maximum number of request ids that a service with guardians remembers. The oldest goes first."""

_Digest: TypeAlias = Annotated[bytes, Meta(min_length=12, max_length=12)]
"""The 12-byte BLAKE2b hash of a request's id or text."""


class ServiceDefinition(msgspec.Struct, frozen=True, array_like=True):
    """The settings of a service with guardians, which never change."""

    name: Annotated[str, Meta(pattern=r"\A[^/+\n]{1,24}\Z")]
    """The service's name, which is a part of its storage keys and of the ids of its turns."""
    spec: JobSpec
    """The single-shard job that each turn runs."""
    every_ns: Nanoseconds
    begun_at: Nanoseconds
    turns: Count
    """Number of turns after which the service stops; 0 to run until it is stopped explicitly."""
    user: Name | None
    """The user whose jobs the turns are, or None for the owner of the origin."""
    origin: Node_
    """The node at which the service was started."""
    operator: Node_ | None
    """The operator that owns the service, or None unless several operators share the mesh."""
    guardians: Literal[3, 5, 7]
    in_orbit: bool
    """Whether only satellites are invited as guardians. It is False in a mesh without orbits."""

    def __post_init__(self) -> None:
        if fault := turn_fault(self.spec):
            raise ValueError(fault)
        if self.spec.outputs_of or self.spec.shards[0].stage or self.spec.shards[0].takes:
            raise ValueError("a turn cannot take the outputs of other jobs or shards")


class TurnResult(msgspec.Struct, frozen=True, array_like=True):
    """A state of a service, and the turn that produced it. Turn 0 has no state."""

    turn: Count = 0
    state: Cid_ | None = None
    at: Nanoseconds = 0
    """Time at which the leader received the state, or at which the service was started."""
    node: Node_ | None = None
    """The node that ran the turn."""


class RequestOutcome(msgspec.Struct, frozen=True, array_like=True):
    """An entry of the table that makes requests idempotent."""

    id_digest: _Digest
    text_digest: _Digest
    turn: Count
    """The turn that applied the request or, if it failed, the latest turn before that."""
    state: Cid_ | None
    """The state that answers the request, or None if it failed."""
    code: Code
    """The error code with which the request failed and changed nothing, or "" if it was applied."""

    def is_for(self, text: str) -> bool:
        """Return whether the request had this text."""
        return self.text_digest == _digest(text)


class ServiceState(msgspec.Struct, frozen=True, array_like=True):
    """The value of a service's register. A leader replaces it only once it is committed."""

    blob: Cid_ | None = None
    """The state of `latest`, in the position at which Raft looks for the blob of a register."""
    latest: TurnResult = TurnResult()
    prior: TurnResult = TurnResult()
    """The `latest` of the replaced value, which is committed even if this value never will be."""
    outcomes: Annotated[tuple[RequestOutcome, ...], Meta(max_length=REQUEST_IDS_MAX)] = ()
    """The outcomes of the most recent requests, oldest first."""
    forgotten_turn: Annotated[int, Meta(ge=-1, le=COUNT_MAX)] = -1
    """The turn of the newest outcome that has been evicted, or -1 if none has."""

    def __post_init__(self) -> None:
        if self.blob != self.latest.state:
            raise ValueError("the register's blob is not the service's state")

    def outcome(self, request: str) -> RequestOutcome | None:
        """Return the outcome of the request with an id, or None if the table lacks it."""
        digest = _digest(request)
        return next((each for each in self.outcomes if each.id_digest == digest), None)

    def after(
        self, result: TurnResult, requests: Iterable[tuple[str, str]], code: str = ""
    ) -> ServiceState:
        """Return the next value, in which some requests, as (id, text), have their outcome.

        Args:
            result: The result of the turn that applied them, or `latest` if they failed.
            code: The error code with which they failed, or "".
        """
        answer = None if code else result.state
        outcomes = self.outcomes + tuple(
            RequestOutcome(_digest(request), _digest(text), result.turn, answer, code)
            for request, text in requests
        )
        evicted = outcomes[:-REQUEST_IDS_MAX]
        return replace(
            self,
            blob=result.state,
            latest=result,
            prior=self.latest,
            outcomes=outcomes[-REQUEST_IDS_MAX:],
            forgotten_turn=evicted[-1].turn if evicted else self.forgotten_turn,
        )


class GroupPointer(msgspec.Struct, frozen=True, array_like=True):
    """The last known guardians of a service, which a node keeps even after it has left them."""

    definition: ServiceDefinition
    guardians: Members
    last: TurnResult = TurnResult()
    """The newest committed state that was known when this pointer was written."""
    end: Code | None = None
    """The service's `reason` if a guardian has reported that it has stopped, or else None."""


GROUP_ROW = RowKind("service-guard/", bytes, RowPolicy.REWRITTEN)
"""Replicated rows of a service. The id of its group and the row's key follow the prefix."""

POINTER_ROW = RowKind("service-pointer/", packed(GroupPointer), RowPolicy.SOFT_STATE)
"""A `GroupPointer`. The id of the group follows the prefix."""

read_definition = packed(ServiceDefinition)
read_state = packed(ServiceState)
read_reason = msgspec.msgpack.Decoder(Code).decode


def turn_fault(spec: JobSpec) -> str:
    """Return why a job cannot be the turn of a service, or "" if it can."""
    if len(spec.shards) != 1 or spec.shards[0].input is not None or spec.stages:
        return "a service must be one shard with no input or stages: its input is its state"
    if spec.reuse:
        return "a service cannot have 'reuse': every turn has to run"
    if spec.publish or spec.speculate:
        return "a service cannot have 'publish' or 'speculate': a turn's output is its state"
    return ""


def row_faults(held: Mapping[str, bytes], new: Mapping[str, bytes]) -> dict[str, str]:
    """Validate `new` rows against those already `held`, and return the errors by row key.

    Rows with unknown keys are accepted unchecked, because later releases may add such rows.
    """
    required = (DEFINITION_KEY, REGISTER_KEY)
    faults = {key: "it is missing" for key in required if key not in held and key not in new}
    if HEAD_KEY in new:
        faults[HEAD_KEY] = "its key is malformed"
    readers = {DEFINITION_KEY: read_definition, REGISTER_KEY: read_state, END_KEY: read_reason}
    for key in sorted(readers.keys() & new.keys()):
        try:
            readers[key](new[key])
        except UNREADABLE as error:
            faults[key] = str(error)
    return faults


def stored_records(rows: Iterable[tuple[str, bytes]]) -> dict[str, dict[str, bytes]]:
    """Return the replicated rows of each service among the rows of a store, by group and key."""
    records: dict[str, dict[str, bytes]] = {}
    for path, value in GROUP_ROW.read(rows):
        group, mark, key = path.partition("/")
        if mark:
            records.setdefault(group, {})[key] = value
    return records


def stored_faults(rows: Iterable[tuple[str, bytes]]) -> dict[str, str]:
    """Return all stored rows of each service that has an invalid one, with the reason by key."""
    faults: dict[str, str] = {}
    for group, record in stored_records(rows).items():
        keys = [row_key(group, key) for key in record]
        try:
            head = hard_states.decode(record.pop(HEAD_KEY, b""))
            found = row_faults({}, record) if record or head.held.version else {}
        except UNREADABLE as error:
            found = {HEAD_KEY: str(error)}
        for key, why in found.items():
            faults |= dict.fromkeys(keys, f"row {key!r} of the service cannot be read: {why}")
    return faults


def row_key(group: str, key: str) -> str:
    """Return the key under which a node stores one replicated row of a service."""
    return f"{GROUP_ROW.prefix}{group}/{key}"


def _digest(text: str) -> bytes:
    return blake2b(text.encode(errors="surrogatepass"), digest_size=12).digest()
