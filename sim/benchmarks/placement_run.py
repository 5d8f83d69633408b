"""Simulates how one policy places the jobs of one workload, power included.

`PlacementRun` is a discrete-event simulation of 528 satellites that run shards as daemons do. It
asks a `PlacementPolicy` where each shard goes, and returns a `PolicyScore`.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import count
from typing import Any, Protocol, TypeAlias

import numpy as np

from meshd.jobs.lease_deadline import lease_length_ns
from meshd.membership.membership import MISSED_NS
from meshd.placement.estimates import RuntimeEstimates
from meshd.placement.slots import SlotSchedule, SlotTask
from meshd.power.solar_supply import SolarSupply
from meshd.power.spacecraft import SPACECRAFT
from meshd.power.sunlight import ALWAYS_SUNLIT, SunlightProfile
from meshd.power.supply import Mains, PowerSupply, Usage
from protocols.record import Power
from protocols.types import SECOND, Duration, Instant
from sim.benchmarks.constellation import (
    SATELLITES,
    ConstellationSnapshot,
    LinkQueues,
    sending_ns,
    snapshot_of,
)
from sim.benchmarks.workloads import (
    BenchmarkJob,
    BenchmarkShard,
    PlacementWorkload,
    SatelliteCapacity,
    hosts_of,
    jobs_of,
)
from sim.engine.random_streams import random_stream

CRAFT = SPACECRAFT["bench"]
"""With all slots busy its battery lasts for half a night, and it overheats in seconds."""

DAYS = 10
"""Periods of sunlight and night that are computed."""

FAILED_NS = 15 * SECOND
HOP_NS = SECOND // 4
"""Delay of gossip at each hop, added to the light time."""

HANDED_BACK_NS = SECOND // 100
"""Least delay before a returned shard is placed again, so that time goes on."""

PROGRAM = "shard"
"""All shards run the same program."""

Call: TypeAlias = Callable[..., None]
ShardAttempt: TypeAlias = tuple[BenchmarkShard, int]


class PlacementPolicy(Protocol):
    """Calls `PlacementRun.offer` for each shard, at once or after messages of its own."""

    def failure_noticed_at(self, home: int, node: int, lapse: Instant, now: Instant) -> Instant:
        """When `home` notices that the holder of a shard has failed. Its lease ends at `lapse`."""
        return lapse

    def place(self, home: int, shards: Sequence[BenchmarkShard], now: Instant) -> None:
        """Find satellites for shards of a job that was submitted at `home`."""

    def on_idle(self, node: int, now: Instant) -> None:
        """A satellite has no more work."""

    def on_load_changed(self, node: int, now: Instant) -> None:
        """Work has begun or ended at a satellite."""

    def on_finished(self, home: int, node: int, shard: BenchmarkShard, now: Instant) -> None:
        """`home` has learned that a shard has ended."""


@dataclass(slots=True)
class PolicyScore:
    """The result of a policy."""

    mean_s: float
    p99_s: float
    missed: float
    """Share of jobs that ended after their deadline."""
    messages: float
    """For each shard."""
    battery: float = 0.0
    """Share of the energy for work that came from batteries."""


class PlacementRun:
    """Events are calls at instants. Those of one instant run in the order of `call_at`."""

    def __init__(
        self, world: PlacementWorkload, seed: int, policy: Callable[[PlacementRun], PlacementPolicy]
    ) -> None:
        self.world = world
        self.seed = seed
        self.mesh = snapshot_of(seed)
        self.hosts = hosts_of(seed)
        self.link_queues = LinkQueues(self.mesh)
        self.schedules: list[SlotSchedule[ShardAttempt]] = [
            SlotSchedule(host.slots, host.speed) for host in self.hosts
        ]
        lights = lights_of(world, self.mesh)
        self.sky, self.supplies = SunlightPlan(lights), supplies_of(world, self.hosts, lights)
        self.power_states: list[tuple[float, Power | None]] = [(1.0, None)] * SATELLITES
        """For each satellite the factor of its speed, and the power state that it reports."""
        self._used = Usage(0.0, 0.0)
        self.estimates = [RuntimeEstimates() for _ in self.hosts]
        """Run times that each satellite has learned."""
        self.dead: dict[int, Instant] = {}
        """Failed satellites, and when they failed."""
        self.rng = random_stream(seed, "judge", "policy")
        self.messages = 0
        self.now: Instant = 0
        self._events: list[tuple[Instant, int, Call, tuple[Any, ...]]] = []
        self._numbers = count()
        self._power_checks: list[Instant] = [-1] * SATELLITES
        self._published: list[tuple[Any, Any, list[tuple[float, Power | None]]]] = []
        age_ns = self.mesh.delay_ns + HOP_NS * self.mesh.hops
        self.period_ns: Duration = round(world.gossip_s * SECOND)
        self._age_ns = age_ns
        self._policy = policy(self)

    def call_at(self, instant: Instant, call: Call, *arguments: Any) -> None:
        heapq.heappush(self._events, (instant, next(self._numbers), call, arguments))

    def run(self) -> PolicyScore:
        """Run until all jobs that count are done."""
        jobs = jobs_of(self.world, self.seed, self.hosts)
        for job in jobs:
            job.home = self.mesh.access[job.city]
            self.call_at(job.at, self._policy.place, job.home, job.shards)
        self._schedule_failures()
        self.call_at(0, self._publish)
        judged = [job for job in jobs if self.world.warm_ns <= job.at < self.world.judged_ns]
        self._unfinished = set(map(id, judged))
        self.step_while(lambda: bool(self._unfinished))
        took = np.array([job.done_at - job.at for job in judged]) / SECOND
        late = [job.done_at - job.at > job.deadline_ns for job in judged]
        shards = sum(len(job.shards) for job in jobs)
        return PolicyScore(
            mean_s=float(took.mean()),
            p99_s=float(np.quantile(took, 0.99)),
            missed=float(np.mean(late)),
            messages=self.messages / shards,
            battery=self._used.battery_j / max(1.0, self._used.energy_j),
        )

    def step_while(self, condition: Callable[[], bool]) -> None:
        """Handle events while a condition holds."""
        while condition():
            self.now, _, call, arguments = heapq.heappop(self._events)
            call(*arguments, self.now)

    def expect(self, shard: BenchmarkShard) -> Duration:
        """The run time at speed 1 that the satellite of its job expects."""
        return self.estimates[shard.job.home].expect(PROGRAM, shard.estimate_ns)

    # --- the path of a shard --------------------------------------------------------------------

    def offer(self, shard: BenchmarkShard, home: int, node: int, now: Instant) -> None:
        """Offer a shard to a satellite. Every message takes the light time of its path."""
        shard.attempt += 1
        shard.node = node
        shard.expected_ns = self.expect(shard)
        self.messages += 3  # with Accept and Finished
        self.call_at(now + self.mesh.delays[home][node], self._offered, shard, shard.attempt, node)

    def _offered(self, shard: BenchmarkShard, attempt: int, node: int, now: Instant) -> None:
        home = shard.job.home
        key = (shard, attempt)
        if attempt != shard.attempt:
            return
        if node in self.dead:
            self._lost(shard, node, now)
            return
        self.schedules[node].add(key, SlotTask(home, 5, shard.expected_ns, now))
        self._policy.on_load_changed(node, now)
        if node == home:
            self._ready(shard, attempt, node, now)
        else:
            self.call_at(
                now + self.mesh.delays[node][home], self._send_inputs, shard, attempt, node
            )

    def _send_inputs(self, shard: BenchmarkShard, attempt: int, node: int, now: Instant) -> None:
        path = self.mesh.links_between(shard.job.home, node)
        self.transfer(path, self.world.input_bytes, now, self._ready, shard, attempt, node)

    def _ready(self, shard: BenchmarkShard, attempt: int, node: int, now: Instant) -> None:
        self.schedules[node].ready((shard, attempt), now)
        self._start(node, now)

    def _start(self, node: int, now: Instant) -> None:
        speeds: dict[ShardAttempt, float] = {}

        def affords(key: ShardAttempt) -> bool:
            """Whether there is power for it, as `ShardRunner` asks."""
            expected_ns = round(key[0].expected_ns / self.hosts[node].speed)
            speed = self.supplies[node].begin(_run_name(key), expected_ns, now)
            speeds[key] = self.hosts[node].speed * (speed or 0.0)
            return speed is not None

        for key in self.schedules[node].start(now, affords):
            self.call_at(now + round(key[0].work_ns / speeds[key]), self._ended, key, node)
        self._update_power(node, now)

    def _update_power(self, node: int, now: Instant) -> None:
        """Update a satellite's power state, and schedule the next check."""
        if self.world.crafts:
            self.power_states[node] = self.supplies[node].reported(now)
            self.schedules[node].speed = self.hosts[node].speed * self.power_states[node][0]
            due = self.supplies[node].next_deadline()
            if due is not None and due != self._power_checks[node]:
                self._power_checks[node] = due
                self.call_at(max(now, due), self._check_power, node)

    def _check_power(self, node: int, now: Instant) -> None:
        """Shards without power are returned, and placed again."""
        if self._power_checks[node] > now:
            return
        self._power_checks[node] = -1
        spent = self.supplies[node].over_budget(now)
        running, _ = self.schedules[node].view()
        for key in [key for key in running if _run_name(key) in spent]:
            shard = key[0]
            self._end(key, node, now)
            shard.attempt += 1
            home = shard.job.home
            delay_ns = max(self.mesh.delays[node][home], HANDED_BACK_NS)
            self.call_at(now + delay_ns, self._policy.place, home, [shard])
        self._start(node, now)

    def _end(self, key: ShardAttempt, node: int, now: Instant) -> None:
        """Free the slot of a shard, and count the energy that it used."""
        self.schedules[node].end(key)
        used = self.supplies[node].end(_run_name(key), now) or Usage(0.0, 0.0)
        self._used = Usage(*(a + b for a, b in zip(self._used, used, strict=True)))

    def _ended(self, key: ShardAttempt, node: int, now: Instant) -> None:
        shard, attempt = key
        if attempt != shard.attempt:
            return
        self._end(key, node, now)
        self.estimates[shard.job.home].learn(PROGRAM, shard.estimate_ns, shard.work_ns)
        shard.attempt = 0
        home = shard.job.home
        self.call_at(
            now + self.mesh.delays[node][home], self._policy.on_finished, home, node, shard
        )
        path = self.mesh.links_between(node, home)
        self.transfer(path, self.world.output_bytes, now, self._delivered, shard.job)
        self._start(node, now)
        self._policy.on_load_changed(node, now)
        if not self.schedules[node].waiting:
            self._policy.on_idle(node, now)

    def release(self, key: ShardAttempt, node: int, now: Instant) -> None:
        """A satellite drops a shard that another has taken over."""
        self._end(key, node, now)
        self._start(node, now)
        self._policy.on_load_changed(node, now)

    def transfer(
        self,
        path: list[tuple[int, int]],
        size_bytes: int,
        now: Instant,
        call: Call,
        *arguments: Any,
    ) -> None:
        """Send a file, and call when its last byte arrives. Satellites forward bytes at once."""
        if not path:
            call(*arguments, now)
            return
        (link, light_ns), *rest = path
        head = self.link_queues.enter(link, size_bytes, now) + light_ns
        if rest:
            self.call_at(head, self._relay, rest, size_bytes, call, arguments)
        else:
            self.call_at(head + sending_ns(size_bytes), call, *arguments)

    def _relay(
        self, path: list[tuple[int, int]], size_bytes: int, call: Call, arguments: Any, now: Instant
    ) -> None:
        self.transfer(path, size_bytes, now, call, *arguments)

    def _delivered(self, job: BenchmarkJob, now: Instant) -> None:
        job.left -= 1
        job.done_at = now
        if not job.left:
            self._unfinished.discard(id(job))

    # --- beacons --------------------------------------------------------------------------------

    def _publish(self, now: Instant) -> None:
        """Every satellite publishes its load and power, which others learn later."""
        waits = np.zeros(SATELLITES, np.int64)
        busy = np.zeros(SATELLITES, np.int64)
        for node, schedule in enumerate(self.schedules):
            self._update_power(node, now)
            busy[node] = schedule.running + schedule.waiting
            if busy[node] >= schedule.slots:
                waits[node] = schedule.free_ns(now)[0]
        self._published.append((waits, busy, list(self.power_states)))
        self.call_at(now + self.period_ns, self._publish)

    def latest_beacons(self, home: int, now: Instant) -> Any:
        """Numbers of the newest beacons that have reached `home` from each satellite; -1: none."""
        numbers = (now - self._age_ns[home]) // self.period_ns
        return np.clip(numbers, -1, len(self._published) - 1)

    def failure_known_at(self, home: int, node: int) -> Instant:
        """When `home` learns from the neighbours of a satellite that it has failed."""
        return self.dead[node] + MISSED_NS + int(self._age_ns[home, node])

    def beacon_of(self, node: int, number: int) -> tuple[int, int, float, Power | None]:
        """Wait, number of shards, speed and power of a satellite in a beacon."""
        waits, busy, power_states = self._published[number]
        speed, power = power_states[node]
        return int(waits[node]), int(busy[node]), self.hosts[node].speed * speed, power

    def load_view(self, home: int, now: Instant) -> tuple[Any, Any]:
        """Waits and numbers of shards of all satellites, as known at `home`."""
        numbers = self.latest_beacons(home, now)
        last = max(0, int(numbers.max()))
        first = max(0, int(numbers.min()))
        window = self._published[first : last + 1]
        rows = np.maximum(numbers, 0) - first
        columns = np.arange(SATELLITES)
        waits = np.stack([waits for waits, _, _ in window])[rows, columns]
        return waits, np.stack([busy for _, busy, _ in window])[rows, columns]

    # --- failures -------------------------------------------------------------------------------

    def _schedule_failures(self) -> None:
        rng = random_stream(self.seed, "judge", "failures")
        for node in range(SATELLITES):
            fails = rng.random() < self.world.failing
            at = rng.randrange(self.world.span_ns)
            if fails:
                self.call_at(at, self._fail, node)

    def _fail(self, node: int, now: Instant) -> None:
        """A satellite loses all its shards. The policy notices it when a lease ends, or before."""
        self.dead[node] = now
        host = self.hosts[node]
        running, waiting = self.schedules[node].view()
        lost = [*running, *waiting]
        for key in lost:
            self._end(key, node, now)
        self.schedules[node] = SlotSchedule(host.slots, host.speed)
        for shard, attempt in lost:
            if attempt == shard.attempt:
                self._lost(shard, node, now)
        self._policy.on_load_changed(node, now)
        self.call_at(now + FAILED_NS, self._recover, node)

    def _recover(self, node: int, now: Instant) -> None:
        del self.dead[node]
        self._policy.on_load_changed(node, now)

    def _lost(self, shard: BenchmarkShard, node: int, now: Instant) -> None:
        shard.attempt += 1
        home = shard.job.home
        lease_ns = lease_length_ns(shard.expected_ns)
        lapse = now + lease_ns - lease_ns // 6  # renewed half an interval ago on average
        missed_at = self._policy.failure_noticed_at(home, node, lapse, now)
        self.call_at(missed_at, self._policy.place, home, [shard])


