"""Baseline placement policies that meshd's placement is compared with.

`Oracle` knows the exact state of all satellites at all times. It is greedy, not optimal: it takes a
job's shards largest first and puts each where it would finish earliest, ignoring future jobs. The
other policies are simple heuristics or models of well-known schedulers. They learn about load from
gossip (`BeaconPolicy`) or from probes (`ProbingPolicy`).
"""

from collections.abc import Sequence

import numpy as np

from meshd.scheduler.placement.candidates import NEVER_NS
from meshd.scheduler.placement.slot_plan import left_ns
from protocols.types import Instant
from sim.benchmarks.constellation import sending_ns
from sim.benchmarks.placement_run import PlacementPolicy, PlacementRun
from sim.benchmarks.workloads import GPUS_MAX, BenchmarkShard

SLOTS_MAX = 4
"""Largest number of execution slots that a satellite in the placement benchmark can have."""

PROBE_HOPS = 8
"""Radius in hops within which the `ProbeAll` policy probes every satellite."""

PACKED_SHARE = 0.5
"""Slot utilisation up to which Ray's hybrid policy packs a node before it spreads work."""

LEAST_USED_SHARE = 0.2
"""Fraction of nodes, the least utilised, among which Ray's policy picks at random to
spread work.
"""


class Oracle(PlacementPolicy):
    """A greedy policy that knows the state of every slot and GPU, and every true run time."""

    def __init__(self, run: PlacementRun) -> None:
        self._run = run
        self._speed = np.array([host.speed for host in run.hosts])
        self._free = np.full((len(run.hosts), SLOTS_MAX), NEVER_NS)
        """Time at which each slot will have finished its assigned shards, by satellite and slot."""
        self._gpu_free = np.full((len(run.hosts), GPUS_MAX), NEVER_NS)
        """The same times for each GPU."""
        self._coming: list[dict[int, BenchmarkShard]] = [{} for _ in run.hosts]
        """Shards that are assigned to each satellite but have not reached its queue yet."""
        for node, host in enumerate(run.hosts):
            self._free[node, : host.slots] = 0
            self._gpu_free[node, : host.gpus] = 0
        self._transfer_ns = sending_ns(run.world.input_bytes)

    def work_ns(self, shard: BenchmarkShard) -> int:
        """Return the run time at speed 1 that this policy assumes for a shard."""
        return shard.work_ns

    def left_ns(self, shard: BenchmarkShard, done_ns: int, speed: float) -> int:
        """Return the remaining run time of a shard that has run for `done_ns` at `speed`."""
        return round(shard.work_ns / speed) - done_ns

    def failure_noticed_at(self, home: int, node: int, lapse: Instant, now: Instant) -> Instant:
        return now

    def place(self, home: int, shards: Sequence[BenchmarkShard], now: Instant) -> None:
        back = self._run.mesh.delay_ns[home]
        over = self._run.mesh.tree(home)[1]
        ready = self._run.link_queues.heads(home, now) + 2 * back + self._transfer_ns
        ready[home] = now
        first = self._free.min(axis=1)
        speed = self._speed
        if self._run.world.crafts:
            first = np.maximum(
                first, [power.begins_at if power else 0 for _, power in self._run.power_states]
            )
            speed = speed * np.array([slow for slow, _ in self._run.power_states])
        first[list(self._run.dead)] = NEVER_NS
        for shard in sorted(shards, key=lambda shard: -self.work_ns(shard)):
            begin = np.maximum(first, ready)
            if shard.job.gpus:
                begin = np.maximum(begin, self._gpu_free.min(axis=1))
            run = np.rint(self.work_ns(shard) / speed).astype(np.int64)
            node = int((begin + run + back).argmin())
            self._book(node, shard, int(begin[node]), int(run[node]))
            first[node] = max(int(first[node]), int(self._free[node].min()))
            self._coming[node][id(shard)] = shard
            if node != home:
                ready[over == over[node]] += self._transfer_ns
            self._run.offer(shard, home, node, now)

    def _book(self, node: int, shard: BenchmarkShard, ready: Instant, run_ns: int) -> None:
        """Give a shard the first free slot of a satellite, and its first free GPU if it needs one.

        A shard that waits for a GPU takes the last slot that is free by then, which leaves the
        earlier ones for backfilling.
        """
        slots = self._free[node]
        slot = slots.argmin()
        begin = max(ready, slots[slot])
        if shard.job.gpus:
            gpus = self._gpu_free[node]
            begin = max(begin, gpus.min())
            slot = np.where(slots <= begin, slots, -1).argmax()
            gpus[gpus.argmin()] = begin + run_ns
        slots[slot] = begin + run_ns

    def on_load_changed(self, node: int, now: Instant) -> None:
        """Recompute when a satellite's slots and GPUs become free.

        The earlier prediction may be wrong, because shards can start late or out of order.
        """
        schedule = self._run.schedules[node]
        host = self._run.hosts[node]
        running, waits = schedule.view()
        ends = [
            (now + self.left_ns(shard, now - task.begun_at, host.speed), shard.job.gpus)
            for (shard, _), task in running.items()
        ]
        self._free[node, : host.slots] = _padded([at for at, _ in ends], host.slots, now)
        self._gpu_free[node, : host.gpus] = _padded(
            [at for at, gpus in ends if gpus], host.gpus, now
        )
        waiting = [shard for shard, _ in waits]
        for shard in waiting:
            self._coming[node].pop(id(shard), None)
        for shard in (*waiting, *self._coming[node].values()):
            self._book(node, shard, 0, round(self.work_ns(shard) / host.speed))


