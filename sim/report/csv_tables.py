"""Exports a run's samples, packets and jobs as CSV, for pandas, R and spreadsheets."""

from __future__ import annotations

import csv
import io
from collections.abc import Iterable
from itertools import chain
from pathlib import Path
from typing import Any, TextIO

from meshd.base.escaping import for_sheet
from protocols.types import MICROSECOND, MILLISECOND, SECOND, Duration, Instant
from sim.outcomes.outcome import FlowPath, JobOutcome, Outcome, PacketOutcome

SAMPLES = ("at_ns", "after_s", "metric", "subject", "value")
"""Column names of `samples.csv`, which has one row per sampled value."""

PACKETS = (
    *("packet", "source", "destination", "port", "size_bytes", "sent_at_ns", "sent_after_s"),
    *("predicted_at_ns", "arrived_at_ns", "latency_ms", "excess_us", "lost"),
    *("sending_us", "queued_us", "waited_us"),
    *("path", "predicted_path"),
)
"""Column names of `packets.csv`, which has one row per packet."""

JOBS = ("job", "name", "node", "at_ns", "after_s", "what", "shard", "holder", "code")
"""Column names of `jobs.csv`, which has one row per event of a job or shard."""

PROGRAMS = ("name", "site", "command", "started_after_s", "ended_after_s", "exit_code", "stopped")
"""Column names of `programs.csv`, which has one row per program of the emulator."""

PATHS = ("source", "destination", "begin_after_s", "finish_after_s", "delay_ms", "path")
"""Column names of `paths.csv`, which has one row per period in which a flow kept its path."""


def write_tables(folder: Path, outcome: Outcome) -> None:
    """Write `samples.csv`, `packets.csv` and `jobs.csv` into a folder, in RFC 4180 format.

    Columns ending in `_ns` are nanoseconds since 1970 UTC, and `after_s` is seconds since the start
    of the run. An empty field means not measured. The metrics `held` and `shards_held` have no row
    for a node while their value there is 0.
    """
    start = outcome.start
    rows: Iterable[tuple[Any, ...]] = (
        (s.at, (s.at - start) / SECOND, s.metric, s.subject, s.value) for s in outcome.samples
    )
    write_rows(folder / "samples.csv", SAMPLES, rows)
    write_rows(folder / "packets.csv", PACKETS, (_packet(p, start) for p in outcome.packets))
    steps = (row for job in outcome.jobs for row in _steps(job, start))
    write_rows(folder / "jobs.csv", JOBS, steps)
    if outcome.programs:
        write_rows(folder / "programs.csv", PROGRAMS, program_rows(outcome))
        write_rows(folder / "paths.csv", PATHS, (_path(each, start) for each in outcome.paths))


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


def _packet(p: PacketOutcome, start: Instant) -> tuple[Any, ...]:
    return (
        *(p.packet, p.source, p.destination, p.port, p.size_bytes),
        *(p.sent_at, (p.sent_at - start) / SECOND, p.predicted_at, p.arrived_at),
        *(_in(p.latency_ns, MILLISECOND), _in(p.excess_ns, MICROSECOND), p.lost),
        *(_in(ns, MICROSECOND) for ns in (p.sending_ns, p.queued_ns, p.waited_ns)),
        *(" > ".join(p.path), " > ".join(p.predicted_path)),
    )


def _steps(job: JobOutcome, start: Instant) -> Iterable[tuple[Any, ...]]:
    for step in job.steps:
        after_s = (step.at - start) / SECOND
        event = (step.at, after_s, step.what, step.shard, step.node, step.code)
        yield (job.job, job.name, job.node, *event)


def _in(value: Duration | None, unit_ns: int) -> float | None:
    return None if value is None else value / unit_ns
