"""Workloads of the placement benchmark, and seeded generators for their jobs and satellites."""

import math
from dataclasses import dataclass, field, replace
from random import Random

from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.power.spacecraft import Spacecraft
from protocols.errors import InputError
from protocols.types import HOUR, SECOND, Duration, Instant
from sim.benchmarks.constellation import CITIES, SATELLITES
from sim.engine.random_streams import random_stream

MEGA = 1_000_000
"""Number of bytes in a megabyte."""

SHARDS_MAX = 16
"""Maximum number of shards in a benchmark job. The count is uniform from 1 to this value."""

SPEEDS = (0.6, 1.0, 2.0)
"""Relative compute speeds from which each satellite's speed is chosen at random."""

GPUS_MAX = 2
"""Largest number of GPUs that a satellite in the placement benchmark can have."""

GPU_MB = 16_384
"""Memory of each GPU, in mebibytes."""

GOSSIP_S = 0.5
"""Usual interval at which satellites publish their load for the baseline policies."""

WORK_SIGMA = 0.6
"""Standard deviation of the logarithm of a shard's run time, which is lognormal."""


@dataclass(frozen=True, slots=True)
class PlacementWorkload:
    """The parameters of one benchmark workload: job sizes and arrivals, failures and power."""

    name: str
    load: float = 0.8
    """Offered load, as a fraction of the total compute capacity of all satellites."""
    work_s: float = 4.0
    """Mean run time of a shard at speed 1. Run times are lognormally distributed."""
    input_bytes: int = 100 * MEGA
    output_bytes: int = MEGA
    error: float = 0.3
    """Error of run-time estimates, as the standard deviation of log(estimated / actual)."""
    estimated: bool = True
    """Whether shards have run-time estimates. If not, each gets the job file default of 1 s."""
    gossip_s: float = GOSSIP_S
    """Interval at which each satellite publishes its load."""
    failing: float = 0.0
    """Fraction of satellites that fail once, each for 15 s and at a random time."""
    hot: float = 0.0
    """Fraction of jobs that all come from one hot-spot city. The rest are spread evenly."""
    burst: float = 1.0
    """Ratio of the job arrival rate in bursts to the rate between them.

    Bursts take up a quarter of the time and do not change the mean load. 1 means no bursts.
    """
    crafts: bool = False
    """Whether satellites are limited by solar power and heat. If not, power is unlimited."""
    night: bool = False
    """Whether satellites pass through eclipse, with a third of them in shadow at any time."""
    passes: bool = False
    """Whether jobs arrive at ground stations and satellites have no lasers. See `passes.py`."""
    declares_speeds: bool = True
    """Whether meshd's nodes advertise their speeds. If not, each advertises speed 1."""
    learning_ns: Duration = 0
    """Time by which the warm-up is extended, so that coordinators can learn from run times."""
    transfer_memory_mb: int | None = None
    """Each whole node's memory for data in flight, or None to derive it. Models have no windows."""
    gpu_load: float = 0.0
    """Load that further jobs offer to the GPUs, of which each of their shards needs one.

    With 0, the satellites have no GPUs.
    """

    def with_inputs_of(self, size_bytes: int) -> PlacementWorkload:
        """Return this workload with inputs of another size, and outputs that are no larger."""
        output_bytes = min(size_bytes, self.output_bytes)
        return replace(self, input_bytes=size_bytes, output_bytes=output_bytes)

    def declared_speed(self, host: SatelliteCapacity) -> float:
        """Return the speed that a satellite advertises."""
        return host.speed if self.declares_speeds else 1.0

    def work_policy(self, host: SatelliteCapacity, craft: Spacecraft | None = None) -> WorkPolicy:
        """Return the work policy with which a satellite's node is configured."""
        speed = self.declared_speed(host)
        return WorkPolicy(host.slots, craft=craft, speed=speed, gpus=(GPU_MB,) * host.gpus)

    @property
    def has_stale_gossip(self) -> bool:
        """Whether `gossip_s` is so long that it also limits the beacons of meshd's nodes."""
        return self.gossip_s > GOSSIP_S and not self.passes

    @property
    def _scale_s(self) -> float:
        """Typical time that a shard takes, including any wait for a pass."""
        return HOUR / SECOND if self.passes else self.work_s

    @property
    def warm_ns(self) -> Duration:
        """End of the warm-up, in which gossip spreads and queues fill. Earlier jobs are
        unscored.
        """
        return round(max(2 * self._scale_s, 1.5) * SECOND) + self.learning_ns

    @property
    def judged_ns(self) -> Duration:
        """End of the measurement window. Jobs submitted from `warm_ns` until then are scored."""
        return self.warm_ns + round(3.5 * self._scale_s * SECOND)

    @property
    def span_ns(self) -> Duration:
        """Time at which job submission stops.

        Jobs submitted after `judged_ns` are not scored, but keep the load up while scored jobs
        finish.
        """
        return self.judged_ns + round(0.5 * self._scale_s * SECOND)


