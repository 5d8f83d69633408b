"""Describes one run of a sweep as a self-contained value, called a trial, and executes it.

Any process with the same version of meshd can execute a trial, without access to the original
files.
"""

import itertools
import math
import tempfile
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path, PurePath

import msgspec
from msgspec.structs import replace

from meshd.base.distribution import installed_version
from meshd.base.intake.functions import output_to_stderr
from protocols.errors import MeshError
from sim.drivers.scripts.miss_limit import ON_TIME_AT_MOST
from sim.experiment import DriverName, ScriptFailed, load_script, prepare, run_experiment
from sim.invariants.invariant import Violation
from sim.outcomes.flows import BEHIND_COUNTER, behind_warning
from sim.outcomes.outcome import Outcome
from sim.outcomes.result import summarize_failed_run, summarize_run
from sim.report.flow_scene import flow_topology
from sim.report.map_data import MapData, map_data_of
from sim.report.run_folder import (
    AS_WRITTEN,
    MODULE_KEY,
    TRUE_CATALOG_FOLDER,
    VERSIONS_FOLDER,
    FinishedRun,
    RunRecord,
    files_of,
    has_files,
    slug_of,
)
from sim.scenario.draws import with_drawn_epoch
from sim.scenario.driver_support import check_supported
from sim.scenario.errors import ScenarioError
from sim.scenario.files import ScenarioFile
from sim.scenario.input_files import hypatia_names, version_files, with_version_files
from sim.scenario.modes import mode_of
from sim.scenario.overrides import Override, with_overrides
from sim.scenario.schema import Scenario
from sim.scenario.topology import roster_of
from sim.sweep.data_files import DataFiles

TRIALS_MAX = 100_000
"""Maximum number of runs in one sweep."""

Axis = tuple[str, tuple[str, ...]]
"""One dimension of a sweep: a dotted scenario key, such as `link.loss`, and its values."""


class Trial(msgspec.Struct, frozen=True):
    """One run of a sweep that is yet to be executed: a scenario, overrides, driver and seed."""

    document: ScenarioFile
    changes: tuple[Override, ...]
    driver: DriverName
    seed: int
    files: dict[str, bytes]
    """Contents of the scenario's script, its modules and its catalogue, as from `files_of`."""
    on_time_min: float = 0.0
    """The run stops as soon as this share of its jobs can no longer be on time."""

    @property
    def folder(self) -> PurePath:
        """The path of this run's folder, relative to the sweep's folder."""
        return PurePath(slug_of(self.changes) or AS_WRITTEN, f"seed-{self.seed}")

    def is_done(self, path: Path, record: RunRecord) -> bool:
        """Return whether the run saved at `path` is a run of this trial.

        The scenario, input files, seed, driver and meshd version must all match. A run that was
        stopped for its late jobs counts only if it had also missed too many for this trial.
        """
        if record.metrics.get(ON_TIME_AT_MOST, -math.inf) >= self.on_time_min:
            return False
        ours = (self.seed, self.driver, installed_version())
        if ours != (record.seed, record.driver, record.versions.get("meshd")):
            return False
        return is_run_of(self.document.scenario, record) and has_files(path, record, self.files)


def is_run_of(scenario: Scenario, record: RunRecord) -> bool:
    """Return whether a saved run used this scenario.

    The default roster and any random epoch are resolved on both sides first, because release 0.1.0
    saved the roster that it had chosen.
    """

    def plain(each: Scenario) -> Scenario:
        node = replace(each.node, roster=roster_of(each, record.nodes))
        return with_drawn_epoch(replace(each, node=node), record.seed)

    return plain(scenario) == plain(record.asked)


