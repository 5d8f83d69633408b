"""Exports a run's samples, packets, letters, requests and jobs as CSV, for pandas and R."""

from __future__ import annotations

import csv
import io
from collections.abc import Callable, Iterable
from itertools import chain
from pathlib import Path
from typing import Any, NamedTuple, TextIO

from meshd.base.escaping import for_sheet
from protocols.types import MICROSECOND, MILLISECOND, SECOND, Duration, Instant
from sim.outcomes.durations import job_timing, letter_timing, packet_timing, request_timing
from sim.outcomes.outcome import FlowPath, Outcome

SAMPLES = ("at_ns", "after_s", "metric", "subject", "value")
"""Column names of `samples.csv`, which has one row per sampled value."""

PACKETS = (
    *("packet", "source", "destination", "port", "size_bytes", "sent_at_ns", "sent_after_s"),
    *("predicted_at_ns", "arrived_at_ns", "latency_ms", "excess_us", "lost"),
    *("sending_us", "queued_us", "waited_us"),
    *("path", "predicted_path", "ending"),
)
"""Column names of `packets.csv`, which has one row per packet."""

JOBS = ("job", "name", "node", "at_ns", "after_s", "what", "shard", "holder", "code")
"""Column names of `jobs.csv`, which has one row per event of a job or shard."""

JOB_TIMES = (
    *("job", "name", "node", "submitted_at_ns", "submitted_after_s", "job_s", "ending"),
    *("status", "code", "shards", "shards_delivered", "shards_replaced"),
)
"""Column names of `job_times.csv`, which has one row per job."""

LETTERS = (
    *("letter", "source", "destination", "stream", "posted_at_ns", "posted_after_s"),
    *("letter_ms", "ending", "state"),
)
"""Column names of `letters.csv`, which has one row per letter."""

REQUESTS = ("model", "source", "sent_at_ns", "sent_after_s", "request_ms", "ending", "node", "code")
"""Column names of `requests.csv`, which has one row per request to a served model."""

PROGRAMS = ("name", "site", "command", "started_after_s", "ended_after_s", "exit_code", "stopped")
"""Column names of `programs.csv`, which has one row per program of the emulator."""

PATHS = ("source", "destination", "begin_after_s", "finish_after_s", "delay_ms", "path")
"""Column names of `paths.csv`, which has one row per period in which a flow kept its path."""


Rows = Iterable[tuple[Any, ...]]
"""The rows of a table."""


class RunTable(NamedTuple):
    """A table that every run has: its column names, and the function that yields its rows."""

    header: tuple[str, ...]
    rows: Callable[[Outcome], Rows]


def write_tables(folder: Path, outcome: Outcome) -> None:
    """Write each of `RUN_TABLES` into a folder as `NAME.csv`, in RFC 4180 format.

    Columns ending in `_ns` are nanoseconds since 1970 UTC, and `after_s` is seconds since the start
    of the run. An empty field means not measured. The metrics `held` and `shards_held` have no row
    for a node while their value there is 0.

    `ending` is "finished", "failed" or "unfinished". The time of a letter, request or job is `inf`
    if it has failed, and its age if it is unfinished. A packet has times only if it has arrived.
    """
    start = outcome.start
    for name, table in RUN_TABLES.items():
        write_rows(folder / f"{name}.csv", table.header, table.rows(outcome))
    if outcome.contacts:
        header = ("a", "b", "kind", "from_s", "to_s")
        write_rows(folder / "contacts.csv", header, _contact_rows(outcome))
    if outcome.programs:
        write_rows(folder / "programs.csv", PROGRAMS, program_rows(outcome))
        write_rows(folder / "paths.csv", PATHS, (_path(each, start) for each in outcome.paths))


def _contact_rows(outcome: Outcome) -> Iterable[tuple[Any, ...]]:
    for pair in outcome.contacts:
        for kind, windows in (("predicted", pair.predicted), ("actual", pair.actual)):
            for window in windows:
                yield (pair.a, pair.b, kind, *((at - outcome.start) / SECOND for at in window))


