"""The oracles, and the adapter for meshd's placement, in the workload with passes."""

import heapq
from collections.abc import Sequence
from itertools import pairwise

from meshd.base.intake.functions import UserFunction
from meshd.routing.plan_router import PlanRouter
from meshd.routing.router import Router
from meshd.scheduler.jobs.coordinator.waits import PLACEMENT_BACKOFF
from meshd.scheduler.placement.candidates import NEVER_NS
from protocols.forward import TransferHint
from protocols.record import Bookings
from protocols.types import Duration, Instant
from sim.benchmarks.baseline_policies import EstimateOracle, Oracle
from sim.benchmarks.frozen_router import load_plan
from sim.benchmarks.meshd_policy import MeshdPolicy
from sim.benchmarks.passes import PassesRun
from sim.benchmarks.placement_run import HOP_NS
from sim.benchmarks.workloads import BenchmarkShard


class PassOracle(Oracle):
    """A greedy policy that knows every contact, slot, link queue and true run time.

    It takes a job's shards largest first, and puts each where its result arrives earliest.
    """

    _run: PassesRun

    def __init__(self, run: PassesRun) -> None:
        super().__init__(run)
        self._ready_at: list[dict[BenchmarkShard, Instant]] = [{} for _ in run.hosts]
        """The shards that each node has yet to start, with the arrival times of their inputs."""

    def place(self, home: int, shards: Sequence[BenchmarkShard], now: Instant) -> None:
        delays = self._run.mesh.delays_from(home, now).tolist()
        nearest = sorted(range(len(delays)), key=delays.__getitem__)
        for shard in sorted(shards, key=lambda shard: -self.work_ns(shard)):
            best = (NEVER_NS, NEVER_NS, NEVER_NS, home)
            for node in nearest:
                if now + delays[node] < best[0]:
                    best = min(best, (*self._times(shard, node, now), node))
            *_, ready_at, node = best
            self._ready_at[node][shard] = ready_at
            self._run.offer(shard, home, node, now)

    def on_load_changed(self, node: int, now: Instant) -> None:
        return

    def _times(
        self, shard: BenchmarkShard, node: int, now: Instant
    ) -> tuple[Instant, Instant, Instant]:
        """Return when a further shard on a node would deliver its result, end, and be ready."""
        run = self._run
        fleet = run.mesh
        home = shard.job.home
        speed = run.hosts[node].speed
        running, _ = run.schedules[node].view()
        begun_at = {each: task.begun_at for (each, _), task in running.items()}
        coming = {
            s: at for s, at in self._ready_at[node].items() if s.attempt and s not in begun_at
        }
        self._ready_at[node] = coming
        uplink_at = now if node in fleet.stations else max([now, *coming.values()])
        ready_at = fleet.sent_at(home, node, uplink_at, run.world.input_bytes)

        ends = [now + self.left_ns(each, now - at, speed) for each, at in begun_at.items()]
        slots = sorted([*ends, *[now] * (run.hosts[node].slots - len(ends))])
        for each, at in (*coming.items(), (shard, ready_at)):
            ends.append(max(at, slots[0]) + round(self.work_ns(each) / speed))
            heapq.heapreplace(slots, ends[-1])

        sent_at = run.link_free_at[fleet.link(node, home)]
        for at in sorted(at for at in ends if at <= ends[-1]):
            sent_at = fleet.sent_at(node, home, max(at, sent_at), run.world.output_bytes)
        return sent_at + fleet.delays[node][home], ends[-1], ready_at


class PassEstimateOracle(PassOracle, EstimateOracle):
    """A `PassOracle` that knows only the estimated run time of a shard."""


class MeshdAcrossPasses(MeshdPolicy):
    """meshd's placement with the daemon's own router, which has the fleet's contact plan."""

    _run: PassesRun

    retry_ns = PLACEMENT_BACKOFF.limit_ns

    def __init__(self, run: PassesRun, rule: UserFunction | None = None) -> None:
        super().__init__(run, rule)
        self._timers: set[tuple[int, Instant]] = set()

    def _new_routers(self) -> Sequence[Router]:
        routers = [PlanRouter(cluster) for cluster in self._clusters]
        load_plan(routers, self._run.mesh.plan)
        return routers

    def _announce(self, home: int, node: int, size_bytes: int, now: Instant) -> Duration:
        """Announce a transfer to the links of the route, once the packet can cross them."""
        run = self._run
        departs_at, _ = run.mesh.next_pass(node, now)
        if departs_at > now:
            run.call_at(departs_at, self._announce, home, node, size_bytes)
            return 0
        route = self._routers[home].predict(self._names[home], self._names[node], now)
        hint = TransferHint(size_bytes)
        for here, there in pairwise(route.path if route else ()):
            hint = self._routers[int(here)].link_load.announce(hint, there, now)
        return hint.behind_ns

    def _offer_results(self, home: int, now: Instant) -> None:
        """Offer the shards that are due, and set the timers for deferred offers and for gossip."""
        super()._offer_results(home, now)
        broker = self._submitters[home]
        if (due := broker.next_deadline()) is not None and (home, due) not in self._timers:
            self._timers.add((home, due))
            self._run.call_at(due, self._wake, home)
        if (due := broker.loads.shared.next_deadline()) is not None:
            self._run.call_at(max(now, due), self._share_bookings, home)

    def _share_bookings(self, home: int, now: Instant) -> None:
        """Gossip a station's bookings to the other stations, if a statement is due."""
        run = self._run
        for effect in self._submitters[home].loads.shared.update(now):
            for other in sorted(self._submitters.keys() - {home}):
                run.messages += 1
                arrives_at = run.mesh.arrival(home, other, now) + HOP_NS
                run.call_at(arrives_at, self._on_bookings, other, home, effect.body)

    def _on_bookings(self, node: int, author: int, bookings: Bookings, now: Instant) -> None:
        self._submitters[node].loads.shared.on_statement(self._names[author], bookings)
