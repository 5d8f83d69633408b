"""The environments that supply an experiment's daemons with clocks, keys, links and workers.

The `full` driver uses `SimulatedEnvironment`, and each process of the `real` driver uses a
`RealEnvironment`. Their base class, `ExperimentEnvironment`, derives keys and random seeds from the
run's seed and the daemons' names.
"""

from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import AsyncGenerator, Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

import trio
import trio.lowlevel

from meshd.base.names import some_names
from meshd.core import Event
from meshd.core.ports import ClockPort, WorkerPort
from meshd.core.trust.policy import TrustPolicy
from meshd.daemon.context import LightDelay
from meshd.daemon.daemon import Daemon, DaemonEnvironment
from meshd.daemon.planner import ContactPlanner, PlanSource
from meshd.demo.fleet import HeldClock
from meshd.host.adapters.clock import MissionClock
from meshd.host.adapters.identity import Identity, load_or_create, write_key
from meshd.host.adapters.packet_cipher import PairwiseCipher
from meshd.host.workers.pool import ShardWorkers, WorkerPool
from meshd.orbits.contacts import ContactPlan
from meshd.orbits.contacts.access_profile import AccessLink, AccessProfile
from protocols.cipher import Cipher
from protocols.types import SECOND, Cid, Duration, Instant, LinkId, NodeId
from sim.drivers.clocks import SimClock, SimMissionClock
from sim.drivers.daemons.commands import SetClockSkew, SetImpairment, SetPartitions
from sim.drivers.daemons.shard_workers import MixedWorkers
from sim.drivers.daemons.simulated_transport import SimulatedNetwork, SimulatedTransport
from sim.engine.host import SkewedClock
from sim.engine.identity import key_seed, node_id_from
from sim.engine.links import SILENCE_NS
from sim.engine.medium import CABLE_RATE_BPS, CABLE_RATES_BPS, Medium, impairment_between
from sim.engine.modelled_shards import ModelledWorkers
from sim.engine.random_streams import random_bits, random_stream
from sim.faults.impairments import change_impairments
from sim.scenario.dishes import dishes_of
from sim.scenario.hardware import computers_of
from sim.scenario.schema import Scenario
from sim.scenario.topology import Topology


