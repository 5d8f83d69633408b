"""Records the runs of a sweep that ended with an error, so that no summary leaves them out unseen.

Each such run leaves a small file in place of its folder. The file stops counting when the run has
succeeded, or when the scenario or the version of meshd has changed.
"""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path

import msgspec
from msgspec.structs import replace

from meshd.base.distribution import installed_version
from sim.report.atomic import replace_file, unwritable
from sim.report.run_folder import AS_WRITTEN, RunRecord, slug_of
from sim.scenario.overrides import Override
from sim.sweep.folder import SweepPlan, as_json

SUMMARY = "summary.json"
"""Name of the file that holds a sweep's `SweepSummary`."""

_FILE = "failed-seed-{}.json"
"""Name of the file that records the failed run of a seed, in the folder of its setting."""


class FailedTrial(msgspec.Struct, frozen=True):
    """A run that ended with an error. The next call of `run_sweep` retries it."""

    changes: tuple[Override, ...]
    seed: int
    code: str
    message: str


class _Failures(msgspec.Struct, frozen=True):
    """The contents of a failure's file, and the part of `summary.json` that lists failures."""

    failed: tuple[FailedTrial, ...]
    plan: SweepPlan | None = None


def save_failure(folder: Path, plan: SweepPlan, failure: FailedTrial) -> None:
    """Record a failed run in its sweep's folder.

    Raises:
        InputError: "folder-unwritable".
    """
    setting = folder / (slug_of(failure.changes) or AS_WRITTEN)
    try:
        setting.mkdir(exist_ok=True)
    except OSError as error:
        raise unwritable(setting, error) from None
    contents = as_json(_Failures((failure,), _identity(plan)))
    replace_file(setting / _FILE.format(failure.seed), contents)


def find_failures(
    folder: Path, plan: SweepPlan | None, finished: Iterable[RunRecord]
) -> list[FailedTrial]:
    """Return the failed runs below a folder, one for each setting and seed, sorted.

    Args:
        plan: The sweep to which the failures must belong, or None to accept those of any sweep.
        finished: The runs that have succeeded, whose earlier failures no longer count.
    """
    found = {
        (frozenset(failure.changes), failure.seed): failure
        for each in _saved_failures(folder, plan)
        if not plan or not each.plan or each.plan == _identity(plan)
        for failure in each.failed
    }
    for record in finished:
        found.pop((frozenset(record.changes), record.seed), None)
    return sorted(found.values(), key=lambda failure: (failure.changes, failure.seed))


def _saved_failures(folder: Path, plan: SweepPlan | None) -> Iterator[_Failures]:
    paths = sorted(folder.rglob(_FILE.format("*")))
    if plan and plan.version != installed_version():
        paths.append(folder / SUMMARY)  # releases up to 0.4.0 list their failures only there
    for path in paths:
        with suppress(OSError, msgspec.DecodeError):
            yield msgspec.json.decode(path.read_bytes(), type=_Failures)


def _identity(plan: SweepPlan) -> SweepPlan:
    """Return a plan without the parts in which the tasks of one sweep may differ."""
    return replace(plan, axes=(), seeds=(), command="")
