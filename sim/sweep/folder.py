"""Manages a sweep's folder, which any number of processes and machines can write to at once.

The run folders inside it are the source of truth: `find_runs` reads them, whichever process wrote
them, and all summaries are derived from them. Each run appears atomically (see
`sim/report/atomic.py`). Names that begin with a dot do not count as runs: they are drafts
(temporary folders of runs being written) or the `.set-aside` folder.
"""

import errno
import fcntl
import os
import re
import shutil
import zlib
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path, PurePath
from typing import NamedTuple

import msgspec

from meshd.host.adapters.atomic_file import draft_of
from protocols.errors import InputError
from sim.report.atomic import check_writable, replace_file, unwritable
from sim.report.run_folder import (
    RESULT_FILE,
    FinishedRun,
    RunRecord,
    is_whole,
    read_record,
    write_run,
)
from sim.scenario.schema import Scenario
from sim.sweep.data_files import have_changed
from sim.sweep.trial import Axis, Trial

PLAN = "sweep.json"
"""Name of the file that holds a sweep's `SweepPlan` and marks the folder as a sweep."""

LOCK = "sweep.lock"
"""Name of the file on which the processes that share a sweep's folder take their locks."""

SET_ASIDE = ".set-aside"
"""Name of the subfolder that keeps outdated, damaged and failed runs, which do not count."""

_DRAFT = re.compile(r"\.(?P<name>seed-\d+)\.(part|old)-\w+")
"""Matches the name of a run's temporary folder, and captures the run's final name."""

_JOB_OUTPUT = re.compile(r".*\.(out|err|log|[oe]\d+([.-]\d+)?)")
"""Matches the log files that Slurm, PBS, LSF and Grid Engine create before a job starts.

A folder that contains only such files still counts as empty.
"""


class SweepPlan(msgspec.Struct, frozen=True):
    """The contents of `sweep.json`: the sweep's scenario, and the last command that ran it."""

    scenario: str
    driver: str
    axes: tuple[Axis, ...]
    seeds: tuple[int, ...]
    command: str
    asked: Scenario
    """The scenario before any `--set` overrides are applied."""
    files_digest: str = ""
    """Hash of the scenario's script and satellite catalogue."""
    version: str = ""
    """Version of meshd that ran the sweep. Empty in sweeps from release 0.1.0."""


class FoundRun(NamedTuple):
    """A complete run found on disk: its folder and its parsed `result.json`."""

    path: Path
    record: RunRecord


def read_plan(folder: Path) -> SweepPlan:
    """Read `sweep.json` from a sweep's folder.

    Raises:
        InputError: "no-sweep" if the file is missing or invalid.
    """
    try:
        return msgspec.json.decode((folder / PLAN).read_bytes(), type=SweepPlan)
    except OSError, msgspec.DecodeError:
        message = f"{folder} holds no sweep; `meshsim sweep` makes them"
        raise InputError("no-sweep", message) from None


def claim_folder(folder: Path, plan: SweepPlan) -> None:
    """Check that a folder can be used for this sweep, and write `sweep.json` into it.

    The folder must be new or empty, or hold a sweep or runs of the same scenario and driver.

    Raises:
        InputError: "folder-in-use" or "folder-unwritable".
    """
    check_writable(folder)
    try:
        folder.mkdir(parents=True, exist_ok=True)
        names = [path.name for path in folder.iterdir() if not path.name.startswith(".")]
    except OSError as error:
        raise unwritable(folder, error) from None
    owner = _owner(folder)
    if owner is not None and owner != (plan.scenario, plan.driver):
        message = f"{folder} holds a sweep of {owner[0]} under {owner[1]}; give --out"
        raise InputError("folder-in-use", message)
    others = [name for name in names if not _JOB_OUTPUT.fullmatch(name)]
    if (owner is None and others and LOCK not in others) or RESULT_FILE in names:
        raise InputError("folder-in-use", f"{folder} holds something else; give --out")
    replace_file(folder / PLAN, as_json(plan))


def _owner(folder: Path) -> tuple[str, str] | None:
    """Return the scenario and driver that a folder belongs to, or None if it has no sweep.

    They are read from `sweep.json`, or from one of the runs if that file is missing or damaged.
    """
    with suppress(InputError):
        plan = read_plan(folder)
        return plan.scenario, plan.driver
    places = folder.glob("[!.]*/seed-*")
    record = next(filter(None, map(whole_record, places)), None)
    return (record.scenario, record.driver) if record else None


def as_json(record: msgspec.Struct) -> bytes:
    return msgspec.json.format(msgspec.json.encode(record)) + b"\n"


# --- runs ---------------------------------------------------------------------------------------


