"""The replicated record of a service: its definition, its state and the outcomes of its requests.

A record starts in the inline format, whose register holds all outcomes. When it outgrows that
format, and the presences of all guardians are known, the outcomes move to the rows of `outcomes`.
"""

from collections import ChainMap
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import lru_cache
from hashlib import blake2b
from typing import Annotated, Literal, cast

import msgspec
from msgspec import Meta, msgpack
from msgspec.structs import replace

from meshd.core.rows import RowKind, RowPolicy, packed
from meshd.scheduler.placement.job_keys import key_fault
from meshd.scheduler.replication.raft import HEAD_KEY
from meshd.scheduler.replication.register import REGISTER_KEY
from meshd.scheduler.replication.state import END_KEY, hard_states
from meshd.scheduler.services.guarded.outcomes import (
    REQUEST_IDS_MAX,
    RING_READERS,
    WITH_ID,
    WITHOUT_ID,
    EvictedTurn,
    RequestOutcome,
    Rows,
    WindowHead,
)
from protocols.bounds import Cid_, Code, Count, Name, Nanoseconds, Node_, Text
from protocols.errors import UNREADABLE
from protocols.guard import Members
from protocols.jobspec import JobSpec
from protocols.types import Cid

DEFINITION_KEY = "service"
"""Key of the row that holds the first `ServiceDefinition`."""

UPDATE_KEY = f"{REGISTER_KEY}/definition"
"""Key of the row that holds the `ServiceDefinition` of the latest update, if there was one."""

INLINE_OUTCOMES_MAX = 16
"""Number of outcomes above which a record leaves the inline format if its guardians allow it.

Each turn sends all inline outcomes to each follower, at about 100 bytes apiece.
"""

ANSWERS_KEPT = 8
"""Number of the latest states that a guardian keeps because they are the answers to requests."""


class ServiceDefinition(msgspec.Struct, frozen=True, array_like=True):
    """The settings of a service with guardians, of which an update changes only the program."""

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
    """Whether only satellites are invited as guardians, as decided at the start."""
    version: Count = 1
    """The number of the program in `spec`, which grows with each update."""
    project: Text = ""
    """The name of the project whose table has last described the service, or ""."""

    def __post_init__(self) -> None:
        if fault := key_fault(self.spec, "a service"):
            raise ValueError(fault)

    @property
    def updates(self) -> int:
        """The number of updates so far, which rows, calls and statuses have as their version."""
        return max(0, self.version - 1)


class TurnResult(msgspec.Struct, frozen=True, array_like=True):
    """A state of a service, and the turn that produced it. Turn 0 has the initial state."""

    turn: Count = 0
    state: Cid_ | None = None
    at: Nanoseconds = 0
    """Time at which the leader received the state, or at which the service was started."""
    node: Node_ | None = None
    """The node that ran the turn."""


