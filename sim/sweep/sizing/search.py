"""Searches a grid for the first fleet that passes at every start time, in rounds of sweeps.

More satellites are not always better, so the search cannot bisect. It saves time in three ways that
cannot change its answer: a bound rules out fleets, a run stops once it has missed too many
deadlines, and a fleet runs at its other start times only if it has passed at the first. A coarse
estimate only chooses which start time is the first.
"""

import math
from collections.abc import Callable, Iterator, Sequence
from functools import lru_cache
from itertools import islice
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from protocols.errors import InputError
from sim.experiment import prepare
from sim.report.run_folder import RunRecord
from sim.scenario.errors import ScenarioError
from sim.scenario.hardware import computers_of
from sim.scenario.schedule import ScheduledAction, schedule_of
from sim.scenario.schema import Scenario
from sim.scenario.topology import Topology, with_truth
from sim.sweep.failures import FailedTrial
from sim.sweep.folder import SweepPlan, claim_folder, set_aside_outdated, whole_record
from sim.sweep.runner import Sweep, SweepProgress, records_of, run_sweep
from sim.sweep.sizing.bound import Ceiling, ceiling_of
from sim.sweep.sizing.estimate import estimate_of
from sim.sweep.sizing.grid import Candidate
from sim.sweep.sizing.verdicts import FleetResult, SizingResult, StartResult, judge_fleet
from sim.sweep.trial import Trial
from sim.sweep.workers import Workers


class SearchOptions(NamedTuple):
    """The target of a search, and the means by which it runs."""

    on_time_min: float
    folder: Path
    plan: SweepPlan
    workers: Workers
    ahead: int
    """The number of open candidates that one round queues, to keep all workers busy."""
    on_run: Callable[[int, StartResult], None]
    """Called with the index of the candidate whenever a run has ended."""
    warn: Callable[[str], None]


