"""Validates the rows of the store before a node starts, and quarantines the unreadable ones.

A row can be unreadable because release 0.1.0 stored rows from other nodes without validating them,
because a later release wrote it, or because the disk has failed. Rows with unknown key prefixes are
left untouched.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import NamedTuple, TypeAlias

import msgspec

import protocols
from meshd.core import Effect, Note, Persist
from meshd.core.ports import SET_ASIDE_ROW
from meshd.core.roster import decode_entry
from meshd.core.trust.trust import CERTIFICATE_ROW
from meshd.network.files.listings import EXCLUDED_ROW, LISTED_ROW, LISTING_ROW
from meshd.network.files.published import (
    FILE_ROW,
    FOREIGN_ROW,
    HOLDER_ROW,
    ORIGINAL_ROW,
    REMOVED_OUTPUT_ROW,
    original_rows,
)
from meshd.network.files.table import file_rows
from meshd.network.forwarding.callers import CALLER_ROW
from meshd.network.forwarding.custody import CUSTODY_ROW
from meshd.network.forwarding.planned_gaps import JOINED_ROW, JoinRecord
from meshd.network.forwarding.seeds import BOOTSTRAP_ROW, OLDER_ROW
from meshd.network.forwarding.standing_links import STANDING_ROW
from meshd.network.gossip.gossip import SEQUENCE_ROW
from meshd.network.gossip.saved_statements import REVOKED_ROW, SAVED_ROW, parse_revoked_key
from meshd.network.gossip.sky_manifests import FIRST_MANIFEST_ROW
from meshd.network.letters.mailbox import (
    EARLY_ROW,
    EPOCHS_ROW,
    MAIL_ROW,
    STREAM_ROW,
    TAKEN_ROW,
    StoredLetter,
    epochs_rows,
)
from meshd.network.letters.numbering import COUNT_ROW, EPOCH_ROW, RESTORED_COUNT_ROW
from meshd.network.letters.outbox import LETTER_ROW, PostedLetter
from meshd.network.membership.renewals import RENEWAL_ROW, read_renewal_row
from meshd.network.sky.manifests import ADOPTED_ROW, adopted_rows
from meshd.node.health.dossiers import DOSSIER_ROW, dossier_rows
from meshd.node.health.own_problems import PROBLEMS_ROW, problem_rows
from meshd.routing.node_sites import SITE_ROW
from meshd.routing.router import VACATED_ROW
from meshd.routing.steady_clock import CLOCK_ROW, clock_rows
from meshd.scheduler.jobs.guardian.departed import DEPARTED_ROW
from meshd.scheduler.jobs.guardian.replicator import GUARD_ROW
from meshd.scheduler.jobs.publications import PUBLICATION_ROW, publication_rows
from meshd.scheduler.jobs.removal_log import REMOVER_ROW, remover_rows
from meshd.scheduler.jobs.removals import OUTPUT_REMOVAL_ROW, REMOVAL_ROW
from meshd.scheduler.jobs.replicated_rows import JOB_KEY, RecordCheck
from meshd.scheduler.jobs.restored_rows import INQUIRY_ROW, RESTORED_ROW, inquiry_rows
from meshd.scheduler.jobs.scheduler import CRAFT_ROW
from meshd.scheduler.jobs.services import SERVICE_ROW, service_rows
from meshd.scheduler.jobs.sink.result_retention import EXPIRED_ROW, expired_rows
from meshd.scheduler.jobs.states import (
    JOB_ROW,
    RESULT_ROW,
    SHARD_ROW,
    read_job_row,
    read_shard_row,
    result_rows,
)
from meshd.scheduler.power.energy_model import PowerState
from meshd.scheduler.replication.raft import HEAD_KEY
from meshd.scheduler.replication.state import hard_states
from meshd.scheduler.standing import duty, origin_rows
from meshd.scheduler.standing.expired_orders import EXPIRED_ORDERS_ROW, expired_order_rows
from meshd.scheduler.standing.removals import PROCESSED_ROW
from protocols.bounds import TEXT_MAX, Count, Nanoseconds
from protocols.certificate import SignedCertificate
from protocols.errors import UNREADABLE
from protocols.letter import DiskEpoch
from protocols.record import Record

Rows: TypeAlias = tuple[tuple[str, bytes], ...]

_decode = msgspec.msgpack.decode

_VALUE_READERS: dict[str, Callable[[bytes], object]] = {
    JOB_ROW: read_job_row,
    SHARD_ROW: read_shard_row,
    RESULT_ROW: result_rows.decode,
    PUBLICATION_ROW: publication_rows.decode,
    SERVICE_ROW: service_rows.decode,
    EXPIRED_ROW: expired_rows.decode,
    INQUIRY_ROW: inquiry_rows.decode,
    RESTORED_ROW: partial(msgspec.json.decode, type=Nanoseconds),
    REMOVER_ROW: remover_rows.decode,
    OUTPUT_REMOVAL_ROW: partial(msgspec.json.decode, type=Nanoseconds),
    REMOVAL_ROW: partial(msgspec.json.decode, type=Nanoseconds),
    duty.ORDER_ROW: partial(_decode, type=duty.OrderRow),
    EXPIRED_ORDERS_ROW: expired_order_rows.decode,
    duty.TASK_ROW: partial(_decode, type=duty.TaskRow),
    origin_rows.STANDING_JOB_ROW: partial(_decode, type=origin_rows.StandingRow),
    origin_rows.MEMBER_ROW: partial(_decode, type=origin_rows.MemberRow),
    origin_rows.COLLECTED_ROW: partial(_decode, type=origin_rows.CollectedResult),
    CRAFT_ROW: partial(_decode, type=PowerState),
    CUSTODY_ROW: protocols.LINK.decode,
    SAVED_ROW: lambda value: decode_entry(_decode(value, type=Record)),
    **dict.fromkeys((FILE_ROW, FOREIGN_ROW, LISTED_ROW), file_rows.decode),
    **dict.fromkeys(
        (LISTING_ROW, FIRST_MANIFEST_ROW, PROCESSED_ROW, REMOVED_OUTPUT_ROW),
        partial(msgspec.json.decode, type=Nanoseconds),
    ),
    ORIGINAL_ROW: original_rows.decode,
    **dict.fromkeys((HOLDER_ROW, EXCLUDED_ROW, VACATED_ROW), bytes.decode),
    EPOCH_ROW: partial(msgspec.json.decode, type=DiskEpoch),
    EPOCHS_ROW: epochs_rows.decode,
    LETTER_ROW: partial(_decode, type=PostedLetter),
    **dict.fromkeys((TAKEN_ROW, DEPARTED_ROW), partial(msgspec.json.decode, type=Nanoseconds)),
    **dict.fromkeys((MAIL_ROW, EARLY_ROW), partial(_decode, type=StoredLetter)),
    **dict.fromkeys(
        (SEQUENCE_ROW, COUNT_ROW, RESTORED_COUNT_ROW, STREAM_ROW, SITE_ROW),
        partial(msgspec.json.decode, type=Count),
    ),
    **dict.fromkeys((STANDING_ROW, BOOTSTRAP_ROW, OLDER_ROW, CALLER_ROW), bytes.decode),
    ADOPTED_ROW: adopted_rows.decode,
    PROBLEMS_ROW: problem_rows.decode,
    DOSSIER_ROW: dossier_rows.decode,
    CERTIFICATE_ROW: partial(_decode, type=SignedCertificate),
    RENEWAL_ROW: read_renewal_row,
    CLOCK_ROW: clock_rows.decode,
    JOINED_ROW: partial(_decode, type=JoinRecord),
}
"""The decoder of a row's value for each key prefix. A decoder raises if the value is invalid."""

