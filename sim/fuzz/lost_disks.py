"""Small scenarios in which one node loses its disk, and then meets peers with an outdated state.

These sequences take minutes and need four or five faults in the right order, so the faults of the
other seeds almost never form them.
"""

from collections import Counter
from itertools import combinations
from random import Random

from msgspec.structs import replace

from meshd.base.mesh_tables import Cable
from sim.faults.registry import format_seconds
from sim.fuzz.recovery_time import RECOVERY_S
from sim.scenario.actions import Action, Cancel, Drain, Kill, Outage, Post, Reboot, Submit, Wipe
from sim.scenario.schema import Liveness, NodeRules, Scenario

LOST_DISK_SEEDS = range(4_000_000, 5_000_000)
"""The seeds that have these scenarios."""

LOST_DISK_SOMETIMES = (
    "a guardian took over a job",
    "a job was cancelled",
    "a leader learnt that another leads its job",
)
"""The states that a long campaign of these seeds must reach."""


class LostDiskScenario:
    """Generates one such scenario, with random roles and delays."""

    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self._names: list[str] = []
        self._jobs: list[Submit] = []
        self._timeline: list[Action] = []
        self._now_s = 0.0
        self.faults = Counter[str]()
        """The number of faults of each kind that have been generated."""

    def draw(self, name: str) -> Scenario:
        """Return a scenario with one of the three sequences."""
        self._rng.choice((self._deposed_leader, self._invited_again, self._wiped_sender))()
        end_s = round(self._now_s) + 1
        recovery_s = RECOVERY_S + round(sum(job.estimate_s for job in self._jobs))
        members = tuple(sorted(self._names))
        return Scenario(
            name=name,
            question="Does every promise survive the loss of one disk?",
            method=f"{len(members)} cabled nodes; {', '.join(sorted(self.faults))}.",
            expectation=f"No invariant breaks. {recovery_s} s after the last fault all is well.",
            duration=f"{end_s + recovery_s}s",
            members=members,
            cables=tuple(map(Cable, combinations(members, 2))),
            node=NodeRules(commit=f"{self._rng.choice((0, 0, 10, 80))}ms"),
            jobs=tuple(self._jobs),
            timeline=tuple(self._timeline),
            liveness=Liveness(f"{end_s}s", f"{recovery_s}s"),
            sample_every=f"{end_s + recovery_s}s",
        )

    def _deposed_leader(self) -> None:
        """Let a leader miss a cancellation, and meet only a wiped guardian when it restarts."""
        origin, witness, wiped = self._roles(3)
        self._submit("first", origin, witness, 10.0)  # The next job then needs no learners.
        self._submit("cancelled", origin, origin, 40.0)
        crash_s = self._advance(0.3, 3)
        self._timeline.append(Cancel(job="cancelled", at=format_seconds(self._advance(18, 25))))
        apart_s = self._advance(2, 4)
        self._wipe(wiped)
        self._add_until_now("crash", Kill(nodes=(origin,)), crash_s)
        self._advance(60, 80)
        self._add_until_now("isolate one", Outage(nodes=(witness,)), apart_s)

    def _invited_again(self) -> None:
        """Wipe the replacement of a leader, which then invites it and gives it an old state."""
        # Of two leaders, the first member gets a cancellation, so the deposed one is the last.
        origin = max(self._roles(4))
        witness, behind, wiped = (name for name in self._names if name != origin)
        self._submit("cancelled", origin, origin, 120.0)
        cut_s = self._advance(3, 6)
        self._add_until_now("drain", Drain(nodes=(wiped,)), 1.0)
        crash_s = self._advance(60, 70)
        self._timeline.append(Cancel(job="cancelled", at=format_seconds(self._advance(12, 18))))
        apart_s = self._advance(2, 4)
        self._wipe(wiped)
        self._add_until_now("isolate one", Outage(nodes=(origin,)), cut_s)
        self._advance(30, 50)
        self._add_until_now("crash", Kill(nodes=(behind,)), crash_s)
        self._advance(40, 60)
        self._add_until_now("isolate one", Outage(nodes=(witness,)), apart_s)

    def _wiped_sender(self) -> None:
        """Post to one stream while the sender's date is ahead, and again after it is wiped."""
        sender, receiver = self._roles(2)
        letter = Post(source=sender, destination=receiver, stream="log")
        boot_s = self._advance(3, 8)
        self._timeline.append(replace(letter, at=format_seconds(self._advance(5, 25))))
        self._advance(10, 35)
        reboot = Reboot(nodes=(sender,), by=self._rng.choice(("20m", "1d")))
        self._add_until_now("wrong date at boot", reboot, boot_s)
        self._advance(60, 120)
        self._wipe(sender)
        for _ in range(3):
            self._timeline.append(replace(letter, at=format_seconds(self._advance(1, 20))))

    def _roles(self, count: int) -> list[str]:
        """Name the nodes of the mesh, and return them in random order."""
        self._names = self._rng.sample([f"n{number}" for number in range(count)], count)
        return self._names

    def _advance(self, least_s: float, most_s: float) -> float:
        """Move the time of the next action on by a random delay, and return it."""
        self._now_s += self._rng.uniform(least_s, most_s)
        return self._now_s

    def _submit(self, name: str, origin: str, holder: str, estimate_s: float) -> None:
        at = format_seconds(self._advance(6, 8))
        job = Submit(source=origin, sink=origin, name=name, at=at, shards=1, estimate_s=estimate_s)
        job = replace(job, on=holder, deadline_s=3_600.0, model_bytes=1_000, input_bytes=100)
        self._jobs.append(job)

    def _wipe(self, name: str) -> None:
        begin_s = self._now_s
        self._advance(0.5, 3)
        self._add_until_now("lost disk", Wipe(nodes=(name,)), begin_s)

    def _add_until_now(
        self, fault: str, action: Drain | Kill | Outage | Reboot | Wipe, begin_s: float
    ) -> None:
        self.faults[fault] += 1
        lasting = format_seconds(self._now_s - begin_s)
        self._timeline.append(replace(action, at=format_seconds(begin_s), lasting=lasting))
