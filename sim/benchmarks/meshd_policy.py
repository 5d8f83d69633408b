"""Adapter that runs the daemon's own placement code as a policy in the placement benchmark."""

from collections.abc import Sequence
from itertools import pairwise
from typing import Any

import numpy as np
from msgspec.structs import replace

import protocols
from meshd.base.intake.functions import UserFunction
from meshd.base.waits import REAL_TIME
from meshd.cluster.cluster import Cluster
from meshd.cluster.outages import Outages
from meshd.cluster.own_disk import OwnDisk
from meshd.core import PayloadOffered
from meshd.core.trust.policy import TrustPolicy
from meshd.core.trust.trust import Trust
from meshd.network.context import new_context
from meshd.routing.router import Router
from meshd.scheduler.jobs.holder.admission import ShardAdmission
from meshd.scheduler.jobs.holder.bidder import Bidder
from meshd.scheduler.jobs.holder.stealing import SEARCH_GAP_NS, VICTIMS_MAX, choose_victim
from meshd.scheduler.placement.auction import PATIENCE_NS
from meshd.scheduler.placement.broker import ResourceBroker, ShardPlacement
from meshd.scheduler.placement.candidates import MAINS
from meshd.scheduler.placement.constraints import PlacementConstraints
from meshd.scheduler.placement.node_loads import LoadTable
from meshd.scheduler.placement.own_rule import OwnPlacement
from meshd.scheduler.placement.request import PlacementRequest
from meshd.scheduler.placement.slot_plan import ONE_SLOT
from meshd.scheduler.placement.slots import SlotSchedule
from meshd.scheduler.placement.transfer_cost import TransferCosts
from protocols.forward import TransferHint
from protocols.job import Bid, Probe, Steal
from protocols.jobspec import JobSpec, Kind, ShardSpec
from protocols.record import Beacon
from protocols.types import MINUTE, SECOND, Cid, Duration, Instant, JobId, NodeId
from sim.benchmarks.beacon_spread import BeaconSpread, IssuedBeacon
from sim.benchmarks.frozen_router import (
    FrozenRouter,
    GivenSunlight,
    frozen_plan,
    load_plan,
    name_of,
)
from sim.benchmarks.placement_run import PROGRAM, PlacementPolicy, PlacementRun, ShardAttempt
from sim.benchmarks.workloads import BenchmarkJob, BenchmarkShard
from sim.engine.identity import modelled_verifier
from sim.engine.random_streams import random_stream

KIND: Kind = "onnx"
"""Job kind that every benchmark shard has and every satellite supports."""

SPANS_MAX = 10
"""Multiple of a workload's length after which a user's rule must have placed every shard."""

FIRST_SHARD_NS = 10 * MINUTE
"""Time after the first job by which a user's rule must have placed a shard.

The limit is the end of the warm-up if that is sooner.
"""


class SubmitterBroker(ResourceBroker):
    """The daemon's broker at a node that submits jobs, fed with the benchmark's beacons."""

    def __init__(
        self,
        run: PlacementRun,
        home: int,
        router: Router,
        cluster: Cluster,
        rule: UserFunction | None,
        uses_power: bool,
    ) -> None:
        self._run = run
        self._home = home
        self._uses_power = uses_power
        self._directory = cluster.directory
        self._names = names = [name_of(node) for node in range(len(run.hosts))]
        self.loads = LoadTable(names[home], router, cluster, (KIND,))
        costs = TransferCosts(new_context(router, cluster))
        rng = random_stream(run.seed, "judge", "auctions", home)
        constraints = PlacementConstraints(cluster)
        estimates = run.estimates[home]
        own = None if rule is None else OwnPlacement(rule, rng)
        super().__init__(
            names[home], self.loads, constraints, costs, rng, REAL_TIME, own, estimates
        )
        for name, policy in zip(names, run.work_policies, strict=True):
            self.loads.set_idle_beacon(name, self._seen(policy.idle), 0)  # As from a presence.
        self._newest: list[IssuedBeacon | None] = [None] * len(names)

    def read_gossip(self, beacons: BeaconSpread, now: Instant) -> None:
        """Take in the failures and the newest beacons that have arrived since the last call."""
        run = self._run
        failed = (node for node in run.dead if now >= run.failure_known_at(self._home, node))
        self._directory.verdicts = {self._names[node]: "suspect" for node in failed}
        for node, known in enumerate(self._newest):
            issued = beacons.heard(self._home, node)
            if issued is None or issued is known:
                continue
            self._newest[node] = issued
            self.loads.on_beacon(self._names[node], self._seen(issued.beacon), issued.issued_at)

    def _seen(self, beacon: Beacon) -> Beacon:
        """Return a beacon without its costs of energy, if this broker is to ignore them."""
        if beacon.power is None or self._uses_power:
            return beacon
        power = replace(beacon.power, charge=MAINS.charge, temperature_k=MAINS.temperature_k)
        return replace(beacon, power=power)

    def on_ran(self, shard: BenchmarkShard, node: NodeId, now: Instant) -> None:
        """Learn from a measured run how long such work takes, and how fast its node is."""
        job = _id_of(shard.job) if len(shard.job.shards) > 1 else None
        self.loads.on_ran(node, PROGRAM, shard.estimate_ns, shard.ran_ns, now, job)
        took_ns = self.loads.unslowed_ns(node, shard.ran_ns, now)
        self._run.estimates[self._home].learn(PROGRAM, shard.estimate_ns, took_ns)