class ExperimentEnvironment(DaemonEnvironment, ABC):
    """A daemon environment with seed-derived keys and randomness, and a modelled medium.

    A daemon that is named after a site of the contact plan is located at that site. Daemons get
    their indices in the medium in the order in which their names are first used.
    """

    def __init__(
        self,
        seed: int,
        clock: MissionClock,
        pool: WorkerPool,
        plan: ContactPlan | None,
        options: EnvironmentOptions,
    ) -> None:
        super().__init__(clock, pool, FixedPlan(plan), records_passes=False, has_modelled_data=True)
        self.run_seed = seed
        self.options = options
        self.medium = Medium(seed, plan, options.loss, truth=options.truth)
        self.modelled_blobs: set[Cid] = set()
        """The synthetic files of the scenario's jobs and services."""
        self._plan = plan
        self._ends: dict[str, int] = {}
        self._lives: Counter[str] = Counter()
        self._skewed: dict[str, SkewedClock] = {
            name: SkewedClock(0, error_ns) for name, error_ns in options.clock_errors_ns.items()
        }

    @abstractmethod
    def call_at(self, instant: Instant, call: Callable[..., None], *arguments: Any) -> None:
        """Schedule a callback at a given mission time."""

    def call_after(self, delay_ns: Duration, call: Callable[..., None], *arguments: Any) -> None:
        self.call_at(self.clock.now() + delay_ns, call, *arguments)

    def endpoint_of(self, name: str) -> int:
        """Return a daemon's index in the medium, registering it and its site on first use."""
        if name not in self._ends:
            end = self._ends[name] = len(self._ends)
            if self._plan is not None and name in self._plan.names:
                self.medium.set_site(end, self._plan.index_of(name))
            if name in self.options.dishes:
                self.medium.dishes[end] = AccessLink(self.options.dishes[name], self.run_seed, name)
        return self._ends[name]

    def node_id_of(self, name: str) -> NodeId:
        return node_id_from(self.key_of(name))

    def key_of(self, name: str) -> bytes:
        """Return the private key of the named daemon."""
        return key_seed(self.run_seed, name)

    def add_hosts(
        self,
        names: tuple[str, ...],
        cables: tuple[tuple[str, str, Duration], ...],
        rates_bps: Mapping[tuple[str, str], tuple[float, float]] | None = None,
    ) -> None:
        """Register the named daemons in the medium, and add cables given as (a, b, light time).

        Args:
            rates_bps: The rates of each cable from a to b and back, if they are not the default.
        """
        for name in names:
            self.endpoint_of(name)
        for a, b, light_ns in cables:
            rates = rates_bps[a, b] if rates_bps else CABLE_RATES_BPS
            self.medium.add_cable(self.endpoint_of(a), self.endpoint_of(b), light_ns, rates)

    def set_partitions(self, command: SetPartitions) -> None:
        """Replace all network partitions between daemons with those in the command."""
        partitions = self.medium.partitions
        partitions.clear()
        for group in command.isolated_groups:
            partitions.isolate_group(frozenset(map(self.endpoint_of, group)))
        partitions.isolate_each(frozenset(map(self.endpoint_of, command.isolated_each)))
        for a, b in command.cuts:
            partitions.cut(self.endpoint_of(a), self.endpoint_of(b))

    def set_impairment(self, command: SetImpairment) -> None:
        """Set or clear impairments of links. On a reliable stream they all appear as delay."""
        if command.action is None:
            self.medium.impairments.clear()
        else:
            change_impairments(self.medium, command.action, self.endpoint_of)

    def set_clock_skew(self, command: SetClockSkew) -> None:
        """Set the offset and drift of a daemon's clock, without letting its readings go
        backwards.
        """
        last = self._skewed.get(command.name)
        now = self.clock.now()
        shown = last.read(now) if last else now
        offset_ns = self.options.clock_errors_ns.get(command.name, 0) + command.offset_ns
        self._skewed[command.name] = SkewedClock(now, offset_ns, command.drift_ppm, shown)

    async def start_clock(self, real: Instant) -> None:
        """Start mission time at the wall-clock time `real`. A simulated clock ignores this call."""

    def disconnect(self, name: str) -> None:
        """Cut off a daemon that is about to be killed, so that nothing more it sends can arrive.

        The default implementation does nothing.
        """

    @property
    def connections(self) -> int:
        """The number of connections made so far, or 0 if this environment does not count them."""
        return 0

    def node_clock(self, daemon: Daemon) -> ClockPort:
        return DaemonClock(self.clock, lambda: self._skewed.get(daemon.name))

    def identity(self, daemon: Daemon) -> Identity:
        path = daemon.home / "identity.key"
        if not path.exists():
            write_key(path, self.key_of(daemon.name))
        return load_or_create(path)

    def seed(self, daemon: Daemon) -> int:
        life = self._lives[daemon.name]
        self._lives[daemon.name] += 2  # like Host.incarnation, count the start and the crash
        return random_bits(self.run_seed, daemon.name, "node", life)


class SimulatedEnvironment(ExperimentEnvironment):
    """A daemon environment with simulated time and connections, for the `full` driver.

    Use it inside `trio.run(..., clock=clock)`. Keys, random numbers, light times and task order are
    determined by the seed and the daemons' names. Noise's ephemeral keys are not, so the encrypted
    bytes differ between runs while the nodes' decisions stay the same.
    """

    def __init__(
        self,
        seed: int,
        clock: SimClock,
        start: Instant,
        plan: ContactPlan | None = None,
        options: EnvironmentOptions | None = None,
    ) -> None:
        self.mission_clock = SimMissionClock(clock, start)
        super().__init__(
            seed,
            self.mission_clock,
            WorkerPool(),
            plan,
            options or EnvironmentOptions(),
        )
        self.network = SimulatedNetwork(self.medium, self.mission_clock)

    def cipher(self, daemon: Daemon) -> Cipher:
        """Return a cipher with seeded nonces, because packets are part of a run's trace."""
        nonces = random_stream(self.run_seed, daemon.name, "nonces", self._lives[daemon.name])
        return PairwiseCipher(daemon.identity, nonces.randbytes)

    def trust(self, daemon: Daemon) -> TrustPolicy:
        """Let in every node, as the heap driver does. No stranger can reach a simulated socket."""
        return TrustPolicy()

    def address_of(self, name: str) -> str:
        """Return the multiaddr, including the peer id, on which the named daemon listens."""
        return f"{self.network.address_of(self.endpoint_of(name))}/p2p/{self.node_id_of(name)}"

    def call_at(self, instant: Instant, call: Callable[..., None], *arguments: Any) -> None:
        self.mission_clock.call_at(instant, call, *arguments)

    def set_partitions(self, command: SetPartitions) -> None:
        super().set_partitions(command)
        self.network.reachability_changed()

    def disconnect(self, name: str) -> None:
        """Close the connections of a daemon that is about to be killed, as its kernel would."""
        self.network.disconnect(self.endpoint_of(name))

    @property
    def connections(self) -> int:
        return self.network.connections_made

    def disk_probe(self, daemon: Daemon) -> None:
        """Probe nothing, because a simulation must not depend on the machine's free space."""

    def transport(self, daemon: Daemon) -> SimulatedTransport:
        return self.network.transport(self.endpoint_of(daemon.name))

    def light_delay_mode(self, daemon: Daemon) -> LightDelay:
        return "carried"

    def workers(self, daemon: Daemon, post: Callable[[Event], None]) -> WorkerPort:
        speed = self.options.speed_of(daemon)
        return ModelledWorkers(self.call_after, daemon.blobs, post, speed=speed)


