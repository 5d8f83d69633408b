"""Decides which jobs of a lattice are wide, and how many shards each of their children gets.

A wide job has more long shards than its coordinator's neighbourhood has slots, and little data to
move. Its children are sized to the free slots of their zones, so that all shards run at once. For a
job with a region, only the satellites that stay inside for a whole run count.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import chain

from msgspec.structs import replace

from meshd.scheduler.jobs.child_files import own_blobs
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.coordinator.split import CHILD_SHARDS_MAX
from meshd.scheduler.placement.broker import NODES_MAX, ResourceBroker
from meshd.scheduler.placement.candidates import Candidate
from meshd.scheduler.placement.constraints import belongs_to, regions_of
from meshd.scheduler.placement.estimates import claimed_ns
from meshd.scheduler.placement.node_loads import LoadTable
from meshd.scheduler.placement.request import Lot, expected_bytes
from meshd.scheduler.placement.widening import free_slots, is_worth_widening
from meshd.scheduler.zones.directory import ZoneDirectory
from meshd.scheduler.zones.layout import ZONE_SATELLITES_MAX
from protocols.jobspec import JobSpec, PlacementSpec
from protocols.types import SECOND, Duration, Instant, NodeId
from protocols.zones import Tally

WIDE_SHARDS_MIN = ZONE_SATELLITES_MAX + 1
"""Smallest number of waiting shards for which a job may be wide. Fewer fit into one zone."""

SPLIT_COST_NS = 10 * SECOND
"""Time that a split must save, which is about twice what starting and polling children costs."""

HOST_SHARE = 0.7
"""Fraction of its neighbourhood's free slots that a host counts on, as neighbourhoods overlap."""

STATION_LINKS_MIN = 4
"""Number of linked satellites from which a station expects no gap, which would end its children."""

ZONE_SAMPLES = 4
"""Number of a zone's satellites whose positions show how much of the zone is in a region."""


