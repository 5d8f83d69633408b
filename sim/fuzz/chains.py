"""Random scenarios in which faults strike while jobs publish, follow and reuse outputs.

The mesh is small and has no other work, so a seed is cheap, and every fault is timed by a job.
"""

from collections import Counter
from itertools import combinations
from random import Random

from msgspec import UNSET
from msgspec.structs import replace

from meshd.base.mesh_tables import Cable
from meshd.base.units import parse_duration
from protocols.types import SECOND
from sim.faults.registry import format_seconds
from sim.fuzz.recovery_time import RECOVERY_S
from sim.scenario.actions import Action, Destroy, Kill, Outage, Pause, Remove, Retry, Submit, Wipe
from sim.scenario.schema import Liveness, NodeRules, Scenario

CHAIN_SEEDS = range(3_000_000, 4_000_000)
"""The seeds whose scenarios come from this module."""

SUBMIT_S = 10.0
"""Time of the first submission, by which all nodes know each other."""

RERUN_S = 30.0
"""Time between two runs of a chain."""

FAULTS_END_S = 120
"""Time by which every fault is over."""

LOSS_RECOVERY_S = 900
"""Time for recovery if a node loses its files, since shards and copies first wait for it."""

DEADLINE_S = 800.0
"""Deadline of each job. It awaits a dead holder for half of it, within `LOSS_RECOVERY_S`."""

BRIEF_FAULTS: dict[str, type[Kill | Outage | Pause]] = {
    "crash": Kill,
    "isolate one": Outage,
    "pause": Pause,
}
"""The faults from which a node returns with its disk, by the name under which they are counted."""


