"""Exports a run's samples, packets, letters, requests and jobs as CSV, for pandas and R."""

from collections.abc import Iterable
from pathlib import Path
from typing import Any

from meshd.base.escaping import csv_lines
from protocols.types import MILLISECOND, SECOND, Instant
from sim.outcomes.outcome import FlowPath, Outcome
from sim.outcomes.run_tables import RUN_TABLES

PROGRAMS = ("name", "site", "command", "started_after_s", "ended_after_s", "exit_code", "stopped")
"""Column names of `programs.csv`, which has one row per program of the emulator."""

PATHS = ("source", "destination", "begin_after_s", "finish_after_s", "delay_ms", "path")
"""Column names of `paths.csv`, which has one row per period in which a flow kept its path."""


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
        file.writelines(csv_lines(header, rows, "\r\n"))


def as_csv(header: tuple[str, ...], rows: Iterable[tuple[Any, ...]]) -> bytes:
    """Return a table as UTF-8 CSV, escaping text that a spreadsheet would treat as a formula."""
    return "".join(csv_lines(header, rows, "\r\n")).encode()