class RealEnvironment(ExperimentEnvironment):
    """A daemon environment with real sockets, on which frames are delayed by their light time.

    A scenario's shards are modelled: each takes its estimated run time on the mission clock, as
    under the other drivers. Those that clients submit through a control socket run in `pool`.
    """

    def __init__(
        self,
        seed: int,
        clock: HeldClock,
        nursery: trio.Nursery,
        setting: Topology,
        options: EnvironmentOptions,
        pool: WorkerPool,
        keys: Mapping[str, bytes],
    ) -> None:
        super().__init__(seed, clock, pool, setting.plan, options)
        self._keys = keys
        self.add_hosts(setting.names, setting.cables, setting.cable_rates_bps)
        self._held_clock = clock
        self._nursery = nursery
        self._names = {self.node_id_of(name): name for name in setting.names}
        self._daemons: dict[str, Daemon] = {}
        self._partitions = SetPartitions()
        self.laboratory.scripted_faults = self._describe_faults
        self._cables = setting.cables
        self.laboratory.scripted_cables = self._faulty_cables

    def key_of(self, name: str) -> bytes:
        return self._keys[name]

    def now(self) -> Instant:
        return self.clock.now()

    def call_at(self, instant: Instant, call: Callable[..., None], *arguments: Any) -> None:
        """Schedule a callback at a given mission time, in a background task."""
        self._nursery.start_soon(self._call_at, instant, call, arguments)

    async def _call_at(
        self, instant: Instant, call: Callable[..., None], arguments: tuple[Any, ...]
    ) -> None:
        await trio.sleep(self.clock.real_seconds_until(instant))
        call(*arguments)

    async def start_clock(self, real: Instant) -> None:
        await self._held_clock.start_at(real)

    def set_partitions(self, command: SetPartitions) -> None:
        """Replace all partitions. Links across one go silent, and each end times out by itself."""
        super().set_partitions(command)
        self._partitions = command
        for name, daemon in self._daemons.items():
            for info in daemon.links.peers():
                if not self._is_connected(name, info.node):
                    self.call_at(
                        self.now() + SILENCE_NS, self._end_silent_link, daemon, info.link, info.node
                    )

    def set_impairment(self, command: SetImpairment) -> None:
        super().set_impairment(command)
        self.laboratory.notify()

    def _describe_faults(self) -> list[str]:
        """Return a sentence for each partition and impairment, which a daemon's status shows."""
        partitions = self._partitions
        texts = [f"the link between {a} and {b} is cut" for a, b in partitions.cuts]
        texts += [f"every link of {name} is cut" for name in partitions.isolated_each]
        for group in partitions.isolated_groups:
            texts.append(f"a partition separates {some_names(group)} from the other nodes")
        names = list(self._ends)
        for target in self.medium.impairments:
            if isinstance(target, int):
                texts.append(f"every link of {names[target]} is disturbed")
            else:
                a, b = sorted(names[end] for end in target)
                texts.append(f"the link between {a} and {b} is disturbed")
        return texts

    def _faulty_cables(self) -> dict[frozenset[NodeId], str]:
        """Return "cut" or "disturbed" for each cable that a fault affects, by its ends."""
        ids = {name: node for node, name in self._names.items()}
        faults = {}
        for a, b, _ in self._cables:
            ends = (self.endpoint_of(a), self.endpoint_of(b))
            is_cut = not self.medium.is_connected(*ends)
            impairment = impairment_between(self.medium.impairments, *ends)
            if is_cut or impairment:
                faults[frozenset((ids[a], ids[b]))] = "cut" if is_cut else "disturbed"
        return faults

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
        ends = (self.endpoint_of(daemon.name), self.endpoint_of(there)) if there else None
        if ends is None or (path := self.medium.channel_between(*ends, now)) is None:
            return float("inf")
        light_ns = path.light_time(now)
        states = self.medium.access_states(ends, now)
        access_ns = sum(state.stream_delay_ns(light_ns, 0.5) for state in states)
        fault = impairment_between(self.medium.impairments, sender=ends[1], receiver=ends[0])
        added_ns = fault.delay_ns if fault else 0
        return (light_ns + access_ns + added_ns) / SECOND / self.clock.speed

    def link_rate_bps(self, daemon: Daemon, peer: NodeId) -> float | None:
        """Return the bits per real second that a link and its faults allow now.

        A link of `CABLE_RATE_BPS` or more gets no limit, because no daemon is that fast.
        """
        there = self._names.get(peer)
        if there is None:
            return None
        ends = (self.endpoint_of(daemon.name), self.endpoint_of(there))
        now = self.now()
        channel = self.medium.channel_between(*ends, now)
        if channel is None:
            return None
        fault = impairment_between(self.medium.impairments, *ends)
        rate_bps = channel.rate_at(now)
        share = fault.share_of(rate_bps) if fault else 1.0
        if share == 1 and rate_bps >= CABLE_RATE_BPS:
            return None
        return share * rate_bps * self.clock.speed

    def workers(self, daemon: Daemon, post: Callable[[Event], None]) -> WorkerPort:
        speed = self.options.speed_of(daemon)
        modelled = ModelledWorkers(self.call_after, daemon.blobs, post, speed=speed)
        real = super().workers(daemon, post)
        assert isinstance(real, ShardWorkers)
        return MixedWorkers(modelled, real, self.modelled_blobs)