class ChainScenario:
    """Draws publishing jobs on three to five cabled nodes, and faults that are aimed at them."""

    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self._names = tuple(f"n{number}" for number in range(rng.choice((3, 3, 4, 5))))
        self.faults = Counter[str]()
        """The number of faults of each kind that have been drawn."""

    def one_job(self, name: str) -> Scenario:
        """Return a scenario in which shards of one job run twice."""
        rng = self._rng
        job = self._publishing_job()
        if rng.random() < 0.2:
            job = replace(job, shards=2, gather=True, checkpoint_s=1.0, on=self._names[1])
            timeline = self._crash_in_last_stage(job)
        elif rng.random() < 0.5:
            # An isolated coordinator that is also the sink delivers what it cannot commit.
            job = replace(job, sink=job.source, guardians=3, publish_copies=UNSET)
            timeline = self._isolated_coordinator(job)
        else:
            timeline = rng.choice((self._isolated_coordinator, self._absent_sink_and_maker))(job)
        return self._scenario(name, [job], timeline)

    def reruns(self, name: str) -> Scenario:
        """Return a scenario in which a chain runs up to three times, and may lose a holder."""
        rng = self._rng
        runs = [self._chain()]
        for number in range(1, rng.randint(1, 3)):
            runs.append([self._rerun(job, number) for job in runs[-1]])
        timeline = [self._brief_fault(rng.choice(run)) for run in runs if rng.random() < 0.7]
        trouble = rng.random()
        if trouble < 0.4:
            begin_s = SUBMIT_S + RERUN_S * rng.randrange(len(runs))
            timeline.append(self._lost_holder(begin_s + rng.uniform(0, rng.choice((4, RERUN_S)))))
        elif trouble < 0.6:
            timeline += self._retry_without_holder(runs[0][0])
        scenario = self._scenario(name, [job for run in runs for job in run], timeline)
        blobs = "cached" if rng.random() < 0.7 else scenario.node.blobs
        if not timeline:
            scenario = self._with_reader(scenario)
        return replace(scenario, node=replace(scenario.node, blobs=blobs))

    def _with_reader(self, scenario: Scenario) -> Scenario:
        """Add a slow job on the first job's outputs, and a request to remove those meanwhile."""
        first = scenario.jobs[0]
        reader = Submit(
            source=first.source,
            sink=first.sink,
            name="reader",
            at=format_seconds(FAULTS_END_S - 20),
            outputs_of=first.name,
            takes="all",
            estimate_s=15.0,
        )
        removal = Remove(job=first.name, outputs=True, at=format_seconds(FAULTS_END_S - 15))
        return replace(scenario, jobs=(*scenario.jobs, reader), timeline=(removal,))

    def _scenario(self, name: str, jobs: list[Submit], timeline: list[Action]) -> Scenario:
        rng = self._rng
        has_loss = any(isinstance(action, Destroy | Wipe) for action in timeline)
        recovery_s = LOSS_RECOVERY_S if has_loss else RECOVERY_S
        faults = ", ".join(sorted(self.faults)) or "no fault"
        end = f"{FAULTS_END_S + recovery_s}s"
        return Scenario(
            name=name,
            question="Is every output published and taken once, whatever fails meanwhile?",
            method=f"{len(self._names)} cabled nodes; {faults}.",
            expectation="No invariant breaks, and the mesh recovers in time.",
            duration=end,
            members=self._names,
            cables=tuple(map(Cable, combinations(self._names, 2))),
            node=NodeRules(commit=f"{rng.choice((0, 0, 10, 80))}ms"),
            jobs=tuple(jobs),
            timeline=tuple(timeline),
            liveness=Liveness(f"{FAULTS_END_S}s", f"{recovery_s}s"),
            sample_every=end,
        )

    def _publishing_job(self) -> Submit:
        rng = self._rng
        origin = self._names[0]
        return Submit(
            source=origin,
            sink=rng.choice((origin, self._names[-1])),
            name="first",
            at=format_seconds(SUBMIT_S),
            shards=rng.randint(2, len(self._names) + 1),
            estimate_s=round(rng.uniform(3, 6), 2),
            deadline_s=DEADLINE_S,
            guardians=rng.choice((1, 3, 3, 3)),
            varying=rng.random() < 0.7,
            publish="first",
            publish_copies=rng.choice((UNSET, UNSET, 2)),
        )

    def _chain(self) -> list[Submit]:
        """Return up to three jobs, each of which follows the one before it."""
        rng = self._rng
        first = replace(
            self._publishing_job(),
            name="first 0",
            stages=rng.choice((1, 1, 2)),
            estimate_s=round(rng.uniform(0.3, 2), 2),
            varying=rng.random() < 0.25,
        )
        follower = Submit(
            source=first.source, sink=first.sink, estimate_s=0.5, deadline_s=DEADLINE_S
        )
        middle = replace(follower, name="middle 0", outputs_of=first.name, publish="middle")
        last = replace(follower, name="last 0", outputs_of=middle.name, takes="all")
        jobs = (first, middle, last)[: rng.randint(1, 3)]
        return [replace(job, at=format_seconds(SUBMIT_S + n / 2)) for n, job in enumerate(jobs)]

    def _rerun(self, job: Submit, number: int) -> Submit:
        """Return the job that reuses `job` in run `number`, perhaps with a change."""
        rng = self._rng

        def renamed(name: str) -> str:
            return f"{name.split()[0]} {number}"

        return replace(
            job,
            name=renamed(job.name),
            at=format_seconds(parse_duration(job.at) / SECOND + RERUN_S),
            reuse=job.name,
            outputs_of=renamed(job.outputs_of) if job.outputs_of else UNSET,
            changed_inputs=(1,) if job.shards and rng.random() < 0.5 else UNSET,
            changed_stages=(job.stages,) if rng.random() < 0.25 else UNSET,
            verify="dup" if not job.varying and rng.random() < 0.15 else "none",
        )

    def _brief_fault(self, job: Submit) -> Action:
        """Stop or isolate any node within milliseconds or seconds of a job's submission."""
        rng = self._rng
        name = rng.choice(sorted(BRIEF_FAULTS))
        begin_s = parse_duration(job.at) / SECOND + 10 ** rng.uniform(-2.5, 0.8)
        end_s = begin_s + rng.choice((1, 9, 20))
        return self._fault(name, rng.choice(self._names), begin_s, end_s)

    def _lost_holder(self, at_s: float) -> Action:
        """Destroy or wipe a node that is neither the origin nor the sink."""
        nodes = (self._rng.choice(self._names[1:-1]),)
        is_permanent = self._rng.random() < 0.5
        self.faults["permanent loss" if is_permanent else "lost disk"] += 1
        return (Destroy if is_permanent else Wipe)(nodes=nodes, at=format_seconds(at_s))

    def _retry_without_holder(self, job: Submit) -> list[Action]:
        """Have outputs made again while their holder is down, and then let that node return."""
        crash_s = SUBMIT_S + self._rng.uniform(10, 20)
        return [
            self._fault("crash", self._rng.choice(self._names[1:-1]), crash_s, crash_s + 80),
            Retry(job=job.name, lost=True, at=format_seconds(crash_s + 50)),
        ]

    def _isolated_coordinator(self, job: Submit) -> list[Action]:
        """Let both sides of a partition finish shards, and perhaps pause a node as it heals."""
        rng = self._rng
        cut_s = SUBMIT_S + rng.uniform(0.5, job.estimate_s)
        healed_s = cut_s + rng.uniform(15, 35)
        actions = [self._fault("isolate one", job.source, cut_s, healed_s)]
        if rng.random() < 0.6:
            paused = rng.choice(self._names[1:3])
            # After a longer pause, the sleeping followers of a successor would replace it.
            actions.append(self._fault("pause", paused, healed_s - 1, healed_s + 3))
        return actions

    def _absent_sink_and_maker(self, job: Submit) -> list[Action]:
        """Crash a node that has published an output which the sink has not heard of."""
        rng = self._rng
        made_s = SUBMIT_S + job.estimate_s
        maker = rng.choice(self._names[1:-1])
        crash_s = made_s + rng.uniform(0.5, 5)
        return [
            self._fault("crash", job.sink, made_s - 2, made_s + rng.uniform(6, 12)),
            self._fault("crash", maker, crash_s, crash_s + rng.uniform(20, 90)),
        ]

    def _crash_in_last_stage(self, job: Submit) -> list[Action]:
        """Crash the only worker while it gathers the outputs that it alone holds."""
        crash_s = SUBMIT_S + job.estimate_s * (job.shards + self._rng.uniform(0.3, 0.9))
        return [self._fault("crash", self._names[1], crash_s, crash_s + 5)]

    def _fault(self, name: str, node: str, begin_s: float, end_s: float) -> Action:
        self.faults[name] += 1
        lasting = format_seconds(end_s - begin_s)
        return BRIEF_FAULTS[name](nodes=(node,), at=format_seconds(begin_s), lasting=lasting)
