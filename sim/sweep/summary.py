"""Summarizes the runs in a sweep's folder as `sweep.csv` and `summary.json`.

`read_sweep` groups all runs in the folder by setting. `summary_of` and `table_of` are pure
functions of that result, so every process that finds the same runs writes the same bytes.
"""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

import msgspec

from protocols.errors import InputError
from sim.report import csv_tables
from sim.report.confidence import ConfidenceInterval, median_interval
from sim.report.run_folder import AS_WRITTEN, RunRecord, slug_of
from sim.scenario.errors import ScenarioError
from sim.scenario.overrides import Override, with_overrides
from sim.scenario.schema import Scenario
from sim.sweep.comparison import RunGroup, group_warnings, is_counter
from sim.sweep.failures import FailedTrial, find_failures
from sim.sweep.folder import FoundRun, SweepPlan, find_runs, read_plan
from sim.sweep.trial import Axis, is_run_of

TABLE = "sweep.csv"
"""Name of a sweep's CSV file, which has one row per run and metric."""

Changes = tuple[Override, ...]


class SavedSweep(NamedTuple):
    """The finished runs in a sweep's folder, grouped by their `--set` overrides."""

    plan: SweepPlan
    """The sweep's plan, with its values and seeds replaced by those of the runs that were found."""
    groups: Mapping[Changes, RunGroup]
    warnings: tuple[str, ...] = ()
    folders: tuple[Path, ...] = ()
    """The folders of the runs in `groups`, in order of their names."""
    failed: tuple[FailedTrial, ...] = ()

    @property
    def records(self) -> list[RunRecord]:
        return [record for group in self.groups.values() for record in group.records]


class SettingSummary(msgspec.Struct, frozen=True):
    """Statistics over all seeds for one setting, which is one combination of `--set` values."""

    changes: Changes
    runs: int
    met: int
    """Number of runs that met their expectations."""
    metrics: dict[str, ConfidenceInterval]
    crashed: int = 0
    """Number of runs that ended with an error. They are not among `runs`."""
    has_checks: bool = True
    """Whether any run had an expectation or a claim. Without one, `met` says nothing."""


class SweepSummary(msgspec.Struct, frozen=True):
    """The contents of `summary.json`: run counts and the statistics of each setting."""

    scenario: str
    driver: str
    runs: int
    met: int
    """Number of runs that met their expectations."""
    settings: tuple[SettingSummary, ...]
    failed: tuple[FailedTrial, ...]
    """The runs that ended with an error, and have not succeeded since."""
    warnings: tuple[str, ...] = ()


def read_sweep(folder: Path, plan: SweepPlan | None = None) -> SavedSweep:
    """Read the runs in a sweep's folder, keeping one run per setting and seed.

    Runs that are damaged, or come from another scenario or version, are left out with a warning.

    Args:
        plan: Decides which runs belong to the sweep. By default it is read from the folder.

    Raises:
        InputError: "no-sweep" if no plan is given and the folder has none.
    """
    plan = plan or read_plan(folder)
    whole, damaged = find_runs(folder)
    ours = _runs_of(plan, whole)
    failed = find_failures(folder, plan, (run.record for run in ours))
    trials: list[RunRecord | FailedTrial] = [*(run.record for run in ours), *failed]
    axes = _axes(plan.axes, (trial.changes for trial in trials))
    by_seed: dict[Changes, dict[int, RunRecord]] = {}
    crashed: dict[Changes, list[int]] = {}
    folders = []
    for folder_of_run, record in ours:
        runs = by_seed.setdefault(_in_order(record.changes, axes), {})
        if runs.setdefault(record.seed, record) is record:
            folders.append(folder_of_run)
    for failure in failed:
        crashed.setdefault(_in_order(failure.changes, axes), []).append(failure.seed)
    groups = {}
    for changes in sorted(by_seed | crashed, key=lambda changes: _rank(changes, axes)):
        records = tuple(record for _, record in sorted(by_seed.get(changes, {}).items()))
        label = slug_of(changes) or AS_WRITTEN
        groups[changes] = RunGroup(label, records, tuple(crashed.get(changes, ())))
    counted = {run.path for run in ours}
    others = [run.path for run in whole if run.path not in counted]
    warnings = (
        *_warnings_of_runs(run.record for run in ours),
        *_left_out(others, folder, "from another scenario, or another version of it or of meshd"),
        *_left_out(damaged, folder, "incomplete or damaged"),
        *group_warnings(list(groups.values())),
    )
    seeds = tuple(sorted({trial.seed for trial in trials}))
    plan = msgspec.structs.replace(plan, axes=axes, seeds=seeds)
    return SavedSweep(plan, groups, warnings, tuple(folders), tuple(failed))


def _in_order(changes: Changes, axes: Sequence[Axis]) -> Changes:
    values = dict(changes)
    return tuple((path, values[path]) for path, _ in axes if path in values)


def _runs_of(plan: SweepPlan, runs: Iterable[FoundRun]) -> list[FoundRun]:
    """Return the runs that match the plan's scenario, driver, input files and meshd version."""
    scenarios: dict[Changes, Scenario | None] = {}

    def belongs(record: RunRecord) -> bool:
        if record.driver != plan.driver or not plan.version:
            return (record.scenario, record.driver) == (plan.scenario, plan.driver)
        if record.changes not in scenarios:
            scenarios[record.changes] = _changed(plan.asked, record)
        scenario = scenarios[record.changes]
        has_own_files = _OWN_FILES & dict(record.changes).keys()
        has_files = bool(has_own_files) or record.files_digest in ("", plan.files_digest)
        is_of_version = record.versions.get("meshd") == plan.version
        return has_files and is_of_version and scenario is not None and is_run_of(scenario, record)

    return [run for run in runs if belongs(run.record)]


