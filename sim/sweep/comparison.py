"""Compares groups of runs, metric by metric, and decides whether they differ significantly."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import NamedTuple

import msgspec

from protocols.errors import InputError
from sim.outcomes.flows import RATE
from sim.outcomes.metrics import METRICS
from sim.report.run_folder import AS_WRITTEN, RESULT_FILE, RunRecord, read_record, slug_of
from sim.report.units import unit_of
from sim.scenario.overrides import Override
from sim.sweep.bootstrap import ConfidenceInterval, difference_interval, median_interval


class RunGroup(NamedTuple):
    """Runs that are summarized together: those in one folder, or one setting of a sweep."""

    label: str
    records: tuple[RunRecord, ...]

    def values(self, metric: str) -> dict[int, float]:
        """Return a metric's value for each seed, with NaN where it was not measured."""
        return {r.seed: r.metrics.get(metric, float("nan")) for r in self.records}


class MetricCell(msgspec.Struct, frozen=True):
    """One group's median for a metric, and how it differs from the first group's."""

    value: ConfidenceInterval
    difference: ConfidenceInterval | None = None
    """This group's value minus the first group's. None for the first group itself."""
    paired: bool = False
    """Whether the difference was computed from pairs of runs with the same seed."""
    verdict: str = ""
    """The comparison in one word: `same`, `higher`, `lower`, `unclear` or `differs`.

    `unclear` means that the confidence interval contains 0. `differs` means that the values differ
    but there is no interval, as with one run per group. Empty if nothing was compared.
    """


class MetricRow(msgspec.Struct, frozen=True):
    """One metric in a comparison, with a cell for each group of runs."""

    metric: str
    unit: str
    cells: tuple[MetricCell, ...]


class Comparison(msgspec.Struct, frozen=True):
    """The result of `meshsim compare`: a table with a column per group and a row per metric."""

    groups: tuple[str, ...]
    drivers: tuple[str, ...]
    scenarios: tuple[str, ...]
    met: tuple[tuple[int, int], ...]
    """Two counts for each group: the runs that met their expectations, and all runs."""
    rows: tuple[MetricRow, ...]


def compare_groups(groups: Sequence[RunGroup], everything: bool = False) -> Comparison:
    """Compare every group of runs with the first group.

    Args:
        everything: Also compare internal counters and the counts of notes.
    """
    names = dict.fromkeys(name for g in groups for r in g.records for name in r.metrics)
    rows = (_row(name, groups) for name in names if everything or not is_counter(name, groups))
    return Comparison(
        groups=tuple(group.label for group in groups),
        drivers=tuple(", ".join(sorted({r.driver for r in g.records})) for g in groups),
        scenarios=tuple(", ".join(sorted({r.scenario for r in g.records})) for g in groups),
        met=tuple((sum(r.met for r in g.records), len(g.records)) for g in groups),
        rows=tuple(row for row in rows if any(cell.value.n for cell in row.cells)),
    )


def is_counter(name: str, groups: Iterable[RunGroup]) -> bool:
    """Return whether a metric is an internal counter, which summaries hide by default.

    A metric is a counter unless it is built in or one of the emulator's main totals, a script
    measured it, or a scenario has an expectation on it.
    """
    if name in METRICS or name in (RATE, "ip_packets_dropped", "late_ms_p99"):
        return False
    records = [record for group in groups for record in group.records]
    wanted = {key for record in records for key in (*record.asked.expect, *record.measured)}
    return not {name, f"{name}_min", f"{name}_max"} & wanted


def groups_of(
    folders: Sequence[Path], records_in: Callable[[Path], Sequence[RunRecord]]
) -> list[RunGroup]:
    """Read the runs in the folders and group them, one group per folder or sweep setting.

    Args:
        records_in: Reads the records from a folder that contains several runs.

    Raises:
        InputError: "no-run" if a folder has no runs; "mixed-runs" if it has several runs with the
            same seed and setting.
    """
    groups = []
    for folder in folders:
        if (folder / RESULT_FILE).is_file():
            record = read_record(folder)
            groups.append(RunGroup(folder.name + " (incomplete)" * record.incomplete, (record,)))
            continue
        records = records_in(folder)
        if not records:
            read_record(folder)  # raises "no-run"
        by_change: dict[tuple[Override, ...], list[RunRecord]] = {}
        for record in records:
            by_change.setdefault(record.changes, []).append(record)
        for changes, runs in by_change.items():
            if len({run.seed for run in runs}) < len(runs):
                message = f"{folder} has several runs of one seed and setting: name each folder"
                raise InputError("mixed-runs", message)
            label = slug_of(changes) or AS_WRITTEN if len(by_change) > 1 else folder.name
            if len(by_change) > 1 and len(folders) > 1:
                label = f"{folder.name}/{label}"
            groups.append(RunGroup(label, tuple(runs)))
    if len({group.label for group in groups}) < len(groups):
        return [group._replace(label=f"{n}: {group.label}") for n, group in enumerate(groups, 1)]
    return groups


def _row(metric: str, groups: Sequence[RunGroup]) -> MetricRow:
    first = groups[0].values(metric)
    cells = [MetricCell(median_interval(list(first.values())))]
    for group in groups[1:]:
        values = group.values(metric)
        difference, paired = difference_interval(first, values)
        verdict = verdict_of(difference, first, values)
        cells.append(
            MetricCell(median_interval(list(values.values())), difference, paired, verdict)
        )
    return MetricRow(metric, unit_of(metric), tuple(cells))


def verdict_of(
    difference: ConfidenceInterval, ours: dict[int, float], theirs: dict[int, float]
) -> str:
    """Classify a difference as `same`, `higher`, `lower`, `unclear` or `differs`.

    `MetricCell.verdict` defines these words. Returns "" if either side has no values.
    """
    if difference.median is None:
        return ""
    known = [sorted(v for v in side.values() if v == v) for side in (ours, theirs)]
    if (
        known[0] == known[1]
        and difference.median == 0
        and not difference.low
        and not difference.high
    ):
        return "same"
    if difference.low is None or difference.high is None:
        return "differs"
    if difference.low > 0:
        return "higher"
    return "lower" if difference.high < 0 else "unclear"
