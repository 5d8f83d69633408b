"""Writes the folder of a run, whole or not at all, and reads it back.

`write_run` takes a `FinishedRun`, `read_run` returns a `SavedRun`. `RunRecord` is `result.json`,
which has all that is needed to repeat the run.
"""

from __future__ import annotations

import gzip
import hashlib
import platform
import shlex
import tempfile
import zlib
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import cache
from importlib.metadata import version
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from meshd.distribution import installed_version
from protocols.errors import InputError
from sim.outcomes.outcome import Outcome
from sim.outcomes.result import RunResult
from sim.report import csv_tables
from sim.report.atomic import replace_file, replacing
from sim.report.citation import write_citation
from sim.report.map_data import MapData
from sim.report.trace_file import TraceFile
from sim.scenario.files import EXPERIMENTS, ScenarioFile
from sim.scenario.overrides import Override
from sim.scenario.schema import Scenario
from sim.scenario.topology import Topology, build_topology

FORMAT = 1
RESULT_FILE = "result.json"
OUTCOME_FILE = "outcome.msgpack.gz"
MAP_FILE = "map.json"
REPORT_FILE = "report.html"
CATALOG_FOLDER = "catalog"
RUNS = Path("runs")
AS_WRITTEN = "as-written"
"""Stands for no changes where a folder or column needs a name."""


class RunRecord(RunResult, frozen=True, kw_only=True):
    """`result.json`: the result of a run, and all that is needed to repeat it."""

    format: int = FORMAT
    digest: str
    """Of the scenario as it was run, with its mode, script and catalogue."""
    files_digest: str = ""
    """Of its script and catalogue alone; "" in runs of release 0.1.0."""
    outcome_bytes: int = 0
    """The size of its file, by which a copy that was cut short is known; 0 in release 0.1.0."""
    changes: tuple[Override, ...] = ()
    command: str
    """The command that repeats the run."""
    versions: dict[str, str]
    asked: Scenario
    """The scenario as it was run."""


class FinishedRun(NamedTuple):
    """The scenario and results of a run that has ended."""

    document: ScenarioFile
    changes: tuple[Override, ...]
    result: RunResult
    outcome: Outcome
    chart: MapData
    trace: TraceFile | None = None
    topology: Topology | None = None
    files: Mapping[str, bytes] | None = None
    """`files_of` the document as they were at the start; else as they are now."""

    @property
    def record(self) -> RunRecord:
        files = files_digest(self.document.scenario, self.files or files_of(self.document))
        return RunRecord(
            **{field: getattr(self.result, field) for field in RunResult.__struct_fields__},
            digest=digest_of(self.document.scenario, self.result.mode, files),
            files_digest=files,
            changes=self.changes,
            command=command_of(self.document, self.changes, self.result.driver, self.result.seed),
            versions=versions(),
            asked=self.document.scenario,
        )


class SavedRun(NamedTuple):
    """A run's folder, read back."""

    path: Path
    record: RunRecord
    outcome: Outcome
    chart: MapData
    topology: Topology | None = None
    """Where it is still at hand; else `topology_of` predicts it again."""


def files_of(document: ScenarioFile) -> dict[str, bytes]:
    """The script and the catalogue of a scenario, by the paths that it gives, if they are there."""
    names = filter(None, (document.scenario.script, document.scenario.catalog))
    paths = {name: document.folder / name for name in names}
    try:
        return {name: path.read_bytes() for name, path in paths.items() if path.is_file()}
    except OSError as error:
        message = f"cannot read {error.filename}: {error.strerror}"
        raise InputError("unreadable-file", message) from None


def files_digest(scenario: Scenario, files: Mapping[str, bytes]) -> str:
    return _digest(b"", files.get(scenario.script, b""), files.get(scenario.catalog, b""))


def digest_of(scenario: Scenario, mode: str, files: str) -> str:
    """With a `files_digest`. Runs of one digest, seed, driver and version are equal."""
    text = msgspec.json.encode(msgspec.structs.replace(scenario, mode=mode), order="sorted")
    return _digest(text, files.encode())


