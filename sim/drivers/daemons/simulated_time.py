"""The `full` driver, which runs complete daemons in one trio event loop in simulated time.

The daemon's event loop, the libp2p hosts with Noise and yamux, SQLite and the control API are the
same as in `meshd up`. The clock, connections, keys and random numbers are simulated
(environment.py).
"""

from collections.abc import Callable, Coroutine
from typing import Any

import trio
from msgspec.structs import replace

from meshd.core import Effect, Event
from meshd.daemon.daemon import Daemon
from meshd.daemon.up import first_error
from meshd.demo.fleet import DaemonFleet, open_fleet
from protocols.types import Instant
from sim.drivers.clocks import SimClock
from sim.drivers.daemons.daemon_group import LocalDaemonGroup
from sim.drivers.daemons.daemon_mesh import DaemonMesh
from sim.drivers.daemons.environment import EnvironmentOptions, SimulatedEnvironment
from sim.drivers.mesh import Mesh
from sim.engine.trace import Trace, TraceSink
from sim.outcomes.outcome import Outcome
from sim.scenario.schema import Scenario
from sim.scenario.topology import Topology


class SimulatedMesh(DaemonMesh):
    """The `Mesh` of the `full` driver, whose daemons share one process. Call `launch` first."""

    driver = "full"

    def __init__(
        self,
        scenario: Scenario,
        setting: Topology,
        environment: SimulatedEnvironment,
        fleet: DaemonFleet,
    ) -> None:
        super().__init__(
            scenario, setting, environment.run_seed, fleet.nursery, environment.node_id_of
        )
        self.environment = environment
        self.fleet = fleet
        environment.add_hosts(setting.names, setting.cables, setting.cable_rates_bps)
        self.trace = Trace()
        group = LocalDaemonGroup(scenario, setting, environment, fleet, self.recorder.record)
        group.on_started = self._trace_events
        self.groups = (group,)

    def _trace_events(self, daemon: Daemon) -> None:
        daemon.driver.journal = _TraceJournal(self.trace, self.names.index(daemon.name))

    async def launch(self) -> None:
        await super().launch()
        await self.environment.mission_clock.clock.settle()

    async def _start_clock(self) -> None:
        """Do nothing, because simulated time advances by itself whenever all tasks are idle."""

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
        """Return a daemon's address, which is known before it starts so that peers can
        dial early.
        """
        return self.environment.address_of(name)


class _TraceJournal:
    """A journal for a daemon's driver that adds the node's events and effects to a trace."""

    def __init__(self, trace: Trace, index: int) -> None:
        self._trace = trace
        self._index = index
        self._now = 0

    def begin(self, event: Event, now: Instant) -> None:
        self._now = now
        self._trace.add_event(now, self._index, event)

    def end(self, effects: list[Effect]) -> None:
        self._trace.add_effects(self._now, self._index, effects)


def run_mesh[T](
    scenario: Scenario,
    setting: Topology,
    seed: int,
    body: Callable[[Mesh], Coroutine[Any, Any, T]],
    keep: TraceSink | None = None,
) -> T:
    """Run the coroutine function `body` on a new mesh under the `full` driver; return its result.

    This starts its own trio event loop. If `keep` is given, it receives the bytes of the trace.
    """
    clock = SimClock(seed)

    async def main() -> T:
        options = EnvironmentOptions.from_scenario(scenario, setting)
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
