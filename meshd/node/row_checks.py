"""Validates the rows of the store before a node starts, and quarantines the unreadable ones.

A row can be unreadable because release 0.1.0 stored rows from other nodes without validating them,
because a later release wrote it, or because the disk has failed. Rows with unknown key prefixes are
left untouched.
"""

from collections.abc import Mapping
from typing import Any, NamedTuple, TypeAlias

from meshd.core import Effect, Note, Persist
from meshd.core.ports import SET_ASIDE_ROW
from meshd.core.rows import RowKind, prefix_of
from meshd.scheduler.jobs.guardian.replicator import GUARD_ROW
from meshd.scheduler.jobs.replicated_rows import JOB_KEY, RecordCheck
from meshd.scheduler.replication.raft import HEAD_KEY
from meshd.scheduler.replication.state import hard_states
from meshd.scheduler.services.guarded.record import stored_faults
from protocols.bounds import TEXT_MAX
from protocols.errors import UNREADABLE

Rows: TypeAlias = tuple[tuple[str, bytes], ...]


class CheckedRows(NamedTuple):
    """The result of validating the store: the usable rows, and what to do about the others."""

    usable: Rows
    effects: list[Effect]
    """The effects that move each unreadable row to quarantine and log it."""
    set_aside: tuple[str, ...]
    """The original keys of all quarantined rows, including those from earlier starts."""


def separate_rows(rows: Rows, kinds: Mapping[str, RowKind[Any]]) -> CheckedRows:
    """Decode every stored row, and separate the usable rows from those to be quarantined."""
    faults = {key: why for key, value in rows if (why := _fault(key, value, kinds))}
    faults |= _record_faults(rows) | stored_faults(rows)
    effects: list[Effect] = []
    for key, value in rows:
        if key in faults:
            note = Note("row-set-aside", {"key": key, "message": faults[key][:TEXT_MAX]})
            effects += [Persist(SET_ASIDE_ROW.prefix + key, value), Persist(key, None), note]
    earlier = [
        key.removeprefix(SET_ASIDE_ROW.prefix)
        for key, _ in rows
        if key.startswith(SET_ASIDE_ROW.prefix)
    ]
    usable = tuple(row for row in rows if row[0] not in faults)
    return CheckedRows(usable, effects, tuple(sorted({*earlier, *faults})))


def _fault(key: str, value: bytes, kinds: Mapping[str, RowKind[Any]]) -> str:
    """Return the reason why a row cannot be decoded, or "" if it is valid."""
    kind = kinds.get(prefix_of(key))
    if kind is None:
        return ""
    try:
        kind.check_key(key.removeprefix(kind.prefix))
        kind.decode(value)
    except UNREADABLE as error:
        return str(error)
    return ""


def _record_faults(rows: Rows) -> dict[str, str]:
    """Return the invalid rows of replicated jobs, as a mapping from key to reason.

    A job normally continues without an invalid row. If that row is the job's definition or its Raft
    state, all rows of the job are reported.
    """
    records: dict[str, dict[str, tuple[str, bytes]]] = {}
    for key, value in rows:
        if key.startswith(GUARD_ROW.prefix):
            job, _, row_key = key.removeprefix(GUARD_ROW.prefix).partition("/")
            records.setdefault(job, {})[row_key] = key, value
    faults: dict[str, str] = {}
    for record in records.values():
        found = _faults_in({row_key: value for row_key, (_, value) in record.items()})
        if JOB_KEY in found:
            found = dict.fromkeys(record, found[JOB_KEY])
        faults |= {record[row_key][0]: why for row_key, why in found.items()}
    return faults


def _faults_in(record: dict[str, bytes]) -> dict[str, str]:
    """Return the invalid rows of one replicated job, as a mapping from row key to reason."""
    try:
        head = hard_states.decode(record.pop(HEAD_KEY, b""))
    except UNREADABLE as error:
        return {JOB_KEY: f"the job's Raft state cannot be decoded: {error}"}
    return RecordCheck().faults({}, record) if record or head.held.version else {}