class FleetSearch:
    """A search for the smallest fleet. Its state is the runs in its folder, so it can resume."""

    def __init__(self, candidates: Sequence[Candidate], options: SearchOptions) -> None:
        self._candidates = candidates
        self._options = options
        self._index = {each.trials[0].changes: n for n, each in enumerate(candidates)}
        self._runs: list[dict[int, StartResult]] = [{} for _ in candidates]
        """The finished runs of each candidate, by seed."""
        self._ceilings: dict[int, Ceiling] = {}
        self._failures: dict[int, FailedTrial] = {}
        self._hardest: dict[int, Trial] = {}
        """The trial of a candidate in which the estimate expects the most late jobs."""
        self._planned = lru_cache(len(candidates[0].trials))(self._plan)

    def estimates(self) -> Iterator[float | None]:
        """Yield the estimated share of jobs on time for each candidate, at its worst start time.

        A candidate gets no further start times once it misses the target. The first one that has
        no estimate yields None, and is the last.
        """
        target = self._options.on_time_min
        for index, candidate in enumerate(self._candidates):
            worst = self._ceiling(index).on_time
            for position, trial in enumerate(candidate.trials):
                if worst < target:
                    break
                if (share := estimate_of(*self._planned(index, position))) is None:
                    yield None
                    return
                if share < worst:
                    worst = share
                    self._hardest[index] = trial
            yield worst

    def find_smallest(self) -> SizingResult:
        """Run candidates until the first that passes is known.

        If none passes, the search goes on for the best, to show what limits it.

        Raises:
            InputError: If a run on which the answer depends ends with an error.
        """
        first = self.first_passing()
        if first is None:
            return self._result(self._find_best(), len(self._candidates))
        return self._result(first, first + 1)

    def first_passing(self) -> int | None:
        self._load_all()
        while (first := self._first_unrefuted()) is not None and self._wanted(first):
            self._raise_failure(first)
            self._run_round(first)
        return first

    def _find_best(self) -> int:
        """Return the candidate with the highest share at its worst start, by branch and bound.

        The share of a stopped run only suggests an order. The most promising candidate runs to its
        end, and its share becomes the target of a search among the others.
        """
        fleets = [self._verdict(index) for index in range(len(self._candidates))]
        best, *rest = sorted(range(len(fleets)), key=lambda n: (*fleets[n].rank, n), reverse=True)
        self._run_whole([best])
        while rest and (found := self._first_better(best, rest)) is not None:
            best = rest[found]
            rest = rest[found + 1 :]
            self._run_whole([best])
        self._load_all()
        return best

    def _first_better(self, best: int, others: Sequence[int]) -> int | None:
        """Return the position of the first of some candidates that is better than `best`.

        Each begins with the worst start time of `best`, which is the most likely to refute it.
        """
        worst = min(self._runs[best].values(), key=lambda run: run.on_time)
        rivals = [
            each._replace(trials=tuple(sorted(each.trials, key=lambda t: t.seed != worst.seed)))
            for each in (self._candidates[index] for index in others)
        ]
        options = self._options._replace(
            on_time_min=math.nextafter(worst.on_time, 1),
            on_run=lambda position, run: self._options.on_run(others[position], run),
        )
        return FleetSearch(rivals, options).first_passing()

    def run_all(self) -> SizingResult:
        """Run every candidate to its end at every start time, without bounds.

        Raises:
            InputError: If a run ends with an error.
        """
        indices = range(len(self._candidates))
        self._ceiling(0)  # This finds most mistakes of the scenario before any run starts.
        self._ceilings.clear()
        self._run_whole(indices)
        first = self._first_unrefuted()
        best = max(indices, key=lambda index: self._verdict(index).rank)
        return self._result(best if first is None else first, len(indices))

    def _result(self, best: int, shown: int) -> SizingResult:
        fleets = tuple(map(self._verdict, range(shown)))
        smallest = fleets[best].values if fleets[best].status == "passes" else None
        untried = len(self._candidates) - shown
        return SizingResult(self._options.on_time_min, smallest, fleets[best], fleets, untried)

    def _verdict(self, index: int) -> FleetResult:
        runs = [run for _, run in sorted(self._runs[index].items())]
        ceiling = self._ceilings.get(index, Ceiling()) if runs else self._ceiling(index)
        return judge_fleet(self._candidates[index], runs, ceiling, self._options.on_time_min)

    def _first_unrefuted(self, start: int = 0) -> int | None:
        """Return the first candidate from `start` on that passes or is still open."""
        indices = range(start, len(self._candidates))
        return next((n for n in indices if self._verdict(n).status in ("open", "passes")), None)

    def _wanted(self, index: int) -> list[Trial]:
        """Return an open candidate's next trials: its hardest, and then all the others."""
        runs = self._runs[index]
        missing = [trial for trial in self._candidates[index].trials if trial.seed not in runs]
        return missing if runs else [self._hardest.get(index, missing[0])]

    def _run_round(self, first: int) -> None:
        """Run the trials of the first open candidate, and speculatively those of the next ones.

        The round ends when the queue is no longer the best order: the first candidate that is left
        needs trials that were not queued, or one with several queued trials has failed.
        """
        later = range(first + 1, len(self._candidates))
        others = (n for n in later if n not in self._failures and self._verdict(n).status == "open")
        queue = {n: self._wanted(n) for n in (first, *islice(others, self._options.ahead - 1))}

        def is_enough() -> bool:
            leader = self._first_unrefuted(first)
            if leader is None or (leader != first and len(queue[first]) > 1):
                return True
            wanted = self._wanted(leader)
            return not wanted or wanted[0] not in queue.get(leader, ())

        self._run([self._stoppable(t) for trials in queue.values() for t in trials], is_enough)

    def _run_whole(self, indices: Sequence[int]) -> None:
        self._failures.clear()
        self._run([trial for index in indices for trial in self._candidates[index].trials])
        for index in indices:
            self._raise_failure(index)

    def _stoppable(self, trial: Trial) -> Trial:
        return replace(trial, on_time_min=self._options.on_time_min)

    def _run(self, trials: list[Trial], is_enough: Callable[[], bool] = lambda: False) -> None:
        """Run trials as a sweep, and note their results and failures."""
        options = self._options
        has_failed = False

        def on_progress(progress: SweepProgress) -> None:
            nonlocal has_failed
            if (trial := progress.last) is None:
                return
            has_failed |= bool(progress.trouble)
            if not progress.trouble and (record := whole_record(options.folder / trial.folder)):
                options.on_run(self._index[trial.changes], self._add(trial, record))

        sweep = Sweep(options.folder, options.plan, trials)
        for failure in run_sweep(
            sweep, options.workers, on_progress, lambda: has_failed or is_enough()
        ):
            self._failures[self._index[failure.changes]] = failure
        self._load(trials)  # Another process may have finished some of them.

    def _load_all(self) -> None:
        self._load([self._stoppable(trial) for each in self._candidates for trial in each.trials])

    def _load(self, trials: Sequence[Trial]) -> None:
        """Note the results of those trials that the folder already has."""
        options = self._options
        claim_folder(options.folder, options.plan)
        set_aside_outdated(options.folder, trials[0].document.folder)
        records = records_of(Sweep(options.folder, options.plan, trials))
        for trial, record in zip(trials, records, strict=True):
            if record is not None:
                self._add(trial, record)

    def _add(self, trial: Trial, record: RunRecord) -> StartResult:
        run = StartResult.from_record(record, str(trial.folder))
        if math.isnan(run.on_time):
            advice = "add [[jobs]], with deadlines before the end of the run"
            raise ScenarioError(f"a run has no job that is either on time or late: {advice}")
        self._runs[self._index[trial.changes]][trial.seed] = run
        return run

    def _raise_failure(self, index: int) -> None:
        if failure := self._failures.get(index):
            run = f"{self._verdict(index).name} with seed {failure.seed}"
            raise InputError(failure.code, f"the run of {run} failed: {failure.message}")

    def _ceiling(self, index: int) -> Ceiling:
        """Return a candidate's bound at the first start time that rules it out, or its lowest."""
        if index not in self._ceilings:
            lowest = Ceiling()
            for position, trial in enumerate(self._candidates[index].trials):
                ceiling = ceiling_of(*self._planned(index, position))
                if ceiling.on_time < lowest.on_time:
                    lowest = ceiling._replace(seed=trial.seed, epoch=trial.document.scenario.epoch)
                if lowest.on_time < self._options.on_time_min or not ceiling.cause:
                    break
            self._ceilings[index] = lowest
        return self._ceilings[index]

    def _plan(
        self, index: int, position: int
    ) -> tuple[Scenario, Topology, Sequence[ScheduledAction]]:
        """Return the scenario, the true topology and the schedule of one trial of a candidate."""
        trial = self._candidates[index].trials[position]
        scenario = trial.document.scenario
        topology = prepare(trial.document)
        try:
            topology = with_truth(topology, scenario, trial.seed)
            steps = schedule_of(scenario, topology, trial.seed, self._options.warn)
            computers_of(scenario, topology)  # It finds the mistakes of `[[hardware]]`.
        except ScenarioError as error:
            raise trial.document.with_location(error) from None
        if not self._candidates[index].requests and not scenario.script:
            advice = "add [[jobs]], or an `infer` action with `first_token_within`"
            raise ScenarioError(f"the scenario has no jobs to size a fleet for: {advice}")
        return scenario, topology, steps
