"""Writes a run's result folder atomically, and reads it back.

`write_run` takes a `FinishedRun`, and `read_run` returns a `SavedRun`. `RunRecord` is the schema of
`result.json`, which contains everything needed to repeat the run.
"""

import gzip
import hashlib
import platform
import shlex
import shutil
import tempfile
import zlib
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import cache
from importlib.metadata import version
from math import inf, nan
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from meshd.base.distribution import installed_version
from meshd.base.intake.functions import is_function_name, split_function_name
from meshd.base.names import is_mark
from protocols.errors import InputError
from sim.outcomes.outcome import Outcome
from sim.outcomes.result import RunResult, has_unsaved_rule, repeat_warning
from sim.report import csv_tables
from sim.report.atomic import replace_file, replacing
from sim.report.citation import write_citation
from sim.report.map_data import MapData
from sim.report.program_log_file import write_program_log
from sim.report.trace_file import TraceFile
from sim.scenario.files import EXPERIMENTS, ScenarioFile, to_toml
from sim.scenario.input_files import (
    catalog_contents,
    hypatia_names,
    version_files,
    with_version_files,
)
from sim.scenario.overrides import Override
from sim.scenario.schema import Scenario
from sim.scenario.script_modules import own_modules
from sim.scenario.topology import Topology, build_topology

FORMAT = 1
"""Version number of the format of `result.json`."""

RESULT_FILE = "result.json"
"""Name of the file that holds a run's `RunRecord` and marks a folder as a run."""

OUTCOME_FILE = "outcome.msgpack.gz"
"""Name of the file that holds a run's `Outcome`, as gzipped MessagePack."""

MAP_FILE = "map.json"
"""Name of the file that holds the node positions and links at the start of a run."""

REPORT_FILE = "report.html"
"""Name of the HTML report in the folder of a run or sweep."""

REPEAT_FILE = "repeat.toml"
"""Name of the scenario as it was run, with its overrides, which reads only the run's own folder."""

FUNCTIONS_FOLDER = "functions"
"""Name of the subfolder for the copy of a function file whose name another copy has taken."""

CATALOG_FOLDER = "catalog"
"""Name of the subfolder that holds a copy of a run's satellite catalogue."""

VERSIONS_FOLDER = "versions"
"""The subfolder of a run's folder with a numbered folder for each file that it has published."""

TRUE_CATALOG_FOLDER = "true-catalog"
"""Name of the subfolder that holds a copy of the catalogue in a run's `[truth]`."""

PROGRAMS_FOLDER = "programs"
"""Name of the subfolder that holds the output of each of the emulator's programs."""

CAPTURES_FOLDER = "pcap"
"""Name of the subfolder that holds the emulator's packet capture of each site."""

LOGS_FOLDER = "logs"
"""Name of the subfolder that holds the log of each daemon of the real driver."""

TRACES_FOLDER = "traces"
"""Name of the subfolder that holds a copy of the measured traces that a run replayed."""

MODULE_KEY = "import:"
"""Prefix that marks the path of a module beside the script, among the keys of `files_of`."""

RUNS = Path("runs")
"""Default parent folder for results, relative to the working directory."""

AS_WRITTEN = "as-written"
"""Folder name and column label for the setting that has no `--set` overrides."""


class FailedTest(msgspec.Struct, frozen=True):
    """A failure of the pytest test that has made a run."""

    name: str
    """The test's node id, such as `test_shop.py::test_orders[seed9]`."""
    seed: int
    """The test's seed. A mesh to which the test gives a seed has that one instead."""
    at_s: float
    """The run's mission time at the failure, in seconds since its start."""
    message: str
    """The line at which the test has failed, and the assertion or other exception."""
    command: str
    """The shell command that runs the test again."""

    @property
    def summary(self) -> str:
        """The failure without its message, as the run's broken checks list it."""
        after = f"{round(self.at_s, 3):,.12g} s of mission time"
        return f"{self.name} failed with seed {self.seed}, after {after}"


