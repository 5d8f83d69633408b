"""A job as the rows that Raft replicates: each is written once, and never changed.

The leader makes these of its `ActiveJob`; another node that comes to lead makes that of them.
"""

from __future__ import annotations

import itertools
import re
from collections.abc import Iterable, Mapping

import msgspec
from msgspec.structs import replace

from meshd.jobs.job import ActiveJob
from meshd.jobs.states import (
    JobRow,
    JobStatus,
    JobView,
    Phase,
    ShardRow,
    job_rows,
    read_job_row,
    read_shard_row,
    shard_rows,
)
from meshd.replication.raft import HEAD_KEY
from meshd.replication.state import END_KEY
from protocols.bounds import ROW_BYTES_MAX, Nanoseconds, Node_
from protocols.errors import UNREADABLE
from protocols.guard import Term
from protocols.types import JobId, NodeId

JOB_KEY = "job/"
"""The job as it was accepted, in as many rows as it needs."""

SHARD_KEY = "shard/"
"""A result that counts, by the number of its shard."""

SINK_KEY = "sink/"
"""Another sink, numbered from 1: the one before it was lost for good. Results count at the last."""

TERM_BITS = 20
"""An epoch of a lease has its leader's term above these bits, so that leases of a later leader are
later ones. The first leader's are 1, 2, 3...
"""


class JobEnd(msgspec.Struct, frozen=True, array_like=True):
    """How a job ended, and when."""

    status: JobStatus
    code: str
    ended_at: Nanoseconds


job_ends: msgspec.msgpack.Decoder[JobEnd] = msgspec.msgpack.Decoder(JobEnd)

# --- written by the leader ------------------------------------------------------------------------


def job_to_rows(job: ActiveJob) -> dict[str, bytes]:
    """The job, and the results that count."""
    data = msgspec.msgpack.encode(job.row)
    pieces = range(0, len(data), ROW_BYTES_MAX)
    rows = {f"{JOB_KEY}{at // ROW_BYTES_MAX}": data[at : at + ROW_BYTES_MAX] for at in pieces}
    delivered = {i: row for i, row in enumerate(job.shards) if row.phase is Phase.DELIVERED}
    return rows | result_rows(job, delivered)


def result_rows(job: ActiveJob, shards: Mapping[int, ShardRow]) -> dict[str, bytes]:
    """These results, at the job's present sink."""
    sink = len(job.row.sinks)
    return {_result_key(sink, i): msgspec.msgpack.encode(row) for i, row in shards.items()}


def sink_row(job: ActiveJob, sink: NodeId) -> dict[str, bytes]:
    """The row by which the results of a job go to another sink."""
    return {f"{SINK_KEY}{len(job.row.sinks) + 1}": sink.encode()}


def end_row(row: JobRow) -> dict[str, bytes]:
    return {END_KEY: msgspec.msgpack.encode(JobEnd(row.status, row.code, row.ended_at))}


# --- checked before they are stored ---------------------------------------------------------------

_RESULT = re.compile(rf"(?:[1-9][0-9]*/)?{SHARD_KEY}(0|[1-9][0-9]*)")
_SINK = re.compile(rf"{SINK_KEY}[1-9][0-9]*")


