"""Conversion between a job and the write-once rows that Raft replicates for it.

The leader encodes its job as rows. Followers validate the rows before they store them, and
a newly elected leader rebuilds the job from them.
"""

import itertools
import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Protocol

import msgspec
from msgspec.structs import replace

from meshd.scheduler.jobs.following import START_KEY, START_PIECE_KEY, started
from meshd.scheduler.jobs.states import (
    FILES_UNPASSED,
    JobRow,
    JobStatus,
    JobView,
    Phase,
    RunWarnings,
    ShardRow,
    decode_job_row,
    encode_job_row,
    job_rows,
    read_job_row,
    read_shard_row,
    shard_rows,
)
from meshd.scheduler.replication.raft import HEAD_KEY
from meshd.scheduler.replication.state import END_KEY
from protocols.appended import LastFieldOptional, shortened
from protocols.bounds import ROW_BYTES_MAX, Code, Nanoseconds, Node_, Text
from protocols.errors import UNREADABLE
from protocols.guard import Incarnation, Row, Term
from protocols.removal import Requester
from protocols.types import Cid, Instant, JobId, NodeId

JOB_KEY = "job/"
"""Key prefix of the numbered rows that hold the job as submitted, split into pieces by size."""

SHARD_KEY = "shard/"
"""Key prefix of the row that records a delivered result. The shard number follows it."""

FAILED_KEY = "failed/"
"""Key prefix of the row that records that a shard was given up. The shard number follows it."""

FAILED_MESSAGE_MAX = 256
"""Maximum number of characters of a failed shard's message that are replicated."""

SINK_KEY = "sink/"
"""Key prefix of the rows, numbered from 1, that each name the replacement for a lost sink.

Only the results that were delivered to the latest sink are valid.
"""

FIRST_SINK_KEY = f"{SINK_KEY}1"
"""Key of the row that exists if the job's sink has ever been replaced."""

FOUNDERS_KEY = "founders"
"""Key of the row that has the incarnations of the first guardians from before the job existed."""

UNPASSED_KEY = "unpassed"
"""Key of the row with the warning `FILES_UNPASSED`, the only one that arises before a job's end."""

TERM_BITS = 20
"""Number of low bits of a lease epoch that count offers. The higher bits hold the Raft term.

Every lease from a later leader therefore has a higher epoch. The term is stored minus one, so the
first leader's epochs are 1, 2, 3 and so on.
"""


class LedJob(Protocol):
    """A job that this node coordinates, as far as its leading guardian needs to know it."""

    @property
    def name(self) -> JobId:
        """The job's id."""

    @property
    def row(self) -> JobRow:
        """The job's stored record."""

    @property
    def shards(self) -> Sequence[ShardRow]:
        """The stored records of the job's shards and of their copies."""

    @property
    def failed(self) -> Iterable[int]:
        """The shards that have failed for good."""

    @property
    def deadline(self) -> Instant:
        """The job's deadline on the node's steady clock."""

    @property
    def running(self) -> bool:
        """Whether the job is still running."""

    @property
    def blobs(self) -> list[Cid]:
        """The blobs that a new leader needs in order to continue the job."""

    @property
    def copied_bytes(self) -> int:
        """The number of bytes that a new guardian must fetch."""


class JobEnd(LastFieldOptional, frozen=True):
    """The replicated record of a job's final status, error code and end time."""

    optional_items = 3

    status: JobStatus
    code: str
    ended_at: Nanoseconds
    cancelled_by: Requester | None = None
    run_warnings: RunWarnings | None = None
    late_cause: Code | None = None


job_ends: msgspec.msgpack.Decoder[JobEnd] = msgspec.msgpack.Decoder(JobEnd)

_founders = msgspec.msgpack.Decoder(dict[Node_, Incarnation])

# --- written by the leader ------------------------------------------------------------------------


