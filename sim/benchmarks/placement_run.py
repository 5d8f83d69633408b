"""Simulation of one placement policy on one workload, including power and failures.

`PlacementRun` is a discrete-event simulation of satellites that queue and run shards as daemons
do. It asks a `PlacementPolicy` where to run each shard, and returns a `PolicyScore`.
"""

import heapq
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from itertools import count
from typing import Any, Protocol, Self, TypeAlias

import numpy as np

from meshd.network.membership.membership import MISSED_NS
from meshd.orbits.sunlight import ALWAYS_SUNLIT, SunlightProfile
from meshd.scheduler.jobs.coordinator.lease_deadline import lease_length_ns
from meshd.scheduler.placement.estimates import RuntimeEstimates
from meshd.scheduler.placement.gpu_pool import GpuLoan
from meshd.scheduler.placement.slots import SlotSchedule, SlotTask
from meshd.scheduler.power.solar_supply import SolarSupply
from meshd.scheduler.power.spacecraft import SPACECRAFT, InitialConditions
from meshd.scheduler.power.supply import Mains, PowerSupply, Usage
from protocols.gpus import GpuDemand
from protocols.record import Power
from protocols.types import SECOND, Duration, Instant
from sim.benchmarks.constellation import (
    ConstellationSnapshot,
    Layout,
    LinkQueues,
    sending_ns,
    snapshot_of,
)
from sim.benchmarks.frozen_router import name_of
from sim.benchmarks.workloads import (
    BenchmarkJob,
    BenchmarkShard,
    PlacementWorkload,
    SatelliteCapacity,
    hosts_of,
    jobs_of,
    scored_jobs,
)
from sim.engine.random_streams import random_stream

CRAFT = replace(SPACECRAFT["bench"], start=InitialConditions(0, 0.94152))
"""Spacecraft model for the workloads that limit power.

With all slots busy, its battery lasts for half of an eclipse and it overheats within seconds. A
run is too short to reach the steady state of a busy fleet, so every satellite starts
short of the charge that its bus draws in one eclipse.
"""

DAYS = 10
"""Number of day-night cycles for which each satellite's sunlight is precomputed."""

FAILED_NS = 15 * SECOND
"""Time for which a failed satellite stays down before it recovers."""

HOP_NS = SECOND // 4
"""Time that gossip waits at each hop, except for meshd's beacons (see `BeaconSpread`)."""

HANDED_BACK_NS = SECOND // 100
"""Minimum delay before a shard that was stopped for lack of power is placed again.

Without it, a shard could be placed and returned at its own submitter forever at one instant.
"""

PROGRAM = ("onnx", "shard")
"""The kind and model under which run times are learned. All benchmark shards share them."""

Call: TypeAlias = Callable[..., object]
ShardAttempt: TypeAlias = tuple[BenchmarkShard, int]
"""A shard and an attempt number, which together identify one placement of that shard."""


class PlacementPolicy(Protocol):
    """The interface of a policy that decides on which satellite each shard runs.

    A policy must call `PlacementRun.offer` for each shard, either immediately or after exchanging
    messages of its own. `home` is always the satellite at which a job was submitted.
    """

    measures_runs: bool = False
    """Whether the policy trains the run's `estimates` itself. If not, they get the true times."""

    def failure_noticed_at(self, home: int, node: int, lapse: Instant, now: Instant) -> Instant:
        """Return the time at which `home` notices that a shard was lost on the failed `node`.

        The default is `lapse`, the time at which the shard's lease expires.
        """
        return lapse

    def place(self, home: int, shards: Sequence[BenchmarkShard], now: Instant) -> None:
        """Choose satellites for shards of a job that was submitted at satellite `home`."""

    def on_idle(self, node: int, now: Instant) -> None:
        """Handle a satellite finishing a shard and having no more shards in its queue."""

    def on_load_changed(self, node: int, now: Instant) -> None:
        """Handle a change in the shards that are queued or running at a satellite."""
        return

    def on_node_updated(self, node: int, now: Instant) -> None:
        """Handle a satellite having started what it can, or having checked its power."""
        return

    def on_finished(self, home: int, node: int, shard: BenchmarkShard, now: Instant) -> None:
        """Handle the arrival at `home` of the message that a shard has finished on `node`."""


@dataclass(slots=True)
class PolicyScore:
    """The metrics of one placement policy in one simulation run."""

    mean_s: float
    """Mean time from the submission of a job to the arrival of its last result."""
    p99_s: float
    """99th percentile of the time from the submission of a job to its last result."""
    missed: float
    """Fraction of jobs that finished after their deadline."""
    messages: float
    """Mean number of control messages sent per shard."""
    battery: float = 0.0
    """Fraction of the energy used by shards that came from batteries."""

    @classmethod
    def from_jobs(cls, jobs: list[BenchmarkJob], messages: float, battery: float = 0.0) -> Self:
        """Return the score of a run in which these jobs have finished."""
        took = np.array([job.done_at - job.at for job in jobs]) / SECOND
        late = [job.done_at - job.at > job.deadline_ns for job in jobs]
        return cls(
            mean_s=float(took.mean()),
            p99_s=float(np.quantile(took, 0.99)),
            missed=float(np.mean(late)),
            messages=messages,
            battery=battery,
        )