class RunRecord(RunResult, frozen=True, kw_only=True):
    """The contents of `result.json`: a run's result, and everything needed to repeat the run."""

    format: int = FORMAT
    digest: str
    """Hash of the scenario as it was run, including its mode, script and catalogue."""
    files_digest: str = ""
    """Hash of the scenario's script and catalogue only. Empty in runs from release 0.1.0."""
    data_files: dict[str, str] | UnsetType = UNSET
    """Hash of each other file that a sweep's run has read, by its path from the scenario."""
    outcome_bytes: int = 0
    """Size of the outcome file, used to detect a truncated copy. 0 in runs from release 0.1.0."""
    changes: tuple[Override, ...] = ()
    """The `--set` overrides that were applied, as (key, value) pairs."""
    command: str
    """The shell command that repeats the run."""
    versions: dict[str, str]
    asked: Scenario
    """The scenario as it was run, with all overrides applied."""
    failed_tests: tuple[FailedTest, ...] | UnsetType = UNSET
    """The failures of the test that has made the run. Subtests can cause several."""


class FinishedRun(NamedTuple):
    """A run that has ended but is still in memory, with everything that `write_run` saves."""

    document: ScenarioFile
    changes: tuple[Override, ...]
    result: RunResult
    outcome: Outcome
    chart: MapData
    trace: TraceFile | None = None
    topology: Topology | None = None
    files: Mapping[str, bytes] | None = None
    """Contents of the scenario's script and catalogue when the run started.

    If None, the files are read from disk when the run is saved.
    """
    captures: Path | None = None
    """The temporary folder that holds the emulator's packet captures, if it made any."""
    logs: Path | None = None
    """The folder that holds the logs of the real driver's daemons."""
    failed_tests: tuple[FailedTest, ...] = ()
    data_files: dict[str, str] | None = None

    @property
    def record(self) -> RunRecord:
        """The `RunRecord` to save as this run's `result.json`."""
        files = files_digest(self.document.scenario, self.files or files_of(self.document))
        return RunRecord(
            **{field: getattr(self.result, field) for field in RunResult.__struct_fields__},
            digest=digest_of(self.document.scenario, self.result.mode, files),
            files_digest=files,
            data_files=self.data_files or UNSET,
            changes=self.changes,
            command=command_of(self.document, self.changes, self.result.driver, self.result.seed),
            versions=versions(),
            asked=self.document.scenario,
            failed_tests=self.failed_tests or UNSET,
        )


class SavedRun(NamedTuple):
    """A run as read back from its folder."""

    path: Path
    record: RunRecord
    outcome: Outcome
    chart: MapData
    topology: Topology | None = None
    """The run's topology if it is still in memory. If None, `topology_of` can rebuild it."""


def files_of(document: ScenarioFile) -> dict[str, bytes]:
    """Read a scenario's script, catalogues and traces, keyed by the paths that it gives.

    The modules that the script imports from its folder are included, with `MODULE_KEY`. Files that
    do not exist are omitted.

    Raises:
        InputError: "unreadable-file" if a file exists but cannot be read.
    """
    scenario = document.scenario
    names = filter(None, (scenario.script, scenario.true_catalog))
    paths = {name: document.folder / name for name in (*names, *version_files(scenario))}
    try:
        for trace in document.scenario.traces or ():
            paths[trace.file] = path = document.folder / trace.file
            if path.is_dir():
                paths |= {f"{trace.file}/{each.name}": each for each in path.iterdir()}
        files = {name: path.read_bytes() for name, path in paths.items() if path.is_file()}
        if scenario.catalog:
            files |= catalog_contents(scenario, document.folder / scenario.catalog)
        return files | _modules_of(document.folder / document.scenario.script)
    except OSError as error:
        message = f"cannot read {error.filename}: {error.strerror}"
        raise InputError("unreadable-file", message) from None


def _modules_of(script: Path) -> dict[str, bytes]:
    return {f"{MODULE_KEY}{name}": data for name, data in own_modules(script).items()}


def files_digest(scenario: Scenario, files: Mapping[str, bytes]) -> str:
    """Return a hash of the contents of a scenario's script, catalogue, modules and traces."""
    own = (scenario.script, scenario.catalog)
    others = sorted(files.keys() - own)
    return _digest(b"", *(files.get(name, b"") for name in (*own, *others)))


@contextmanager
def capture_folder(scenario: Scenario) -> Iterator[Path | None]:
    """Yield a temporary folder for packet captures, or None if the scenario asks for none."""
    if not scenario.emulator_rules.pcap:
        yield None
        return
    with tempfile.TemporaryDirectory(prefix="meshsim-pcap-") as folder:
        yield Path(folder)


