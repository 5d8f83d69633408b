"""What the daemons of an experiment share: a clock, keys, a medium and an executor of shards.

`SimulatedEnvironment` is that of the full driver, `RealEnvironment` that of a process of the real
one. `ExperimentEnvironment` has what both do alike: all follows from a seed and names.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import AsyncGenerator, Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

import trio
import trio.lowlevel

from meshd.adapters.clock import MissionClock
from meshd.adapters.identity import Identity, load_or_create, write_key
from meshd.contacts import ContactPlan
from meshd.core import Event
from meshd.core.ports import ClockPort, ExecutorPort
from meshd.daemon.context import LightDelay
from meshd.daemon.daemon import Daemon, DaemonEnvironment
from meshd.daemon.planner import ContactPlanner, PlanSource
from meshd.demo.fleet import HeldClock
from meshd.workers.pool import WorkerPool
from protocols.types import SECOND, Duration, Instant, LinkId, NodeId
from sim.drivers.clocks import SimClock, SimMissionClock
from sim.drivers.commands import SetClockSkew, SetImpairment, SetPartitions
from sim.drivers.shard_executors import TimedExecutor
from sim.drivers.simulated_transport import SimulatedNetwork, SimulatedTransport
from sim.engine.host import SkewedClock
from sim.engine.identity import key_seed, node_id
from sim.engine.links import SILENCE_NS
from sim.engine.medium import Impairment, Medium
from sim.engine.modelled_shards import ModelledExecutor
from sim.engine.random_streams import random_bits
from sim.scenario.topology import Topology


class ExperimentEnvironment(DaemonEnvironment, ABC):
    """Keys and random generators from one seed, and the medium between the daemons.

    A daemon with the name of a site of the plan is there. Ends of the medium are numbered in the
    order in which their names are first used.
    """

    def __init__(
        self,
        seed: int,
        clock: MissionClock,
        pool: WorkerPool,
        plan: ContactPlan | None,
        ways: EnvironmentOptions,
    ) -> None:
        super().__init__(clock, pool, FixedPlan(plan))
        self.run_seed = seed
        self.options = ways
        self.medium = Medium(seed, plan, ways.loss)
        self._plan = plan
        self._ends: dict[str, int] = {}
        self._lives: Counter[str] = Counter()
        self._skewed: dict[str, SkewedClock] = {}

    @abstractmethod
    def call_at(self, instant: Instant, call: Callable[..., None], *arguments: Any) -> None:
        """Call a function at an instant of mission time."""

    def call_after(self, delay_ns: Duration, call: Callable[..., None], *arguments: Any) -> None:
        self.call_at(self.clock.now() + delay_ns, call, *arguments)

    def endpoint_of(self, name: str) -> int:
        """The index of a host in the medium; a new name is given the next, at its site."""
        if name not in self._ends:
            end = self._ends[name] = len(self._ends)
            if self._plan is not None and name in self._plan.names:
                self.medium.set_site(end, self._plan.index_of(name))
        return self._ends[name]

    def node_id_of(self, name: str) -> NodeId:
        return node_id(self.run_seed, name)

    def add_hosts(
        self, names: tuple[str, ...], cables: tuple[tuple[str, str, Duration], ...]
    ) -> None:
        """An end for every name, and the cables between them."""
        for name in names:
            self.endpoint_of(name)
        for a, b, light_ns in cables:
            self.medium.add_cable(self.endpoint_of(a), self.endpoint_of(b), light_ns)

    def set_partitions(self, order: SetPartitions) -> None:
        """Replace all partitions between daemons."""
        barriers = self.medium.partitions
        barriers.clear()
        barriers.isolate_group(frozenset(map(self.endpoint_of, order.isolated_group)))
        barriers.isolate_each(frozenset(map(self.endpoint_of, order.isolated_each)))
        for a, b in order.cuts:
            barriers.cut(self.endpoint_of(a), self.endpoint_of(b))

    def set_impairment(self, order: SetImpairment) -> None:
        """Streams are late where the medium loses segments or carries less."""
        end = self.endpoint_of(order.name)
        bad = order.disturb
        self.medium.impairments.pop(end, None)
        if bad is not None:
            self.medium.impairments[end] = Impairment(loss=bad.loss, burst=bad.burst, rate=bad.rate)

    def set_clock_skew(self, order: SetClockSkew) -> None:
        """The new clock never shows an earlier time than the daemon has read."""
        last = self._skewed.get(order.name)
        now = self.clock.now()
        shown = last.read(now) if last else now
        self._skewed[order.name] = SkewedClock(now, order.offset_ns, order.drift_ppm, shown)

    async def start_clock(self, real: Instant) -> None:
        """Start mission time at a real instant, where it does not run by itself."""

    def disconnect(self, name: str) -> None:
        """A daemon is about to be killed: nothing that it sends from now on may arrive."""

    @property
    def connections(self) -> int:
        """Connections made so far, where that is known."""
        return 0

    def node_clock(self, daemon: Daemon) -> ClockPort:
        return DaemonClock(self.clock, lambda: self._skewed.get(daemon.name))

    def identity(self, daemon: Daemon) -> Identity:
        path = daemon.home / "identity.key"
        if not path.exists():
            write_key(path, key_seed(self.run_seed, daemon.name))
        return load_or_create(path)

    def seed(self, daemon: Daemon) -> int:
        life = self._lives[daemon.name]
        self._lives[daemon.name] += 2  # a start and an end: as sim.engine.host.Host counts
        return random_bits(self.run_seed, daemon.name, "node", life)


class SimulatedEnvironment(ExperimentEnvironment):
    """Simulated time and connections, within `trio.run(..., clock=clock)`.

    Keys, random generators, light time and order follow from (seed, name). Noise's ephemeral keys
    do not: bytes differ from run to run, decisions do not.
    """

    def __init__(
        self,
        seed: int,
        clock: SimClock,
        start: Instant,
        plan: ContactPlan | None = None,
        ways: EnvironmentOptions | None = None,
    ) -> None:
        self.mission_clock = SimMissionClock(clock, start)
        super().__init__(
            seed,
            self.mission_clock,
            WorkerPool(busy=clock.hold),
            plan,
            ways or EnvironmentOptions(),
        )
        self.network = SimulatedNetwork(self.medium, self.mission_clock)

    def address_of(self, name: str) -> str:
        return f"{self.network.address_of(self.endpoint_of(name))}/p2p/{self.node_id_of(name)}"

    def call_at(self, instant: Instant, call: Callable[..., None], *arguments: Any) -> None:
        self.mission_clock.call_at(instant, call, *arguments)

    def set_partitions(self, order: SetPartitions) -> None:
        super().set_partitions(order)
        self.network.reachability_changed()

    def disconnect(self, name: str) -> None:
        """Its connections end first, as the kernel, or silence, ends those of a dead process."""
        self.network.disconnect(self.endpoint_of(name))

    @property
    def connections(self) -> int:
        return self.network.connections_made

    def transport(self, daemon: Daemon) -> SimulatedTransport:
        return self.network.transport(self.endpoint_of(daemon.name))

    def light_delay_mode(self, daemon: Daemon) -> LightDelay:
        return "carried"

    def executor(self, daemon: Daemon, post: Callable[[Event], None]) -> ExecutorPort:
        if not self.options.real_workers:
            return ModelledExecutor(self.call_after, daemon.blobs, post, speed=self.options.speed)

        make = partial(super().executor, daemon)
        return TimedExecutor(make, self.call_after, post, self.options.speed)


class RealEnvironment(ExperimentEnvironment):
    """Real sockets, on which data is held for the light time of the medium's channels.

    Shards are modelled: they take their estimate on the mission's clock, so jobs are placed and end
    as under the other drivers. `meshd demo` and the daemon's tests run real worker processes, which
    take two seconds each to import.
    """

    def __init__(
        self,
        seed: int,
        clock: HeldClock,
        nursery: trio.Nursery,
        setting: Topology,
        ways: EnvironmentOptions,
    ) -> None:
        super().__init__(seed, clock, WorkerPool(), setting.plan, ways)
        self.add_hosts(setting.names, setting.cables)
        self._held_clock = clock
        self._nursery = nursery
        self._names = {self.node_id_of(name): name for name in setting.names}
        self._daemons: dict[str, Daemon] = {}

    def now(self) -> Instant:
        return self.clock.now()

    def call_at(self, instant: Instant, call: Callable[..., None], *arguments: Any) -> None:
        """Call a function at an instant of mission time."""
        self._nursery.start_soon(self._call_at, instant, call, arguments)

    async def _call_at(
        self, instant: Instant, call: Callable[..., None], arguments: tuple[Any, ...]
    ) -> None:
        await trio.sleep(self.clock.real_seconds_until(instant))
        call(*arguments)

    async def start_clock(self, real: Instant) -> None:
        await self._held_clock.start_at(real)

    def set_partitions(self, order: SetPartitions) -> None:
        """Links across a cut fall silent, and each end notices by itself."""
        super().set_partitions(order)
        for name, daemon in self._daemons.items():
            for info in daemon.links.peers():
                if not self._is_connected(name, info.node):
                    self.call_at(
                        self.now() + SILENCE_NS, self._end_silent_link, daemon, info.link, info.node
                    )

    def _end_silent_link(self, daemon: Daemon, link: LinkId, peer: NodeId) -> None:
        if not self._is_connected(daemon.name, peer):
            daemon.links.drop_silently(link, "silent")

    def _is_connected(self, name: str, peer: NodeId) -> bool:
        there = self._names.get(peer)
        return there is not None and self.medium.is_connected(
            self.endpoint_of(name), self.endpoint_of(there)
        )

    def light_delay_mode(self, daemon: Daemon) -> LightDelay:
        self._daemons[daemon.name] = daemon
        return "held"

    def light_seconds(self, daemon: Daemon, peer: NodeId) -> float:
        there = self._names.get(peer)
        now = self.now()
        here = self.endpoint_of(daemon.name)
        path = self.medium.channel_between(here, self.endpoint_of(there), now) if there else None
        return path.light_time(now) / SECOND / self.clock.speed if path else float("inf")

    def executor(self, daemon: Daemon, post: Callable[[Event], None]) -> ExecutorPort:
        return ModelledExecutor(self.call_after, daemon.blobs, post, speed=self.options.speed)


@dataclass(frozen=True, slots=True)
class EnvironmentOptions:
    """How hosts and links differ from ideal ones."""

    loss: float = 0.0
    """Probability that the medium loses a segment, which is then sent again and comes late."""
    speed: float = 1.0
    """Speed of the hosts: a shard takes its estimate, divided by this."""
    real_workers: bool = False
    """Run shards in worker processes, with time held, instead of modelling them."""


class DaemonClock:
    """A daemon's own clock: that of the mission, or a skewed one."""

    def __init__(self, clock: MissionClock, skewed: Callable[[], SkewedClock | None]) -> None:
        self._clock = clock
        self._skewed = skewed

    def now(self) -> Instant:
        skewed = self._skewed()
        now = self._clock.now()
        return now if skewed is None else skewed.read(now)

    def real_seconds_until(self, instant: Instant) -> float:
        skewed = self._skewed()
        at = instant if skewed is None else skewed.true_time_of(instant)
        return self._clock.real_seconds_until(at)


class FixedPlan(ContactPlanner):
    """Gives the one contact plan of the experiment, whatever the time."""

    def __init__(self, plan: ContactPlan | None) -> None:
        super().__init__()
        self.plan = plan

    async def ahead(
        self, source: PlanSource | None, clock: ClockPort
    ) -> AsyncGenerator[ContactPlan, None]:
        if self.plan is not None:
            yield self.plan

    async def at(self, source: PlanSource, now: Instant) -> ContactPlan:
        assert self.plan is not None
        return self.plan
