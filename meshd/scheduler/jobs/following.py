"""Job dependencies, as with Slurm's `afterok`: the records of a job that follows another.

A following job is submitted as a template, because nobody knows yet how many files its predecessor
will publish. It is stored and replicated like any job. Once the predecessor has completed, one
write-once record, the `JobStart`, replaces the template by the real shards. Every later leader
therefore runs the same shards with the same inputs.
"""

from collections.abc import Mapping, Sequence
from typing import Annotated

import msgspec
from msgspec import Meta
from msgspec.structs import replace

from meshd.core.following import FollowedOutput
from meshd.scheduler.jobs.states import JobRow
from protocols.bounds import (
    INPUTS_MAX,
    ROW_BYTES_MAX,
    SHARDS_MAX,
    Nanoseconds,
    ShardIndex,
)
from protocols.jobspec import GatheredFile, JobSpec, OutputsOf, ShardSpec
from protocols.types import Cid, Duration
from protocols.weights import bounded_weights, size_weights

PREDECESSOR_FAILED = "predecessor-failed"
"""The code of a job whose predecessor has failed."""

PREDECESSOR_CANCELLED = "predecessor-cancelled"
"""The code of a job whose predecessor was cancelled."""

LISTING_LOST = "listing-lost"
"""The code of a job that cannot read the listing of its predecessor's outputs."""

NO_OUTPUTS = "no-outputs"
"""The code of a job whose predecessor has published nothing that it would take."""

TOO_MANY_OUTPUTS = "too-many-outputs"
"""The code of a job that would exceed a limit with one shard for each output."""

OUTPUTS_CHANGED = "outputs-changed"
"""The code of a retry that would mix results from two versions of its predecessor's outputs."""

START_KEY = "start"
"""Key of the replicated row that starts a following job. Its value is `Following.early_ns`."""

START_PIECE_KEY = "start/"
"""Key prefix of the numbered rows that hold the `JobStart`. They commit with `START_KEY`."""


class JobStart(msgspec.Struct, frozen=True, array_like=True):
    """The parts of a following job that depend on its predecessor's outputs."""

    shards: Annotated[tuple[ShardSpec, ...], Meta(min_length=1, max_length=SHARDS_MAX)]
    input_names: tuple[str, ...]
    files: tuple[str, ...]
    """The published name of the output that is each shard's `input`, or "" for none."""
    copies: tuple[ShardIndex, ...] = ()


_starts = msgspec.msgpack.Decoder(JobStart)
_durations: msgspec.msgpack.Decoder[Duration] = msgspec.msgpack.Decoder(Nanoseconds)


def submitted_spec(row: JobRow) -> JobSpec:
    """Return a job as it was submitted, which for a following job is its template."""
    return replace(row.spec, shards=row.following.template) if row.following else row.spec


def taken_outputs(row: JobRow, shard: int) -> list[tuple[Cid, GatheredFile]]:
    """Return the outputs of a job's predecessor that one of its shards reads, with their CIDs."""
    spec = row.spec.shards[shard]
    name = row.following.files[shard] if row.following and row.following.files else ""
    if name and spec.input and spec.held_by:
        return [(spec.input, GatheredFile(name, spec.input_bytes or 0, spec.held_by))]
    return spec.gathered_inputs


