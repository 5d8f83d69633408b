"""Reuse by content: a shard whose key is in its job's action cache is not run.

Such a shard is set aside, and the CID of its earlier output gives the next stage its keys. As in
Bazel's "build without the bytes", the output itself is needed only if it is a result, or an input
of a shard that must run. It is then *recalled*: the node that has it gets an ordinary lease, and
reports the stored output instead of running the program. If that fails, the shard runs.

In a lattice, a far node's presence expires while its site stays known, so it is looked up first.
"""

import heapq
from collections import ChainMap
from itertools import islice

from msgspec.structs import replace

from meshd.cluster.cluster import Cluster
from meshd.cluster.directory import Directory
from meshd.core import Effect
from meshd.scheduler.jobs.coordinator import offers
from meshd.scheduler.jobs.coordinator.action_cache import action_cache, may_lack_input_name
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.coordinator.lease_grants import LeaseGrants
from meshd.scheduler.jobs.coordinator.lifecycle import JobEvent
from meshd.scheduler.jobs.coordinator.reuse_state import MakerLookup, ReuseState
from meshd.scheduler.jobs.coordinator.setback_table import Cause
from meshd.scheduler.jobs.coordinator.store import JobStore, persist_first
from meshd.scheduler.jobs.guardian.replicator import JobReplicator
from meshd.scheduler.jobs.ownership import Ownership
from meshd.scheduler.jobs.states import CachedRun, JobRow, JobView, Phase
from meshd.scheduler.placement.constraints import key_refusal
from meshd.scheduler.placement.gaps import Gaps
from meshd.scheduler.zones.scout import Scout
from protocols.jobspec import Recall, RunOptions
from protocols.types import MILLISECOND, SECOND, Instant, JobId, NodeId

RECALLS_MAX = 256
"""Number of a job's unfinished leases on one node at which further recalls from there wait."""

LOOKUPS_AT_ONCE = 64
"""Number of far nodes that one job looks up at a time."""

LOOKUP_PINGS = 5
"""Number of unanswered pings after which the shards whose outputs are on a far node run."""

PING_INTERVAL_NS = 2 * SECOND
"""Time for which the answer to each of those pings is awaited."""

LOOKUP_POLL_NS = 250 * MILLISECOND
"""Interval at which a job checks whether the nodes that it looks up have answered."""


class Reuse:
    """Records the runs of this node's jobs, and keeps later jobs from repeating them."""

    def __init__(
        self,
        cluster: Cluster,
        gaps: Gaps,
        store: JobStore,
        replicator: JobReplicator,
        grants: LeaseGrants,
        scout: Scout,
        ownership: Ownership,
    ) -> None:
        self._directory = cluster.directory
        self._pace = cluster.pace
        self._gaps = gaps
        self._store = store
        self._replicator = replicator
        self._grants = grants
        self._scout = scout
        self._ownership = ownership

    def record(self, job: ActiveJob, number: int) -> None:
        """Store the key of an accepted run in its row, unless there is doubt about its inputs."""
        row = job.shards[number]
        shard = job.shard_of(number)
        assert row.output is not None and row.holder is not None
        folder = offers.published_name(job, number)
        run = None
        if row.reused:
            run = row.run and replace(row.run, output=row.output, folder=folder)
        elif self._is_reusable(job, number) and (key := job.shard_keys.of(shard, job.outputs)):
            votes = job.voting_rule(shard).agree
            run = CachedRun(key, row.output, row.out_files, row.holder, votes, folder)
        job.put(number, replace(row, run=run))

    def _is_reusable(self, job: ActiveJob, number: int) -> bool:
        """Return whether all of a run's files are known, and it had the shard's present inputs."""
        own = job.spec_of(number)
        watch = job.watches[number]
        if job.shards[number].out_files is None and job.row.spec.work(own).kind != "onnx":
            return False
        if may_lack_input_name(job.row, job.shard_of(number), job.shards[number]):
            return False
        return not own.takes or watch.inputs == offers.digest_of_inputs(job, number)

    def review(self, job: ActiveJob, state: ReuseState, now: Instant) -> list[Effect]:
        """Look up the shards that are due, in the order of their stages, and send the recalls."""
        effects = self._review_lookups(job, state, now)
        may_lease = job.allows(JobEvent.LEASE_GRANTED) and now >= job.claims.until
        if not may_lease or job.failure_code or job.split is not None:
            return effects
        if state.cache is None:
            state.cache = action_cache(job.row, self._find)
        while True:
            heap = sorted(state.due)
            while heap:
                shard = heapq.heappop(heap)
                if _look_up(job, state, shard, now) and job.consumers[shard]:
                    effects.append(self._store.keep_shard(job, shard))
                    for consumer in sorted(set(job.consumers[shard]) - state.due):
                        state.due.add(consumer)
                        heapq.heappush(heap, consumer)
                state.due.discard(shard)
            for node in list(state.needed):
                effects += self._recall(job, state, node, now)
            if not state.due:
                return persist_first(effects)

    def _review_lookups(self, job: ActiveJob, state: ReuseState, now: Instant) -> list[Effect]:
        """Ping the far nodes that are due, and end the lookups that are answered or have failed."""
        if job.lookups_at is None or now < job.lookups_at:
            return []
        sites = []
        for node, lookup in list(islice(state.lookups.items(), LOOKUPS_AT_ONCE)):
            site = _far_site(self._directory, node)
            is_able = can_recall(self._directory, self._gaps, node, job.deadline, now)
            if is_able and site is not None:
                if now < lookup.ping_at:
                    continue
                if lookup.pings < LOOKUP_PINGS:
                    lookup.pings += 1
                    arrives_at = self._gaps.arrival(node, now) or now
                    lookup.ping_at = arrives_at + self._pace.stretch(PING_INTERVAL_NS)
                    sites.append(site)
                    continue
                state.silent.add(node)
            state.needed.setdefault(node, {}).update(state.lookups.pop(node).shards)
        self._schedule_lookups(job, state, now)
        return [*self._scout.ping(sites, now)]

    def _schedule_lookups(self, job: ActiveJob, state: ReuseState, now: Instant) -> None:
        """Set the timer of a job's lookups, which sleeps until a contact that comes in time."""
        contact_at = self._gaps.isolated_until(now) or now
        at = (contact_at if contact_at < job.deadline else now) + self._pace.stretch(LOOKUP_POLL_NS)
        job.review_lookups_at(at if state.lookups else None)

    def _find(self, name: JobId) -> JobView | None:
        job = self._store.jobs.get(name)
        return job.view() if job else self._replicator.find(name)

    def _recall(
        self, job: ActiveJob, state: ReuseState, node: NodeId, now: Instant
    ) -> list[Effect]:
        """Ask a node for a batch of needed outputs, or let their shards run if it cannot answer."""
        if job.unfinished[node] > RECALLS_MAX // 2:
            return []
        is_able = can_recall(self._directory, self._gaps, node, job.deadline, now)
        if is_able and _far_site(self._directory, node) is not None:
            if node not in state.silent:
                lookup = state.lookups.setdefault(node, MakerLookup(now))
                lookup.shards |= state.needed.pop(node)
                if job.lookups_at is None:
                    self._schedule_lookups(job, state, now)
                return []
            is_able = False
        is_able = is_able and may_recall(self._ownership, job.row, node)
        is_able = is_able and not key_refusal(self._directory, node, job.row.spec)
        shards = list(state.needed.pop(node))
        room = RECALLS_MAX - job.unfinished[node] if is_able else len(shards)
        effects: list[Effect] = []
        for index, shard in enumerate(shards):
            if not room:
                state.needed[node] = dict.fromkeys(shards[index:])
                break
            run = state.set_aside.pop(shard)
            state.recalls[shard] += 1
            if not is_able:
                state.due.add(shard)
            elif job.shards[shard].phase is Phase.WAITING and shard not in job.abandoned:
                recall = Recall(run.output, run.out_files, run.folder)
                options = RunOptions(publish=offers.published_name(job, shard), recall=recall)
                effects += self._grants.grant_recall(job, shard, node, options, now)
                room -= 1
        return effects