def digest_of(scenario: Scenario, mode: str, files: str) -> str:
    """Return the hash that identifies a scenario, given its mode and its `files_digest`.

    Runs with the same hash, seed, driver and meshd version are identical.
    """
    text = msgspec.json.encode(replace(scenario, mode=mode), order="sorted")
    return _digest(text, files.encode())


def _digest(text: bytes, *files: bytes) -> str:
    digest = hashlib.blake2b(text, digest_size=16)
    for data in files:
        digest.update(data)
        digest.update(b"\0")
    return digest.hexdigest()


def has_files(path: Path, record: RunRecord, files: Mapping[str, bytes]) -> bool:
    """Return whether the run saved at `path` used the script and catalogue in `files`."""
    scenario = record.asked
    if record.files_digest:
        return record.files_digest == files_digest(scenario, files)
    # Release 0.1.0 hashed the scenario with only the keys it had, so hash the JSON as it was saved.
    asked = msgspec.json.decode((path / RESULT_FILE).read_bytes())["asked"]
    text = msgspec.json.encode(asked, order="sorted")
    parts = (files.get(name, b"") for name in (scenario.script, scenario.catalog))
    return _digest(text, *parts) == record.digest


def topology_of(run: SavedRun, run_code: bool = False) -> Topology:
    """Rebuild the topology, including the contact plan, that a saved run used.

    Args:
        run_code: Allow the Python link policy or routing rule saved with the run to execute.

    Raises:
        InputError: "bad-run" if the run's catalogue is missing or has changed, or if the run
            contains Python code and `run_code` is false.
    """
    scenario = run.record.asked
    result = run.path / RESULT_FILE
    if scenario.link.sources and not run_code:
        if has_unsaved_rule(run.record):
            raise InputError("bad-run", "a rule of this run was a Python object, and is not saved")
        files = " and ".join(file for file, _ in scenario.link.sources)
        message = (
            f"to play this run, use meshsim view --run-code, which executes the copy of {files} "
            f"saved in {RESULT_FILE}"
        )
        raise InputError("bad-run", message)
    is_old = result.is_file() and b'"rules":' not in result.read_bytes()
    if scenario.catalog and scenario.catalog not in dict(scenario.inline_files or ()):
        true_copy = run.path / _copy_of(scenario.true_catalog, scenario)
        scenario = replace(scenario, catalog=str(catalog_of(run))).with_true_catalog(str(true_copy))
    asked = run.record.asked
    scenario = with_version_files(scenario, lambda name: str(run.path / _copy_of(name, asked)))
    release = run.record.versions.get("meshd", "")
    # Release 0.2.0 also calls itself 0.1.0, but its results have the key "rules".
    rules = {"0.1.0": 1 if is_old else 2, "0.3.0": 3, "0.4.0": 3, "0.5.0": 4, "0.6.0": 4}
    if scenario.link.rules is None and release in rules:
        scenario = replace(scenario, link=replace(scenario.link, rules=rules[release]))
    return build_topology(scenario, Path())


def catalog_of(run: SavedRun) -> Path:
    """Find the satellite catalogue that a run used, verifying it by its hash.

    It is normally in the run's folder. Release 0.1.0 made no copy, so the search also covers the
    folder of the scenario that the run's command names.

    Raises:
        InputError: "bad-run" if the catalogue is missing or has changed.
    """
    scenario = run.record.asked
    written = Path("".join(shlex.split(run.record.command)[2:3])).parent
    folders = EXPERIMENTS, written, *(above / written for above in run.path.absolute().parents)
    places = (
        run.path / CATALOG_FOLDER / Path(scenario.catalog).name,
        run.path / CATALOG_FOLDER,  # the copy of a Hypatia folder
        *(folder / scenario.catalog for folder in folders),
    )
    script = run.path / Path(scenario.script).name
    found = {path: contents for path in places if (contents := catalog_contents(scenario, path))}
    files = {scenario.script: script.read_bytes()} if script.is_file() else {}
    files |= _modules_of(script)
    for index, trace in enumerate(scenario.traces or ()):
        for copy in (run.path / TRACES_FOLDER / str(index)).glob("*"):
            is_alone = copy.name == Path(trace.file).name
            files[trace.file if is_alone else f"{trace.file}/{copy.name}"] = copy.read_bytes()
    named = dict.fromkeys((scenario.true_catalog, *version_files(scenario)))
    others = [name for name in named if name not in ("", scenario.catalog)]
    for name in others:
        if not (copy := run.path / _copy_of(name, scenario)).is_file():
            raise InputError("bad-run", f"the catalogue {name} is gone; put the original at {copy}")
        files[name] = copy.read_bytes()
    for path, contents in found.items():
        if has_files(run.path, run.record, files | contents):
            return path
    why = "has changed since" if found else "is gone"
    if found and others:
        why = f"or {' or '.join(others)} {why}"
    raise InputError(
        "bad-run", f"the catalogue {scenario.catalog} {why}; put the original at {places[0]}"
    )