class PlacementRun:
    """A discrete-event simulation of one placement policy with one workload and seed.

    Events are callbacks scheduled with `call_at`. Events at the same instant run in the order in
    which they were scheduled.
    """

    def __init__(
        self,
        world: PlacementWorkload,
        seed: int,
        policy: Callable[[Self], PlacementPolicy],
        layout: Layout | None = None,
    ) -> None:
        self.world = world
        self.seed = seed
        self.mesh = self._network(layout)
        self.hosts = hosts_of(seed, self.mesh.satellites, has_gpus=world.gpu_load > 0)
        self.link_queues = LinkQueues(self.mesh)
        craft = CRAFT if world.crafts else None
        self.work_policies = [world.work_policy(host, craft) for host in self.hosts]
        self.schedules: list[SlotSchedule[ShardAttempt]] = [
            SlotSchedule(each.slots, each.speed, gpus=each.gpus) for each in self.work_policies
        ]
        self.lights = lights_of(world, self.mesh)
        self.supplies = supplies_of(world, self.hosts, self.lights)
        self.power_states: list[tuple[float, Power | None]] = [(1.0, None)] * len(self.hosts)
        """Each satellite's current speed factor and the power state that its beacons report."""
        self._used = Usage(0.0, 0.0)
        self.estimates = [RuntimeEstimates() for _ in self.hosts]
        """The run-time estimator of each satellite, which learns from the jobs submitted there."""
        self.dead: dict[int, Instant] = {}
        """Failure time of each satellite that is currently down."""
        self.rng = random_stream(seed, "judge", "policy")
        self.messages = 0
        self.now: Instant = 0
        self._events: list[tuple[Instant, int, Call, tuple[Any, ...]]] = []
        self._numbers = count()
        self._power_checks: list[Instant] = [-1] * len(self.hosts)
        self._published: list[tuple[Any, Any]] = []
        age_ns = self.mesh.delay_ns + HOP_NS * self.mesh.hops
        self.period_ns: Duration = round(world.gossip_s * SECOND)
        self._age_ns = age_ns
        self._policy = policy(self)

    def _network(self, layout: Layout | None) -> ConstellationSnapshot:
        return snapshot_of(self.seed, layout)

    def call_at(self, instant: Instant, call: Call, *arguments: Any) -> None:
        """Schedule `call(*arguments, now)` to run at the simulated time `instant`."""
        heapq.heappush(self._events, (instant, next(self._numbers), call, arguments))

    def run(self) -> PolicyScore:
        """Simulate until all jobs of the measurement window have finished, and return the score.

        Raises:
            InputError: "bad-options" if the constellation is too small to get a job in that window.
        """
        jobs = jobs_of(self.world, self.seed, self.hosts)
        for job in jobs:
            job.home = self.mesh.access[job.city]
            self.call_at(job.at, self._policy.place, job.home, job.shards)
        self._schedule_failures()
        self.call_at(0, self._publish)
        judged = scored_jobs(self.world, jobs, self.hosts)
        self._unfinished = set(map(id, judged))
        self.step_while(lambda: bool(self._unfinished))
        shards = sum(len(job.shards) for job in jobs)
        battery = self._used.battery_j / max(1.0, self._used.energy_j)
        return PolicyScore.from_jobs(judged, self.messages / shards, battery)

    def step_while(self, condition: Callable[[], bool]) -> None:
        """Process events in time order for as long as `condition()` is true."""
        while condition():
            self.now, _, call, arguments = heapq.heappop(self._events)
            call(*arguments, self.now)

    def expect(self, shard: BenchmarkShard) -> Duration:
        """Return a shard's run time at speed 1, as predicted by the satellite that submitted it."""
        return self.estimates[shard.job.home].expect(PROGRAM, shard.estimate_ns)

    # --- the path of a shard --------------------------------------------------------------------

    def offer(self, shard: BenchmarkShard, home: int, node: int, now: Instant) -> None:
        """Start a new attempt of a shard by sending an offer from `home` to `node`.

        The offer and each later message arrive after the propagation delay of their path.
        """
        shard.attempt += 1
        shard.node = node
        shard.expected_ns = self.expect(shard)
        self.messages += 3  # Offer, Accept and Finished
        self.call_at(self.mesh.arrival(home, node, now), self._offered, shard, shard.attempt, node)

    def _offered(self, shard: BenchmarkShard, attempt: int, node: int, now: Instant) -> None:
        home = shard.job.home
        key = (shard, attempt)
        if attempt != shard.attempt:
            return
        if node in self.dead:
            self._lost(shard, node, now)
            return
        task = SlotTask(name_of(home), 5, shard.expected_ns, now)
        if shard.job.gpus:
            self.schedules[node].add_need(task, GpuLoan(GpuDemand(shard.job.gpus)))
        self.schedules[node].add(key, task)
        self._policy.on_load_changed(node, now)
        if node == home:
            self._ready(shard, attempt, node, now)
        else:
            self.call_at(
                self.mesh.arrival(node, home, now), self._send_inputs, shard, attempt, node
            )

    def _send_inputs(self, shard: BenchmarkShard, attempt: int, node: int, now: Instant) -> None:
        ends = (shard.job.home, node)
        self._send_file(ends, self.world.input_bytes, now, self._ready, shard, attempt, node)

    def _ready(self, shard: BenchmarkShard, attempt: int, node: int, now: Instant) -> None:
        self.schedules[node].ready((shard, attempt), now)
        self._start(node, now)

    def _start(self, node: int, now: Instant) -> None:
        """Start the satellite's queued shards for which inputs, a slot and power are available."""
        speeds: dict[ShardAttempt, float] = {}

        def affords(key: ShardAttempt) -> bool:
            """Request power for a shard, as `ShardRunner` does, and return whether it was
            granted.
            """
            expected_ns = self.work_policies[node].run_ns(key[0].expected_ns)
            speed = self.supplies[node].begin(_run_name(key), expected_ns, now)
            speeds[key] = self.hosts[node].speed * (speed or 0.0)
            return speed is not None

        for key in self.schedules[node].start(now, affords):
            key[0].ran_ns = round(key[0].work_ns / speeds[key])
            self.call_at(now + key[0].ran_ns, self._ended, key, node)
        self._update_power(node, now)

    def _update_power(self, node: int, now: Instant) -> None:
        """Update a satellite's power state and speed, and schedule its next power check."""
        if self.world.crafts:
            self.power_states[node] = self.supplies[node].reported(now)
            self.schedules[node].speed = self.work_policies[node].speed * self.power_states[node][0]
            due = self.supplies[node].next_deadline()
            if due is not None and due != self._power_checks[node]:
                self._power_checks[node] = due
                self.call_at(max(now, due), self._check_power, node)
        self._policy.on_node_updated(node, now)

    def _check_power(self, node: int, now: Instant) -> None:
        """Stop the shards that exceed a satellite's power budget, and have them placed again."""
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
        """Free a shard's slot and add the energy that it used to the run's total."""
        self.schedules[node].end(key)
        used = self.supplies[node].end(_run_name(key), now) or Usage(0.0, 0.0)
        self._used = Usage(*(a + b for a, b in zip(self._used, used, strict=True)))

    def _ended(self, key: ShardAttempt, node: int, now: Instant) -> None:
        shard, attempt = key
        if attempt != shard.attempt:
            return
        self._end(key, node, now)
        if not self._policy.measures_runs:
            self._learn(shard, node, now)
        shard.attempt = 0
        home = shard.job.home
        self.call_at(
            self.mesh.arrival(node, home, now), self._policy.on_finished, home, node, shard
        )
        self._send_file((node, home), self.world.output_bytes, now, self._delivered, shard.job)
        self._start(node, now)
        self._policy.on_load_changed(node, now)
        if not self.schedules[node].waiting:
            self._policy.on_idle(node, now)

    def _learn(self, shard: BenchmarkShard, node: int, now: Instant) -> None:
        """Tell the submitter's estimator how long a shard took."""
        self.estimates[shard.job.home].learn(PROGRAM, shard.estimate_ns, shard.work_ns)

    def release(self, key: ShardAttempt, node: int, now: Instant) -> None:
        """Remove a shard from `node` after another satellite has stolen it."""
        self._end(key, node, now)
        self._start(node, now)
        self._policy.on_load_changed(node, now)

    def copy_to_guardians(self, job: BenchmarkJob, now: Instant) -> None:
        """Occupy the links from a job's submitter with its guardians' copies of all inputs."""
        size_bytes = len(job.shards) * self.world.input_bytes
        for guardian in self.mesh.guardians_of(job.home):
            self._send_file((job.home, guardian), size_bytes, now, lambda now: None)

    def _send_file(
        self, ends: tuple[int, int], size_bytes: int, now: Instant, call: Call, *arguments: Any
    ) -> None:
        """Transfer a file from the first of two nodes to the second."""
        self.transfer(self.mesh.links_between(*ends), size_bytes, now, call, *arguments)

    def transfer(
        self,
        path: list[tuple[int, int]],
        size_bytes: int,
        now: Instant,
        call: Call,
        *arguments: Any,
    ) -> None:
        """Send a file along `path` and run `call(*arguments, now)` when its last byte arrives.

        Forwarding is cut-through: a satellite relays bytes without waiting for the whole file.

        Args:
            path: The links to cross, as (link index, delay in ns) pairs. May be empty.
        """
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
        """Record a beacon with every satellite's load, and schedule the next round."""
        waits = np.zeros(len(self.hosts), np.int64)
        busy = np.zeros(len(self.hosts), np.int64)
        for node, schedule in enumerate(self.schedules):
            self._update_power(node, now)
            busy[node] = schedule.running + schedule.waiting
            if busy[node] >= schedule.slots:
                waits[node] = schedule.free_ns(now)[0]
        self._published.append((waits, busy))
        self.call_at(now + self.period_ns, self._publish)

    def latest_beacons(self, home: int, now: Instant) -> Any:
        """Return the number of the newest beacon from each satellite that has reached `home`.

        The number is -1 if no beacon from that satellite has arrived yet.
        """
        numbers = (now - self._age_ns[home]) // self.period_ns
        return np.clip(numbers, -1, len(self._published) - 1)

    def failure_known_at(self, home: int, node: int) -> Instant:
        """Return the time at which gossip from its neighbours tells `home` that `node`
        has failed.
        """
        return self.dead[node] + MISSED_NS + int(self._age_ns[home, node])

    def load_view(self, home: int, now: Instant) -> tuple[Any, Any]:
        """Return each satellite's wait in ns and shard count, as last reported to `home`
        by gossip.
        """
        numbers = self.latest_beacons(home, now)
        last = max(0, int(numbers.max()))
        first = max(0, int(numbers.min()))
        window = self._published[first : last + 1]
        rows = np.maximum(numbers, 0) - first
        columns = np.arange(len(self.hosts))
        waits = np.stack([waits for waits, _ in window])[rows, columns]
        return waits, np.stack([busy for _, busy in window])[rows, columns]

    # --- failures -------------------------------------------------------------------------------

    def _schedule_failures(self) -> None:
        rng = random_stream(self.seed, "judge", "failures")
        for node in range(len(self.hosts)):
            fails = rng.random() < self.world.failing
            at = rng.randrange(self.world.span_ns)
            if fails:
                self.call_at(at, self._fail, node)

    def _fail(self, node: int, now: Instant) -> None:
        """Take a satellite down for `FAILED_NS`. All of its running and queued shards are lost."""
        self.dead[node] = now
        running, waiting = self.schedules[node].view()
        lost = [*running, *waiting]
        for key in lost:
            self._end(key, node, now)
        for shard, attempt in lost:
            if attempt == shard.attempt:
                self._lost(shard, node, now)
        self._policy.on_load_changed(node, now)
        self.call_at(now + FAILED_NS, self._recover, node)

    def _recover(self, node: int, now: Instant) -> None:
        del self.dead[node]
        self._policy.on_load_changed(node, now)

    def _lost(self, shard: BenchmarkShard, node: int, now: Instant) -> None:
        """Schedule a lost shard to be placed again once the policy notices the failure."""
        shard.attempt += 1
        home = shard.job.home
        lease_ns = lease_length_ns(shard.expected_ns)
        lapse = now + lease_ns - lease_ns // 6  # last renewed half an interval ago, on average
        missed_at = self._policy.failure_noticed_at(home, node, lapse, now)
        self.call_at(missed_at, self._policy.place, home, [shard])


def _run_name(key: ShardAttempt) -> str:
    """Return the unique name by which `PowerSupply` tracks one attempt of a shard."""
    return f"{id(key[0])}/{key[1]}"


# --- power --------------------------------------------------------------------------------------


def lights_of(world: PlacementWorkload, mesh: ConstellationSnapshot) -> list[SunlightProfile]:
    """Return each satellite's sunlight profile. A day lasts one lamp period of `CRAFT`."""
    if not world.night:
        return [ALWAYS_SUNLIT] * len(mesh.east)
    return [_sunlight(east) for east in mesh.east]


def _sunlight(east: float) -> SunlightProfile:
    """Return the sunlight profile of a satellite at a given longitude.

    Args:
        east: The initial longitude east of the subsolar point, as a fraction of a circle.
    """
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
    """Return each satellite's power supply: solar if the workload limits power, else unlimited."""
    if not world.crafts:
        return [Mains()] * len(hosts)
    return [_solar_supply(host, light) for host, light in zip(hosts, lights, strict=True)]


def _solar_supply(host: SatelliteCapacity, light: SunlightProfile) -> SolarSupply:
    return SolarSupply(CRAFT, host.slots, lambda: light)