def run_folders(folder: Path) -> Iterator[Path]:
    """Yield every non-hidden folder at or below `folder` that has a `result.json`, by name."""
    seen = set()
    for place, folders, files in os.walk(folder, followlinks=True):
        is_new = (real := os.path.realpath(place)) not in seen
        is_run = RESULT_FILE in files
        seen.add(real)
        below = is_new and not is_run
        folders[:] = sorted(name for name in folders if below and not name.startswith("."))
        if is_new and is_run:
            yield Path(place)


def whole_record(path: Path) -> RunRecord | None:
    """Return the record of the run in a folder, or None if it is missing, damaged or incomplete."""
    try:
        record = read_record(path)
    except InputError:
        return None
    return record if is_whole(path, record) and not record.incomplete else None


def find_runs(folder: Path) -> tuple[list[FoundRun], list[Path]]:
    """Return the complete runs below a folder, and the paths of the damaged or incomplete ones."""
    records = {path: whole_record(path) for path in run_folders(folder)}
    whole = [FoundRun(path, record) for path, record in records.items() if record is not None]
    return whole, [path for path, record in records.items() if record is None]


def is_finished(folder: Path, trial: Trial) -> bool:
    """Return whether a trial's own subfolder already holds a complete run of that trial."""
    record = whole_record(path := folder / trial.folder)
    return record is not None and trial.is_done(path, record)


def save_run(folder: Path, trial: Trial, run: FinishedRun) -> None:
    """Save a trial's run in the sweep's folder, unless another process already has.

    An outdated or damaged run in the same place is first moved to `.set-aside`.

    Raises:
        InputError: "folder-unwritable" if the run cannot be written and is not already there.
    """
    if is_finished(folder, trial):
        return
    try:
        _set_aside(folder, trial.folder)
        write_run(folder / trial.folder, run)
    except InputError:
        if not is_finished(folder, trial):
            raise


def set_aside_outdated(folder: Path, scenario_folder: Path) -> None:
    """Move every run whose data files have changed to `.set-aside`, whatever its seed."""
    with locked(folder, SET_ASIDE, wait=True):
        for path, record in find_runs(folder)[0]:
            if have_changed(record.data_files or {}, scenario_folder):
                _set_aside(folder, path.relative_to(folder))


def aside_of(folder: Path, place: PurePath) -> Path:
    """Return a new, unique path inside `.set-aside` for the run at some place in the folder."""
    path = folder / SET_ASIDE / place
    return path.with_name(draft_of(path, "of").name[1:].replace(".of-", "-"))


def _set_aside(folder: Path, place: PurePath) -> None:
    if (path := folder / place).exists():
        aside = aside_of(folder, place)
        try:
            aside.parent.mkdir(parents=True, exist_ok=True)
            path.rename(aside)
        except OSError as error:
            raise unwritable(path, error) from None


def clear_drafts(folder: Path) -> None:
    """Recover or delete the temporary run folders that killed processes left behind.

    A complete draft is renamed to its final name if that is free. If the final folder already holds
    a complete run, an incomplete or equivalent draft is deleted. This is safe even if a process is
    still writing the draft, because that process then finds its run already saved.
    """
    for draft in sorted(folder.glob("[!.]*/.seed-*")):
        if (match := _DRAFT.fullmatch(draft.name)) is None:
            continue
        place = draft.with_name(match["name"])
        record = whole_record(draft)
        if place.exists():
            there = whole_record(place)
            if there is not None and (record is None or record.digest == there.digest):
                shutil.rmtree(draft, ignore_errors=True)
        elif record is not None and record.outcome_bytes:  # release 0.1.0 wrote its record first
            with suppress(OSError):
                draft.rename(place)


# --- locks --------------------------------------------------------------------------------------


@contextmanager
def locked(folder: Path, what: str, *, wait: bool) -> Iterator[bool]:
    """Hold an inter-process lock named `what`, and yield whether it was acquired.

    Each lock is a one-byte range of the sweep's lock file, and is released when its process exits.
    The locks only avoid duplicate work, so on a file system without locking every process gets
    True.

    Args:
        wait: Block until the lock is free, instead of yielding False.
    """
    with ExitStack() as stack:
        try:
            file = stack.enter_context((folder / LOCK).open("ab"))
            flags = fcntl.LOCK_EX if wait else fcntl.LOCK_EX | fcntl.LOCK_NB
            try:
                fcntl.lockf(file, flags, 1, zlib.crc32(what.encode()) >> 1)
                is_ours = True
            except OSError as error:
                is_ours = error.errno not in (errno.EACCES, errno.EAGAIN)
        except OSError:
            is_ours = True
        yield is_ours
