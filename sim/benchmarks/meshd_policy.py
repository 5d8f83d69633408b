"""Adapter that runs the daemon's own placement code as a policy in the placement benchmark."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise
from typing import cast

import numpy as np
from msgspec.structs import replace

import protocols
from meshd.base.intake.functions import UserFunction
from meshd.base.waits import REAL_TIME
from meshd.core import PayloadOffered
from meshd.core.roster import Member
from meshd.orbits.contacts.plan import Contact
from meshd.routing.blob_holders import BlobHolders
from meshd.routing.directory import Directory
from meshd.routing.link_load import LinkLoad
from meshd.routing.local_health import LocalHealth
from meshd.routing.node_index import NodeIndex
from meshd.routing.outages import Outages
from meshd.routing.route_cache import Delays
from meshd.routing.router import PredictedHop, Prediction, Router
from meshd.scheduler.jobs.holder.stealing import VICTIMS_MAX, choose_victim
from meshd.scheduler.placement.auction import PATIENCE_NS
from meshd.scheduler.placement.broker import ResourceBroker, ShardPlacement
from meshd.scheduler.placement.candidates import MAINS, NEVER_NS
from meshd.scheduler.placement.constraints import PlacementConstraints
from meshd.scheduler.placement.node_loads import LoadTable
from meshd.scheduler.placement.own_rule import OwnPlacement
from meshd.scheduler.placement.request import PlacementRequest
from meshd.scheduler.placement.transfer_cost import TransferCosts
from protocols.forward import TransferHint
from protocols.job import Bid, Probe
from protocols.jobspec import JobSpec, Kind, ShardSpec
from protocols.record import Beacon
from protocols.types import MINUTE, SECOND, Cid, Duration, Instant, JobId, NodeId
from sim.benchmarks.constellation import RATE_BPS, sending_ns
from sim.benchmarks.placement_run import PROGRAM, PlacementPolicy, PlacementRun
from sim.benchmarks.workloads import BenchmarkJob, BenchmarkShard
from sim.engine.random_streams import random_stream

KIND: Kind = "onnx"
"""Job kind that every benchmark shard has and every satellite supports."""

CONTACT = Contact(0, 0, NEVER_NS, RATE_BPS)
"""A permanent contact at the benchmark's link rate, reported to `LinkLoad` for any neighbour."""

SPANS_MAX = 10
"""Multiple of a workload's length after which a user's rule must have placed every shard."""

FIRST_SHARD_NS = 10 * MINUTE
"""Time after the first job by which a user's rule must have placed a shard.

The limit is the end of the warm-up if that is sooner.
"""


class RouterStub:
    """A stand-in for a satellite's router in a frozen network, with only what placement needs."""

    plan_end = None
    required_features: frozenset[str] = frozenset()

    def __init__(self, run: PlacementRun, home: int, names: list[NodeId]) -> None:
        self._run = run
        self._home = home
        self._names = names
        self.plan = None
        self.geometry = run.geometry
        self.directory = self
        """The stub also answers the questions that placement asks of the directory."""
        self.members: dict[NodeId, Member] = {}
        self.link_load = LinkLoad(lambda node, now: CONTACT)
        self.thin_links: dict[tuple[NodeId, NodeId], int] = {}
        self.blob_holders = BlobHolders()
        self.local_health = LocalHealth()
        self.outages = Outages(names[home])
        self._delays: dict[NodeId, Delays] = {}

    supports = Directory.supports
    lacking = Directory.lacking

    def delays_from(self, node: NodeId, now: Instant) -> Delays:
        if node not in self._delays:
            vertex = {name: place for place, name in enumerate(self._names)}
            index = NodeIndex(vertex, dict(enumerate(self._names)), frozenset())
            self._delays[node] = Delays(index, self._run.mesh.delay_ns[int(node)], 0)
        return self._delays[node]

    def predict(self, source: NodeId, target: NodeId, at: Instant) -> Prediction:
        arrives_at = self._run.mesh.arrival(int(source), int(target), at)
        return Prediction(at, source, (PredictedHop(target, at, arrives_at),))

    def transfer_arrival(
        self, source: NodeId, target: NodeId, at: Instant, size_bytes: int
    ) -> Instant:
        return self.predict(source, target, at).arrive + sending_ns(size_bytes)

    def first_hop_to(self, node: NodeId, now: Instant) -> NodeId | None:
        hop = int(self._run.mesh.tree(self._home)[1][int(node)])
        return None if hop == self._home else self._names[hop]

    def site(self, node: NodeId) -> int:
        return int(node)

    @property
    def suspects(self) -> set[NodeId]:
        """The failed satellites whose failure this satellite has learned of by now."""
        run = self._run
        home = self._home
        return {
            self._names[node] for node in run.dead if run.now >= run.failure_known_at(home, node)
        }