@cache
def versions() -> dict[str, str]:
    """Return the software versions and CPU architecture that results may depend on."""
    packages = {"meshd": installed_version()} | {
        name: version(name) for name in ("numpy", "msgspec")
    }
    return {**packages, "python": platform.python_version(), "machine": platform.machine()}


def command_of(
    document: ScenarioFile, changes: tuple[Override, ...], driver: str, seed: int
) -> str:
    """Return the `meshsim run` command line that repeats a run."""
    bundled = document.path.parent == EXPERIMENTS
    scenario = document.path.stem if bundled else str(document.path)
    arguments = ["meshsim", "run", scenario, "--driver", driver, "--seed", str(seed)]
    for path, value in changes:
        arguments += ["--set", f"{path}={value}"]
    return shlex.join(arguments)


def slug_of(changes: tuple[Override, ...]) -> str:
    """Format overrides as text that is safe in a folder name, such as `link.loss=0.01`.

    If characters must be replaced or the text shortened, a hash is appended to keep names distinct.
    """
    text = ",".join(f"{path}={value}" for path, value in changes)
    safe = "".join(c if c.isalnum() or c in "._=,+-[]" else "_" for c in text)
    digest = hashlib.blake2b(text.encode(), digest_size=4).hexdigest()
    return safe if safe == text and len(safe) <= 100 else f"{safe[:90]}-{digest}"


def default_folder(scenario: str, changes: tuple[Override, ...], driver: str, seed: int) -> Path:
    """Return a run's default folder, such as `runs/quickstart-heap-1`, plus any overrides."""
    suffix = f"-{slug_of(changes)}" if changes else ""
    return RUNS / f"{folder_name(scenario)}-{driver}-{seed}{suffix}"


def check_free(path: Path, scenario: str, driver: str, seed: int) -> None:
    """Check that writing a run to `path` would not overwrite unrelated files.

    Raises:
        InputError: "folder-in-use" unless the folder is missing, is empty, or holds a run with the
            same scenario name, driver and seed.
    """
    if not path.exists() or (path.is_dir() and not any(path.iterdir())):
        return
    try:
        record = read_record(path)
    except InputError:
        raise InputError("folder-in-use", f"{path} holds something else; give --out") from None
    if (record.scenario, record.driver, record.seed) != (scenario, driver, seed):
        run = f"{record.scenario} under {record.driver}, seed {record.seed}"
        raise InputError("folder-in-use", f"{path} holds a run of {run}; give --out")


def write_run(
    path: Path, run: FinishedRun, draw_page: Callable[[SavedRun], str] | None = None
) -> None:
    """Write a run's folder atomically, replacing an earlier copy of the same run.

    Args:
        draw_page: Returns the HTML for `report.html`, which is written after the results. If None,
            no report is written.

    Raises:
        InputError: "folder-in-use" or "folder-unwritable".
    """
    record = run.record
    check_free(path, record.scenario, record.driver, record.seed)
    with replacing(path) as fresh:
        _write_files(fresh, run, record)
    if draw_page is not None:
        page = draw_page(SavedRun(path, record, run.outcome, run.chart, run.topology))
        replace_file(path / REPORT_FILE, page.encode())