@dataclass(frozen=True, slots=True)
class EnvironmentOptions:
    """Settings for the hosts and links of an experiment with complete daemons."""

    loss: float = 0.0
    """The probability that a segment is lost, in which case it is retransmitted and
    arrives late.
    """
    speed: float = 1.0
    """The computing speed of the hosts, by which a shard's estimated run time is divided."""
    dishes: Mapping[str, AccessProfile] = field(default_factory=dict)
    """The access profile of each daemon that is a user terminal, by name."""
    truth: ContactPlan | None = None
    """The contacts that links follow, if they are not those of the plan that daemons are given."""
    clock_errors_ns: Mapping[str, Duration] = field(default_factory=dict)
    """The time by which each node's clock is ahead of the true time, by node name."""
    speeds: Mapping[str, float] = field(default_factory=dict)
    """The computing speed of each host that does not have `speed`, by node name."""
    allow_commands: bool = False
    """Whether the daemons run the commands and Python functions that clients submit."""

    def speed_of(self, daemon: Daemon) -> float:
        return self.speeds.get(daemon.config.name, self.speed)

    @classmethod
    def from_scenario(cls, scenario: Scenario, setting: Topology) -> EnvironmentOptions:
        dishes = dishes_of(scenario, setting)
        return cls(
            scenario.link.loss,
            scenario.node.speed,
            dishes=dishes,
            truth=setting.truth,
            clock_errors_ns=setting.clock_errors_ns,
            speeds={name: each.speed for name, each in computers_of(scenario, setting).items()},
        )


class DaemonClock:
    """The clock of one daemon, which shows mission time with any injected skew applied."""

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
    """A contact planner that always returns the experiment's single precomputed plan."""

    def __init__(self, plan: ContactPlan | None) -> None:
        super().__init__()
        self.plan = plan

    async def ahead(
        self, source: PlanSource | None, clock: ClockPort
    ) -> AsyncGenerator[ContactPlan]:
        if self.plan is not None:
            yield self.plan

    async def at(
        self, source: PlanSource, now: Instant, start: Instant | None = None
    ) -> ContactPlan:
        assert self.plan is not None
        return self.plan