def can_recall(
    directory: Directory, gaps: Gaps, node: NodeId, deadline: Instant, now: Instant
) -> bool:
    """Return whether a node understands a recall, and can get one before a job's deadline.

    A far node of a lattice is expected to understand it, until a lookup shows otherwise.
    """
    if node == directory.me:
        return True
    is_able = directory.knows(node) or _far_site(directory, node) is not None
    return is_able and not directory.is_gone(node) and (gaps.arrival(node, now) or now) < deadline


def may_recall(ownership: Ownership, row: JobRow, node: NodeId) -> bool:
    """Return whether a job accepts an output from a node, such as an earlier job's sink."""
    return node == row.spec.sink or ownership.may_handle(node, row)


def _far_site(directory: Directory, node: NodeId) -> int | None:
    """Return the site at which a node can be looked up, or None if it need not or cannot be."""
    return None if node == directory.me or node in directory.members else directory.site(node)


def _look_up(job: ActiveJob, state: ReuseState, shard: int, now: Instant) -> bool:
    """Set a shard aside and return True if it is in the cache, or else ask for its inputs."""
    rows = job.copies[shard]
    waiting = [number for number in rows if job.shards[number].phase is Phase.WAITING]
    is_recalled = job.shards[shard].reused and shard not in waiting
    if not waiting or is_recalled or shard in job.outputs or shard in job.abandoned:
        return False
    key = job.shard_keys.of(shard, ChainMap(job.outputs, state.expected))
    run = state.set_aside.get(shard)
    is_untouched = waiting == rows and job.being_placed.isdisjoint(rows)
    # A node that has only stalled or restarted still has the output, and is asked once more.
    was_silent = Cause.HOLDER_SILENT in job.watches[shard].setbacks.counts
    if key and state.cache and is_untouched and not run and state.recalls[shard] <= was_silent:
        run = state.cache.get(key)
    if run is None:
        state.recalls[shard] += shard in state.expected
        job.take_up(shard, now)
        for producer in job.row.spec.shards[shard].takes if key else ():
            _need(state, producer)
        return False
    state.expected[shard] = (run.output, run.out_files)
    state.set_aside[shard] = run
    job.set_aside(shard, run)
    if not job.consumers[shard]:
        _need(state, shard)
    return True


def _need(state: ReuseState, shard: int) -> None:
    """Queue the recall of a shard's output, if the shard is set aside."""
    if run := state.set_aside.get(shard):
        state.needed.setdefault(run.node, {})[shard] = None