class RecordCheck:
    """Reads the rows of one job before they are stored. Keys of later releases pass unread."""

    def __init__(self) -> None:
        self._pieces: list[bytes] = []
        self._runs = 0
        """The shards and copies of the job in `_pieces`, which is too large to read each time."""

    def faults(self, held: Mapping[str, bytes], new: Mapping[str, bytes]) -> dict[str, str]:
        """By key, why new rows cannot join those held; `JOB_KEY` alone if it is the job itself."""
        try:
            self._read_job(held, new)
        except UNREADABLE as error:
            return {JOB_KEY: str(error)}
        faults = {}
        for key, value in new.items():
            try:
                self._read_row(key, value)
            except UNREADABLE as error:
                faults[key] = str(error)
        return faults

    def _read_job(self, held: Mapping[str, bytes], new: Mapping[str, bytes]) -> None:
        keys = (f"{JOB_KEY}{number}" for number in itertools.count())
        pieces = list(itertools.takewhile(bool, ((held or new).get(key, b"") for key in keys)))
        if not pieces or pieces != self._pieces:
            row = read_job_row(b"".join(pieces))
            if row.status is not JobStatus.RUNNING:
                raise ValueError("the job has ended before it was accepted")
            self._pieces = pieces
            self._runs = len(row.spec.shards) + len(row.copies)
        if held and any(held.get(key) != new[key] for key in new if key.startswith(JOB_KEY)):
            raise ValueError("the job differs from the one that was accepted")

    def _read_row(self, key: str, value: bytes) -> None:
        if result := _RESULT.fullmatch(key):
            if int(result[1]) >= self._runs or read_shard_row(value).phase is not Phase.DELIVERED:
                raise ValueError("it is no delivered shard of this job")
        elif _SINK.fullmatch(key):
            msgspec.convert(value.decode(), Node_)
        elif key == END_KEY:
            if job_ends.decode(value).status is JobStatus.RUNNING:
                raise ValueError("a job cannot end as running")
        elif key.startswith(JOB_KEY):
            if key not in (f"{JOB_KEY}{number}" for number in range(len(self._pieces))):
                raise ValueError("it is no piece of the job")
        elif key == HEAD_KEY or key.startswith(SINK_KEY) or SHARD_KEY in key:
            raise ValueError("its key is malformed")


# --- read by whichever node leads next ------------------------------------------------------------


def job_row_from(rows: Mapping[str, bytes]) -> JobRow:
    count = sum(key.startswith(JOB_KEY) for key in rows)
    row = job_rows.decode(b"".join(rows[f"{JOB_KEY}{piece}"] for piece in range(count)))
    return end_of(replace(row, sinks=(*row.sinks, *sinks_of(rows).values())), rows)


def shards_of(rows: Mapping[str, bytes], row: JobRow, term: Term) -> list[ShardRow]:
    """The shards as a leader of this term finds them: delivered, or waiting for a new lease."""
    waiting = ShardRow(epoch=(max(term, 1) - 1) << TERM_BITS)
    count = len(row.spec.shards) + len(row.copies)
    results = results_of(rows, row)
    return [results.get(index, waiting) for index in range(count)]


def results_of(rows: Mapping[str, bytes], row: JobRow) -> dict[int, ShardRow]:
    """Results that count, by shard: those at the last sink of the job."""
    prefix = _result_key(len(row.sinks), "")
    return {
        int(key[len(prefix) :]): shard_rows.decode(value)
        for key, value in rows.items()
        if key.startswith(prefix)
    }


def results_in(keys: Iterable[str]) -> list[int]:
    """The shards that have a result among these rows, at whatever sink."""
    return [int(key.rpartition("/")[2]) for key in keys if SHARD_KEY in key]


def sinks_of(rows: Mapping[str, bytes]) -> dict[int, NodeId]:
    """Other sinks than the first, by number, in their order."""
    numbers = [int(key[len(SINK_KEY) :]) for key in rows if key.startswith(SINK_KEY)]
    return {number: NodeId(rows[f"{SINK_KEY}{number}"].decode()) for number in sorted(numbers)}


def end_of(row: JobRow, rows: Mapping[str, bytes]) -> JobRow:
    """The job as it was, with its end if it has one."""
    if END_KEY not in rows:
        return row
    end = job_ends.decode(rows[END_KEY])
    return replace(row, status=end.status, code=end.code, ended_at=end.ended_at)


def view_of(name: JobId, rows: Mapping[str, bytes]) -> JobView:
    """The job as any node with its record knows it."""
    row = job_row_from(rows)
    return ActiveJob.of(name, row, row.home or NodeId(""), shards_of(rows, row, 1)).view()


def _result_key(sink: int, shard: int | str) -> str:
    """Of a result at a sink: the first (0), or the number of another."""
    return f"{SHARD_KEY}{shard}" if not sink else f"{sink}/{SHARD_KEY}{shard}"