LOADS = tuple(PlacementWorkload(f"{load}%", load / 100) for load in (60, 80, 90, 95))
"""The basic workloads, which differ only in offered load."""

HARDER = (
    PlacementWorkload("hot spot", 0.6, hot=0.3),
    PlacementWorkload("failing", failing=0.2),
    PlacementWorkload("data-heavy", input_bytes=400 * MEGA),
    PlacementWorkload("bursty", burst=3.0),
    PlacementWorkload("stale gossip", gossip_s=2.0),
    PlacementWorkload("wrong estimates", error=1.0),
    PlacementWorkload("no estimates", estimated=False),
    PlacementWorkload("sub-second", work_s=0.2, input_bytes=MEGA, output_bytes=MEGA // 10),
    PlacementWorkload("severe hot spot", 0.6, hot=0.7),
    PlacementWorkload("night", 0.5, crafts=True, night=True),
    PlacementWorkload("heat", 0.7, crafts=True),
)
"""The stress workloads, each with one difficulty such as a hot spot, failures or limited power."""

PASSES = PlacementWorkload(
    "passes", 0.4, work_s=300.0, output_bytes=100 * MEGA, gossip_s=10.0, passes=True
)
"""The workload for a fleet without lasers. It is about twice what the stations can run alone."""

GPUS = PlacementWorkload("gpus", 0.4, gpu_load=0.8).with_inputs_of(1_000)
"""The workload with GPUs. Its other jobs use 40% of the slots, and those with GPUs about 25%."""

WORKLOADS = (*LOADS, *HARDER, PASSES, GPUS)
"""All workloads of `meshsim judge`, in the order of the results table."""


@dataclass(slots=True, eq=False)
class BenchmarkShard:
    """One shard of a benchmark job, with its run time and the state of its placement."""

    job: BenchmarkJob
    work_ns: Duration
    """True run time of the shard at speed 1."""
    estimate_ns: Duration
    """Run time at speed 1 that the job declares for the shard, which may be wrong."""
    expected_ns: Duration = 0
    """Run time that the submitter's estimator predicted when the shard was last offered."""
    attempt: int = 0
    """Number of the shard's current placement attempt. Messages of other attempts are ignored."""
    node: int = -1
    """Satellite to which the shard was last offered, or -1 before the first offer."""
    ran_ns: Duration = 0
    """Time that the shard's latest run takes on its satellite."""


@dataclass(slots=True, eq=False)
class BenchmarkJob:
    """A group of shards that are submitted together at one satellite, which receives the
    results.
    """

    at: Instant
    """Time at which the job is submitted."""
    city: int
    home: int = -1
    """Access satellite of the job's city, where it is submitted. It is -1 until the run starts."""
    shards: list[BenchmarkShard] = field(default_factory=list)
    left: int = 0
    """Number of shards whose results have not been delivered yet."""
    done_at: Instant = 0
    gpus: int = 0
    """Number of GPUs that each shard needs beside its slot, which is 0 or 1."""

    @property
    def deadline_ns(self) -> Duration:
        """Time allowed for the job: four times the run time of its longest shard at speed 1."""
        return 4 * max(shard.work_ns for shard in self.shards)


@dataclass(frozen=True, slots=True)
class SatelliteCapacity:
    """The number of shards that a satellite can run at once, and its relative compute speed."""

    slots: int
    speed: float
    gpus: int = 0


def hosts_of(
    seed: int, satellites: int = SATELLITES, *, has_gpus: bool = False
) -> list[SatelliteCapacity]:
    """Generate a random number of slots (1 to 4) and a random speed for each satellite.

    Args:
        has_gpus: Whether each also gets 0 to `GPUS_MAX` GPUs, but no more than it has slots.
    """
    rng = random_stream(seed, "judge", "hosts")
    hosts = [SatelliteCapacity(rng.randint(1, 4), rng.choice(SPEEDS)) for _ in range(satellites)]
    if not has_gpus:
        return hosts
    return [replace(host, gpus=min(host.slots, rng.randint(0, GPUS_MAX))) for host in hosts]


def jobs_of(
    world: PlacementWorkload, seed: int, hosts: list[SatelliteCapacity]
) -> list[BenchmarkJob]:
    """Generate a workload's jobs as Poisson arrivals, in order of submission.

    The same seed gives the same jobs, so every policy is tested on identical input.
    """
    capacity = sum(host.slots * host.speed for host in hosts)
    jobs = _arrivals(world, random_stream(seed, "judge", "jobs"), world.load * capacity)
    if gpu_capacity := sum(host.gpus * host.speed for host in hosts):
        rng = random_stream(seed, "judge", "GPU jobs")
        jobs += _arrivals(world, rng, world.gpu_load * gpu_capacity, gpus=1)
    return sorted(jobs, key=lambda job: job.at)


def _arrivals(
    world: PlacementWorkload, rng: Random, demand: float, gpus: int = 0
) -> list[BenchmarkJob]:
    """Generate jobs whose shards would keep `demand` slots of speed 1 busy on average."""
    jobs_a_s = demand / world.work_s / ((1 + SHARDS_MAX) / 2)
    most = jobs_a_s * 4 * world.burst / (3 + world.burst)
    jobs: list[BenchmarkJob] = []
    now = 0.0
    hot = rng.randrange(CITIES)
    quarter_s = world.work_s / 4
    while True:
        now += rng.expovariate(most)
        if now * SECOND >= world.span_ns:
            return jobs
        if now % (4 * quarter_s) >= quarter_s and rng.random() > 1 / world.burst:
            continue
        city = hot if rng.random() < world.hot else rng.randrange(CITIES)
        job = BenchmarkJob(round(now * SECOND), city, gpus=gpus)
        count = rng.randint(1, SHARDS_MAX)
        job.shards = [_shard(job, world, rng) for _ in range(count)]
        job.left = count
        jobs.append(job)


def scored_jobs(
    world: PlacementWorkload, jobs: list[BenchmarkJob], hosts: list[SatelliteCapacity]
) -> list[BenchmarkJob]:
    """Return the jobs that are submitted in the measurement window.

    Raises:
        InputError: "bad-options" if the constellation is too small to get a job in that window.
    """
    scored = [job for job in jobs if world.warm_ns <= job.at < world.judged_ns]
    if not scored:
        problem = f"{len(hosts)} satellites get no job in the world {world.name}"
        raise InputError("bad-options", f"{problem}: use a larger constellation")
    return scored


def _shard(job: BenchmarkJob, world: PlacementWorkload, rng: Random) -> BenchmarkShard:
    middle = math.log(world.work_s) - WORK_SIGMA**2 / 2
    work_s = rng.lognormvariate(middle, WORK_SIGMA)
    estimate_s = work_s * rng.lognormvariate(0.0, world.error)
    if not world.estimated:
        estimate_s = 1.0
    return BenchmarkShard(job, round(work_s * SECOND), round(estimate_s * SECOND))