_OWN_FILES = {"script", "catalog", "truth", "truth.catalog"}
"""Scenario keys that name an input file. A run that overrides one has its own file hash."""


def _changed(asked: Scenario, record: RunRecord) -> Scenario | None:
    """Apply a run's overrides to the sweep's scenario, or return None if they are invalid for it.

    If an override names a file, such as one of stations, its contents are taken from the run's
    record, where they were stored inline.
    """
    try:
        scenario = with_overrides(asked, record.changes)
    except ScenarioError:
        return None
    paths = [path for path, _ in record.changes]
    if any(path.startswith("stations") for path in paths):
        scenario = msgspec.structs.replace(scenario, stations=record.asked.stations)
    if {"link", "link.access"}.intersection(paths):
        link = msgspec.structs.replace(scenario.link, access=record.asked.link.access)
        scenario = msgspec.structs.replace(scenario, link=link)
    if {"node", "node.craft"}.intersection(paths):
        node = msgspec.structs.replace(scenario.node, craft=record.asked.node.craft)
        scenario = msgspec.structs.replace(scenario, node=node)
    if {"link", "link.isl", "link.routing", "node", "node.placement"}.intersection(paths):
        link = msgspec.structs.replace(scenario.link, sources=record.asked.link.sources)
        scenario = msgspec.structs.replace(scenario, link=link)
    return scenario


def _axes(planned: Sequence[Axis], settings: Iterable[Changes]) -> tuple[Axis, ...]:
    """Return the swept keys and the values that occur in the runs' settings.

    A key's values keep the plan's order if the plan lists all of them. Otherwise they are sorted.
    """
    given = dict(planned)
    found = dict[str, set[str]]()
    for path, value in (change for changes in settings for change in changes):
        found.setdefault(path, set()).add(value)
    axes = []
    for path in (*(p for p in given if p in found), *sorted(found.keys() - given.keys())):
        values = [value for value in given.get(path, ()) if value in found[path]]
        is_planned = len(values) == len(found[path])
        axes.append((path, tuple(values if is_planned else sorted(found[path], key=_by_number))))
    return tuple(axes)


def _by_number(value: str) -> tuple[float, str]:
    try:
        return float(value), value
    except ValueError:
        return float("inf"), value


def _rank(changes: Changes, axes: Sequence[Axis]) -> list[int]:
    values = dict(changes)
    return [known.index(values[path]) if path in values else -1 for path, known in axes]


def _warnings_of_runs(records: Iterable[RunRecord]) -> Iterable[str]:
    """Return the runs' own warnings, but only the first of those that differ in a count or time."""
    first: dict[str, str] = {}
    for record in records:
        for warning in record.warnings:
            first.setdefault(re.sub(r" [\d.,]+ ", " ", warning), warning)
    return first.values()


def _left_out(paths: Sequence[Path], folder: Path, why: str) -> Iterator[str]:
    if paths:
        more = f" and {len(paths) - 1:,} more" if len(paths) > 1 else ""
        yield f"ignored runs that are {why}: {paths[0].relative_to(folder)}{more}"


def require_runs(sweep: SavedSweep, folder: Path) -> SavedSweep:
    """Return the sweep unchanged if it has at least one finished run.

    Raises:
        InputError: "no-run" if it has none.
    """
    if not sweep.records:
        raise InputError("no-run", f"no run of the sweep in {folder} is finished")
    return sweep


def summary_of(sweep: SavedSweep) -> SweepSummary:
    """Compute the run counts and each setting's medians for `summary.json`."""
    records = sweep.records
    return SweepSummary(
        scenario=sweep.plan.scenario,
        driver=sweep.plan.driver,
        runs=len(records),
        met=sum(record.met for record in records),
        settings=tuple(_setting(changes, group) for changes, group in sweep.groups.items()),
        failed=sweep.failed,
        warnings=sweep.warnings,
    )


def _setting(changes: Changes, group: RunGroup) -> SettingSummary:
    records = group.records
    names = dict.fromkeys(name for record in records for name in record.metrics)
    metrics = {
        name: median_interval(group.values(name)) for name in names if not is_counter(name, [group])
    }
    met = sum(record.met for record in records)
    return SettingSummary(changes, len(records), met, metrics, len(group.crashed), group.has_checks)


def table_of(sweep: SavedSweep) -> bytes:
    """Return the contents of `sweep.csv`, with one row per run and metric.

    A value is `inf` if it is infinite, and empty if it was not measured. The column `lower_bound`
    is 1 if the value is only a lower bound. A run that ended with an error has the metric
    `run_crashed`. Wall times are omitted, so the same runs always give the same bytes.
    """
    paths = [path for path, _ in sweep.plan.axes]

    def labels(trial: RunRecord | FailedTrial) -> tuple[object, ...]:
        values = dict(trial.changes)
        return (sweep.plan.driver, *(values.get(path, "") for path in paths), trial.seed)

    def rows() -> Iterator[tuple[object, ...]]:
        for record in sweep.records:
            run = labels(record)
            yield (*run, "as_expected", int(record.met), 0)
            for name, value in record.metrics.items():
                yield (
                    *run,
                    name,
                    "" if value != value else value,
                    int(name in record.lower_bounds),
                )
        for failure in sweep.failed:
            yield (*labels(failure), "as_expected", 0, 0)
            yield (*labels(failure), "run_crashed", 1, 0)

    return csv_tables.as_csv(("driver", *paths, "seed", "metric", "value", "lower_bound"), rows())