def _write_files(folder: Path, run: FinishedRun, record: RunRecord) -> None:
    """Write a run's files, `result.json` last, so that its presence implies a complete run."""
    (folder / MAP_FILE).write_bytes(msgspec.json.encode(run.chart))
    packed = gzip.compress(msgspec.msgpack.encode(run.outcome), compresslevel=5, mtime=0)
    (folder / OUTCOME_FILE).write_bytes(packed)
    csv_tables.write_tables(folder, run.outcome)
    write_program_log(folder, run.outcome)
    options = f"--driver {record.driver} --seed {record.seed}"
    from_folder = f"meshsim run RUN/{REPEAT_FILE} {options}"
    write_citation(
        folder,
        record.command,
        record.versions,
        from_folder=from_folder,
        warning=repeat_warning(record),
    )
    files = run.files or files_of(run.document)
    (folder / REPEAT_FILE).write_text(to_toml(_with_copies(record.asked, files)), encoding="utf-8")
    if run.document.text:
        (folder / "scenario.toml").write_text(run.document.text, encoding="utf-8")
    for name, data in files.items():
        copy = folder / _copy_of(name, record.asked)
        copy.parent.mkdir(exist_ok=True, parents=True)
        copy.write_bytes(data)
    for program in run.outcome.programs:
        (folder / PROGRAMS_FOLDER).mkdir(exist_ok=True)
        (folder / PROGRAMS_FOLDER / f"{program.name}.txt").write_bytes(program.output)
    if run.captures is not None:
        shutil.copytree(run.captures, folder / CAPTURES_FOLDER)
    for log in (*run.logs.glob("*.log"), *run.logs.glob("*.log.1")) if run.logs else ():
        (folder / LOGS_FOLDER).mkdir(exist_ok=True)
        shutil.copyfile(log, folder / LOGS_FOLDER / log.name)
    for file, source in run.document.scenario.link.sources or ():
        copy = folder / _copy_of(file, record.asked)
        copy.parent.mkdir(exist_ok=True, parents=True)
        copy.write_text(source, encoding="utf-8")
    if run.trace is not None:
        run.trace.save_to(folder)
    record = replace(record, outcome_bytes=len(packed))
    (folder / RESULT_FILE).write_bytes(msgspec.json.format(msgspec.json.encode(record)) + b"\n")


def _copy_of(name: str, scenario: Scenario) -> Path:
    """Return the path, within a run's folder, of the copy of one of the scenario's files."""
    base = Path(name).name
    if name.startswith(MODULE_KEY):
        return Path(name.removeprefix(MODULE_KEY))
    if name == scenario.catalog or name in hypatia_names(scenario):
        return Path(CATALOG_FOLDER, base)
    if name == scenario.true_catalog:
        return Path(TRUE_CATALOG_FOLDER, base)
    if name in (published := version_files(scenario)):
        return Path(VERSIONS_FOLDER, str(published.index(name)), base)
    for index, trace in enumerate(scenario.traces or ()):
        if name == trace.file or name.startswith(f"{trace.file}/"):
            return Path(TRACES_FOLDER, str(index), base)
    code = [scenario.script, *(file for file, _ in scenario.link.sources or ())]
    earlier = code[: code.index(name)] if name in code else []
    if any(Path(other).name == base for other in earlier):
        return Path(FUNCTIONS_FOLDER, str(len(earlier)), base)
    return Path(base)


def _with_copies(scenario: Scenario, files: Mapping[str, bytes]) -> Scenario:
    """Return the scenario with the paths of the copies in its run's folder, for `REPEAT_FILE`.

    Args:
        files: The files that are copied, as `files_of` returns them.
    """

    def path(name: str) -> str:
        if name in dict(scenario.inline_files or ()):
            return name
        copy = _copy_of(name, scenario)
        is_folder = any(other.startswith(f"{name}/") for other in files)
        return name and str(copy.parent if is_folder else copy)

    def function(text: Any) -> Any:
        if not is_function_name(text):
            return text
        file, name = split_function_name(text)
        return f"{path(file)}:{name}" if name else path(file)

    link = scenario.link
    return replace(
        with_version_files(scenario, path).with_true_catalog(path(scenario.true_catalog)),
        script=path(scenario.script),
        catalog=CATALOG_FOLDER
        if hypatia_names(scenario) & files.keys()
        else path(scenario.catalog),
        traces=scenario.traces
        and tuple(replace(trace, file=path(trace.file)) for trace in scenario.traces),
        link=replace(link, isl=function(link.isl), routing=function(link.routing), sources=UNSET),
        node=replace(scenario.node, placement=function(scenario.node.placement)),
    )


