"""Detects that a run has missed too many deadlines to reach a required share of jobs on time."""

from collections.abc import Iterable, Sequence

from protocols.types import Instant
from sim.outcomes.recorder import JobLog, OutcomeRecorder
from sim.scenario.actions import Cancel, Infer, Remove, Retry, Submit
from sim.scenario.schedule import ScheduledAction
from sim.scenario.schema import Scenario

ON_TIME_AT_MOST = "on_time_at_most"
"""Name of the metric that marks a stopped run: the highest `on_time` that it could have reached."""


class MissLimit:
    """Counts the failed jobs and the late requests of a run against the number that it can afford.

    Args:
        jobs: The `planned_deadlines` of the whole run.
        on_time_min: The share of them that must be on time.
    """

    def __init__(self, jobs: int, on_time_min: float, recorder: OutcomeRecorder) -> None:
        self._recorder = recorder
        self._jobs = jobs
        self._on_time_min = on_time_min
        self._missed = 0
        self._open: list[JobLog] = []

    def watch(self, log: JobLog) -> None:
        """Follow a job that has just been submitted."""
        self._open.append(log)

    @property
    def on_time_at_most(self) -> float:
        """The share of jobs on time if no more of them fail."""
        return (self._jobs - self._missed - self._recorder.late_requests) / self._jobs

    def is_exceeded(self) -> bool:
        """Count the jobs that have failed since the last call, and return whether too many have."""
        ended = [log for log in self._open if log.endings]
        if ended:
            self._missed += sum("completed" not in log.endings for log in ended)
            self._open = [log for log in self._open if not log.endings]
        return self.on_time_at_most < self._on_time_min


def planned_deadlines(scenario: Scenario, steps: Sequence[ScheduledAction]) -> int:
    """Return the number of jobs and requests that `on_time` counts, or 0 if it is not known."""
    actions = [step.action for step in steps]
    jobs = len(planned_jobs(scenario, steps))
    if scenario.script or jobs < sum(isinstance(each, Submit) for each in actions):
        return 0
    return jobs + sum(a.count for a in actions if isinstance(a, Infer) and a.has_deadline)


def planned_jobs(
    scenario: Scenario, steps: Iterable[ScheduledAction]
) -> list[tuple[Instant, Submit]]:
    """Return the time and the action of every job of a run, or none if only the run can tell.

    A script may submit any jobs. Retries, cancellations, removals and repeated ids change which
    jobs count.
    """
    if scenario.script or any(isinstance(a, Cancel | Remove | Retry) for a in scenario.timeline):
        return []
    jobs = [(step.at, step.action) for step in steps if isinstance(step.action, Submit)]
    ids = [job.id for _, job in jobs if job.id]
    return jobs if len(set(ids)) == len(ids) else []
