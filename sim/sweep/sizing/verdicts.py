"""The result of a search for the smallest fleet, as `meshsim size --json` prints it."""

import json
import math
from collections.abc import Sequence
from typing import Any, Literal, TypeAlias

import msgspec
from msgspec.structs import replace

from sim.drivers.scripts.miss_limit import ON_TIME_AT_MOST
from sim.outcomes.tokens import token_figures, tokens_text
from sim.report.run_folder import RunRecord
from sim.sweep.sizing.bound import Ceiling
from sim.sweep.sizing.grid import Candidate

FleetStatus: TypeAlias = Literal["passes", "fails", "ruled-out", "open"]
"""The verdict on a fleet. An `open` one has not failed, but has not run at every start time."""


class StartResult(msgspec.Struct, frozen=True):
    """The run of one fleet at one start time."""

    seed: int
    epoch: str
    on_time: float
    """The share of jobs on time. In a stopped run, it is that of the jobs decided until then."""
    late: dict[str, int]
    """The number of late jobs by cause, the most frequent first."""
    stopped: bool
    """Whether the run was stopped because it had missed too many deadlines."""
    folder: str
    """The run's folder, relative to that of the search."""
    requests: int = 0
    """The number of requests that `on_time` covers."""
    tokens_per_s: float | None = None
    """The metric `fleet_tokens_per_s`, or None if no model has answered."""
    joules_per_token: float | None = None

    @classmethod
    def from_record(cls, record: RunRecord, folder: str) -> StartResult:
        metrics = record.metrics
        counts = {name[5:]: n for name, n in metrics.items() if name.startswith("late.") and n > 0}
        late = {cause: int(counts[cause]) for cause in sorted(counts, key=lambda c: -counts[c])}
        is_stopped = ON_TIME_AT_MOST in metrics
        share = metrics.get("on_time", math.nan)
        count = int(metrics.get("on_time_of", metrics["jobs_submitted"]))
        if is_stopped and (decided := count - int(metrics["jobs_undecided"])):
            share = round(share * count) / decided
            count = decided
        tokens = token_figures(metrics)
        return cls(record.seed, record.asked.epoch, share, late, is_stopped, folder, count, *tokens)


class FleetResult(msgspec.Struct, frozen=True):
    """The verdict on one candidate, with the figures of its worst start time."""

    values: dict[str, Any]
    """The value of each `--vary` key."""
    status: FleetStatus
    on_time: float | None = None
    """The share of jobs on time, or the bound on it if the fleet is ruled out."""
    late: dict[str, int] = {}
    limit: str = ""
    """The most frequent cause of late jobs, or the resource by which the fleet is ruled out."""
    stopped: bool = False
    runs: tuple[StartResult, ...] = ()
    requests: int = 0
    """The number of requests that `on_time` covers."""
    seed: int | None = None
    epoch: str = ""
    """The start time to which `on_time` refers, which `seed` has chosen."""

    @property
    def rank(self) -> tuple[bool, float]:
        """A sort key that rises with the share on time. A run counts for more than a bound."""
        return bool(self.runs), self.on_time or 0.0

    @property
    def name(self) -> str:
        return " ".join(f"{key}={text}" for key, text in zip(self.values, self.texts, strict=True))

    @property
    def texts(self) -> list[str]:
        """The values as they are written on a command line."""
        values = self.values.values()
        return [v if isinstance(v, str) else json.dumps(v, ensure_ascii=False) for v in values]

    @property
    def share_text(self) -> str:
        """The share of jobs on time, with a remark if it is not that of a whole run."""
        if self.on_time is None:
            return "-"
        if self.status == "ruled-out":
            return f"at most {percent(self.on_time)}"
        return percent(self.on_time) + (" when stopped" if self.stopped else "")

    @property
    def served_text(self) -> str:
        """The rate and the energy of the tokens at the worst start, or "" without any."""
        worst = min(self.runs, key=lambda run: run.on_time, default=None)
        return tokens_text(worst.tokens_per_s, worst.joules_per_token) if worst else ""

    @property
    def causes_text(self) -> str:
        """The causes of the late jobs, as in "12 slots, 3 no contact"."""
        counted = ", ".join(f"{count:,} {cause}" for cause, count in self.late.items())
        return (counted or self.limit).replace("_", " ")


class SizingResult(msgspec.Struct, frozen=True):
    """The answer of a search, and the verdict on every candidate that it has looked at."""

    on_time_min: float
    smallest: dict[str, Any] | None
    """The values of the first fleet that passes at every start time, or None if none does."""
    best: FleetResult
    """The smallest fleet, or else the one with the highest share."""
    candidates: tuple[FleetResult, ...]
    untried: int
    """The number of candidates after the smallest fleet that are left out of `candidates`."""
    scenario: str | None = None
    """The path of the smallest fleet's scenario file."""
    picture: str | None = None
    tables: tuple[str, ...] = ()
    """The number, span and rate of the requests of each table, and the part that was used."""


def judge_fleet(
    candidate: Candidate, runs: Sequence[StartResult], ceiling: Ceiling, on_time_min: float
) -> FleetResult:
    """Return the verdict on a candidate, given the runs that it has so far and its bound."""
    values = {key: _typed(text) for key, text in candidate.values}
    has_failed = any(run.stopped or run.on_time < on_time_min for run in runs)
    if ceiling.on_time < on_time_min and not has_failed:
        bound = FleetResult(values, "ruled-out", ceiling.on_time, limit=ceiling.cause)
        return replace(bound, requests=candidate.requests, seed=ceiling.seed, epoch=ceiling.epoch)
    if not runs:
        return FleetResult(values, "open")
    worst = min(runs, key=lambda run: run.on_time)
    status: FleetStatus = "passes" if len(runs) == len(candidate.trials) else "open"
    if has_failed:
        status = "fails"
    limit = next(iter(worst.late), "")
    fleet = FleetResult(values, status, worst.on_time, worst.late, limit, worst.stopped, (*runs,))
    return replace(fleet, requests=worst.requests, seed=worst.seed, epoch=worst.epoch)


def percent(share: float) -> str:
    """Format a share, rounded down so that a fleet which fails never seems to reach its target."""
    return f"{math.floor(round(share * 1000, 6)) / 10:g}%"


def _typed(text: str) -> Any:
    try:
        return msgspec.json.decode(text)
    except msgspec.DecodeError:
        return text