def job_to_rows(job: LedJob) -> dict[str, bytes]:
    """Encode a job and its delivered results as the rows to replicate."""
    job_row, shards = without_backups(job.row, job.shards)
    data = encode_job_row(job_row)
    pieces = range(0, len(data), ROW_BYTES_MAX)
    rows = {f"{JOB_KEY}{at // ROW_BYTES_MAX}": data[at : at + ROW_BYTES_MAX] for at in pieces}
    delivered = {i: row for i, row in enumerate(shards) if row.phase is Phase.DELIVERED}
    failed = (shard for shard in sorted(job.failed) if shard < len(shards))
    return rows | result_rows(job, delivered) | failed_rows(job, failed)


def without_backups(row: JobRow, shards: Sequence[ShardRow]) -> tuple[JobRow, Sequence[ShardRow]]:
    """Return a job's rows without its backup copies, which only their coordinator may know.

    A new leader would take them for votes. A copy that made a result replaces its shard's row.
    """
    if row.spec.verify != "none" or not row.copies:
        return row, shards
    own = list(shards[: len(row.spec.shards)])
    for shard, copy in zip(row.copies, shards[len(own) :], strict=True):
        has_won = copy.phase is Phase.DELIVERED and copy.output is not None
        if has_won and copy.output == own[shard].output and not own[shard].wall_ns:
            own[shard] = replace(copy, byte_hops=own[shard].byte_hops)
    return replace(row, copies=()), own


def failed_rows(job: LedJob, shards: Iterable[int]) -> dict[str, bytes]:
    """Encode shards that were given up as replicated rows, so that no later leader runs them."""
    rows = {}
    for shard in shards:
        row = job.shards[shard]
        failed = ShardRow(
            failures=row.failures,
            code=row.code,
            message=abridged(row.message),
            failed_run=row.failed_run,
        )
        rows[f"{FAILED_KEY}{shard}"] = msgspec.msgpack.encode(failed)
    return rows


def abridged(message: str) -> str:
    """Cut out the middle of a long message, whose cause is at the start and error at the end."""
    if len(message) <= FAILED_MESSAGE_MAX:
        return message
    return f"{message[: FAILED_MESSAGE_MAX // 4]}...{message[-FAILED_MESSAGE_MAX // 2 :]}"


def result_rows(job: LedJob, shards: Mapping[int, ShardRow]) -> dict[str, bytes]:
    """Encode delivered shards as replicated rows, keyed by the job's current sink.

    The job's warning goes with them, so that no doubtful result is committed without it.
    """
    sink = len(job.row.sinks)
    rows = {
        _result_key(sink, i): msgspec.msgpack.encode(shortened(row)) for i, row in shards.items()
    }
    return rows | warning_row(job.row) if job.row.run_warnings else rows


def warning_row(row: JobRow) -> dict[str, bytes]:
    """Return the replicated row with the warning of a running job, if it has one."""
    text = (row.run_warnings or {}).get(FILES_UNPASSED)
    return {UNPASSED_KEY: text.encode()} if text else {}


def sink_row(job: LedJob, sink: NodeId) -> dict[str, bytes]:
    """Return the replicated row that makes `sink` the job's next sink."""
    return {f"{SINK_KEY}{len(job.row.sinks) + 1}": sink.encode()}


def founders_row(incarnations: Mapping[NodeId, Incarnation]) -> dict[str, bytes]:
    """Return the replicated row with the incarnations of a job's first guardians, if any."""
    return {FOUNDERS_KEY: msgspec.msgpack.encode(incarnations)} if incarnations else {}


def end_row(row: JobRow) -> dict[str, bytes]:
    """Return the replicated row that records how and when a job ended."""
    end = JobEnd(
        row.status, row.code, row.ended_at, row.cancelled_by, row.run_warnings, row.late_cause
    )
    return {END_KEY: msgspec.msgpack.encode(shortened(end))}


# --- checked before they are stored ---------------------------------------------------------------

_RESULT = re.compile(rf"(?:[1-9][0-9]*/)?{SHARD_KEY}(0|[1-9][0-9]*)")
"""Pattern of a result row's key: an optional sink number, the prefix and the shard number."""

_FAILED = re.compile(rf"{FAILED_KEY}(0|[1-9][0-9]*)")
"""Pattern of the key of a row that records a shard that was given up."""

_SINK = re.compile(rf"{SINK_KEY}[1-9][0-9]*")
"""Pattern of the key of a row that names a replacement sink."""