def expand(row: JobRow, outputs: Sequence[FollowedOutput]) -> JobStart | None:
    """Repeat the shards of a template for each output, or return None if that exceeds a limit."""
    source = row.spec.outputs_of
    assert source and row.following
    template = row.following.template
    count = len(outputs)
    spans: list[range] = []
    for shard in template:
        first = spans[-1].stop if spans else 0
        spans.append(range(first, first + (count if source.repeats(shard) else 1)))
    if spans[-1].stop > SHARDS_MAX:
        return None
    shards = [
        _instance(shard, number, source, template, spans, count)
        for shard, span in zip(template, spans, strict=True)
        for number in range(len(span))
    ]
    if source.gathers:
        shards = [_with_all(s, outputs) if s.stage == source.stage else s for s in shards]
    if not all(map(_is_within_limits, shards)):
        return None
    names = [""] * len(shards)
    for span, name in zip(spans, row.following.template_names, strict=False):
        names[span.start] = name
    files = [""] * len(shards)
    if source.gathers:
        return JobStart(tuple(shards), tuple(names), tuple(files))
    weights = size_weights([each.file.size for each in outputs])
    weights = bounded_weights(weights)
    readers = [index for index, shard in enumerate(shards) if shard.stage == source.stage]
    for index, output, weight in zip(readers, outputs, weights, strict=True):
        file = output.file
        held = {"input": file.cid, "held_by": output.holder, "input_bytes": file.size}
        shards[index] = replace(shards[index], weight=weight, **held)
        names[index] = output.label
        files[index] = file.name
    return JobStart(tuple(shards), tuple(names), tuple(files))


def _with_all(shard: ShardSpec, outputs: Sequence[FollowedOutput]) -> ShardSpec:
    files = tuple(GatheredFile(each.file.name, each.file.size, each.holder) for each in outputs)
    return replace(shard, more_inputs=tuple(each.file.cid for each in outputs), gathered=files)


def _instance(
    shard: ShardSpec,
    number: int,
    source: OutputsOf,
    template: Sequence[ShardSpec],
    spans: Sequence[range],
    count: int,
) -> ShardSpec:
    """Return one of the shards for which a shard of a template stands.

    Repeated shards take each other's outputs one by one, and any other shard takes all of them.

    Args:
        spans: The indices of the shards for which each shard of the template stands.
    """
    if not source.repeats(shard):
        return replace(shard, takes=tuple(i for taken in shard.takes for i in spans[taken]))
    takes = (spans[i][number if source.repeats(template[i]) else 0] for i in shard.takes)
    numbered = (part.replace("{shard}", str(number)) for part in shard.command)
    command = (part.replace("{shards}", str(count)) for part in numbered)
    return replace(shard, takes=tuple(takes), command=tuple(command))


def _is_within_limits(shard: ShardSpec) -> bool:
    return len(shard.takes) + len(shard.more_inputs or ()) <= INPUTS_MAX


def start_rows(start: JobStart, early_ns: Duration) -> dict[str, bytes]:
    """Encode the start of a following job as replicated rows."""
    data = msgspec.msgpack.encode(start)
    pieces = enumerate(range(0, len(data), ROW_BYTES_MAX))
    rows = {f"{START_PIECE_KEY}{number}": data[at : at + ROW_BYTES_MAX] for number, at in pieces}
    return rows | {START_KEY: msgspec.msgpack.encode(early_ns)}


def early_ns_in(rows: Mapping[str, bytes]) -> Duration:
    """Return the time by which the start in these rows brings a job's deadline forward."""
    return _durations.decode(rows[START_KEY])


def started(row: JobRow, rows: Mapping[str, bytes]) -> JobRow:
    """Return the row of a waiting job with the start that `rows` must have.

    Raises:
        Exception: One of `protocols.errors.UNREADABLE` if the start is malformed.
    """
    if row.following is None or not row.awaits_outputs:
        raise ValueError("the job has a start, but awaits no other job")
    count = sum(key.startswith(START_PIECE_KEY) for key in rows)
    start = _starts.decode(b"".join(rows.get(f"{START_PIECE_KEY}{i}", b"") for i in range(count)))
    if not len(row.spec.shards) <= len(start.shards) == len(start.input_names):
        raise ValueError("the start lacks some shards, or the names of their inputs")
    return replace(
        row,
        spec=replace(row.spec, shards=start.shards),
        copies=start.copies,
        input_names=start.input_names,
        following=replace(row.following, files=start.files, early_ns=early_ns_in(rows)),
    )