def _digest(text: bytes, *files: bytes) -> str:
    digest = hashlib.blake2b(text, digest_size=16)
    for data in files:
        digest.update(data)
        digest.update(b"\0")
    return digest.hexdigest()


def has_files(path: Path, record: RunRecord, files: Mapping[str, bytes]) -> bool:
    """Whether the run in a folder had this script and this catalogue."""
    scenario = record.asked
    if record.files_digest:
        return record.files_digest == files_digest(scenario, files)
    asked = msgspec.json.decode((path / RESULT_FILE).read_bytes())["asked"]  # with the keys of then
    text = msgspec.json.encode(asked, order="sorted")
    parts = (files.get(name, b"") for name in (scenario.script, scenario.catalog))
    return _digest(text, *parts) == record.digest


def topology_of(run: SavedRun, run_code: bool = False) -> Topology:
    """As the run had it. Raises InputError "bad-run" where its catalogue is gone or changed, and
    where it has code of its author that is not to run.
    """
    scenario = run.record.asked
    result = run.path / RESULT_FILE
    if scenario.link.sources and not run_code:
        files = " and ".join(file for file, _ in scenario.link.sources)
        message = f"to play it, meshsim view --run-code runs the text of {files} in {RESULT_FILE}"
        raise InputError("bad-run", message)
    is_old = result.is_file() and b'"rules":' not in result.read_bytes()
    if scenario.catalog:
        scenario = msgspec.structs.replace(scenario, catalog=str(_catalog_of(run)))
    if is_old:
        link = msgspec.structs.replace(scenario.link, rules=1)
        scenario = msgspec.structs.replace(scenario, link=link)
    return build_topology(scenario, Path())


def _catalog_of(run: SavedRun) -> Path:
    """In its folder; release 0.1.0 left it beside the scenario that its command names."""
    scenario = run.record.asked
    written = Path("".join(shlex.split(run.record.command)[2:3])).parent
    folders = EXPERIMENTS, written, *(above / written for above in run.path.absolute().parents)
    places = (
        run.path / CATALOG_FOLDER / Path(scenario.catalog).name,
        *(folder / scenario.catalog for folder in folders),
    )
    script = run.path / Path(scenario.script).name
    found = list(filter(Path.is_file, places))
    files = {scenario.script: script.read_bytes()} if script.is_file() else {}
    for path in found:
        if has_files(run.path, run.record, {**files, scenario.catalog: path.read_bytes()}):
            return path
    why = "has changed since" if found else "is gone"
    raise InputError(
        "bad-run", f"the catalogue {scenario.catalog} {why}; put the original at {places[0]}"
    )


@cache
def versions() -> dict[str, str]:
    """Versions that results may depend on."""
    packages = {"meshd": installed_version()} | {
        name: version(name) for name in ("numpy", "msgspec")
    }
    return {**packages, "python": platform.python_version(), "machine": platform.machine()}


def command_of(
    document: ScenarioFile, changes: tuple[Override, ...], driver: str, seed: int
) -> str:
    """The command that repeats a run."""
    bundled = document.path.parent == EXPERIMENTS
    scenario = document.path.stem if bundled else str(document.path)
    arguments = ["meshsim", "run", scenario, "--driver", driver, "--seed", str(seed)]
    for path, value in changes:
        arguments += ["--set", f"{path}={value}"]
    return shlex.join(arguments)


def slug_of(changes: tuple[Override, ...]) -> str:
    """Changes as a part of a folder's name."""
    text = ",".join(f"{path}={value}" for path, value in changes)
    safe = "".join(c if c.isalnum() or c in "._=,+-[]" else "_" for c in text)
    digest = hashlib.blake2b(text.encode(), digest_size=4).hexdigest()
    return safe if safe == text and len(safe) <= 100 else f"{safe[:90]}-{digest}"


def default_folder(scenario: str, changes: tuple[Override, ...], driver: str, seed: int) -> Path:
    """`runs/quickstart-heap-1`, followed by the changes."""
    suffix = f"-{slug_of(changes)}" if changes else ""
    return RUNS / f"{folder_name(scenario)}-{driver}-{seed}{suffix}"


