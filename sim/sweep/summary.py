"""What sums up the runs in the folder of a sweep: `sweep.csv` and `summary.json`.

`read_sweep` sorts all runs that lie there by their settings; `summary_of` and `table_of` follow
from that alone, so every process that finds the same runs writes the same bytes.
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
SUMMARY = "summary.json"

Changes = tuple[Override, ...]


class SavedSweep(NamedTuple):
    """The finished runs of a sweep, by their changes. The plan has their values and seeds."""

    plan: SweepPlan
    groups: Mapping[Changes, RunGroup]
    warnings: tuple[str, ...] = ()
    folders: tuple[Path, ...] = ()
    """Of the runs in `groups`, by name."""

    @property
    def records(self) -> list[RunRecord]:
        return [record for group in self.groups.values() for record in group.records]


class FailedTrial(msgspec.Struct, frozen=True):
    """A run that failed. The next call of `run_sweep` repeats it."""

    changes: Changes
    seed: int
    code: str
    message: str


class SettingSummary(msgspec.Struct, frozen=True):
    """The medians of all seeds under one setting."""

    changes: Changes
    runs: int
    met: int
    metrics: dict[str, ConfidenceInterval]


class SweepSummary(msgspec.Struct, frozen=True):
    """`summary.json`. `failed` are those of the command that wrote it."""

    scenario: str
    driver: str
    runs: int
    met: int
    settings: tuple[SettingSummary, ...]
    failed: tuple[FailedTrial, ...]
    warnings: tuple[str, ...] = ()


def read_sweep(folder: Path, plan: SweepPlan | None = None) -> SavedSweep:
    """The runs of a plan's scenario in a folder, one of each setting and seed.

    Raises InputError "no-sweep" where there is no plan.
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
        *_left_out(others, folder, "of another scenario, or another version of it or of meshd"),
        *_left_out(damaged, folder, "damaged"),
        *seed_warnings(groups.values()),
    )
    seeds = tuple(sorted({run.record.seed for run in ours}))
    plan = msgspec.structs.replace(plan, axes=axes, seeds=seeds)
    return SavedSweep(plan, groups, warnings, tuple(folders))


def seed_warnings(groups: Iterable[RunGroup]) -> tuple[str, ...]:
    """Says so where the runs of a group are one and the same, whatever their seeds."""
    for group in groups:
        first, *others = group.records
        is_one = others and all(other.asked == first.asked for other in others)
        if is_one and first.driver != "real" and not do_seeds_matter(first.asked):
            return (SEEDS_CHANGE_NOTHING,)
    return ()


def _runs_of(plan: SweepPlan, runs: Iterable[FoundRun]) -> list[FoundRun]:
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


def _changed(asked: Scenario, record: RunRecord) -> Scenario | None:
    """With the changes of a run; None if they do not fit. Files that they name were written out."""
    try:
        scenario = with_overrides(asked, record.changes)
    except ScenarioError:
        return None
    paths = [path for path, _ in record.changes]
    if any(path.startswith("stations") for path in paths):
        scenario = msgspec.structs.replace(scenario, stations=record.asked.stations)
    if {"link", "link.isl", "link.routing"}.intersection(paths):
        link = msgspec.structs.replace(scenario.link, sources=record.asked.link.sources)
        scenario = msgspec.structs.replace(scenario, link=link)
    return scenario


def _axes(planned: Sequence[Axis], settings: Iterable[Changes]) -> tuple[Axis, ...]:
    """The paths and values that runs have: in the plan's order if that has all, else sorted."""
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
        yield f"left out, as {why}: {paths[0].relative_to(folder)}{more}"


def require_runs(sweep: SavedSweep, folder: Path) -> SavedSweep:
    """Raises InputError "no-run" for a sweep without any."""
    if not sweep.groups:
        raise InputError("no-run", f"no run of the sweep in {folder} is finished")
    return sweep


def summary_of(sweep: SavedSweep, failed: Sequence[FailedTrial] = ()) -> SweepSummary:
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
    """A row for each run and metric. Without wall times, the same runs give the same bytes."""
    paths = [path for path, _ in sweep.plan.axes]

    def rows() -> Iterator[tuple[object, ...]]:
        for record in sweep.records:
            values = dict(record.changes)
            run = (record.driver, *(values.get(path, "") for path in paths), record.seed)
            yield (*run, "as_expected", int(record.met))
            for name, value in record.metrics.items():
                yield (*run, name, "" if value != value else value)

    return csv_tables.as_csv(("driver", *paths, "seed", "metric", "value"), rows())