def _run_name(key: ShardAttempt) -> str:
    """The name of a run for `PowerSupply`."""
    return f"{id(key[0])}/{key[1]}"


# --- power --------------------------------------------------------------------------------------


class SunlightPlan:
    """What `meshd.placement.sunlight` reads of a contact plan."""

    trajectory = True

    def __init__(self, lights: list[SunlightProfile]) -> None:
        self.cache = {"sunlight by cylinder": dict(enumerate(lights))}


def lights_of(world: PlacementWorkload, mesh: ConstellationSnapshot) -> list[SunlightProfile]:
    """When each satellite is sunlit. The Sun goes round once in a period of the craft."""
    if not world.night:
        return [ALWAYS_SUNLIT] * len(mesh.east)
    return [_sunlight(east) for east in mesh.east]


def _sunlight(east: float) -> SunlightProfile:
    """Sunlight at a longitude, in turns from under the Sun at the start."""
    night = CRAFT.lamp_night_ns / CRAFT.lamp_period_ns
    nightfall = (east - (1 + night) / 2) % 1 - 1
    changes: list[tuple[Instant, float]] = []
    for day in range(DAYS):
        for turn, share in ((nightfall + day, 0.0), (nightfall + day + night, 1.0)):
            if turn > 0:
                changes.append((round(turn * CRAFT.lamp_period_ns), share))
    return SunlightProfile(
        tuple(at for at, _ in changes), (1 - changes[0][1], *(s for _, s in changes))
    )


def supplies_of(
    world: PlacementWorkload, hosts: list[SatelliteCapacity], lights: list[SunlightProfile]
) -> list[PowerSupply]:
    """The power supply of each satellite."""
    if not world.crafts:
        return [Mains()] * len(hosts)
    return [_solar_supply(host, light) for host, light in zip(hosts, lights, strict=True)]


def _solar_supply(host: SatelliteCapacity, light: SunlightProfile) -> SolarSupply:
    return SolarSupply(CRAFT, host.slots, lambda: light)