def program_rows(outcome: Outcome) -> Iterable[tuple[Any, ...]]:
    """Yield the rows of `programs.csv`."""
    for each in outcome.programs:
        instants = (each.started_at, each.ended_at)
        after_s = (None if at is None else (at - outcome.start) / SECOND for at in instants)
        yield (each.name, each.site, each.command, *after_s, each.exit_code, each.stopped)


def _path(span: FlowPath, start: Instant) -> tuple[Any, ...]:
    after_s = ((at - start) / SECOND for at in (span.begin, span.finish))
    delay_ms = span.delay_ns / MILLISECOND if span.path else None
    return (span.source, span.destination, *after_s, delay_ms, " > ".join(span.path))


def write_rows(path: Path, header: tuple[str, ...], rows: Iterable[tuple[Any, ...]]) -> None:
    """Write a CSV file, escaping text that a spreadsheet would treat as a formula."""
    with path.open("w", encoding="utf-8", newline="") as file:
        _write(file, header, rows)


def as_csv(header: tuple[str, ...], rows: Iterable[tuple[Any, ...]]) -> bytes:
    """Return a table as UTF-8 CSV, escaping text that a spreadsheet would treat as a formula."""
    _write(text := io.StringIO(newline=""), header, rows)
    return text.getvalue().encode()


def _write(file: TextIO, header: tuple[str, ...], rows: Iterable[tuple[Any, ...]]) -> None:
    writer = csv.writer(file)
    for row in chain([header], rows):
        writer.writerow(for_sheet(cell) if isinstance(cell, str) else cell for cell in row)


def _samples(outcome: Outcome) -> Rows:
    for each in outcome.samples:
        yield (*_instant(each.at, outcome), each.metric, each.subject, each.value)


def _packets(outcome: Outcome) -> Rows:
    for p in outcome.packets:
        timing = packet_timing(p, outcome.finish)
        yield (
            *(p.packet, p.source, p.destination, p.port, p.size_bytes),
            *(*_instant(p.sent_at, outcome), p.predicted_at, p.arrived_at),
            *(_in(p.latency_ns, MILLISECOND), _in(p.excess_ns, MICROSECOND), p.lost),
            *(_in(ns, MICROSECOND) for ns in (p.sending_ns, p.queued_ns, p.waited_ns)),
            *(" > ".join(p.path), " > ".join(p.predicted_path), timing and timing.ending),
        )


def _job_events(outcome: Outcome) -> Rows:
    for job in outcome.jobs:
        for step in job.steps:
            event = (*_instant(step.at, outcome), step.what, step.shard, step.node, step.code)
            yield (job.job, job.name, job.node, *event)


def _job_times(outcome: Outcome) -> Rows:
    for job in outcome.jobs:
        ending, time_ns = job_timing(job, outcome.finish)
        yield (
            *(job.job, job.name, job.node, *_instant(job.submitted_at, outcome)),
            *(time_ns / SECOND, ending, job.status, job.code),
            *(job.size, job.delivered, job.replaced),
        )


def _letters(outcome: Outcome) -> Rows:
    for each in outcome.letters:
        ending, time_ns = letter_timing(each, outcome.finish)
        yield (
            *(each.letter, each.source, each.destination, each.stream),
            *(*_instant(each.posted_at, outcome), time_ns / MILLISECOND, ending, each.state),
        )


def _requests(outcome: Outcome) -> Rows:
    for each in outcome.requests:
        ending, time_ns = request_timing(each, outcome.finish)
        sent = (each.model, each.source, *_instant(each.sent_at, outcome))
        yield (*sent, time_ns / MILLISECOND, ending, each.node, each.code)


def _instant(at: Instant, outcome: Outcome) -> tuple[Instant, float]:
    """Return an instant, and the seconds from the start of the run to it."""
    return at, (at - outcome.start) / SECOND


def _in(value: Duration | None, unit_ns: int) -> float | None:
    return None if value is None else value / unit_ns


RUN_TABLES = {
    "packets": RunTable(PACKETS, _packets),
    "letters": RunTable(LETTERS, _letters),
    "requests": RunTable(REQUESTS, _requests),
    "job_times": RunTable(JOB_TIMES, _job_times),
    "jobs": RunTable(JOBS, _job_events),
    "samples": RunTable(SAMPLES, _samples),
}
"""The tables of every run, by the name of their file without `.csv`."""