class RecordCheck:
    """Validates the replicated rows of one job before a follower stores them.

    Rows with unknown keys are accepted unchecked, because later releases may add such rows.
    """

    def __init__(self) -> None:
        self._pieces: list[bytes] = []
        self._start: dict[str, bytes] = {}
        """The rows that start a following job, as they were when `_runs` was counted."""
        self._runs = 0
        """Number of shards and copies in the job, cached because decoding the job is expensive."""

    def faults(self, held: Mapping[str, bytes], new: Mapping[str, bytes]) -> dict[str, str]:
        """Validate `new` rows against those already `held`, and return the errors by row key.

        If the job definition itself is invalid, the only entry has the key `JOB_KEY`.
        """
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
        start = _start_in(held, new) if START_KEY in held or START_KEY in new else {}
        if not pieces or pieces != self._pieces or start != self._start:
            row = read_job_row(b"".join(pieces))
            if row.status is not JobStatus.RUNNING:
                raise ValueError("the job has ended before it was accepted")
            if row.spec.beside:  # As its leader, this node would lend out its rights as an origin.
                raise ValueError("no node guards a command beside a resident program for another")
            if start:
                row = read_job_row(encode_job_row(started(row, start)))
            self._start = start
            self._pieces = pieces
            self._runs = len(row.spec.shards) + len(row.copies)
        for key in new:
            if not key.startswith((JOB_KEY, START_PIECE_KEY)) or start.get(key) == new[key]:
                continue
            if key.startswith(START_PIECE_KEY):
                raise ValueError("a row is not a piece of the job's start")
            if held and held.get(key) != new[key]:
                raise ValueError("the job differs from the one that was accepted")

    def _read_row(self, key: str, value: bytes) -> None:
        if result := _RESULT.fullmatch(key):
            if int(result[1]) >= self._runs or read_shard_row(value).phase is not Phase.DELIVERED:
                raise ValueError("the row is not a delivered shard of this job")
        elif failed := _FAILED.fullmatch(key):
            if int(failed[1]) >= self._runs or read_shard_row(value).phase is not Phase.WAITING:
                raise ValueError("the row is not a failed shard of this job")
        elif key == UNPASSED_KEY or _SINK.fullmatch(key):
            msgspec.convert(value.decode(), Text if key == UNPASSED_KEY else Node_)
        elif key == FOUNDERS_KEY:
            _founders.decode(value)
        elif key == END_KEY:
            if job_ends.decode(value).status is JobStatus.RUNNING:
                raise ValueError("a job cannot end as running")
        elif key.startswith(JOB_KEY):
            if key not in (f"{JOB_KEY}{number}" for number in range(len(self._pieces))):
                raise ValueError("the row is not a piece of the job")
        elif key == HEAD_KEY or key.startswith(SINK_KEY) or SHARD_KEY in key:
            raise ValueError("its key is malformed")


def _start_in(held: Mapping[str, bytes], new: Mapping[str, bytes]) -> dict[str, bytes]:
    """Return the rows that start a following job. They arrive together, and never change."""
    rows = held if START_KEY in held else new
    if new.get(START_KEY, rows[START_KEY]) != rows[START_KEY]:
        raise ValueError("the job has started before")
    keys = (f"{START_PIECE_KEY}{number}" for number in itertools.count())
    return {key: rows[key] for key in (START_KEY, *itertools.takewhile(rows.__contains__, keys))}


# --- read by whichever node leads next ------------------------------------------------------------


def job_row_from(rows: Mapping[str, bytes]) -> JobRow:
    """Rebuild a `JobRow` from replicated rows, including changes of sink and the job's end."""
    count = sum(key.startswith(JOB_KEY) for key in rows)
    row = decode_job_row(b"".join(rows[f"{JOB_KEY}{piece}"] for piece in range(count)))
    if START_KEY in rows:
        row = started(row, rows)
    if UNPASSED_KEY in rows:
        row = replace(row, run_warnings={FILES_UNPASSED: rows[UNPASSED_KEY].decode()})
    return end_of(replace(row, sinks=(*row.sinks, *sinks_of(rows).values())), rows)


