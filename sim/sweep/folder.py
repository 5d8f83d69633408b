"""The folder of a sweep, which any number of processes and machines fill at once.

The runs that lie in it are the truth: `find_runs` reads them, whoever made them, and all else is
made from these. A run appears whole (`sim/report/atomic.py`). What begins with a dot is no run of
the sweep: a draft, or something in `.set-aside`.
"""

from __future__ import annotations

import errno
import fcntl
import os
import re
import shutil
import zlib
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import msgspec

from meshd.adapters.atomic_file import draft_of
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
from sim.sweep.trial import Axis, Trial

PLAN = "sweep.json"
LOCK = "sweep.lock"
SET_ASIDE = ".set-aside"

_DRAFT = re.compile(r"\.(?P<name>seed-\d+)\.(part|old)-\w+")
_JOB_OUTPUT = re.compile(r".*\.(out|err|log|[oe]\d+([.-]\d+)?)")
"""What Slurm, PBS, LSF and Grid Engine write before a job begins."""


class SweepPlan(msgspec.Struct, frozen=True):
    """`sweep.json`: the scenario of a sweep's folder, and the last command that swept it."""

    scenario: str
    driver: str
    axes: tuple[Axis, ...]
    seeds: tuple[int, ...]
    command: str
    asked: Scenario
    """Before any changes."""
    files_digest: str = ""
    version: str = ""
    """Of meshd; "" in sweeps of release 0.1.0."""


class FoundRun(NamedTuple):
    path: Path
    record: RunRecord


def read_plan(folder: Path) -> SweepPlan:
    """Raises InputError "no-sweep"."""
    try:
        return msgspec.json.decode((folder / PLAN).read_bytes(), type=SweepPlan)
    except (OSError, msgspec.DecodeError):
        message = f"{folder} holds no sweep; `meshsim sweep` makes them"
        raise InputError("no-sweep", message) from None


def claim_folder(folder: Path, plan: SweepPlan) -> None:
    """Write the plan into a free folder, or one with a sweep or runs of this scenario and driver.

    Raises InputError "folder-in-use" or "folder-unwritable".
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
    """Scenario and driver, by the plan; if that is lost or damaged, by a run."""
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
    """Every folder below this one that has a record and is not hidden, in order of names."""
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
    """The record of a run; None where there is none, or it is damaged."""
    try:
        record = read_record(path)
    except InputError:
        return None
    return record if is_whole(path, record) else None


def find_runs(folder: Path) -> tuple[list[FoundRun], list[Path]]:
    """The whole runs below a folder, and the damaged ones."""
    records = {path: whole_record(path) for path in run_folders(folder)}
    whole = [FoundRun(path, record) for path, record in records.items() if record is not None]
    return whole, [path for path, record in records.items() if record is None]


def is_finished(folder: Path, trial: Trial) -> bool:
    """Whether the run of a trial is in its own place."""
    record = whole_record(path := folder / trial.folder)
    return record is not None and trial.is_done(path, record)


def save_run(folder: Path, trial: Trial, run: FinishedRun) -> None:
    """Put a run in its place. What is there of another scenario, or damaged, is set aside.

    Raises InputError "folder-unwritable", unless another process has put the same run there.
    """
    if is_finished(folder, trial):
        return
    try:
        _set_aside(folder, trial)
        write_run(folder / trial.folder, run)
    except InputError:
        if not is_finished(folder, trial):
            raise


def aside_of(folder: Path, trial: Trial) -> Path:
    """A new place in `.set-aside`."""
    path = folder / SET_ASIDE / trial.folder
    return path.with_name(draft_of(path, "of").name[1:].replace(".of-", "-"))


def _set_aside(folder: Path, trial: Trial) -> None:
    if (path := folder / trial.folder).exists():
        aside = aside_of(folder, trial)
        try:
            aside.parent.mkdir(parents=True, exist_ok=True)
            path.rename(aside)
        except OSError as error:
            raise unwritable(path, error) from None


def clear_drafts(folder: Path) -> None:
    """Of drafts that ended processes have left: whole runs get their place, and those of runs that
    have it are removed. A process that still writes one finds its run in place.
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
    """Yields whether this process has `what` to itself; with `wait` it always has.

    Locks are bytes of one file, and end with their process. They only save work: where the file
    system has none, all processes go ahead.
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