def _padded(ends: list[Instant], count: int, now: Instant) -> list[Instant]:
    """Return when each of `count` slots or GPUs is free, given the ends of the runs on them."""
    return ends + [now] * (count - len(ends))


class EstimateOracle(Oracle):
    """An oracle that knows the state of every slot but only the estimated run time of a shard."""

    def work_ns(self, shard: BenchmarkShard) -> int:
        return shard.estimate_ns

    def left_ns(self, shard: BenchmarkShard, done_ns: int, speed: float) -> int:
        return left_ns(round(shard.estimate_ns / speed), done_ns)


# --- policies that use gossip -------------------------------------------------------------------


class BeaconPolicy(PlacementPolicy):
    """Base class for policies that place shards one by one, using the load reported by gossip."""

    def __init__(self, run: PlacementRun) -> None:
        self._run = run
        self._slots = np.array([host.slots for host in run.hosts])
        self._delays = run.mesh.delay_ns[0]
        """Delay to each node from the submitter whose shards are being placed."""

    def place(self, home: int, shards: Sequence[BenchmarkShard], now: Instant) -> None:
        waits, busy = self._run.load_view(home, now)
        self._delays = self._run.mesh.delays_from(home, now)
        for shard in shards:
            node = self.choose(home, waits, busy)
            busy[node] += 1
            self._run.offer(shard, home, node, now)

    def choose(self, home: int, waits: np.ndarray, busy: np.ndarray) -> int:
        """Return the satellite on which to run the next shard.

        Args:
            home: The satellite at which the job was submitted.
            waits: Each satellite's last reported wait for a free slot, in ns.
            busy: Each satellite's last reported number of running and queued shards, plus the
                shards just placed there.
        """
        raise NotImplementedError


class RandomPolicy(BeaconPolicy):
    """A policy that places each shard on a satellite chosen uniformly at random."""

    def choose(self, home: int, waits: np.ndarray, busy: np.ndarray) -> int:
        return self._run.rng.randrange(len(busy))


class Nearest(BeaconPolicy):
    """A policy that picks the nearest satellite with a free slot, or the nearest if all
    are full.
    """

    def choose(self, home: int, waits: np.ndarray, busy: np.ndarray) -> int:
        return int((self._delays + (busy >= self._slots) * NEVER_NS).argmin())


class LeastLoaded(BeaconPolicy):
    """A policy that picks the satellite with the fewest shards per slot, breaking ties by delay."""

    def choose(self, home: int, waits: np.ndarray, busy: np.ndarray) -> int:
        return int((busy / self._slots + self._delays / 10**15).argmin())


class SunFirst(LeastLoaded):
    """A policy that picks the least loaded satellite among those in sunlight."""

    def choose(self, home: int, waits: np.ndarray, busy: np.ndarray) -> int:
        dark = np.where(self._run.mesh.sunlit, 0, 10**6)
        return super().choose(home, waits, busy + dark)


