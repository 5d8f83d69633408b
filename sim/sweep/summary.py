"""Summarizes the runs in a sweep's folder as `sweep.csv` and `summary.json`.

`read_sweep` groups all runs in the folder by setting. `summary_of` and `table_of` are pure
functions of that result, so every process that finds the same runs writes the same bytes.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

import msgspec

from protocols.errors import InputError
from sim.report import csv_tables
from sim.report.run_folder import AS_WRITTEN, RunRecord, slug_of
from sim.scenario.draws import SEEDS_CHANGE_NOTHING, do_seeds_matter
from sim.scenario.errors import ScenarioError
from sim.scenario.overrides import Override, with_overrides
from sim.scenario.schema import Scenario
from sim.sweep.bootstrap import ConfidenceInterval, median_interval
from sim.sweep.comparison import RunGroup, is_counter
from sim.sweep.folder import FoundRun, SweepPlan, find_runs, read_plan
from sim.sweep.trial import Axis, is_run_of

TABLE = "sweep.csv"
"""Name of a sweep's CSV file, which has one row per run and metric."""

SUMMARY = "summary.json"
"""Name of the file that holds a sweep's `SweepSummary`."""

Changes = tuple[Override, ...]


class SavedSweep(NamedTuple):
    """The finished runs in a sweep's folder, grouped by their `--set` overrides."""

    plan: SweepPlan
    """The sweep's plan, with its values and seeds replaced by those of the runs that were found."""
    groups: Mapping[Changes, RunGroup]
    warnings: tuple[str, ...] = ()
    folders: tuple[Path, ...] = ()
    """The folders of the runs in `groups`, in order of their names."""

    @property
    def records(self) -> list[RunRecord]:
        return [record for group in self.groups.values() for record in group.records]


class FailedTrial(msgspec.Struct, frozen=True):
    """A run that ended with an error. The next call of `run_sweep` retries it."""

    changes: Changes
    seed: int
    code: str
    message: str


class SettingSummary(msgspec.Struct, frozen=True):
    """Statistics over all seeds for one setting, which is one combination of `--set` values."""

    changes: Changes
    runs: int
    met: int
    """Number of runs that met their expectations."""
    metrics: dict[str, ConfidenceInterval]


class SweepSummary(msgspec.Struct, frozen=True):
    """The contents of `summary.json`: run counts and the statistics of each setting."""

    scenario: str
    driver: str
    runs: int
    met: int
    """Number of runs that met their expectations."""
    settings: tuple[SettingSummary, ...]
    failed: tuple[FailedTrial, ...]
    """The runs that failed in the command that wrote this file. Earlier failures are not kept."""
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
    axes = _axes(plan.axes, (run.record.changes for run in ours))
    by_seed: dict[Changes, dict[int, RunRecord]] = {}
    folders = []
    for folder_of_run, record in ours:
        values = dict(record.changes)
        changes = tuple((path, values[path]) for path, _ in axes if path in values)
        if by_seed.setdefault(changes, {}).setdefault(record.seed, record) is record:
            folders.append(folder_of_run)
    groups = {
        changes: RunGroup(slug_of(changes) or AS_WRITTEN, tuple(runs[s] for s in sorted(runs)))
        for changes, runs in sorted(by_seed.items(), key=lambda item: _rank(item[0], axes))
    }
    counted = {run.path for run in ours}
    others = [run.path for run in whole if run.path not in counted]
    warnings = (
        *_left_out(others, folder, "from another scenario, or another version of it or of meshd"),
        *_left_out(damaged, folder, "incomplete or damaged"),
        *seed_warnings(groups.values()),
    )
    seeds = tuple(sorted({run.record.seed for run in ours}))
    plan = msgspec.structs.replace(plan, axes=axes, seeds=seeds)
    return SavedSweep(plan, groups, warnings, tuple(folders))


def seed_warnings(groups: Iterable[RunGroup]) -> tuple[str, ...]:
    """Return a warning if a group has several seeds although its scenario ignores the seed."""
    for group in groups:
        first, *others = group.records
        is_one = others and all(other.asked == first.asked for other in others)
        if is_one and first.driver in ("heap", "full") and not do_seeds_matter(first.asked):
            return (SEEDS_CHANGE_NOTHING,)
    return ()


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


_OWN_FILES = {"script", "catalog"}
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


def _left_out(paths: Sequence[Path], folder: Path, why: str) -> Iterator[str]:
    if paths:
        more = f" and {len(paths) - 1:,} more" if len(paths) > 1 else ""
        yield f"ignored runs that are {why}: {paths[0].relative_to(folder)}{more}"


def require_runs(sweep: SavedSweep, folder: Path) -> SavedSweep:
    """Return the sweep unchanged if it has at least one finished run.

    Raises:
        InputError: "no-run" if it has none.
    """
    if not sweep.groups:
        raise InputError("no-run", f"no run of the sweep in {folder} is finished")
    return sweep


def summary_of(sweep: SavedSweep, failed: Sequence[FailedTrial] = ()) -> SweepSummary:
    """Compute the run counts and each setting's medians for `summary.json`."""
    records = sweep.records
    return SweepSummary(
        scenario=sweep.plan.scenario,
        driver=sweep.plan.driver,
        runs=len(records),
        met=sum(record.met for record in records),
        settings=tuple(_setting(changes, group) for changes, group in sweep.groups.items()),
        failed=tuple(failed),
        warnings=sweep.warnings,
    )


def _setting(changes: Changes, group: RunGroup) -> SettingSummary:
    records = group.records
    names = dict.fromkeys(name for record in records for name in record.metrics)
    metrics = {
        name: median_interval(list(group.values(name).values()))
        for name in names
        if not is_counter(name, [group])
    }
    return SettingSummary(changes, len(records), sum(record.met for record in records), metrics)


def table_of(sweep: SavedSweep) -> bytes:
    """Return the contents of `sweep.csv`, with one row per run and metric.

    Wall times are omitted, so the same runs always give the same bytes.
    """
    paths = [path for path, _ in sweep.plan.axes]

    def rows() -> Iterator[tuple[object, ...]]:
        for record in sweep.records:
            values = dict(record.changes)
            run = (record.driver, *(values.get(path, "") for path in paths), record.seed)
            yield (*run, "as_expected", int(record.met))
            for name, value in record.metrics.items():
                yield (*run, name, "" if value != value else value)

    return csv_tables.as_csv(("driver", *paths, "seed", "metric", "value"), rows())
