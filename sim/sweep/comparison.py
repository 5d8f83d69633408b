"""Compares groups of runs, metric by metric, and decides whether they differ significantly."""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from math import nan
from pathlib import Path

import msgspec

from protocols.errors import InputError
from sim.outcomes.flows import RATE
from sim.outcomes.metrics import METRICS
from sim.report.confidence import (
    ConfidenceInterval,
    SeedValues,
    difference_interval,
    median_interval,
)
from sim.report.run_folder import AS_WRITTEN, RESULT_FILE, RunRecord, read_record, slug_of
from sim.report.units import unit_of
from sim.scenario.draws import SEEDS_CHANGE_NOTHING, do_seeds_matter
from sim.scenario.overrides import Override
from sim.sweep.failures import FailedTrial

OLD_PERCENTILES = (
    "some runs are from a release whose percentiles leave out the packets, letters, requests and "
    "jobs that failed or did not finish; run them again to count these"
)
"""The warning for stored runs whose times look better than they were."""

_FINISHED = {
    "packets_sent": "packets_delivered",
    "letters_posted": "letters_delivered",
    "requests_sent": "requests_answered",
    "jobs_submitted": "jobs_completed",
}
"""The metric that counts the finished items, for each metric that counts all items."""


@dataclass(frozen=True)
class RunGroup:
    """Runs that are summarized together: those in one folder, or one setting of a sweep."""

    label: str
    records: tuple[RunRecord, ...]
    crashed: tuple[int, ...] = ()
    """The seeds whose runs ended with an error, and so have no record."""

    def values(self, metric: str) -> SeedValues:
        """Return a metric's value for each seed, with NaN where it was not measured."""
        values = {r.seed: r.metrics.get(metric, nan) for r in self.records}
        censored = {r.seed for r in self.records if metric in r.lower_bounds}
        return SeedValues(values | dict.fromkeys(self.crashed, nan), censored)

    @property
    def has_checks(self) -> bool:
        """Whether any run had an expectation or a claim, which it could have failed."""
        return any(record.has_checks for record in self.records)

    @cached_property
    def is_fixed(self) -> bool:
        """Whether the group has several seeds although its scenario ignores the seed."""
        if len(self.records) < 2:
            return False
        first, *others = self.records
        if first.driver not in ("heap", "full") or do_seeds_matter(first.asked):
            return False
        return all(other.asked == first.asked for other in others)


class MetricCell(msgspec.Struct, frozen=True):
    """One group's median for a metric, and how it differs from the first group's."""

    value: ConfidenceInterval
    difference: ConfidenceInterval | None = None
    """This group's value minus the first group's. None for the first group itself."""
    paired: bool = False
    """Whether the difference was computed from pairs of runs with the same seed."""
    verdict: str = ""
    """The comparison in one word: `same`, `higher`, `lower`, `unclear` or `differs`.

    `same` means that the runs gave equal values. `unclear` means that the confidence interval
    contains 0, or that there are too few seeds for one. `differs` means that the values of single
    runs differ. Empty if nothing was compared. No verdict covers the seeds in `difference.missing`.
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
    """Two counts for each group: the runs that met their expectations, and all finished runs."""
    rows: tuple[MetricRow, ...]
    crashed: tuple[int, ...] = ()
    """Number of further runs in each group that ended with an error."""
    has_checks: bool = True
    """Whether any run had an expectation or a claim. Without one, `met` says nothing."""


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
        crashed=tuple(len(group.crashed) for group in groups),
        has_checks=any(group.has_checks for group in groups),
    )


def group_warnings(groups: Sequence[RunGroup]) -> tuple[str, ...]:
    """Return the reasons, if any, for which statistics over these groups of runs mislead."""
    is_old = any(
        "jobs_unfinished" not in record.metrics
        and any(record.metrics.get(a) != record.metrics.get(b) for a, b in _FINISHED.items())
        for group in groups
        for record in group.records
    )
    warnings = {SEEDS_CHANGE_NOTHING: any(g.is_fixed for g in groups), OLD_PERCENTILES: is_old}
    return tuple(warning for warning, applies in warnings.items() if applies)


def is_counter(name: str, groups: Iterable[RunGroup]) -> bool:
    """Return whether a metric is an internal counter, which summaries hide by default.

    A metric is a counter unless it is built in or one of the emulator's main totals, a script
    measured it, or a scenario has an expectation on it. The metrics of clients are also hidden
    while no run has a value above 0.
    """
    records = [record for group in groups for record in group.records]
    is_unused = name.startswith("client_") and not any(r.metrics.get(name, 0) > 0 for r in records)
    if (name in METRICS and not is_unused) or name in (RATE, "ip_packets_dropped", "late_ms_p99"):
        return False
    wanted = {key for record in records for key in (*record.asked.expect, *record.measured)}
    return not {name, f"{name}_min", f"{name}_max"} & wanted


def groups_of(
    folders: Sequence[Path],
    runs_in: Callable[[Path], tuple[Sequence[RunRecord], Sequence[FailedTrial]]],
) -> list[RunGroup]:
    """Read the runs in the folders and group them, one group per folder or sweep setting.

    Args:
        runs_in: Reads the records and the failed runs from a folder that contains several runs.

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
        records, failed = runs_in(folder)
        if not records and not failed:
            read_record(folder)  # raises "no-run"
        by_change: dict[tuple[Override, ...], list[RunRecord]] = {}
        for record in records:
            by_change.setdefault(record.changes, []).append(record)
        for failure in failed:
            by_change.setdefault(failure.changes, [])
        for changes, runs in by_change.items():
            if len({run.seed for run in runs}) < len(runs):
                message = f"{folder} has several runs of one seed and setting: name each folder"
                raise InputError("mixed-runs", message)
            label = slug_of(changes) or AS_WRITTEN if len(by_change) > 1 else folder.name
            if len(by_change) > 1 and len(folders) > 1:
                label = f"{folder.name}/{label}"
            crashed = tuple(sorted({each.seed for each in failed if each.changes == changes}))
            groups.append(RunGroup(label, tuple(runs), crashed))
    if len({group.label for group in groups}) < len(groups):
        return [replace(group, label=f"{n}: {group.label}") for n, group in enumerate(groups, 1)]
    return groups


def _row(metric: str, groups: Sequence[RunGroup]) -> MetricRow:
    first, *others = (group.values(metric) for group in groups)
    cells = [MetricCell(median_interval(first)), *(compare_values(first, each) for each in others)]
    return MetricRow(metric, unit_of(metric), tuple(cells))


def compare_values(ours: SeedValues, theirs: SeedValues) -> MetricCell:
    """Return the median of `theirs`, its difference from `ours`, and the verdict on that."""
    difference, paired = difference_interval(ours, theirs)
    a = ours.ranges()
    b = theirs.ranges()
    is_equal = (
        all(a[s] == b[s] for s in a if s in b) if paired else len({*a.values(), *b.values()}) == 1
    )
    if not difference.n:
        verdict = ""
    elif is_equal and not difference.censored:
        verdict = "same"
    elif difference.low is None or difference.high is None:
        is_single = len(ours.values) == len(theirs.values) == 1
        verdict = "differs" if is_single and difference.median else "unclear"
    else:
        verdict = "higher" if difference.low > 0 else "lower" if difference.high < 0 else "unclear"
    return MetricCell(median_interval(theirs), difference, paired, verdict)