class RayStyle(BeaconPolicy):
    """A model of Ray's hybrid scheduling policy.

    It picks the nearest satellite that is less than half full. If there is none, it picks at random
    among the least utilised satellites.
    """

    def choose(self, home: int, waits: np.ndarray, busy: np.ndarray) -> int:
        used = busy / self._slots
        node = int((self._delays + (used >= PACKED_SHARE) * NEVER_NS).argmin())
        if used[node] < PACKED_SHARE:
            return node
        least = np.argsort(used, kind="stable")[: max(1, int(LEAST_USED_SHARE * len(used)))]
        return int(self._run.rng.choice(least.tolist()))


# --- policies that probe nodes ------------------------------------------------------------------


class ProbingPolicy(PlacementPolicy):
    """Base class for policies that probe the queues of some satellites before placing a job.

    Each shard goes to the probed satellite that is expected to finish it first. Only nodes in
    contact are probed.
    """

    def __init__(self, run: PlacementRun) -> None:
        self._run = run

    def probe_targets(self, home: int, shards: int) -> list[list[int]]:
        """Return one list of satellites to probe for each of a job's `shards` shards."""
        raise NotImplementedError

    def place(self, home: int, shards: Sequence[BenchmarkShard], now: Instant) -> None:
        delays = self._run.mesh.delays[home]
        targets = self.probe_targets(home, len(shards))
        probed = sorted({node for nodes in targets for node in nodes})
        self._run.messages += 2 * len(probed)
        free: dict[int, list[int]] = {}
        for node in probed:
            self._run.call_at(now + delays[node], self._answer, node, free)
        slowest_ns = 2 * max(delays[node] for node in probed)
        self._run.call_at(now + slowest_ns, self._assign, home, shards, targets, free)

    def _answer(self, node: int, free: dict[int, list[int]], now: Instant) -> None:
        if node not in self._run.dead:
            free[node] = [now + wait for wait in self._run.schedules[node].free_ns(now)]

    def _assign(
        self,
        home: int,
        shards: Sequence[BenchmarkShard],
        targets: list[list[int]],
        free: dict[int, list[int]],
        now: Instant,
    ) -> None:
        for shard, nodes in zip(shards, targets, strict=True):
            answered = [node for node in nodes if node in free] or nodes
            node = min(answered, key=lambda n: (self._end(home, shard, n, free, now), n))
            if node in free:
                times = free[node]
                begin = max(times[0], now)
                times[0] = begin + round(shard.estimate_ns / self._run.work_policies[node].speed)
                times.sort()
            self._run.offer(shard, home, node, now)

    def _end(
        self, home: int, shard: BenchmarkShard, node: int, free: dict[int, list[int]], now: Instant
    ) -> int:
        """Estimate when a shard would finish on `node`, from the probe replies in `free`."""
        ready = now + 3 * self._run.mesh.delays[home][node]
        begin = max(free[node][0] if node in free else now, ready)
        return begin + round(shard.estimate_ns / self._run.work_policies[node].speed)


class PowerOfTwoChoices(ProbingPolicy):
    """A policy that probes two random satellites for each shard (Mitzenmacher, 2001)."""

    def probe_targets(self, home: int, shards: int) -> list[list[int]]:
        nodes = self._run.mesh.in_contact(self._run.now)
        return [self._run.rng.sample(nodes, 2) for _ in range(shards)]


class Sparrow(ProbingPolicy):
    """A model of Sparrow's batch sampling (Ousterhout et al., 2013).

    It probes two random satellites per shard, and all shards of a job choose from the pooled
    replies.
    """

    def probe_targets(self, home: int, shards: int) -> list[list[int]]:
        nodes = self._run.mesh.in_contact(self._run.now)
        return [self._run.rng.sample(nodes, min(2 * shards, len(nodes)))] * shards


class ProbeAll(ProbingPolicy):
    """A policy that probes every satellite within eight hops of the job's submitter."""

    def probe_targets(self, home: int, shards: int) -> list[list[int]]:
        hops = self._run.mesh.hops[home].tolist()
        near = [n for n in self._run.mesh.in_contact(self._run.now) if hops[n] <= PROBE_HOPS]
        return [near] * shards