_KEY_READERS: dict[str, Callable[[str], object]] = {
    MAIL_ROW: partial(int, base=16),
    SITE_ROW: int,
    REVOKED_ROW: parse_revoked_key,
    RESULT_ROW: lambda rest: int(rest[rest.rindex("/") + 1 :]),
}
"""The parser of the rest of the key, for those key prefixes whose keys contain a number."""


class CheckedRows(NamedTuple):
    """The result of validating the store: the usable rows, and what to do about the others."""

    usable: Rows
    effects: list[Effect]
    """The effects that move each unreadable row to quarantine and log it."""
    set_aside: tuple[str, ...]
    """The original keys of all quarantined rows, including those from earlier starts."""


def check_rows(rows: Rows) -> CheckedRows:
    """Decode every stored row, and separate the usable rows from those to be quarantined."""
    faults = {key: why for key, value in rows if (why := _fault(key, value))} | _record_faults(rows)
    effects: list[Effect] = []
    for key, value in rows:
        if key in faults:
            note = Note("row-set-aside", {"key": key, "message": faults[key][:TEXT_MAX]})
            effects += [Persist(SET_ASIDE_ROW + key, value), Persist(key, None), note]
    earlier = [key.removeprefix(SET_ASIDE_ROW) for key, _ in rows if key.startswith(SET_ASIDE_ROW)]
    usable = tuple(row for row in rows if row[0] not in faults)
    return CheckedRows(usable, effects, tuple(sorted({*earlier, *faults})))


def _fault(key: str, value: bytes) -> str:
    """Return the reason why a row cannot be decoded, or "" if it is valid."""
    table, slash, rest = key.partition("/")
    try:
        _KEY_READERS.get(table + slash, str)(rest)
        _VALUE_READERS.get(table + slash, bytes)(value)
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
        if key.startswith(GUARD_ROW):
            job, _, row_key = key.removeprefix(GUARD_ROW).partition("/")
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
