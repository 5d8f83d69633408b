"""Systematic fault injection: the scenes of a small scenario, and how one of them is run.

A scene is a scenario with one fault at one node and instant. The simulator is deterministic, so a
run without faults shows the instants at which the work reaches each node in every scene.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from decimal import Decimal
from functools import cache, partial
from pathlib import Path
from typing import Any

from meshd.core import Effect, Event, Persist, SendFrame
from meshd.node.subscribers import Part, mask_of
from meshd.orbits.sky import parse_duration
from protocols.types import MILLISECOND, SECOND, Duration
from sim.drivers.heap.discrete_event import NodeMesh, run_mesh
from sim.drivers.scripts.scenario_runner import ScenarioRunner
from sim.engine.host import Host
from sim.invariants.tags import DECODED_SENT_TAGS, message_tag
from sim.scenario.actions import Destroy, Kill, Outage, Pause, Settled, Wipe
from sim.scenario.schema import Scenario
from sim.scenario.topology import build_topology
from tests.instants.scene_endings import checked_outcome, is_busy
from tests.stored_scenarios import StoredScenario

SCENARIOS = {path.stem: path for path in sorted(Path(__file__).parent.glob("scenarios/*.toml"))}
"""The file of each scenario, by its name."""

FAULTS: dict[str, Callable[..., Any]] = {
    "cut": partial(Outage, lasting="25s"),
    "pause": partial(Pause, lasting="25s"),
    "crash": partial(Kill, lasting="1s"),
    "wipe": partial(Wipe, lasting="1s"),
    "destroy": Destroy,
}
"""The action of each fault. A node is declared dead within 25 s, but not within one."""

RESOLUTION_NS = MILLISECOND // 10
"""Time within which events count as one instant, as those of frames sent back to back do."""

POLL_NS = 10 * SECOND
"""Time between two looks at whether a scene has settled."""

WORK_PARTS = mask_of(
    *(Part.FORWARDER, Part.LETTERS, Part.BLOBS, Part.FILES, Part.LISTINGS, Part.SCHEDULER),
    *(Part.STANDING, Part.STANDING_MEMBER, Part.PUBLICATIONS, Part.PREDECESSORS),
)
"""The state machines that do or relay work, unlike those that only maintain the mesh."""

Touch = tuple[Duration, str]
"""A time since the start of a scenario, and the node that the work touches then."""


@dataclass(frozen=True, slots=True)
class Scene:
    """One fault that strikes one node at `at_ns` after the start of a scenario."""

    scenario: str
    fault: str
    victim: str
    at_ns: Duration

    def __str__(self) -> str:
        return f"{self.scenario}:{self.fault}:{self.victim}:{Decimal(self.at_ns) / SECOND}"

    @classmethod
    def from_name(cls, name: str) -> Scene:
        """Parse a name such as `chain:cut:b:6.05`, or raise `ValueError`."""
        try:
            scenario, fault, victim, seconds = name.split(":")
            at_ns = int(Decimal(seconds) * SECOND)
        except ValueError, ArithmeticError:
            raise ValueError(f"{name!r} is not SCENARIO:FAULT:NODE:SECONDS") from None
        _check_choice(scenario, list(SCENARIOS))
        _check_choice(fault, list(FAULTS))
        _check_choice(victim, stored(scenario).scenario.members)
        end_ns = _faults_end_ns(stored(scenario).scenario)
        if not 0 <= at_ns < end_ns:
            raise ValueError(f"the time must be from 0 to under {end_ns // SECOND} seconds")
        return cls(scenario, fault, victim, at_ns)

    def run(self) -> str:
        """Run the scene until it has settled, check it, and describe what the user then finds.

        Raises:
            Violation: If an invariant or a promise is broken.
        """
        return _run(self.scenario, self._play)

    async def _play(self, runner: ScenarioRunner, mesh: NodeMesh) -> str:
        scenario = runner.scenario
        fault = FAULTS[self.fault](nodes=(self.victim,))
        await runner.run_until(mesh.start + self.at_ns)
        await mesh.run_until(mesh.now)  # A request of this instant comes before the fault.
        await runner.act(fault)
        if not isinstance(fault, Destroy):
            runner.schedule(mesh.now + parse_duration(fault.lasting), fault.undo())
        await runner.run_until(mesh.start + _faults_end_ns(scenario))
        while is_busy(mesh.world) and mesh.now < scenario.end:
            await runner.run_until(min(mesh.now + POLL_NS, scenario.end))
        if mesh.now < scenario.end:  # Otherwise the scenario has made this check itself.
            await runner.act(Settled())
        await mesh.finish()
        return checked_outcome(mesh, scenario)


@cache
def stored(name: str) -> StoredScenario:
    return StoredScenario.from_file(SCENARIOS[name])


def scenes_of(name: str) -> list[Scene]:
    """Return a scene for each fault, node and instant at which the work touches that node."""
    events, commits = _run(name, _find_instants)
    return [
        Scene(name, fault, victim, at_ns)
        for fault in FAULTS
        # A pause does not hold up a commit, so it is the same before and after one.
        for at_ns, victim in _burst_ends(events if fault == "pause" else events | commits)
    ]


async def _find_instants(runner: ScenarioRunner, mesh: NodeMesh) -> tuple[set[Touch], set[Touch]]:
    """Return when the work begins or a node acts on it, and when the resulting commits end."""
    scenario = runner.scenario
    checker = mesh.world.checker
    assert checker is not None
    begin_ns = min(parse_duration(each.at) for each in (*scenario.jobs, *scenario.timeline))
    events = {(begin_ns, name) for name in mesh.names}
    commits: set[Touch] = set()
    check = checker.after_event

    def observe(host: Host, event: Event, effects: Sequence[Effect]) -> None:
        if host.running.touched & WORK_PARTS and any(map(_is_work, effects)):
            at_ns = mesh.now - mesh.start
            events.add((at_ns, host.name))
            if any(isinstance(each, Persist) for each in effects):
                commits.add((at_ns + mesh.world.options.commit_ns, host.name))
        check(host, event, effects)

    await runner.run_until(mesh.start + begin_ns - 1)
    checker.after_event = observe
    await runner.run_until(mesh.start + _faults_end_ns(scenario) - 1)
    assert not is_busy(mesh.world), f"the work of {scenario.name} outlasts its `liveness.at`"
    return events, commits


def _is_work(effect: Effect) -> bool:
    """Return whether an effect is more than a frame of gossip or a heartbeat."""
    return not isinstance(effect, SendFrame) or message_tag(effect.frame) in DECODED_SENT_TAGS


def _burst_ends(touches: set[Touch]) -> Iterator[Touch]:
    """Yield the touches that no other of the same node follows within `RESOLUTION_NS`."""
    for at_ns, name in sorted(touches):
        if not any(node == name and 0 < later - at_ns <= RESOLUTION_NS for later, node in touches):
            yield at_ns, name


def _run(name: str, body: Callable[..., Any]) -> Any:
    scenario = stored(name).scenario
    topology = build_topology(scenario, Path())

    def with_runner(mesh: Any) -> Any:
        return body(ScenarioRunner(scenario, topology, mesh), mesh)

    return run_mesh(scenario, topology, stored(name).seed, with_runner)


def _faults_end_ns(scenario: Scenario) -> Duration:
    assert scenario.liveness is not None
    return parse_duration(scenario.liveness.at)


def _check_choice(word: str, choices: Sequence[str]) -> None:
    if word not in choices:
        raise ValueError(f"{word!r} is not one of {', '.join(choices)}")