class ServiceState(msgspec.Struct, frozen=True, array_like=True):
    """The value of a service's register. A leader replaces it only once it is committed."""

    blob: Cid_ | None = None
    """The state of `latest`, in the position at which Raft looks for the blob of a register."""
    latest: TurnResult = TurnResult()
    prior: TurnResult = TurnResult()
    """The `latest` of the replaced value, which is committed even if this value never will be."""
    outcomes: Annotated[tuple[RequestOutcome, ...], Meta(max_length=REQUEST_IDS_MAX)] | None = ()
    """The most recent outcomes, oldest first, or None if the record has left the inline format."""
    forgotten_turn: EvictedTurn = -1
    """The turn of the newest outcome that has been evicted from `outcomes`, or -1 if none has."""
    with_id: WindowHead = WindowHead()
    without_id: WindowHead = WindowHead()
    answered: Annotated[tuple[Cid_, ...], Meta(max_length=ANSWERS_KEPT)] = ()
    """The latest states that are the answers of outcomes in the windows, oldest first."""
    version: Count = 1
    """The version of the definition whose program runs the next turn."""
    writes_answers: bool | None = None
    """Whether the program writes answers, so that its hosts must support them; None if unknown."""

    def __post_init__(self) -> None:
        if self.blob != self.latest.state:
            raise ValueError("the register's blob is not the service's state")

    @property
    def is_inline(self) -> bool:
        """Whether the record has the inline format, whose register holds all outcomes."""
        return self.outcomes is not None

    def answer_states(self, later: Sequence[RequestOutcome] = ()) -> tuple[Cid, ...]:
        """Return the states to keep for repeated requests, once the `later` outcomes are added."""
        outcomes = (*(self.outcomes or ()), *later)
        states = [*self.answered, *(o.state for o in outcomes if o.state and o.answer is None)]
        return tuple(dict.fromkeys(reversed(states)))[:ANSWERS_KEPT][::-1]

    def after(self, result: TurnResult) -> ServiceState:
        """Return the value that follows this one, with a turn's result or else with `latest`."""
        return replace(self, blob=result.state, latest=result, prior=self.latest)

    def fits_inline(self, new: Sequence[RequestOutcome]) -> bool:
        """Return whether the inline format holds this value and new outcomes cheaply and fully."""
        if self.outcomes is None or self.version > 1:
            return False
        is_plain = all(each.answer is None and not each.message for each in new)
        return not new or (is_plain and len(self.outcomes) + len(new) <= INLINE_OUTCOMES_MAX)

    def with_inline(self, new: Sequence[RequestOutcome]) -> ServiceState:
        """Return this inline value with further outcomes. It has no room for earlier messages."""
        earlier = (replace(o, message="") if o.message else o for o in self.outcomes or ())
        outcomes = (*earlier, *new)
        evicted = outcomes[:-REQUEST_IDS_MAX]
        forgotten_turn = evicted[-1].turn if evicted else self.forgotten_turn
        return replace(self, outcomes=outcomes[-REQUEST_IDS_MAX:], forgotten_turn=forgotten_turn)

    def with_rows(
        self, held: Mapping[str, bytes], new: Sequence[RequestOutcome]
    ) -> tuple[ServiceState, dict[str, bytes]]:
        """Add any inline outcomes and then the `new` ones to the windows.

        Args:
            held: The rows of the record, which are not changed.

        Returns:
            The new value, and the rows that must be proposed together with it.
        """
        written: dict[str, bytes] = {}
        # A ChainMap writes only to its first mapping.
        rows = ChainMap(written, cast("dict[str, bytes]", held))
        with_id = self.with_id
        without_id = self.without_id
        for outcome in (*(self.outcomes or ()), *new):
            if outcome.has_id:
                with_id = WITH_ID.add(rows, with_id, outcome)
            else:
                without_id = WITHOUT_ID.add(rows, without_id, outcome)
        state = replace(self, outcomes=None, answered=self.answer_states(new))
        return replace(state, with_id=with_id, without_id=without_id), written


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

_READERS: dict[str, Callable[[bytes], object]] = {
    DEFINITION_KEY: read_definition,
    UPDATE_KEY: read_definition,
    REGISTER_KEY: read_state,
    END_KEY: read_reason,
}
"""The decoders of the rows that belong to no ring, by key."""


@lru_cache(128)
def state_in(value: bytes | None) -> ServiceState:
    """Return the decoded value of a register, or an empty one for None."""
    return ServiceState() if value is None else read_state(value)


def update_text(spec: JobSpec) -> str:
    """Return the text under which the outcome of an update is kept. No request can have it."""
    return "\0" + blake2b(msgpack.encode(spec, order="deterministic")).hexdigest()


def blobs_in(rows: Rows) -> list[Cid]:
    """Return the blobs that a follower needs before it stores some valid rows."""
    has_program = UPDATE_KEY in rows and END_KEY not in rows
    program = read_definition(rows[UPDATE_KEY]).spec.cids if has_program else ()
    return [cid for cid in (state_in(rows.get(REGISTER_KEY)).blob, *program) if cid]


def row_faults(held: Mapping[str, bytes], new: Mapping[str, bytes]) -> dict[str, str]:
    """Validate `new` rows against those already `held`, and return the errors by row key.

    Rows with unknown keys are accepted unchecked, because later releases may add such rows.
    """
    required = (DEFINITION_KEY, REGISTER_KEY)
    faults = {key: "it is missing" for key in required if key not in held and key not in new}
    if HEAD_KEY in new:
        faults[HEAD_KEY] = "its key is malformed"
    for key in sorted(new):
        read = _READERS.get(key) or RING_READERS.get(key.rpartition("/")[0]) or bytes
        try:
            read(new[key])
        except UNREADABLE as error:
            faults[key] = str(error)
    if faults or REGISTER_KEY not in new:
        return faults
    written = _keys_written(state_in(held.get(REGISTER_KEY)), state_in(new[REGISTER_KEY]))
    return {key: "it is missing" for key in written if key not in new}


def _keys_written(before: ServiceState, after: ServiceState) -> list[str]:
    """Return the keys of the rows that have changed between two values of the register."""
    return [
        *WITH_ID.keys(after.with_id.count, before.with_id.count),
        *WITHOUT_ID.keys(after.without_id.count, before.without_id.count),
        *([UPDATE_KEY] if after.version != before.version else []),
    ]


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
        if found:
            key, why = min(found.items())
            faults |= dict.fromkeys(keys, f"row {key!r} of the service cannot be read: {why}")
    return faults


def row_key(group: str, key: str) -> str:
    """Return the key under which a node stores one replicated row of a service."""
    return f"{GROUP_ROW.prefix}{group}/{key}"
