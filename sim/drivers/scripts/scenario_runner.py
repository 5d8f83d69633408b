"""`ScenarioRunner`, which takes a mesh through the timeline of a scenario under any driver."""

import inspect
from bisect import insort
from collections import Counter, deque
from collections.abc import Callable
from contextlib import suppress
from copy import copy
from pathlib import Path

import msgspec

from meshd.orbits.sky import parse_duration
from protocols.types import MILLISECOND, SECOND, Instant, JobId, PacketId
from sim.drivers.heap.discrete_event import NodeMesh
from sim.drivers.mesh import Mesh
from sim.drivers.scripts.miss_limit import ON_TIME_AT_MOST, MissLimit, planned_deadlines
from sim.faults.ineffective import IneffectiveFaults
from sim.faults.overlaps import ActiveFaults
from sim.invariants.packets import packets_so_far
from sim.invariants.time_bounds import TimeBounds
from sim.outcomes.contacts import contacts_until
from sim.outcomes.metrics import is_built_in
from sim.outcomes.outcome import Curve, Mark, Outcome, TimelineEvent, WorkflowOutcome
from sim.outcomes.recorder import job_outcome
from sim.outcomes.workflows import workflow_outcome
from sim.scenario.actions import (
    Action,
    AskServiceAction,
    Kill,
    NodeSelector,
    Ping,
    Publish,
    PublishSky,
    Restart,
    Send,
    ShowServiceAction,
    Standing,
    Submit,
)
from sim.scenario.errors import ScenarioError
from sim.scenario.laser_failures import overrun_warnings
from sim.scenario.modes import obstacle_to_flows
from sim.scenario.node_selection import affected_nodes, as_names
from sim.scenario.schedule import HOLDER, ScheduledAction, ends_of, schedule_of
from sim.scenario.schema import Scenario
from sim.scenario.script_actions import place_of_metric
from sim.scenario.topology import Topology
from sim.scenario.wfformat import inputs_of, read_workflow
from sim.world import World

UNLOGGED_ACTIONS = (Send, Ping, Submit, Publish, AskServiceAction, ShowServiceAction)
"""The actions left out of a run's timeline, because they are numerous and have outcomes."""

_OWN_MODULES = (
    *("meshd.", "sim.drivers.", "sim.invariants.", "sim.scenario."),
    *("sim.engine.", "sim.lazy_world", "sim.world"),
)
"""Prefixes of the modules whose lines a warning skips, to name the line of the script instead."""

TimeCallback = Callable[[Instant], None]

REPORT_NS = 20 * MILLISECOND
"""Smallest step of simulated time by which the runner schedules its next progress report."""

LARGE_WORKFLOW_BYTES = 1 << 30
"""Total size of a workflow's files above which a run in mode `auto` changes to `flows`."""

REPORTS = 100
"""Divisor of the elapsed simulated time that gives the step to the next progress report.

Progress is reported whenever the elapsed time has grown by 1 %, or by `REPORT_NS` if more.
"""