class MeshdPolicy(PlacementPolicy):
    """meshd's placement: auctions based on probes and bids, plus work stealing.

    Decisions are made by the classes that the daemon uses. This class delivers their probes, bids
    and offers, each after the delay of its path. Unlike the other policies, it also sends each
    job's inputs to its guardians.

    Args:
        rule: A user's placement rule, which replaces auctions and stealing.
    """

    measures_runs = True

    uses_power = True
    """Whether placement takes the energy cost of running a shard into account."""

    retry_ns = SECOND
    """Delay before shards that found no node are placed again."""

    def __init__(self, run: PlacementRun, rule: UserFunction | None = None) -> None:
        self._run = run
        self._names = [name_of(node) for node in range(len(run.hosts))]
        self._rule = rule
        order = np.argsort(run.mesh.delay_ns, axis=1, kind="stable")
        self._near: list[list[int]] = order[:, 1 : VICTIMS_MAX + 1].tolist()
        self._clusters = [Cluster(name) for name in self._names]
        self._routers = self._new_routers()
        self._bidders = [_bidder(run, node) for node in range(len(run.hosts))]
        self._beacons = BeaconSpread(run, self._bidders)
        self._submitters = {
            home: SubmitterBroker(
                run, home, self._routers[home], self._clusters[home], self._rule, self.uses_power
            )
            for home in sorted(set(run.mesh.access))
        }
        self._jobs: dict[JobId, BenchmarkJob] = {}
        """The job of each placement request, by the id under which the broker knows it."""
        self._first_job_at: Instant | None = None
        if rule is None:
            run.call_at(0, self._search_for_work)
        else:
            self._beacons.announce_conditions()
            for home, broker in self._submitters.items():
                broker.loads.measure_own = self._bidders[home].condition

    def _new_routers(self) -> Sequence[Router]:
        mesh = self._run.mesh
        plan = frozen_plan(mesh)
        routers = [FrozenRouter(cluster, mesh) for cluster in self._clusters[: mesh.satellites]]
        load_plan(routers, plan)
        for cluster in self._clusters[: mesh.satellites]:
            cluster.directory.geometry = GivenSunlight(plan, self._run.lights)
        return routers

    def on_load_changed(self, node: int, now: Instant) -> None:
        self._beacons.update(node, now)

    def on_node_updated(self, node: int, now: Instant) -> None:
        self._beacons.update(node, now)

    def failure_noticed_at(self, home: int, node: int, lapse: Instant, now: Instant) -> Instant:
        """Return the earlier of lease expiry and the time at which `home` learns of the failure.

        As in `JobCoordinator`, a shard offered after the failure became known is only noticed as
        lost when its lease expires.
        """
        gone_at = self._run.failure_known_at(home, node)
        return min(lapse, gone_at) if gone_at > now else lapse

    def place(self, home: int, shards: Sequence[BenchmarkShard], now: Instant) -> None:
        run = self._run
        self._check_progress(now)
        broker = self._submitters[home]
        broker.read_gossip(self._beacons, now)
        for shard in shards:
            if shard.node >= 0:
                self._tell_rule(shard, shard.node, "lease-expired", 0, now)
        if _id_of(shards[0].job) not in self._jobs:
            run.copy_to_guardians(shards[0].job, now)
        trips_ns = []
        for effect in broker.request(self._request(shards), now):
            assert isinstance(effect, PayloadOffered)
            node = int(effect.destination)
            probe = protocols.JOB.decode(effect.payload)
            run.messages += 1
            behind_ns = self._announce(home, node, 0, now)
            run.call_at(
                run.mesh.arrival(home, node, now), self._on_probe, node, home, probe, behind_ns
            )
            trips_ns.append(broker.loads.trip_ns(effect.destination, now))
        if trips_ns:
            run.call_at(now + 2 * max(trips_ns) + PATIENCE_NS, self._wake, home)
        self._offer_results(home, now)

    def _request(self, shards: Sequence[BenchmarkShard]) -> PlacementRequest:
        """Describe some shards of one job as its coordinator would."""
        world = self._run.world
        job = shards[0].job
        name = _id_of(job)
        self._jobs[name] = job
        own = tuple(
            ShardSpec(Cid(f"{name}/{number}"), weight=shard.estimate_ns / SECOND)
            for number, shard in enumerate(job.shards)
        )
        for shard in own:
            assert shard.input is not None
            self._submitters[job.home].transfer_costs.set_size(shard.input, world.input_bytes)
        spec = JobSpec(
            world.name,
            KIND,
            own,
            model=Cid(PROGRAM[1]),
            estimate_s=1.0,
            output_bytes=world.output_bytes,
        )
        numbers = tuple(job.shards.index(shard) for shard in shards)
        sink = self._names[job.home]
        return PlacementRequest(
            name,
            spec,
            spec,
            numbers,
            sink,
            own=dict(enumerate(own)),
            waiting=len(shards),
            soft_deadline=job.at + job.deadline_ns,
        )

    def _check_progress(self, now: Instant) -> None:
        """Raise InputError "bad-function" if a user's rule leaves shards unplaced for too long."""
        world = self._run.world
        first_at = self._first_job_at = self._first_job_at or now
        first_by = max(first_at, min(world.warm_ns, first_at + FIRST_SHARD_NS))
        if self._rule and now > (SPANS_MAX * world.span_ns if self._run.messages else first_by):
            problem = f"still leaves shards unplaced after {now / SECOND:.0f} s"
            raise self._rule.error(f"{problem} in the world {world.name}")

    def _announce(self, home: int, node: int, size_bytes: int, now: Instant) -> Duration:
        """Announce a transfer to each link from `home` to `node`, and return the longest queue
        delay.
        """
        hint = TransferHint(size_bytes)
        for here, there in pairwise(self._run.mesh.path(home, node)):
            hint = self._routers[here].link_load.announce(hint, self._names[there], now)
        return hint.behind_ns

    def _on_probe(
        self, node: int, home: int, probe: Probe, behind_ns: Duration, now: Instant
    ) -> None:
        run = self._run
        if node in run.dead:
            return
        bid = self._bidders[node].bid(self._names[home], probe, now, behind_ns)
        run.messages += 1
        run.call_at(run.mesh.arrival(node, home, now), self._on_bid, home, self._names[node], bid)

    def _on_bid(self, home: int, source: NodeId, bid: Bid, now: Instant) -> None:
        broker = self._submitters[home]
        broker.on_bid(source, broker.loads.corrected(source, bid, now), now)
        self._offer_results(home, now)

    def _wake(self, home: int, now: Instant) -> None:
        self._submitters[home].wake(now)
        self._offer_results(home, now)

    def _offer_results(self, home: int, now: Instant) -> None:
        """Offer the shards of finished auctions to the winners, and retry the others later."""
        unplaced: dict[BenchmarkJob, list[BenchmarkShard]] = {}
        for placement in self._submitters[home].take_placements(now):
            job = self._jobs[placement.job]
            if placement.refusal is not None:
                assert self._rule is not None
                advice = "the benchmark scores only rules that place every shard; use a scenario"
                raise self._rule.error(f"refused a shard with {placement.refusal.code}: {advice}")
            if placement.node is None:
                unplaced.setdefault(job, []).append(job.shards[placement.shard])
            else:
                self._offer(job.shards[placement.shard], placement, now)
        for shards in unplaced.values():
            self._run.call_at(now + self.retry_ns, self.place, home, shards)

    def _offer(self, shard: BenchmarkShard, placement: ShardPlacement, now: Instant) -> None:
        home = shard.job.home
        node = placement.node
        lot = placement.lot
        assert node is not None
        self._submitters[home].loads.on_sent(node, shard, lot.work_ns, now, placement.booking)
        self._announce(home, int(node), lot.size_bytes, now)
        self._run.offer(shard, home, int(node), now)

    def on_finished(self, home: int, node: int, shard: BenchmarkShard, now: Instant) -> None:
        broker = self._submitters[home]
        broker.on_ran(shard, self._names[node], now)
        broker.loads.on_ended(self._names[node], shard)
        self._tell_rule(shard, node, "ok", shard.ran_ns, now)

    def _tell_rule(
        self, shard: BenchmarkShard, node: int, code: str, run_ns: Duration, now: Instant
    ) -> None:
        """Report how a shard fared to the submitter's instance of a user's rule, if any."""
        job = shard.job
        if rule := self._submitters[job.home].rule:
            key = _id_of(job), job.shards.index(shard)
            rule.on_outcome(key, self._names[node], code, run_ns, now)

    # --- stealing -------------------------------------------------------------------------------

    def _search_for_work(self, now: Instant) -> None:
        """Let every node with a free slot look for a queue, as `WorkStealing.review` does."""
        run = self._run
        for node in run.mesh.in_contact(now):
            self.on_idle(node, now)
        run.call_at(now + max(SEARCH_GAP_NS, run.period_ns), self._search_for_work)

    def on_idle(self, node: int, now: Instant) -> None:
        """Ask the nearby satellite with the longest queue for a shard, if a slot is free here."""
        run = self._run
        if self._rule is not None:  # A user's rule has the last word.
            return
        present = run.mesh.in_contact(now)
        if node in run.dead or node not in present or not self._bidders[node].free_slots(now):
            return
        delays = run.mesh.delays[node]
        victim = choose_victim(
            (self._names[other], issued.beacon.wait_ns, delays[other])
            for other in self._near[node]
            if other in present and (issued := self._beacons.heard(node, other))
        )
        if victim is not None:
            (steal,) = self._bidders[node].steals(1, now)
            run.messages += 1
            arrives_at = run.mesh.arrival(node, int(victim), now)
            run.call_at(arrives_at, self._on_steal, int(victim), node, steal)

    def _on_steal(self, node: int, thief: int, steal: Steal, now: Instant) -> None:
        """Let the victim tell a submitter of the shard that it can give up, if it has one."""
        run = self._run
        trip_ns = run.mesh.delays[node][thief]
        key = self._bidders[node].give_up(steal, trip_ns, now, lambda key: (KIND, ONE_SLOT))
        if key is not None:
            run.messages += 1
            run.call_at(
                run.mesh.arrival(node, key[0].job.home, now), self._on_yield, key, node, thief
            )

    def _on_yield(
        self, key: tuple[BenchmarkShard, int], node: int, thief: int, now: Instant
    ) -> None:
        """Complete a steal at the submitter: offer the shard to the thief and cancel it
        at `node`.
        """
        shard, attempt = key
        if shard.attempt != attempt:
            return
        run = self._run
        home = shard.job.home
        broker = self._submitters[home]
        broker.read_gossip(self._beacons, now)
        if not broker.loads.accepts(self._names[thief], KIND, self._names[home], now):
            return
        if broker.loads.speeds.is_much_slower(self._names[thief], self._names[node], now):
            return
        move = broker.move(self._request([shard]), self._names[node], self._names[thief], now)
        if move is None:
            return
        broker.loads.on_ended(self._names[node], shard)
        self._offer(shard, move, now)
        run.messages += 1
        run.call_at(run.mesh.arrival(home, node, now), run.release, key, node)


def _bidder(run: PlacementRun, node: int) -> Bidder[ShardAttempt]:
    """Return the bidder of a satellite in an open mesh, without outages or checkpoints."""
    me = name_of(node)
    policy = run.work_policies[node]
    schedule: SlotSchedule[Any] = run.schedules[node]
    trust = Trust(me, TrustPolicy(), modelled_verifier())
    return Bidder(
        me,
        policy,
        schedule=schedule,
        supply=run.supplies[node],
        admission=ShardAdmission(me, policy, trust, {}, schedule, OwnDisk()),
        outages=Outages(me),
        pace=REAL_TIME,
        preemptible=lambda now: {},
        lowest_preemptible=lambda: None,
    )


def _id_of(job: BenchmarkJob) -> JobId:
    """Return the id under which a broker knows a benchmark job."""
    return JobId(str(id(job)))


class MeshdWithoutPower(MeshdPolicy):
    """meshd's placement with energy costs ignored, to measure the benefit of considering them."""

    uses_power = False