@dataclass(frozen=True, slots=True)
class ChildSizer:
    """Compares the work of a job with the slots of this node's neighbourhood and of far zones."""

    me: NodeId
    loads: LoadTable
    broker: ResourceBroker
    zones: ZoneDirectory

    def is_wide(self, job: ActiveJob, now: Instant) -> bool:
        """Return whether a job's shards would wait longer than it takes to move them far away."""
        spec = job.row.spec
        near = self._neighbourhood(spec, now)
        if not near:
            return False
        shards = [job.spec_of(number) for number in job.waiting]
        run_ns = sum(self.broker.expect(spec.work(each), each) for each in shards) // len(shards)
        slots = sum(each.slots for each in self._usable(spec, now)) // _slots_per_shard(spec)
        start_ns = self.broker.transfer_costs.cluster.pace.stretch(SPLIT_COST_NS)
        moving_ns = start_ns + self._moving_ns(job, near[-1].node, now)
        return is_worth_widening(min(len(shards), CHILD_SHARDS_MAX), slots, run_ns, moving_ns)

    def must_stay_whole(self, job: ActiveJob, now: Instant) -> bool:
        """Return whether a job that one coordinator can run would lose too much in children.

        Guardians do not keep the checkpoints of children, and zone summaries know nothing of
        labels or hardware.
        """
        spec = job.row.spec
        cluster = self.broker.transfer_costs.cluster
        if job.being_placed or job.rows_held() or any(w.limits.checkpoint_s for w in spec.works):
            return True
        anywhere = replace(spec.placement, region=None, sunlit=False)
        if belongs_to(cluster, self.me, anywhere.operator):  # Every host has this operator.
            anywhere = replace(anywhere, operator="")
        if self.broker.rule or anywhere != PlacementSpec() or spec.accelerator:
            return True
        if any(work.limits.gpu_demand.gpus for work in spec.works):
            return True
        site = cluster.directory.site(self.me)
        if site is None:
            return True
        is_station = not cluster.geometry.is_satellite(site)
        return is_station and len(cluster.geometry.peers_of(site, now)) < STATION_LINKS_MIN

    def has_far_capacity(self, job: ActiveJob, now: Instant) -> bool:
        """Return whether the known zones have twice as many free slots as there are nearby."""
        spec = job.row.spec
        spare = sum(max(0, each) for each in self._spare(spec, self.zones.tallies(now), now))
        return spare >= max(1, 2 * sum(each.slots for each in self._usable(spec, now)))

    def capacities(self, job: ActiveJob, hosts: Sequence[NodeId], now: Instant) -> list[int]:
        """Return how many shards each host could start at once, judging a far one by its zone."""
        spec = job.row.spec
        site_of = self.broker.transfer_costs.cluster.directory.site
        tallies = self.zones.tallies(now)
        spare = list(zip(tallies, self._spare(spec, tallies, now), strict=True))

        def capacity(host: NodeId) -> int:
            site = site_of(host)
            if host == self.me or site is None:
                return self.own_capacity(spec, now)
            zone = self.zones.layout.zone_of(site)
            free = sum(slots for each, slots in spare if each.first in zone)
            return max(0, free) // _slots_per_shard(spec)

        return [capacity(host) for host in hosts]

    def own_capacity(self, spec: JobSpec, now: Instant) -> int:
        """Return how many shards this node takes as a host, if all are to start at once."""
        return int(HOST_SHARE * free_slots(self._usable(spec, now))) // _slots_per_shard(spec)

    def _spare(self, spec: JobSpec, tallies: Sequence[Tally], now: Instant) -> list[int]:
        """Return each tally's free slots less its queue, times its share in a job's regions."""
        if not regions_of(spec.placement):
            return [each.free - each.queued for each in tallies]
        samples = [_sample_of(each) for each in tallies]
        inside = self._inside(spec, chain.from_iterable(samples), now)
        return [
            (each.free - each.queued) * sum(site in inside for site in sites) // ZONE_SAMPLES
            for each, sites in zip(tallies, samples, strict=True)
        ]

    def _usable(self, spec: JobSpec, now: Instant) -> list[Candidate]:
        """Return the nodes of the neighbourhood that are in a job's regions, if it has any."""
        near = self._neighbourhood(spec, now)
        if not regions_of(spec.placement):
            return near
        site_of = self.broker.transfer_costs.cluster.directory.site
        by_site = {site: each for each in near if (site := site_of(each.node)) is not None}
        inside = self._inside(spec, by_site, now)
        return [each for site, each in by_site.items() if site in inside]

    def _inside(self, spec: JobSpec, sites: Iterable[int], now: Instant) -> set[int]:
        """Return the sites that are in a job's regions now, and after its longest shard."""
        end = now + max((claimed_ns(spec.work(each), each) for each in spec.shards), default=0)
        geometry = self.broker.transfer_costs.cluster.geometry
        return set(geometry.sites_inside(regions_of(spec.placement), list(sites), (now, end)))

    def _neighbourhood(self, spec: JobSpec, now: Instant) -> list[Candidate]:
        near = self.loads.candidates(spec.kind, self.me, now, NODES_MAX)
        if operator := spec.placement.operator:
            cluster = self.broker.transfer_costs.cluster
            return [each for each in near if belongs_to(cluster, each.node, operator)]
        return near

    def _moving_ns(self, job: ActiveJob, towards: NodeId, now: Instant) -> Duration:
        """Return the time to move a job's data through hosts, at the rate towards some node.

        Inputs and outputs are sent twice. Shared files go to each host, and on to its zone.
        """
        spec = job.row.spec
        costs = self.broker.transfer_costs
        own = {cid for shard in spec.shards for cid in own_blobs(spec, shard)}
        output_bytes = sum(expected_bytes(spec.work(shard), shard) for shard in spec.shards)
        copies = len(job.waiting) // ZONE_SATELLITES_MAX + ZONE_SATELLITES_MAX
        size_bytes = 2 * (costs.size_bytes(own) + output_bytes)
        size_bytes += copies * costs.size_bytes(set(spec.cids) - own)
        return costs.sending_ns(Lot(0, size_bytes=size_bytes), towards, now)


def child_sizes(shards: int, capacities: Sequence[int]) -> list[int]:
    """Return the largest number of shards for each host, given how many it can start at once.

    If the hosts cannot start all shards, they share them in proportion. If none has a free slot,
    they share them equally.
    """
    weights = capacities if any(capacities) else [1] * len(capacities)
    total = sum(weights)
    return [-(-weight * max(shards, total) // total) for weight in weights]


def _sample_of(tally: Tally) -> list[int]:
    """Return the sites in the middle of `ZONE_SAMPLES` equal parts of a tally."""
    halves = 2 * ZONE_SAMPLES
    return [tally.first + tally.satellites * half // halves for half in range(1, halves, 2)]


def _slots_per_shard(spec: JobSpec) -> int:
    return max(work.limits.slots for work in spec.works)
