"""The parent's side of child jobs: starts them in zones with free capacity, and collects results.

The parent stays an ordinary job, with its Raft group, rows and sink. A child's host is the holder
of all of the child's rows, each under a lease epoch. The sink fetches results from the host and
keeps the first for each shard, so exactly one counts however often a shard runs. A child is not
replicated: if its host is lost, the shards that the sink lacks go into a new child.
"""

from collections.abc import Iterable, Sequence
from itertools import islice
from random import Random
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

import protocols
from meshd.cluster.cluster import Cluster
from meshd.cluster.conditions import Role
from meshd.core import Effect, ReportJob
from meshd.scheduler.jobs.coordinator.child_sizes import WIDE_SHARDS_MIN, ChildSizer, child_sizes
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.coordinator.leases import Leases
from meshd.scheduler.jobs.coordinator.lifecycle import JobEvent
from meshd.scheduler.jobs.coordinator.split import (
    CHILD_MESSAGE_NS,
    CHILD_SHARDS_MAX,
    ChildJob,
    SplitState,
    can_split,
    with_shards,
)
from meshd.scheduler.jobs.coordinator.store import JobStore
from meshd.scheduler.jobs.guardian.replicator import JobReplicator
from meshd.scheduler.jobs.job_ids import child_id, is_child
from meshd.scheduler.jobs.replicated_rows import result_rows
from meshd.scheduler.jobs.states import IDLE, FailedRun, Phase
from meshd.scheduler.placement.constraints import (
    advertised_by,
    operator_of,
    regions_of,
    role_refusal,
)
from meshd.scheduler.placement.explain import RankedCandidate
from meshd.scheduler.placement.messenger import Messenger
from meshd.scheduler.zones.scout import SAMPLED_DISTRICTS, Scout
from protocols.bounds import SHARDS_MAX, TEXT_MAX
from protocols.children import (
    CHILD_BYTES_MAX,
    CHILD_PORT,
    OUTCOMES_MAX,
    RECEIPTS_MAX,
    ChildReport,
    EndChild,
    PollChild,
    ShardOutcome,
    StartChild,
)
from protocols.features import needs_network, shares_network
from protocols.forward import addressed_site, site_address
from protocols.job import ResultStored
from protocols.packet_labels import PacketLabel
from protocols.receipt import SignedReceipt
from protocols.reservations import reservations_of, without_reservations
from protocols.types import SECOND, Instant, JobId, NodeId

CHILDREN_MIN = 4
"""Number of children that any divisible job may run at a time."""

CHILDREN_MAX = 400
"""Maximum number of children that one job runs at a time."""

WORK_PER_HOST_S = 100.0
"""Estimated run time of a job's shards for which one more child runs at a time, in seconds.

A zone does this much in about a second, which is also what starting in a new zone costs.
"""

POLL_NS = 2 * SECOND
"""Interval between the polls of a child that had nothing more to report."""

SILENCE_NS = 15 * SECOND
"""Time without a report after which a child is presumed lost."""

EXCLUSION_NS = 30 * SECOND
"""Time for which a host gets no child after it has lost or returned one."""

COMMIT_NS = SECOND
"""Shortest interval between two commits of results. A commit costs a pass over all rows."""

ARRIVING_MAX = 512
"""Maximum number of a job's results that are on their way from children to the sink."""

INQUIRY_NS = SECOND
"""Longest time for which a wide job waits for zone summaries before it starts."""

SHARDS_PER_DISTRICT = 100
"""Number of a wide job's shards for which one more district is asked, to keep its hosts apart."""


class _Inquiry(NamedTuple):
    """A wide job's request for the zone summaries of some districts."""

    districts: list[int]
    until: Instant