class TrialResult(msgspec.Struct, frozen=True):
    """The result of executing a trial: its outcome, or an error code and message.

    If the run ended early, both are present, and the outcome covers the run up to that point.
    """

    outcome: Outcome | None = None
    chart: MapData | None = None
    wall_seconds: float = 0.0
    code: str = ""
    message: str = ""
    captures: Path | None = None
    data_files: dict[str, str] = {}
    """The digests of the other files that the run has read."""

    def as_run(self, trial: Trial) -> FinishedRun | None:
        """Return the result as a run that can be saved, or None if there is no outcome."""
        if self.outcome is None or self.chart is None:
            return None
        summarize = summarize_failed_run if self.code else summarize_run
        result = summarize(trial.document.scenario, self.outcome, self.wall_seconds)
        parts = (trial.document, trial.changes, result, self.outcome, self.chart)
        return FinishedRun(
            *parts, files=trial.files, captures=self.captures, data_files=self.data_files
        )


def trials_of(
    document: ScenarioFile, axes: Sequence[Axis], driver: DriverName, seeds: Iterable[int]
) -> list[Trial]:
    """Return a trial for every combination of swept values and every seed.

    Raises:
        ScenarioError: If a combination is invalid or unsupported by the driver, or there would be
            more than `TRIALS_MAX` trials.
    """
    choices = [[(path, value) for value in values] for path, values in axes]
    trials: list[Trial] = []
    seeds = tuple(dict.fromkeys(seeds))
    settings = math.prod(map(len, choices))
    if settings * len(seeds) > TRIALS_MAX:
        raise ScenarioError(
            f"a sweep has at most {TRIALS_MAX} runs, but this one has {settings * len(seeds)} "
            f"(settings: {settings}, seeds: {len(seeds)}); give fewer --set values or --seeds"
        )
    contents = dict[object, dict[str, bytes]]()
    for changes in itertools.product(*choices):
        changed = document.with_scenario(with_overrides(document.scenario, changes))
        scenario = changed.scenario
        mode_of(scenario, document.folder, driver)  # reject a bad setting before any run starts
        if driver == "emulator" or scenario.programs:
            _check_programs(changed, driver)
        catalogs = scenario.catalog, scenario.true_catalog, version_files(scenario)
        names = scenario.script, catalogs, scenario.traces
        if names not in contents:
            contents[names] = files_of(changed)
            if scenario.script and document.text:  # A Python experiment has been loaded already.
                with output_to_stderr():
                    load_script(document.folder / scenario.script)
        for seed in seeds:
            drawn = ScenarioFile(changed.path, changed.text, with_drawn_epoch(scenario, seed))
            trials.append(Trial(drawn, changes, driver, seed, contents[names]))
    return trials


def _check_programs(document: ScenarioFile, driver: DriverName) -> None:
    """Check that the driver can run a scenario's programs, and that none needs a terminal."""
    try:
        check_supported(document.scenario, driver)
        if any(program.interactive for program in document.scenario.programs or ()):
            raise ScenarioError("a sweep cannot run an interactive program", "programs")
    except ScenarioError as error:
        raise document.with_location(error) from None


def _emulate(trial: Trial, captures: Path | None) -> TrialResult:
    """Execute a trial under the emulator.

    A run that fell behind real time gets an error code. It is therefore left out of the
    summary, and repeated when the sweep is resumed.
    """
    from sim.emulator.driver import emulate, prepare_emulation

    began = time.perf_counter()
    document = trial.document
    outcome, interrupt = emulate(prepare_emulation(document, trial.seed), captures)
    if interrupt is not None:
        raise interrupt
    topology = flow_topology(document.scenario, document.folder, outcome)
    chart = map_data_of(topology, outcome.start, outcome)
    result = TrialResult(outcome, chart, time.perf_counter() - began, captures=captures)
    if outcome.counters.get(BEHIND_COUNTER):
        return replace(result, code="fell-behind", message=behind_warning(outcome.counters))
    return result


