"""Adapter that runs the daemon's own placement code as a policy in the placement benchmark."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise
from typing import Any

import numpy as np

from meshd.base.intake.functions import UserFunction
from meshd.orbits.contacts.plan import Contact
from meshd.routing.link_load import LinkLoad
from meshd.routing.node_index import NodeIndex
from meshd.routing.route_cache import Delays
from meshd.scheduler.jobs.stealing import VICTIMS_MAX, choose_victim
from meshd.scheduler.placement.auction import PATIENCE_NS, Auctioneer
from meshd.scheduler.placement.candidates import (
    NEVER_NS,
    Candidate,
    CandidateCache,
    CandidateTable,
    with_energy_cost,
)
from meshd.scheduler.placement.node_loads import LoadTable
from meshd.scheduler.placement.own_rule import OwnPlacement, PlacementShard
from meshd.scheduler.placement.request import Lot
from meshd.scheduler.placement.transfer_cost import TransferCosts
from protocols.forward import TransferHint
from protocols.job import Bid, Probe
from protocols.jobspec import Kind
from protocols.record import Beacon
from protocols.types import SECOND, Duration, Instant, NodeId
from sim.benchmarks.constellation import RATE_BPS
from sim.benchmarks.placement_run import PlacementPolicy, PlacementRun
from sim.benchmarks.workloads import BenchmarkShard
from sim.engine.random_streams import random_stream

KIND: Kind = "onnx"
"""Job kind that every benchmark shard has and every satellite supports."""

CONTACT = Contact(0, 0, NEVER_NS, RATE_BPS)
"""A permanent contact at the benchmark's link rate, reported to `LinkLoad` for any neighbour."""

SPANS_MAX = 10
"""Multiple of a workload's length after which a user's rule must have placed every shard.

It must place its first shard during the warm-up.
"""


class RouterStub:
    """A stand-in for a satellite's router, with only what `LoadTable` and `TransferCosts` need."""

    def __init__(
        self, run: PlacementRun, home: int, names: list[NodeId], link_load: LinkLoad
    ) -> None:
        self._run = run
        self._home = home
        self._names = names
        self.plan = None
        self.geometry = run.geometry
        self.directory = self
        """The stub also answers the two questions that placement asks of the directory."""
        self.link_load = link_load
        vertex = {name: place for place, name in enumerate(names)}
        self._binding = NodeIndex(vertex, dict(enumerate(names)), frozenset())
        self._delays: dict[NodeId, Delays] = {}

    def delays_from(self, node: NodeId, now: Instant) -> Delays:
        if node not in self._delays:
            delays = self._run.mesh.delay_ns[int(node)]
            self._delays[node] = Delays(self._binding, delays, 0)
        return self._delays[node]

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


class SubmitterState:
    """The placement state of a satellite that submits jobs: known loads, link costs and
    auctions.
    """

    def __init__(
        self, run: PlacementRun, home: int, names: list[NodeId], link_load: LinkLoad
    ) -> None:
        self._run = run
        self._home = home
        self._names = names
        router: Any = RouterStub(run, home, names, link_load)
        self.loads = LoadTable(names[home], router, (KIND,))
        self.transfer_costs = TransferCosts(names[home], router)
        self.candidates = CandidateCache()
        self.auctions = Auctioneer(random_stream(run.seed, "judge", "auctions", home))
        for name, host in zip(names, run.hosts, strict=True):
            idle = Beacon(host.slots, 0, 0, 0, host.speed, (KIND,))
            self.loads.set_idle_beacon(name, idle, 0)  # a daemon learns this from presence records
        self._newest = np.full(len(names), -1)

    def read_beacons(self, now: Instant) -> None:
        """Update the load table with the newest beacons that have arrived since the last call."""
        run = self._run
        numbers = run.latest_beacons(self._home, now)
        for node in np.flatnonzero(numbers > self._newest).tolist():
            number = int(numbers[node])
            wait, busy, speed, power = run.beacon_of(node, number)
            slots = run.hosts[node].slots
            running = min(busy, slots)
            beacon = Beacon(slots, running, busy - running, wait, speed, (KIND,), power)
            self.loads.on_beacon(self._names[node], beacon, number * run.period_ns)
        self._newest = numbers