def check_free(path: Path, scenario: str, driver: str, seed: int) -> None:
    """Raises InputError "folder-in-use" unless the folder is free, or holds this very run."""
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
    """Write all files of a run, and put them in place at once. `draw_page` then makes the HTML of
    `report.html`; without it there is none.

    Raises InputError "folder-in-use" or "folder-unwritable".
    """
    record = run.record
    check_free(path, record.scenario, record.driver, record.seed)
    with replacing(path) as fresh:
        _write_files(fresh, run, record)
    if draw_page is not None:
        page = draw_page(SavedRun(path, record, run.outcome, run.chart, run.topology))
        replace_file(path / REPORT_FILE, page.encode())


def _write_files(folder: Path, run: FinishedRun, record: RunRecord) -> None:
    """`result.json` is the last: a folder that has it whole has everything."""
    (folder / MAP_FILE).write_bytes(msgspec.json.encode(run.chart))
    packed = gzip.compress(msgspec.msgpack.encode(run.outcome), compresslevel=5, mtime=0)
    (folder / OUTCOME_FILE).write_bytes(packed)
    csv_tables.write_tables(folder, run.outcome)
    write_citation(folder, record.command, record.versions)
    if run.document.text:
        (folder / "scenario.toml").write_text(run.document.text, encoding="utf-8")
    for name, data in (run.files or files_of(run.document)).items():
        place = folder / CATALOG_FOLDER if name == run.document.scenario.catalog else folder
        place.mkdir(exist_ok=True)
        (place / Path(name).name).write_bytes(data)
    for file, source in run.document.scenario.link.sources or ():
        (folder / Path(file).name).write_text(source, encoding="utf-8")
    if run.trace is not None:
        run.trace.save_to(folder)
    record = msgspec.structs.replace(record, outcome_bytes=len(packed))
    (folder / RESULT_FILE).write_bytes(msgspec.json.format(msgspec.json.encode(record)) + b"\n")


def rescue_run(run: FinishedRun) -> str:
    """Write a run that its own folder did not take wherever there is room, and say where."""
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
    """Whether the files of a run are there, beside its record."""
    try:
        size = (path / OUTCOME_FILE).stat().st_size
        return size == (record.outcome_bytes or size) > 0 and (path / MAP_FILE).stat().st_size > 0
    except OSError:
        return False


def read_run(path: Path) -> SavedRun:
    """Read a run's folder. Raises InputError "no-run", or "bad-run" if it is damaged."""
    record = read_record(path)
    outcome = read_outcome(path)
    try:
        chart = msgspec.json.decode((path / MAP_FILE).read_bytes(), type=MapData)
    except (OSError, EOFError, msgspec.DecodeError) as error:
        raise InputError("bad-run", f"{path} is damaged: {error}; run it again") from None
    return SavedRun(path, record, outcome, chart)


def read_outcome(path: Path) -> Outcome:
    """The outcome of a run's folder. Raises InputError "no-run" or "bad-run"."""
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
    """`result.json` of a run's folder. Raises InputError "no-run" or "bad-run"."""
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
    """A record from its JSON, where null stands for NaN: nothing was measured."""
    data: dict[str, Any] = msgspec.json.decode(text)
    if isinstance(data, dict):
        metrics = data.get("metrics") or {}
        data["metrics"] = {k: float("nan") if v is None else v for k, v in metrics.items()}
        for clause in data.get("expectations") or ():
            if clause.get("measured") is None:
                clause["measured"] = float("nan")
        link = (data.get("asked") or {}).get("link") or {}
        if link.get("loss") and data.get("driver") == "heap":
            link.setdefault("lost_frames", "dropped")  # as release 0.1.0 had them
    return msgspec.convert(data, RunRecord)


def folder_name(name: str) -> str:
    """A scenario's name as a part of a folder's name."""
    return "".join(c if c.isalnum() or c in "._-" else "-" for c in name).strip(".") or "run"