def rescue_run(run: FinishedRun) -> str:
    """Save a run elsewhere after writing its own folder failed, and return a message saying where.

    The working directory, the temporary directory and `/var/tmp` are tried in turn. The trace is
    not saved.
    """
    name = f"{folder_name(run.result.scenario)}-seed-{run.result.seed}-"
    for parent in (".", None, "/var/tmp"):
        with suppress(OSError, InputError):
            folder = Path(tempfile.mkdtemp(prefix=f"rescued-{name}", dir=parent))
            try:
                write_run(folder, run._replace(trace=None))
            except InputError:
                folder.rmdir()
                raise
            return f"the run is in {folder.absolute()}"
    return "no other place had room for the run"


def is_whole(path: Path, record: RunRecord) -> bool:
    """Return whether a run's map file exists and its outcome file has the recorded size."""
    try:
        size = (path / OUTCOME_FILE).stat().st_size
        return size == (record.outcome_bytes or size) > 0 and (path / MAP_FILE).stat().st_size > 0
    except OSError:
        return False


def read_run(path: Path) -> SavedRun:
    """Read a run's record, outcome and map from its folder.

    Raises:
        InputError: "no-run" if the folder holds no run; "bad-run" if the run is damaged.
    """
    record = read_record(path)
    outcome = read_outcome(path)
    try:
        chart = msgspec.json.decode((path / MAP_FILE).read_bytes(), type=MapData)
    except (OSError, EOFError, msgspec.DecodeError) as error:
        raise InputError("bad-run", f"{path} is damaged: {error}; run it again") from None
    return SavedRun(path, record, outcome, chart)


def read_outcome(path: Path) -> Outcome:
    """Read the outcome from a run's folder.

    Raises:
        InputError: "no-run" if the outcome file is missing; "bad-run" if it is damaged.
    """
    if not (path / OUTCOME_FILE).is_file():
        raise InputError(
            "no-run", f"{path} holds no run (no {OUTCOME_FILE}); `meshsim run` makes them"
        )
    try:
        packed = gzip.decompress((path / OUTCOME_FILE).read_bytes())
        return msgspec.msgpack.decode(packed, type=Outcome)
    except (OSError, EOFError, zlib.error, msgspec.DecodeError) as error:
        raise InputError("bad-run", f"{path} is damaged: {error}; run it again") from None


def read_record(path: Path) -> RunRecord:
    """Read `result.json` from a run's folder.

    Raises:
        InputError: "no-run" if the file cannot be read; "bad-run" if it is invalid.
    """
    try:
        text = (path / RESULT_FILE).read_bytes()
    except OSError:
        raise InputError(
            "no-run",
            f"{path} holds no run (no {RESULT_FILE}); `meshsim run` and `meshsim sweep` make them",
        ) from None
    try:
        return decode_record(text)
    except msgspec.DecodeError as error:
        raise InputError("bad-run", f"{path / RESULT_FILE}: {error}") from None


def decode_record(text: bytes) -> RunRecord:
    """Parse the contents of `result.json`, turning null measurements back into NaN or infinity."""
    data: dict[str, Any] = msgspec.json.decode(text)
    if isinstance(data, dict):
        infinite = data.get("infinite") or ()
        for key, never in (("metrics", infinite), ("replaced", ())):
            data[key] = {
                name: (inf if name in never else nan) if value is None else value
                for name, value in (data.get(key) or {}).items()
            }
        for clause in data.get("expectations") or ():
            if clause.get("measured") is None:
                name = str(clause.get("name"))
                metric = name if name in data["metrics"] else name.rpartition("_")[0]
                clause["measured"] = inf if metric in infinite else nan
            if clause.get("expected") is None:
                clause["expected"] = inf
        for key in ("parameters", "expect"):  # A scenario may give inf for "no limit".
            numbers = (data.get("asked") or {}).get(key) or {}
            numbers.update({name: inf for name, value in numbers.items() if value is None})
        link = (data.get("asked") or {}).get("link") or {}
        if link.get("loss") and data.get("driver") == "heap":
            link.setdefault("lost_frames", "dropped")  # the behaviour of release 0.1.0
    return msgspec.convert(data, RunRecord)


def folder_name(name: str) -> str:
    """Return a scenario's name with the characters that are unsafe in a folder name replaced."""
    safe = "".join(c if c.isalnum() or is_mark(c) or c in "._-" else "-" for c in name)
    return safe.strip(".") or "run"
