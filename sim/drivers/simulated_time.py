"""The full driver: whole daemons in one trio run, in simulated time.

The trio driver, libp2p hosts with Noise and yamux, SQLite and the control API are those of
`meshd up`; clock, connections, keys and random numbers are simulated (environment.py).
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

import trio
from msgspec.structs import replace

from meshd.core import Effect, Event
from meshd.daemon.daemon import Daemon
from meshd.daemon.up import first_error
from meshd.demo.fleet import DaemonFleet, open_fleet
from protocols.types import Instant
from sim.drivers.clocks import SimClock
from sim.drivers.daemon_group import LocalDaemonGroup, NotificationCallback
from sim.drivers.daemon_mesh import DaemonMesh
from sim.drivers.environment import EnvironmentOptions, ExperimentEnvironment, SimulatedEnvironment
from sim.drivers.mesh import Mesh
from sim.engine.trace import Trace, TraceSink
from sim.outcomes.outcome import Outcome
from sim.scenario.schema import Scenario
from sim.scenario.topology import Topology

T = TypeVar("T")


class SimulatedMesh(DaemonMesh):
    """A `Mesh` of daemons in one fleet. `launch` it before anything else."""

    driver = "full"

    def __init__(
        self,
        scenario: Scenario,
        setting: Topology,
        environment: SimulatedEnvironment,
        fleet: DaemonFleet,
    ) -> None:
        super().__init__(scenario, setting, environment.run_seed, fleet.nursery)
        self.environment = environment
        self.fleet = fleet
        environment.add_hosts(setting.names, setting.cables)
        group = _TracedDaemonGroup(scenario, setting, environment, fleet, self.recorder.record)
        self.trace = group.trace
        self.groups = (group,)

    async def launch(self) -> None:
        await super().launch()
        await self.environment.mission_clock.clock.settle()

    async def _set_off(self) -> None:
        """Simulated time passes by itself once nothing more can happen."""

    @property
    def now(self) -> Instant:
        return self.environment.mission_clock.now()

    async def run_until(self, at: Instant) -> None:
        await trio.sleep(self.environment.mission_clock.real_seconds_until(at))
        await self.environment.mission_clock.clock.settle()

    async def outcome(self) -> Outcome:
        outcome = await super().outcome()
        counters = {**outcome.counters, "trace_items": self.trace.count}
        return replace(outcome, counters=counters, trace_hash=self.trace.hash)

    def _address_of(self, name: str) -> str:
        """Known before the daemon runs: nodes with a cable to it dial it from the start."""
        return self.environment.address_of(name)


class _TracedDaemonGroup(LocalDaemonGroup):
    """A group that traces all events and effects of its nodes."""

    def __init__(
        self,
        scenario: Scenario,
        setting: Topology,
        environment: ExperimentEnvironment,
        fleet: DaemonFleet,
        hear: NotificationCallback,
    ) -> None:
        super().__init__(scenario, setting, environment, fleet, hear)
        self.trace = Trace()
        self._names = setting.names

    def _follow(self, daemon: Daemon) -> None:
        super()._follow(daemon)
        daemon.driver.journal = _TraceJournal(self.trace, self._names.index(daemon.name))


class _TraceJournal:
    """Adds the events and effects of one node to a trace."""

    def __init__(self, trace: Trace, index: int) -> None:
        self._trace = trace
        self._index = index
        self._now = 0

    def begin(self, event: Event, now: Instant) -> None:
        self._now = now
        self._trace.add_event(now, self._index, event)

    def end(self, effects: list[Effect]) -> None:
        self._trace.add_effects(self._now, self._index, effects)


def run_mesh(
    scenario: Scenario,
    setting: Topology,
    seed: int,
    body: Callable[[Mesh], Coroutine[Any, Any, T]],
    keep: TraceSink | None = None,
) -> T:
    """Run a body over a mesh of this driver, in a trio run of its own."""
    clock = SimClock(seed)

    async def main() -> T:
        options = EnvironmentOptions(scenario.link.loss, scenario.node.speed)
        environment = SimulatedEnvironment(seed, clock, scenario.start, setting.plan, options)
        async with open_fleet(environment) as fleet:
            mesh = SimulatedMesh(scenario, setting, environment, fleet)
            mesh.trace.sink = keep
            await mesh.launch()
            return await body(mesh)

    try:
        return trio.run(main, clock=clock)
    except BaseExceptionGroup as group:
        raise first_error(group) from None