def shards_of(rows: Mapping[str, bytes], row: JobRow, term: Term) -> list[ShardRow]:
    """Return the shard rows with which the leader of `term` starts after a takeover.

    A shard is either delivered or waiting. Waiting shards start from the term's base epoch, and
    those that were given up keep their failures.
    """
    waiting = ShardRow(epoch=(max(term, 1) - 1) << TERM_BITS)
    count = len(row.spec.shards) + len(row.copies)
    known = results_of(rows, row)
    for key in rows if row.spec.keep_going else ():
        if match := _FAILED.fullmatch(key):
            failed = shard_rows.decode(rows[key])
            reason = {"failures": failed.failures, "code": failed.code, "message": failed.message}
            known.setdefault(
                int(match[1]), replace(waiting, **reason, failed_run=failed.failed_run)
            )
    return [known.get(index, waiting) for index in range(count)]


def results_of(rows: Mapping[str, bytes], row: JobRow) -> dict[int, ShardRow]:
    """Return the rows of the results delivered to the job's current sink, by shard."""
    prefix = _result_key(len(row.sinks), "")
    return {
        int(key[len(prefix) :]): shard_rows.decode(value)
        for key, value in rows.items()
        if key.startswith(prefix)
    }


def result_from(key: str, value: bytes) -> tuple[ShardRow, int, int] | None:
    """Return a result row with the numbers of its shard and its sink, or None for any other row."""
    match = _RESULT.fullmatch(key)
    if match is None:
        return None
    sink = key.partition(SHARD_KEY)[0].rstrip("/")
    return shard_rows.decode(value), int(match[1]), int(sink or 0)


def results_in(keys: Iterable[str]) -> list[int]:
    """Return the shard numbers of all result rows among `keys`, regardless of their sink."""
    return [int(key.rpartition("/")[2]) for key in keys if SHARD_KEY in key]


def sinks_of(rows: Mapping[str, bytes]) -> dict[int, NodeId]:
    """Return the job's replacement sinks by their number, in ascending order."""
    numbers = [int(key[len(SINK_KEY) :]) for key in rows if key.startswith(SINK_KEY)]
    return {number: NodeId(rows[f"{SINK_KEY}{number}"].decode()) for number in sorted(numbers)}


def founders_of(rows: Mapping[str, bytes]) -> dict[NodeId, Incarnation]:
    """Return the incarnation that each of a job's first guardians had before the job existed."""
    return _founders.decode(rows[FOUNDERS_KEY]) if FOUNDERS_KEY in rows else {}


def is_other_submission(rows: Mapping[str, bytes], new: Iterable[Row]) -> bool:
    """Return whether `new` defines a job that was submitted elsewhere than the job in `rows`.

    It returns False if either definition is missing, or takes more than one row.
    """
    held = rows.get(f"{JOB_KEY}0")
    other = next((row.value for row in new if row.key == f"{JOB_KEY}0"), held)
    if held is None or other is None or held == other:
        return False
    try:
        return job_rows.decode(held).home != job_rows.decode(other).home
    except UNREADABLE:
        return False


def end_of(row: JobRow, rows: Mapping[str, bytes]) -> JobRow:
    """Return `row` with the final status recorded in `rows`, or unchanged if there is none."""
    if END_KEY not in rows:
        return row
    end = job_ends.decode(rows[END_KEY])
    return replace(
        row,
        status=end.status,
        code=end.code,
        ended_at=end.ended_at,
        cancelled_by=end.cancelled_by,
        run_warnings=end.run_warnings or row.run_warnings,
        late_cause=end.late_cause,
    )


def view_of(name: JobId, rows: Mapping[str, bytes]) -> JobView:
    """Build a status snapshot of a job from its replicated rows, as any guardian can."""
    row = job_row_from(rows)
    return JobView(name, row, row.current_sink(NodeId("")), tuple(shards_of(rows, row, 1)))


def _result_key(sink: int, shard: int | str) -> str:
    """Return the key of a result row. `sink` is 0 for the original sink, else its number."""
    return f"{SHARD_KEY}{shard}" if not sink else f"{sink}/{SHARD_KEY}{shard}"