class SubmitterBroker(ResourceBroker):
    """The daemon's broker at a node that submits jobs, fed with the benchmark's beacons."""

    def __init__(
        self, run: PlacementRun, home: int, router: Router, rule: UserFunction | None
    ) -> None:
        self._run = run
        self._home = home
        self._names = names = [NodeId(str(node)) for node in range(len(run.hosts))]
        self.loads = LoadTable(names[home], router, (KIND,))
        costs = TransferCosts(names[home], router)
        rng = random_stream(run.seed, "judge", "auctions", home)
        constraints = PlacementConstraints(router)
        estimates = run.estimates[home]
        own = None if rule is None else OwnPlacement(rule, rng)
        super().__init__(
            names[home], self.loads, constraints, costs, rng, REAL_TIME, own, estimates
        )
        for name, host in zip(names, run.hosts, strict=True):
            idle = Beacon(host.slots, 0, 0, 0, host.speed, (KIND,))
            self.loads.set_idle_beacon(name, idle, 0)  # a daemon learns this from presence records
        self._newest = np.full(len(names), -1)

    def read_beacons(self, now: Instant, uses_power: bool) -> None:
        """Update the load table with the newest beacons that have arrived since the last call."""
        run = self._run
        numbers = run.latest_beacons(self._home, now)
        for node in np.flatnonzero(numbers > self._newest).tolist():
            number = int(numbers[node])
            wait, busy, speed, power = run.beacon_of(node, number)
            if power is not None and not uses_power:
                power = replace(power, charge=MAINS.charge, temperature_k=MAINS.temperature_k)
            slots = run.hosts[node].slots
            running = min(busy, slots)
            beacon = Beacon(slots, running, busy - running, wait, speed, (KIND,), power)
            self.loads.on_beacon(self._names[node], beacon, number * run.period_ns)
        self._newest = numbers


class MeshdPolicy(PlacementPolicy):
    """meshd's placement: auctions based on probes and bids, plus work stealing.

    Decisions are made by the classes that the daemon uses. This class delivers their probes, bids
    and offers, each after the delay of its path.

    Args:
        rule: A user's placement rule, which replaces auctions and stealing.
    """

    uses_power = True
    """Whether placement takes the energy cost of running a shard into account."""

    retry_ns = SECOND
    """Delay before shards that found no node are placed again."""

    def __init__(self, run: PlacementRun, rule: UserFunction | None = None) -> None:
        self._run = run
        self._names = [NodeId(str(node)) for node in range(len(run.hosts))]
        self._rule = rule
        order = np.argsort(run.mesh.delay_ns, axis=1, kind="stable")
        self._near: list[list[int]] = order[:, 1 : VICTIMS_MAX + 1].tolist()
        self._routers = [self._router(node) for node in range(len(run.hosts))]
        self._submitters = {
            home: SubmitterBroker(run, home, self._routers[home], self._rule)
            for home in sorted(set(run.mesh.access))
        }
        self._jobs: dict[JobId, BenchmarkJob] = {}
        """The job of each placement request, by the id under which the broker knows it."""
        self._first_job_at: Instant | None = None

    def _router(self, node: int) -> Router:
        return cast(Router, RouterStub(self._run, node, self._names))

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
        broker.read_beacons(now, self.uses_power)
        for shard in shards:
            if shard.node >= 0:
                self._tell_rule(shard, shard.node, "lease-expired", 0, now)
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
        """Reply to a probe with a bid and reserve capacity for it, as `ShardRunner` does."""
        run = self._run
        if node in run.dead:
            return
        schedule = run.schedules[node]
        begins = run.supplies[node].earliest(probe.work_ns, now)
        times = [] if begins is None else schedule.free_ns(now, probe.priority)
        free = tuple(max(at, (begins or now) - now) for at in times)
        schedule.hold(home, probe.ask, probe.priority, probe.work_ns, now + probe.hold_ns)
        bid = Bid(probe.ask, "ok", free, schedule.speed, behind_ns)
        run.messages += 1
        run.call_at(run.mesh.arrival(node, home, now), self._on_bid, home, self._names[node], bid)

    def _on_bid(self, home: int, source: NodeId, bid: Bid, now: Instant) -> None:
        self._submitters[home].on_bid(source, bid, now)
        self._offer_results(home, now)

    def _wake(self, home: int, now: Instant) -> None:
        self._submitters[home].wake(now)
        self._offer_results(home, now)

    def _offer_results(self, home: int, now: Instant) -> None:
        """Offer the shards of finished auctions to the winners, and retry the others later."""
        unplaced: dict[BenchmarkJob, list[BenchmarkShard]] = {}
        for placement in self._submitters[home].take_placements(now):
            job = self._jobs[placement.job]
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
        self._submitters[home].loads.on_ended(self._names[node], shard)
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

    def on_idle(self, node: int, now: Instant) -> None:
        """Send a steal request to the nearby satellite whose queued shards would gain
        most, if any.
        """
        run = self._run
        present = run.mesh.in_contact(now)
        if self._rule is not None or node not in present:  # A user's rule has the last word.
            return
        delays = self._run.mesh.delays[node]
        numbers = run.latest_beacons(node, now).tolist()
        neighbours = [
            (self._names[other], run.beacon_of(other, numbers[other])[0], delays[other])
            for other in self._near[node]
            if numbers[other] >= 0 and other in present
        ]
        victim = choose_victim(neighbours)
        if victim is not None:
            run.messages += 1
            run.call_at(run.mesh.arrival(node, int(victim), now), self._on_steal, int(victim), node)

    def _on_steal(self, node: int, thief: int, now: Instant) -> None:
        """Handle a steal request at the victim, which tells the submitter of a shard it can give
        up.
        """
        run = self._run
        delays = run.mesh.delays[node]
        key = run.schedules[node].stealable(run.schedules[thief].speed, 4 * delays[thief], now)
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
        broker.read_beacons(now, self.uses_power)
        if not broker.loads.accepts(self._names[thief], KIND, self._names[home], now):
            return
        move = broker.move(self._request([shard]), self._names[node], self._names[thief], now)
        if move is None:
            return
        broker.loads.on_ended(self._names[node], shard)
        self._offer(shard, move, now)
        run.messages += 1
        run.call_at(run.mesh.arrival(home, node, now), run.release, key, node)


def _id_of(job: BenchmarkJob) -> JobId:
    """Return the id under which a broker knows a benchmark job."""
    return JobId(str(id(job)))


class MeshdWithoutPower(MeshdPolicy):
    """meshd's placement with energy costs ignored, to measure the benefit of considering them."""

    uses_power = False