def run_trial(trial: Trial, captures: Path | None = None) -> TrialResult:
    """Execute a trial. An exception is returned as its result, so that other trials continue.

    Args:
        captures: A folder for the emulator's packet captures, which must outlast the result.
    """
    began = time.perf_counter()
    so_far: list[Outcome] = []
    try:
        if trial.driver == "emulator":
            return _emulate(trial, captures)
        with _unpacked(trial) as document, _observed(trial, document) as data, output_to_stderr():
            topology = prepare(document)
            run = partial(run_experiment, setting=topology, on_early_end=so_far.append)
            try:
                result = TrialResult(
                    run(document, trial.driver, trial.seed, on_time_min=trial.on_time_min)
                )
            except Exception as error:  # Whatever ended the run, its outcome so far is kept.
                if not so_far:
                    raise
                failed = _failure(error)
                message = failed.message.replace(f"{document.folder}/", "")
                result = replace(failed, outcome=so_far[0], message=message)
        wall_seconds = time.perf_counter() - began
        result = replace(result, wall_seconds=wall_seconds, data_files=data.digests())
        assert result.outcome is not None
        return replace(result, chart=map_data_of(topology, document.scenario.start, result.outcome))
    except Exception as error:  # noqa: BLE001 - also a bug, or out of memory
        return _failure(error)


@contextmanager
def _observed(trial: Trial, unpacked: ScenarioFile) -> Iterator[DataFiles]:
    """Yield a record of the files that a trial reads during the block."""
    document = trial.document
    script = document.scenario.script
    original = (document.folder / script).parent if script else document.folder
    sources = [data for name, data in trial.files.items() if name.endswith(".py")]
    data_files = DataFiles(document.folder, unpacked.folder, original)
    with data_files.recording(sources):
        yield data_files


def _failure(error: Exception) -> TrialResult:
    """Return the result, without an outcome, of a trial that an exception has ended."""
    if isinstance(error, MeshError):
        code = "crashed" if isinstance(error, ScriptFailed) else error.code
        return TrialResult(code=code, message=error.message)
    if isinstance(error, Violation):
        return TrialResult(code="invariant-broken", message=str(error))
    return TrialResult(code="crashed", message=f"{type(error).__name__}: {error}")


@contextmanager
def _unpacked(trial: Trial) -> Iterator[ScenarioFile]:
    """Yield the trial's scenario, with its input files written to a temporary folder.

    The files have the contents that they had when the sweep started. A script can also read the
    data files beside it, if its folder exists on this computer.
    """
    document = trial.document
    scenario = trial.document.scenario
    text = document.text or "\n"  # if empty, errors would read a file that may not exist here
    if not trial.files:
        yield ScenarioFile(document.path, text, scenario)
        return
    published = version_files(scenario)
    in_folder = hypatia_names(scenario) & trial.files.keys()
    catalog = "hypatia-catalog" if in_folder else Path(scenario.catalog).name
    with tempfile.TemporaryDirectory(prefix="meshsim-") as folder:
        for name, data in trial.files.items():
            if name != scenario.catalog and name in (scenario.true_catalog, *published):
                continue  # Its file name may be that of another catalogue.
            is_module = name.startswith(MODULE_KEY)
            path = Path(folder, name.removeprefix(MODULE_KEY) if is_module else Path(name).name)
            if name in in_folder:
                path = Path(folder, catalog, path.name)
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(data)
        if (name := scenario.true_catalog) in trial.files:
            path = Path(folder, TRUE_CATALOG_FOLDER, Path(name).name)
            path.parent.mkdir()
            path.write_bytes(trial.files[name])
            scenario = scenario.with_true_catalog(str(path))
        copies = {}
        for number, name in enumerate(each for each in published if each in trial.files):
            copies[name] = path = Path(folder, VERSIONS_FOLDER, str(number), Path(name).name)
            path.parent.mkdir(parents=True)
            path.write_bytes(trial.files[name])
        scenario = with_version_files(scenario, lambda name: str(copies.get(name, name)))
        if scenario.script:
            _link_data((document.folder / scenario.script).absolute().parent, Path(folder))
        names = {"script": Path(scenario.script).name, "catalog": catalog}
        yield ScenarioFile(Path(folder) / document.path.name, text, replace(scenario, **names))


def _link_data(original: Path, copy: Path) -> None:
    """Give a copy of a folder's code a symbolic link to every other entry of that folder."""
    with suppress(OSError):  # A worker on another computer has no such folder.
        for entry in original.iterdir():
            place = copy / entry.name
            if place.is_dir():
                _link_data(entry, place)
            elif not place.exists() and entry.suffix != ".py":
                place.symlink_to(entry)