class ScenarioRunner:
    """Drives a mesh through a scenario, performing actions and taking samples when they are due.

    `tell` is a progress callback, which is called with the mission time as that advances. With
    `on_time_min`, the run stops as soon as that share of its jobs can no longer be on time.
    """

    def __init__(
        self,
        scenario: Scenario,
        setting: Topology,
        mesh: Mesh,
        tell: TimeCallback = lambda now: None,
        on_time_min: float = 0.0,
    ) -> None:
        self.scenario = scenario
        self.setting = setting
        self.mesh = mesh
        self.timeline: list[TimelineEvent] = []
        self.measured: dict[str, float] = {}
        self.curves: list[Curve] = []
        self.marks: list[Mark] = []
        self._workflows: dict[str, WorkflowOutcome] = {}
        self.held_claims: Counter[str] = Counter()
        self.failed_claims: list[str] = []
        self.warnings: list[str] = []
        self._warned_of: set[str] = set()
        self._faults = ActiveFaults(self.warn)
        self._ineffective = IneffectiveFaults(scenario, setting, self._faults, mesh.is_up)
        mesh.recorder.on_warning = self.warn
        if isinstance(mesh, NodeMesh):
            mesh.world.jobs.sky_at = lambda at: self.setting.sky_at(at)
        self.bounds = TimeBounds(scenario.start, scenario.end, setting.plan, self.warn_at_line)
        self._reached: Instant = scenario.start
        """The latest time to which the mesh was advanced. A real clock is ahead of it."""
        self._report_time = tell
        self._steps = deque(schedule_of(scenario, setting, mesh.seed, self.warn))
        self._faults.random = {id(s.action): s.action for s in self._steps if s.is_random}
        self._sample_ns = parse_duration(scenario.sample_every)
        self._sample_at: Instant = scenario.start
        jobs = planned_deadlines(scenario, self._steps) if on_time_min else 0
        self._misses = MissLimit(jobs, on_time_min, mesh.recorder) if jobs else None

    async def run_until(self, at: Instant, *, stops_at_arrival: bool = False) -> None:
        """Advance to the instant `at`, performing each scheduled action at its own time.

        Args:
            stops_at_arrival: Return early as soon as the recorder's `ends_wait` is true.

        Raises:
            ScenarioError: If the run would outlast its contact plan.
        """
        if self.mesh.driver != "real":  # There the script may be late, which the run reports.
            self.bounds.check_forward(self.mesh.now, at)
        if not stops_at_arrival:
            self.bounds.check_planned(at)
        await self._advance(min(at, self.bounds.plan_end or at), stops_at_arrival)
        self.bounds.check_planned(self.mesh.now)
        self.bounds.check_losses()

    async def _advance(self, at: Instant, stops_at_arrival: bool = False) -> None:
        mesh = self.mesh
        advance = mesh.run_until_arrival if stops_at_arrival else mesh.run_until
        while not (stops_at_arrival and mesh.recorder.ends_wait):
            due = self._steps[0].at if self._steps else at
            stop = min(due, self._sample_at, at, self._next_report(at))
            await advance(stop)
            if stops_at_arrival and mesh.recorder.ends_wait:
                return
            self._reached = max(self._reached, stop)
            self._report_time(min(mesh.now, at))
            if stop == self._sample_at:
                await self.mesh.sample()
                self._sample_at += self._sample_ns
            while self._steps and self._steps[0].at <= stop:
                step = self._steps.popleft()
                await self.act(step.action, step.ends)
            if stop == at or (self._misses and self._misses.is_exceeded()):
                return

    def report_from_event_queue(self, world: World) -> None:
        """Report progress from now on, even while a script advances the world by itself."""
        self._report_time(world.now)
        if world.now < self.scenario.end:
            at = self._next_report(self.scenario.end)
            world.schedule(min(at, self.scenario.end), self.report_from_event_queue, (world,))

    def sample_from_event_queue(self, mesh: NodeMesh) -> None:
        """Take each sample at its time from now on, even while a script advances the world."""

        def sample() -> None:
            mesh.sample_now()
            self._sample_at += self._sample_ns
            self.sample_from_event_queue(mesh)

        mesh.world.schedule(self._sample_at, sample, ())

    def _next_report(self, at: Instant) -> Instant:
        """Return the latest time at which to pause the run for a progress report.

        Only the heap driver is paused for reports. For other drivers this returns `at`.
        """
        if not isinstance(self.mesh, NodeMesh):
            return at
        return self.mesh.now + max(REPORT_NS, (self.mesh.now - self.mesh.start) // REPORTS)

    async def act(self, action: Action, ends: Action | None = None) -> str:
        """Perform an action now, and record it in the timeline unless it is an unlogged one.

        Args:
            ends: The only fault that the action is to end, as in `ScheduledAction`.

        Returns:
            The id of the packet or job that the action created, or "".
        """
        if isinstance(action, Kill | Restart) and action.nodes == HOLDER:
            action = msgspec.structs.replace(action, nodes=await self._holder(action))
            if isinstance(action, Kill) and not action.nodes:
                self.warn(f"`kill` of the {HOLDER} did nothing, because no node held a shard")
            else:
                for step in ends_of(action, self.mesh.now):
                    self.schedule(step.at, step.action, step.ends)
        if ends is None and id(action) not in self._faults.random:
            self._warn_if_ineffective(action)
        name = ""
        for each in self._faults.actions_for(ScheduledAction(self.mesh.now, action, ends)):
            name = await self._perform(each)
        return name

    def _warn_if_ineffective(self, action: Action) -> None:
        """Warn of a fault that is about to do nothing, once for each type of action and reason."""
        now = self.mesh.now
        reason = self._ineffective.reason(action, now)
        if not reason and isinstance(self.mesh, NodeMesh):
            reason = self.mesh.world.injector.lack_of_target(action)
        if reason:
            word = f"`{action.__struct_config__.tag}`"
            names = affected_nodes(action)
            shown = " and ".join(names) if len(names) <= 2 else f"{len(names):,} nodes"
            what = f"{word} of {shown}" if names else word
            at_s = (now - self.scenario.start) / SECOND
            self.warn(f"{what} did nothing at {at_s:g} s, because {reason}", f"{word} {reason}")

    async def _perform(self, action: Action) -> str:
        if isinstance(action, Standing):
            origin = self.mesh.recorder.standing.setdefault(action.name, action.source)
            if origin != action.source:
                raise ScenarioError(f"two standing jobs are called {action.name!r}: set `name`")
        nodes: NodeSelector = affected_nodes(action)
        name = await self.mesh.act(action) if nodes or not hasattr(action, "nodes") else ""
        self._ineffective.on_action(action)
        if isinstance(action, PublishSky):
            self._follow_sky()
        if isinstance(action, Submit) and self._misses:
            self._misses.watch(self.mesh.recorder.jobs[JobId(name)])
        if isinstance(action, Submit) and action.workflow:
            self._add_workflow(name, action)
        if isinstance(action, Send | Ping):
            sent = self.mesh.recorder.sent[PacketId(name)]
            self.bounds.watch(sent, parse_duration(action.lifetime))
        if not (isinstance(action, UNLOGGED_ACTIONS) or getattr(action, "table", None)):
            nodes = action.on if isinstance(action, Standing) else nodes
            nodes = action.source if isinstance(action, PublishSky) else nodes
            what = str(type(action).__struct_config__.tag)
            self.timeline.append(TimelineEvent(self.mesh.now, what, as_names(nodes)))
        return name

    def why_no_flows(self) -> str:
        """Return why large data cannot move as flows in this run, or "" if it can."""
        if not isinstance(self.mesh, NodeMesh):
            return "flows need the heap driver"
        if obstacle := obstacle_to_flows(self.scenario):
            return f"flows cannot model {obstacle}"
        may_change = self.scenario.mode == "auto" and self.mesh.mode == "full"
        return "" if may_change or self.mesh.mode == "flows" else 'flows need mode = "flows"'

    def _add_workflow(self, job: str, action: Submit) -> None:
        """Compute a workflow's baselines, check its deadline, and use flows if it is large."""
        workflow = workflow_outcome(job, action, self.scenario, self.setting, self.mesh.now)
        self._workflows.setdefault(job, workflow)
        tasks = read_workflow(Path(action.workflow or ""))
        size = sum(file.size_bytes for file in inputs_of(tasks))
        size += sum(task.passed_bytes + task.final_bytes for task in tasks)
        if size > LARGE_WORKFLOW_BYTES and isinstance(self.mesh, NodeMesh):
            if reason := self.why_no_flows():
                slow = f"the {size / 1e9:,.1f} GB of {workflow.file} move as packets, which is slow"
                self.warn(f"{slow}: {reason}")
            else:
                self.mesh.use_flows()
        if workflow.heft_s and workflow.heft_s > action.deadline_s:
            late = f"{workflow.heft_s:,.0f} s for {workflow.file}"
            self.warn(f"even HEFT needs {late}: raise deadline_s, which is {action.deadline_s:g}")

    def _follow_sky(self) -> None:
        """Take over the nodes, the contacts and the warnings that a script's version has added."""
        assert isinstance(self.mesh, NodeMesh) and self.mesh.sky_operator is not None
        setting = self.mesh.sky_operator.setting
        for warning in setting.warnings[len(self.setting.warnings) :]:
            self.warn(warning)
        self.setting = setting
        self.bounds.plan = setting.plan

    def warn(self, message: str, subject: str = "") -> None:
        """Add a warning to the outcome, unless it has this one or one about the same subject."""
        if (subject or message) not in self._warned_of:
            self._warned_of.add(subject or message)
            self.warnings.append(message)

    def warn_at_line(self, message: str) -> None:
        """Add a warning about the script's current call, once for each line of the script."""
        where = calling_line()
        self.warn(f"{where}: {message}", where)

    def measure(self, name: str, value: float, where: str = "") -> None:
        """Record a script's metric, with a warning if it replaces another value.

        Args:
            where: The file and line to report. By default, the script is searched for the name.
        """
        if is_built_in(name) or name in self.measured:
            where = where or place_of_metric(self.setting.folder / self.scenario.script, name)
            what = "the built-in metric" if is_built_in(name) else "its earlier value"
            advice = "`expect` sees the script's last value, so use another name"
            self.warn(f"{where}: {name!r} replaces {what}; {advice}", name)
        self.measured[name] = value

    def schedule(self, at: Instant, action: Action, ends: Action | None = None) -> None:
        """Add an action to the schedule, after those that are due at the same instant."""
        insort(self._steps, ScheduledAction(at, action, ends), key=lambda step: step.at)

    def schedule_random(self, fault: ScheduledAction) -> None:
        """Add a fault that the seed has chosen, and its end. Neither gets a warning."""
        self._faults.random[id(fault.action)] = fault.action
        for step in (fault, *ends_of(fault.action, fault.at)):
            self.schedule(step.at, step.action, step.ends)

    async def run_to_end(self) -> Outcome:
        """Advance to the end of the scenario and return the outcome.

        Raises:
            Violation: If an invariant is violated (heap driver only).
        """
        late = sum(step.at < self.mesh.now for step in self._steps)
        if late and isinstance(self.mesh, NodeMesh):
            self.warnings.append(
                f"{late:,} of the scenario's packets, letters, jobs and actions began late, when"
                " `experiment(world)` had returned; use `async def experiment(mesh)` to have them"
                " on time"
            )
        if self.mesh.driver != "real" or self._reached <= self.scenario.end:
            await self._advance(self.scenario.end)  # A real clock would count the past as lateness.
        if self._misses and self._reached < self.scenario.end:
            return await self._stopped_outcome(self._misses)
        await self.mesh.finish()
        self.bounds.check_planned(self.mesh.now)
        self.bounds.check_losses()
        self.warnings += self.bounds.doubtful_losses()
        self.warnings += overrun_warnings(self.scenario, self.setting, self.mesh.now)
        await self.mesh.sample()
        return await self.outcome()

    async def _stopped_outcome(self, misses: MissLimit) -> Outcome:
        """Return the outcome of a run that has missed too many deadlines to go on."""
        self.measured[ON_TIME_AT_MOST] = misses.on_time_at_most
        await self.mesh.sample()
        outcome = await self.outcome()
        after_s = (outcome.finish - outcome.start) / SECOND
        reason = f"the run was stopped after {after_s:.0f} s, because too many jobs were late"
        return msgspec.structs.replace(outcome, broken=(*outcome.broken, reason))

    async def outcome(self) -> Outcome:
        """Return the outcome so far, including the timeline and the script's metrics and claims."""
        return self._completed(await self.mesh.outcome())

    async def outcome_after_error(self) -> Outcome:
        """Return the outcome so far, or the recorder's part of it if the mesh cannot answer."""
        with suppress(BaseException):  # The caller raises the error that ended the run.
            return await self.outcome()
        mesh = self.mesh
        recorder = mesh.recorder
        outcome = Outcome(
            *(mesh.driver, mesh.seed, mesh.start, mesh.now, mesh.names),
            packets=packets_so_far(recorder, set()),
            jobs=tuple(job_outcome(log, None, recorder.name_of) for log in recorder.jobs.values()),
            letters=tuple(recorder.letters.values()),
            lost_at=recorder.lost_at,
        )
        return self._completed(outcome)

    def _completed(self, outcome: Outcome) -> Outcome:
        recorder = self.mesh.recorder
        client_jobs = outcome.client_jobs or tuple(  # The reports stand in if no node was asked.
            job_outcome(log, None, recorder.name_of) for log in recorder.client_jobs.values()
        )
        return msgspec.structs.replace(
            outcome,
            happened=tuple(self.timeline),
            measured=self.measured,
            curves=tuple(self.curves),
            marks=tuple(self.marks),
            results=tuple(recorder.results),
            client_jobs=client_jobs,
            client_letters=tuple(map(copy, recorder.client_letters.values())),
            program_log=recorder.program_log.records(),
            broken=(*outcome.broken, *self.failed_claims),
            claims=self.held_claims.total() + len(self.failed_claims),
            claims_held=dict(self.held_claims),
            workflows=tuple(self._workflows.values()),
            contacts=contacts_until(self.setting, outcome.finish),
            warnings=(*outcome.warnings, *self.warnings, *self._job_warnings(outcome)),
        )

    def _job_warnings(self, outcome: Outcome) -> list[str]:
        """Return the first warning that nodes store with a job, and one about repeated requests."""
        recorder = self.mesh.recorder
        answered = {warning for log in recorder.jobs.values() for warning in log.warnings}
        stored = [
            f"{job.job}: {warning}"
            for job in outcome.jobs
            for warning in job.warnings
            if warning not in answered
        ]
        more = f" (the jobs have {len(stored) - 1:,} more warnings)" if len(stored) > 1 else ""
        return [*(first + more for first in stored[:1]), *recorder.requests.unsettled()]

    async def _holder(self, action: Kill | Restart) -> tuple[str, ...]:
        """Resolve the node name `holder`: the busiest node for a kill, the last killed for a
        restart.
        """
        if isinstance(action, Kill):
            name = await self.mesh.busiest_holder()
            return (name,) if name else ()
        killed = [done.nodes for done in self.timeline if done.what == "kill" and done.nodes]
        return killed[-1] if killed else ()


def calling_line() -> str:
    """Return the file name and line of the script's call that is being performed."""
    frame = inspect.currentframe()
    while frame and frame.f_globals.get("__name__", "").startswith(_OWN_MODULES):
        frame = frame.f_back
    return f"{Path(frame.f_code.co_filename).name}:{frame.f_lineno}" if frame else "the script"