class MeshdPolicy(PlacementPolicy):
    """meshd's placement: auctions based on probes and bids, plus work stealing.

    Decisions are made by the classes that the daemon uses. This class delivers their probes, bids
    and offers, each after the propagation delay of its path.
    """

    uses_power = True
    """Whether placement takes the energy cost of running a shard into account."""

    def __init__(self, run: PlacementRun) -> None:
        self._run = run
        self._names = [NodeId(str(node)) for node in range(len(run.hosts))]
        homes = sorted(set(run.mesh.access))
        order = np.argsort(run.mesh.delay_ns, axis=1, kind="stable")
        self._near: list[list[int]] = order[:, 1 : VICTIMS_MAX + 1].tolist()
        self._link_loads = [LinkLoad(lambda node, now: CONTACT) for _ in run.hosts]
        self._submitters = {
            home: SubmitterState(run, home, self._names, self._link_loads[home]) for home in homes
        }

    def failure_noticed_at(self, home: int, node: int, lapse: Instant, now: Instant) -> Instant:
        """Return the earlier of lease expiry and the time at which `home` learns of the failure.

        As in `JobCoordinator`, a shard offered after the failure became known is only noticed as
        lost when its lease expires.
        """
        gone_at = self._run.failure_known_at(home, node)
        return min(lapse, gone_at) if gone_at > now else lapse

    def place(self, home: int, shards: Sequence[BenchmarkShard], now: Instant) -> None:
        submitter = self._submitters[home]
        run = self._run
        submitter.read_beacons(now)
        size = run.world.input_bytes
        lots = [Lot(run.expect(shard), (), size) for shard in shards]
        near = submitter.loads.candidates(KIND, self._names[home], now)
        table = submitter.candidates.table_of(near)
        if self.uses_power:
            table = with_energy_cost(table, max(lot.work_ns for lot in lots), now)
        table = submitter.transfer_costs.with_link_costs(table, now)
        self._open(home, shards, lots, near, table, now)
        self._offer_results(home, now)

    def _open(
        self,
        home: int,
        shards: Sequence[BenchmarkShard],
        lots: list[Lot],
        near: list[Candidate],
        table: CandidateTable,
        now: Instant,
    ) -> None:
        """Open an auction among the candidates `near`, whose arrays are `table`."""
        run = self._run
        probes = self._submitters[home].auctions.open(shards, lots, table, now, KIND)
        for node, probe in probes:
            run.messages += 1
            behind_ns = self._announce(home, int(node), 0, now)
            run.call_at(
                now + run.mesh.delays[home][int(node)],
                self._on_probe,
                int(node),
                home,
                probe,
                behind_ns,
            )
        if probes:
            slowest_ns = 2 * max(run.mesh.delays[home][int(node)] for node, _ in probes)
            run.call_at(now + slowest_ns + PATIENCE_NS, self._wake, home)

    def _announce(self, home: int, node: int, size_bytes: int, now: Instant) -> Duration:
        """Announce a transfer to each link from `home` to `node`, and return the longest queue
        delay.
        """
        hint = TransferHint(size_bytes)
        for here, there in pairwise(self._run.mesh.path(home, node)):
            hint = self._link_loads[here].announce(hint, self._names[there], now)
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
        run.call_at(now + run.mesh.delays[node][home], self._on_bid, home, self._names[node], bid)

    def _on_bid(self, home: int, source: NodeId, bid: Bid, now: Instant) -> None:
        self._submitters[home].loads.on_bid(source, bid, now)
        self._submitters[home].auctions.on_bid(source, bid, now)
        self._offer_results(home, now)

    def _wake(self, home: int, now: Instant) -> None:
        self._submitters[home].auctions.wake(now)
        self._offer_results(home, now)

    def _offer_results(self, home: int, now: Instant) -> None:
        """Offer the shards of finished auctions to the winners. Retry unplaced shards after 1 s."""
        submitter = self._submitters[home]
        for auction in submitter.auctions.take_results():
            for index, node in auction.nodes.items():
                shard = auction.subject[index]
                lot = auction.lots[index]
                if node is None:
                    self._run.call_at(now + 10**9, self.place, home, [shard])
                    continue
                submitter.loads.on_sent(node, shard, lot.work_ns, now)
                self._announce(home, int(node), lot.size_bytes, now)
                self._run.offer(shard, home, int(node), now)

    def on_finished(self, home: int, node: int, shard: BenchmarkShard, now: Instant) -> None:
        self._submitters[home].loads.on_ended(self._names[node], shard)

    # --- stealing -------------------------------------------------------------------------------

    def on_idle(self, node: int, now: Instant) -> None:
        """Send a steal request to the nearby satellite whose queued shards would gain
        most, if any.
        """
        run = self._run
        delays = self._run.mesh.delays[node]
        numbers = run.latest_beacons(node, now).tolist()
        neighbours = [
            (self._names[other], run.beacon_of(other, numbers[other])[0], delays[other])
            for other in self._near[node]
            if numbers[other] >= 0
        ]
        victim = choose_victim(neighbours)
        if victim is not None:
            run.messages += 1
            run.call_at(now + delays[int(victim)], self._on_steal, int(victim), node)

    def _on_steal(self, node: int, thief: int, now: Instant) -> None:
        """Handle a steal request at the victim, which tells the submitter of a shard it can give
        up.
        """
        run = self._run
        delays = run.mesh.delays[node]
        key = run.schedules[node].stealable(run.schedules[thief].speed, 4 * delays[thief], now)
        if key is not None:
            run.messages += 1
            run.call_at(now + delays[key[0].job.home], self._on_yield, key, node, thief)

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
        loads = self._submitters[home].loads
        loads.on_ended(self._names[node], shard)
        loads.on_sent(self._names[thief], shard, run.expect(shard), now)
        self._announce(home, thief, run.world.input_bytes, now)
        run.offer(shard, home, thief, now)
        run.messages += 1
        run.call_at(now + run.mesh.delays[home][node], run.release, key, node)


class MeshdWithoutPower(MeshdPolicy):
    """meshd's placement with energy costs ignored, to measure the benefit of considering them."""

    uses_power = False


class OwnRulePolicy(MeshdPolicy):
    """A user's placement rule, with the knowledge that a daemon would give it."""

    def __init__(self, function: UserFunction, run: PlacementRun) -> None:
        super().__init__(run)
        self._rule = OwnPlacement(function)

    def _open(
        self,
        home: int,
        shards: Sequence[BenchmarkShard],
        lots: list[Lot],
        near: list[Candidate],
        table: CandidateTable,
        now: Instant,
    ) -> None:
        world = self._run.world
        if now > (SPANS_MAX * world.span_ns if self._run.messages else world.warm_ns):
            problem = f"still leaves shards unplaced after {now / SECOND:.0f} s"
            raise self._rule.function.error(f"{problem} in the world {world.name}")
        described = [
            PlacementShard(world.name, shard.job.shards.index(shard), lot.work_ns, lot.size_bytes)
            for shard, lot in zip(shards, lots, strict=True)
        ]
        choose = self._rule.chooser(described, near, table, now)
        self._submitters[home].auctions.assign_by(choose, shards, lots, table, now)

    def on_idle(self, node: int, now: Instant) -> None:
        """Steal nothing, because the rule's choice is final."""
