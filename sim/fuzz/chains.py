"""Random scenarios in which faults strike while a job publishes its outputs.

The mesh is small and has no other work, so a seed is cheap, and every fault is timed by the job.
"""

from __future__ import annotations

from collections import Counter
from itertools import combinations
from random import Random

from msgspec import UNSET
from msgspec.structs import replace

from sim.faults.registry import format_seconds
from sim.scenario.actions import Action, Kill, Outage, Pause, Submit
from sim.scenario.schema import Cable, Liveness, NodeRules, Scenario

CHAIN_SEEDS = range(3_000_000, 4_000_000)
"""The seeds whose scenarios come from this module."""

SUBMIT_S = 10.0
"""Time of the first submission, by which all nodes know each other."""

FAULTS_END_S = 120
"""Time by which every fault is over."""

RECOVERY_S = 120
"""Time within which all work must be done after the last fault."""


class ChainScenario:
    """Draws a publishing job on three to five cabled nodes, and faults that are aimed at it."""

    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self._names = tuple(f"n{number}" for number in range(rng.choice((3, 3, 4, 5))))
        self.faults = Counter[str]()
        """The number of faults of each kind that have been drawn."""

    def draw(self, name: str) -> Scenario:
        """Return the scenario under the given name."""
        rng = self._rng
        job = self._publishing_job()
        if rng.random() < 0.2:
            job = replace(job, shards=2, gather=True, checkpoint_s=1.0, on=self._names[1])
            timeline = self._crash_in_last_stage(job)
        else:
            timeline = rng.choice((self._isolated_coordinator, self._absent_sink_and_maker))(job)
        end = f"{FAULTS_END_S + RECOVERY_S}s"
        return Scenario(
            name=name,
            question="Is every output published once, whatever fails meanwhile?",
            method=f"{len(self._names)} cabled nodes; {', '.join(sorted(self.faults))}.",
            expectation=f"No invariant breaks. {RECOVERY_S} s after the last fault all is well.",
            duration=end,
            members=self._names,
            cables=tuple(map(Cable, combinations(self._names, 2))),
            node=NodeRules(commit=f"{rng.choice((0, 0, 10, 80))}ms"),
            jobs=(job,),
            timeline=tuple(timeline),
            liveness=Liveness(f"{FAULTS_END_S}s", f"{RECOVERY_S}s"),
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
            deadline_s=3_600.0,
            guardians=rng.choice((1, 3, 3, 3)),
            varying=rng.random() < 0.7,
            publish="first",
            publish_copies=rng.choice((UNSET, UNSET, 2)),
        )

    def _isolated_coordinator(self, job: Submit) -> list[Action]:
        """Let both sides of a partition finish shards, and perhaps pause a node as it heals."""
        rng = self._rng
        cut_s = SUBMIT_S + rng.uniform(0.5, job.estimate_s)
        healed_s = cut_s + rng.uniform(15, 35)
        actions = [self._fault("isolate one", Outage, job.source, cut_s, healed_s)]
        if rng.random() < 0.6:
            paused = rng.choice(self._names[1:])
            actions.append(self._fault("pause", Pause, paused, healed_s - 1, healed_s + 4))
        return actions

    def _absent_sink_and_maker(self, job: Submit) -> list[Action]:
        """Crash a node that has published an output which the sink has not heard of."""
        rng = self._rng
        made_s = SUBMIT_S + job.estimate_s
        maker = rng.choice(self._names[1:-1])
        crash_s = made_s + rng.uniform(0.5, 5)
        return [
            self._fault("crash", Kill, job.sink, made_s - 2, made_s + rng.uniform(6, 12)),
            self._fault("crash", Kill, maker, crash_s, crash_s + rng.uniform(20, 90)),
        ]

    def _crash_in_last_stage(self, job: Submit) -> list[Action]:
        """Crash the only worker while it gathers the outputs that it alone holds."""
        crash_s = SUBMIT_S + job.estimate_s * (job.shards + self._rng.uniform(0.3, 0.9))
        return [self._fault("crash", Kill, self._names[1], crash_s, crash_s + 5)]

    def _fault(
        self, name: str, kind: type[Kill | Outage | Pause], node: str, begin_s: float, end_s: float
    ) -> Action:
        self.faults[name] += 1
        lasting = format_seconds(end_s - begin_s)
        return kind(nodes=(node,), at=format_seconds(begin_s), lasting=lasting)