class Splitter:
    """Runs large jobs, wide jobs and jobs that no near node can run in child jobs."""

    def __init__(
        self,
        me: NodeId,
        cluster: Cluster,
        store: JobStore,
        leases: Leases,
        replicator: JobReplicator,
        sizer: ChildSizer,
        scout: Scout,
        rng: Random,
    ) -> None:
        self._me = me
        self._cluster = cluster
        self._pace = cluster.pace
        self._store = store
        self._leases = leases
        self._replicator = replicator
        self._sizer = sizer
        self._zones = sizer.zones
        self._inquiries: dict[JobId, _Inquiry | None] = {}
        """The open inquiry of each running job that has been examined, or None if it has none."""
        self._scout = scout
        self._rng = rng
        lifetime_ns = self._pace.stretch(CHILD_MESSAGE_NS)
        self._messenger = Messenger(
            me, PacketLabel.SPLITTER, CHILD_PORT, protocols.CHILD, lifetime_ns
        )

    def takes(self, job: ActiveJob, now: Instant) -> bool:
        """Return whether a job runs in children, and make it do so from now on if it should.

        The result is also True while a wide job waits to hear whether far zones have free slots.
        """
        if job.split is not None:
            return True
        if is_child(job.name):
            return False
        spec = job.row.spec
        is_large = len(spec.shards) > CHILD_SHARDS_MAX and not job.staged
        if len(job.waiting) >= WIDE_SHARDS_MIN and job.name not in self._inquiries:
            self._inquiries[job.name] = self._inquiry(job, now, is_large=is_large)
        if inquiry := self._inquiries.get(job.name):
            if now < inquiry.until and not set(inquiry.districts) <= set(self._zones.known(now)):
                return True
            self._inquiries[job.name] = None
            if self._sizer.has_far_capacity(job, now) and not job.rows_held():
                _split(job, inquiry.districts, is_wide=True)
                return True
        if not (is_large or _is_stranded(job)) or not can_split(spec):
            return False
        if job.staged and not _fits(job, range(len(spec.shards)), msgspec.msgpack.encode(spec)):
            return False
        _split(job, self._scout.choose_districts(), is_wide=False)
        return True

    def _inquiry(self, job: ActiveJob, now: Instant, *, is_large: bool) -> _Inquiry | None:
        """Return the districts that a wide job asks for free slots, or None for any other job."""
        if job.staged or not can_split(job.row.spec) or not self._sizer.is_wide(job, now):
            return None
        if not is_large and self._sizer.must_stay_whole(job, now):
            return None
        count = max(SAMPLED_DISTRICTS, len(job.waiting) // SHARDS_PER_DISTRICT)
        districts = self._scout.choose_districts(self._survey(job, now), count)
        return _Inquiry(districts, now + self._pace.stretch(INQUIRY_NS))

    def _survey(
        self, job: ActiveJob, now: Instant, districts: Sequence[int] = ()
    ) -> list[int] | None:
        """Return some satellites that stay in a job's regions for a run, or None if it has none."""
        regions = regions_of(job.row.spec.placement)
        instants = now, now + POLL_NS + job.next_run_ns
        return self._scout.survey(regions, instants, districts) if regions else None

    def advance(self, job: ActiveJob, now: Instant) -> list[Effect]:
        """Commit results, retire, poll and start children as is due, and set the job's timer."""
        split = job.split
        if split is None:
            inquiry = self._inquiries[job.name]
            assert inquiry is not None
            job.on_attempt()
            job.place_by(now + self._pace.stretch(INQUIRY_NS // 10))
            return self._zones.fetch(inquiry.districts, now)
        effects: list[Effect] = []
        if split.sinks != len(job.row.sinks):
            effects += self._start_over(job, split, now)
        for child in list(split.children.values()):
            if now >= child.heard_at + self._pace.stretch(SILENCE_NS):
                effects += self._retire(job, split, child, "lease-expired", now)
            elif child.code and not child.arriving:
                effects += self._retire(job, split, child, child.code, now)
            elif now >= child.poll_at:
                effects += self._poll(job, split, child, now)
        if split.stored and (now >= split.commit_at or not split.children):
            effects += self._commit(job, split, now)
        if job.waiting and not job.failure_code and now >= split.recruit_at:
            effects += self._recruit(job, split, now)
        polls = (child.poll_at for child in split.children.values())
        job.on_attempt()
        job.place_by(min([now + self._pace.stretch(COMMIT_NS // 4), *polls]))
        return effects

    def end(self, job: ActiveJob, now: Instant) -> list[Effect]:
        """Stop the children of a job that has ended, or that another node now leads."""
        self._inquiries.pop(job.name, None)
        children = job.split.children.values() if job.split else ()
        return [self._messenger.send(each.host, EndChild(each.name), now) for each in children]

    def explain(self, job: ActiveJob, shard: int) -> tuple[Instant, list[RankedCandidate]] | None:
        """Return when a shard last went into a child and where it is, or None if it never has."""
        child = job.split.latest.get(shard) if job.split else None
        if child is None:
            return None
        host = self._cluster.directory.name_of(child.host)
        why = f"placed by {host}, which hosts the child job {child.name}"
        node = job.shards[shard].holder or child.host
        return child.started_at, [RankedCandidate(node, None, False, True, why)]

    # --- starting and retiring children -----------------------------------------------------------

    def _recruit(self, job: ActiveJob, split: SplitState, now: Instant) -> list[Effect]:
        """Start children on this node and in sampled zones, until the job has enough."""
        split.recruit_at = now + self._pace.stretch(COMMIT_NS)
        split.excluded.expire(now)
        room = (1 if job.staged else split.width) - len(split.children)
        if room <= 0:
            return []
        effects = self._zones.fetch(split.districts, now)
        busy = [child.host for child in split.children.values()]
        hosts = [] if self._me in (*busy, *split.excluded) else [self._me]
        site_of = self._cluster.directory.site
        taken = [site for site in map(site_of, (*busy, *hosts)) if site is not None]
        excluded = {site_of(host) for host in (*split.excluded, self._me)}
        inside = self._survey(job, now, split.districts if split.is_wide else ())
        is_first = not (split.children or split.looked_up)
        sampled = self._sample(job, split, room - len(hosts), taken, inside, now)
        effects += self._scout.ping(split.looked_up, now)
        if split.is_wide and is_first and split.looked_up:
            return effects  # The few hosts that are known so far would get all shards.
        able = (site for site in sampled if site not in excluded and self._can_host(job, site))
        hosts += map(site_address, able)
        if not hosts and not split.children:
            if split.is_wide:  # Its survey has covered only the districts that have failed it.
                inside = self._survey(job, now)
            split.districts = self._scout.choose_districts(inside)
            split.recruit_at += self._pace.stretch(POLL_NS)
        sizes = [CHILD_SHARDS_MAX] * len(hosts)
        at_once = False
        if split.is_wide:
            capacities = self._sizer.capacities(job, hosts, now)
            sizes = child_sizes(len(job.waiting), capacities)
            at_once = sum(capacities) > len(job.waiting)  # Other hosts can take what one returns.
        for host, size in zip(hosts, sizes, strict=True):
            effects += self._start(job, split, host, size, now, at_once=at_once)
        return effects

    def _sample(
        self,
        job: ActiveJob,
        split: SplitState,
        count: int,
        taken: list[int],
        inside: list[int] | None,
        now: Instant,
    ) -> list[int]:
        """Return up to `count` sites for new hosts, none of them in the zones of those `taken`.

        A job that is confined to an operator must not be shown to an unknown node. Such sites go
        into `split.looked_up` instead, and are returned next time if they have proved suitable.
        """
        if not job.row.spec.placement.operator:
            return self._scout.sample(count, taken, now, inside)
        directory = self._cluster.directory

        def is_known(site: int) -> bool:
            return directory.node_at(site) in directory.members

        sites = [s for s in split.looked_up if is_known(s) and self._can_host(job, s)][:count]
        sites += self._scout.sample(count - len(sites), [*taken, *sites], now, inside)
        split.looked_up = [site for site in sites if not is_known(site)]
        return list(filter(is_known, sites))

    def _can_host(self, job: ActiveJob, site: int) -> bool:
        """Return False if the node at a site is known to be too old, or to lack a needed feature.

        Another operator's node declines every child, so it is not even shown a confined job.
        """
        node = self._cluster.directory.node_at(site)
        if node is None or node not in self._cluster.directory.members:
            return True
        if role_refusal(self._cluster, node, Role.CHILD_HOST, job.row.spec):
            return False
        is_foreign = operator_of(self._cluster, node) != operator_of(self._cluster, self._me)
        if is_foreign and job.row.spec.placement.operator:
            return False
        return not needs_network(job.row.spec) or shares_network(advertised_by(self._cluster, node))

    def _start(
        self,
        job: ActiveJob,
        split: SplitState,
        host: NodeId,
        size: int,
        now: Instant,
        *,
        at_once: bool = False,
    ) -> list[Effect]:
        """Lease up to `size` waiting shards to a host as one child job.

        Args:
            at_once: Whether the host is to return the shards that it cannot start at once.
        """
        if not job.waiting or job.failure_code:
            return []
        shards, spec = _next_child(job, size, now)
        if not shards:
            return []
        if not _fits(job, shards, spec):
            job.fail("shard-too-large")
            return []
        epochs = {}
        for shard in shards:
            if shard in job.waiting:
                job.lease(shard, host)
                epochs[shard] = job.shards[shard].epoch
        name = child_id(job.name, self._rng.getrandbits(64))
        poll_at = now + self._pace.stretch(POLL_NS)
        split.children[name] = ChildJob(name, host, shards, epochs, now, poll_at, now, size)
        split.latest.update(dict.fromkeys(shards, split.children[name]))
        start = StartChild(
            name,
            spec,
            job.row.user,
            reservations_of(job.row.spec),
            _labels(job, shards),
            at_once or None,
        )
        return [self._messenger.send(host, start, now)]

    def _retire(
        self, job: ActiveJob, split: SplitState, child: ChildJob, code: str, now: Instant
    ) -> list[Effect]:
        """End a child, and return the shards that it still holds to the queue.

        A host that has done all of its shards gets the next child, because it has the job's files.
        """
        del split.children[child.name]
        effects: list[Effect] = [self._messenger.send(child.host, EndChild(child.name), now)]
        undone = [shard for shard in child.epochs if _holds(job, child, shard)]
        if code == "completed" and (job.staged or not undone):
            return [*effects, *self._start(job, split, child.host, child.size, now)]
        for shard in undone:
            job.requeue(shard, is_replaced=code == "lease-expired")
        split.excluded.add(child.host, now + self._pace.stretch(EXCLUSION_NS))
        if code == "shard-too-large":
            job.fail(code)
        if code == "no-candidates":
            job.on_unplaceable(retry_at=now)
        return [*effects, ReportJob(job.name, "child-replaced", node=child.host, code=code)]

    def _start_over(self, job: ActiveJob, split: SplitState, now: Instant) -> list[Effect]:
        """Drop all children and uncommitted results, because the job has a new sink."""
        effects = self.end(job, now)
        split.sinks = len(job.row.sinks)
        split.children.clear()
        split.stored.clear()
        for shard, _ in job.rows_held():
            job.requeue(shard)
        return effects

    # --- collecting results -----------------------------------------------------------------------

    def _poll(
        self, job: ActiveJob, split: SplitState, child: ChildJob, now: Instant
    ) -> list[Effect]:
        """Ask a child for as many outcomes as the sink has room for, and repeat announcements."""
        effects: list[Effect] = []
        for shard in list(child.arriving):
            if _holds(job, child, shard):
                effects += self._leases.deliveries.announce_result(job, shard, now)
            else:
                del child.arriving[shard]
        child.room = 0
        used = sum(len(each.arriving) + each.room for each in split.children.values())
        is_known = addressed_site(child.host) is None
        child.room = max(0, min(_outcomes_wanted(split, child), ARRIVING_MAX - used)) * is_known
        child.poll_at = now + self._pace.stretch(POLL_NS)
        # The guardians have room for the receipts of a job that one coordinator could run.
        wants_receipts = (split.is_wide and len(job.shards) <= SHARDS_MAX) or None
        poll = PollChild(
            child.name, child.received, child.room, job.sink, child.log_first, wants_receipts
        )
        return [*effects, self._messenger.send(child.host, poll, now)]

    def on_report(
        self, source: NodeId, report: ChildReport, now: Instant
    ) -> tuple[ActiveJob | None, list[Effect]]:
        """Apply a child's report. Return its parent, if that is known, and the effects."""
        for job in self._store.running.values():
            if job.split and (child := job.split.children.get(report.child)):
                site = addressed_site(child.host)
                if source == child.host or (
                    site is not None and self._cluster.directory.site(source) == site
                ):
                    return job, self._on_report(job, child, source, report, now)
        return None, []

    def _on_report(
        self, job: ActiveJob, child: ChildJob, source: NodeId, report: ChildReport, now: Instant
    ) -> list[Effect]:
        child.heard_at = now
        child.host = source
        if report.taken:
            _take_back(job, child, report.taken)
        for shard in child.epochs:
            if job.shards[shard].phase is Phase.OFFERED and _holds(job, child, shard):
                job.put(shard, job.shards[shard].to(Phase.HELD, holder=source))
        effects = _keep_log(job, child, report, now)
        if report.first != child.received:
            return effects
        receipts = dict(enumerate(report.receipts or ()))
        for index, outcome in enumerate(report.outcomes):
            shard = child.shards[outcome.shard] if outcome.shard < len(child.shards) else -1
            if outcome.output is not None and not _holds(job, child, shard):
                _adopt_result(job, child, shard)
            if _holds(job, child, shard) and job.shards[shard].phase is Phase.HELD:
                _keep_receipt(job, shard, receipts.get(index))
                effects += self._on_outcome(job, child, shard, outcome, now)
        child.received += len(report.outcomes)
        child.code = report.code
        if len(report.outcomes) >= child.room > 0 or not child.room:  # more may be waiting
            child.poll_at = min(child.poll_at, now + self._pace.stretch(POLL_NS // 8))
        child.room = 0
        job.place_by(now if child.code else child.poll_at)
        return effects

    def _on_outcome(
        self, job: ActiveJob, child: ChildJob, shard: int, outcome: ShardOutcome, now: Instant
    ) -> list[Effect]:
        row = job.shards[shard]
        if outcome.output is None:
            code = outcome.code or "failed"
            run = FailedRun(outcome.node, outcome.wall_ns) if outcome.node else None
            if job.row.spec.keep_going:
                return self._leases.setbacks.give_up(job, shard, code, outcome.message, now, run)
            failures = job.row.spec.failures_max
            row = replace(row, failed_run=run)
            job.put(shard, replace(row, failures=failures, code=code, message=outcome.message))
            job.fail(code)
            return [self._store.keep_shard(job, shard)]
        if job.consumers[shard]:
            return []
        made = {"output": outcome.output, "out_files": outcome.out_files}
        job.put(shard, row.to(Phase.FINISHED, wall_ns=outcome.wall_ns, **made))
        job.settle_output(shard)
        job.on_placeable()
        child.arriving[shard] = outcome.node
        return self._leases.deliveries.announce_result(job, shard, now)

    def on_stored(self, job: ActiveJob, stored: ResultStored, now: Instant) -> None:
        """Keep a result that the sink has stored for the next commit."""
        assert job.split is not None
        shard = stored.shard
        for child in job.split.children.values():
            if shard in child.arriving and _holds(job, child, shard):
                row = job.shards[shard]
                row = replace(row, holder=child.arriving.pop(shard) or row.holder)
                job.put(shard, row)
                job.announcements.on_answered(shard, is_stored=True)
                job.split.stored[shard] = row.delivered(stored)
                del child.epochs[shard]
                if child.code and not child.arriving:
                    job.place_by(now)

    def _commit(self, job: ActiveJob, split: SplitState, now: Instant) -> list[Effect]:
        stored = split.stored
        split.stored = {}
        split.commit_at = now + self._pace.stretch(COMMIT_NS)
        if self._replicator.is_replicated(job.name):
            return self._replicator.propose(job.name, result_rows(job, stored), now)
        deliver = self._leases.deliveries.deliver
        return [effect for each in stored.items() for effect in deliver(job, *each, now)]


def _split(job: ActiveJob, districts: list[int], *, is_wide: bool) -> None:
    """Make a job run in children, of which more run at a time the more work it has."""
    spec = job.row.spec
    work_s = sum(spec.work(shard).estimate_s * shard.weight for shard in spec.shards)
    width = min(CHILDREN_MAX, max(CHILDREN_MIN, round(work_s / WORK_PER_HOST_S)))
    job.split_into(SplitState(districts, width, len(job.row.sinks), is_wide))


def _outcomes_wanted(split: SplitState, child: ChildJob) -> int:
    """Return how many outcomes a poll asks for, if the sink has room for them.

    A poll reserves that room. A wide job's many children therefore share it until they have
    results.
    """
    if not split.is_wide:
        return OUTCOMES_MAX
    share = ARRIVING_MAX if child.received else ARRIVING_MAX // len(split.children)
    return max(1, min(share, RECEIPTS_MAX, len(child.shards) - child.received))


def _take_back(job: ActiveJob, child: ChildJob, taken: int) -> None:
    """Return the shards that a host has not taken to the queue."""
    for shard in child.shards[taken:]:
        if _holds(job, child, shard):
            job.requeue(shard)
        child.epochs.pop(shard, None)
    del child.shards[taken:]


def _keep_receipt(job: ActiveJob, shard: int, receipt: SignedReceipt | None) -> None:
    """Keep the receipt of a child's run. A host that sends one has also named the run's input."""
    if receipt is not None:
        named = True if job.row.input_names else None
        job.put(shard, replace(job.shards[shard], receipt=receipt, named=named))


def _is_stranded(job: ActiveJob) -> bool:
    """Return whether placement has failed for a job that this node has never offered to any.

    A job with a region is also stranded once the nodes that it has used have left the region.
    """
    if not job.unplaceable_count or job.being_placed or job.rows_held():
        return False
    if regions_of(job.row.spec.placement):
        return not any(job.shards[shard].failures for shard in job.waiting)
    return not any(watch.work_ns or watch.declined for watch in job.watches)


def _holds(job: ActiveJob, child: ChildJob, shard: int) -> bool:
    """Return whether a child's lease on one of its parent's rows is still valid (fencing)."""
    epoch = child.epochs.get(shard)
    return epoch is not None and (row := job.shards[shard]).epoch == epoch and row.phase not in IDLE


def _adopt_result(job: ActiveJob, child: ChildJob, shard: int) -> None:
    """Give a row back to a child whose host was taken for lost, if its result is the first."""
    if shard not in child.epochs or not job.allows(JobEvent.LEASE_GRANTED):
        return
    if job.shards[shard].phase in (Phase.OFFERED, Phase.HELD):
        job.requeue(shard)
    if shard in job.waiting:
        job.lease(shard, child.host)
        job.put(shard, job.shards[shard].to(Phase.HELD))
        child.epochs[shard] = job.shards[shard].epoch


def _next_child(job: ActiveJob, size: int, now: Instant) -> tuple[list[int], bytes]:
    """Return the shards of a job's next child, and its encoded specification.

    A job with stages is one child. Any other child is halved until it fits in a packet.
    """
    spec = without_reservations(job.row.spec)
    waiting = (number for number in job.waiting if not job.is_backup(number))
    shards = list(
        range(len(spec.shards)) if job.staged else islice(waiting, min(size, CHILD_SHARDS_MAX))
    )
    deadline_s = min(spec.deadline_s, max(1.0, (job.deadline - now) / SECOND))
    while True:
        own = tuple(spec.shards[shard] for shard in shards)
        child = replace(with_shards(spec, own), sink=None, guardians=1, deadline_s=deadline_s)
        data = msgspec.msgpack.encode(child)
        if _fits(job, shards, data) or len(shards) <= 1 or job.staged:
            return shards, data
        shards = shards[: len(shards) // 2]


def _labels(job: ActiveJob, shards: Iterable[int]) -> tuple[str, ...] | None:
    """Return the labels of the inputs of a child's shards, or None if the job has none."""
    labels = job.row.input_names
    return tuple(labels[shard][:TEXT_MAX] for shard in shards) if labels else None


def _fits(job: ActiveJob, shards: Iterable[int], spec: bytes) -> bool:
    """Return whether a child's encoded specification fits in a packet, with its labels."""
    labels = _labels(job, shards)
    return len(spec) + (len(msgspec.msgpack.encode(labels)) if labels else 0) <= CHILD_BYTES_MAX


def _keep_log(job: ActiveJob, child: ChildJob, report: ChildReport, now: Instant) -> list[Effect]:
    """Add the new log output in a child's report to its parent's log."""
    effects: list[Effect] = []
    counts = dict(enumerate(report.log_failures or ()))
    for index, chunk in enumerate(report.log):
        if chunk.number >= child.log_first and chunk.shard < len(child.shards):
            if chunk.number > child.log_first:  # The child's log has overflowed between two polls.
                job.log.mark_gap()
            child.log_first = chunk.number + 1
            shard = child.shards[chunk.shard]
            is_tail = chunk.number in (report.log_tails or ())
            job.log.add(now, shard, chunk.node, chunk.text, None, counts.get(index, 0), is_tail)
            effects = [ReportJob(job.name, "said", shard, chunk.node)]
    return effects
