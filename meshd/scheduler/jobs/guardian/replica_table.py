"""A node's replicas of jobs, with the indexes that let an event find its own without a scan."""

import heapq
from collections import Counter
from collections.abc import Iterator
from hashlib import blake2b

from meshd.base.timers import Timers
from meshd.core import OwnerKind
from meshd.network.blobs.holds import Holds
from meshd.scheduler.jobs.guardian.replica import ReplicatedJob
from meshd.scheduler.jobs.identity import IdentityIndex
from protocols.types import Cid, Instant, JobId, NodeId

ELECTIONS_MAX = 128
"""Maximum number of elections that a node runs at a time. Further ones wait for their turn."""


class ReplicaTable:
    """Holds the replicas of one node and their timers."""

    def __init__(self, me: NodeId, holds: Holds) -> None:
        self._holds = holds
        self._me = me
        self.replicas: dict[JobId, ReplicatedJob] = {}
        self.live: dict[JobId, ReplicatedJob] = {}
        """The replicas that still need timers. Lapsed and fully ended jobs are removed from it."""
        self.identities = IdentityIndex()
        self.led_groups: Counter[NodeId] = Counter()
        """Number of live groups that this node leads, for each of their followers."""
        self.sleeping: set[JobId] = set()
        """The live replicas that sleep or have only just woken."""
        self._followers: dict[JobId, tuple[NodeId, ...]] = {}
        self._ended: list[tuple[Instant, JobId]] = []
        """A heap of the replicas that are not live, by their job's deadline."""
        self._timers = Timers[JobId]()
        self._electing: set[JobId] = set()
        self._queued_elections = Timers[JobId]()
        self._refreshed_at: Instant = 0

    def add(self, name: JobId, replica: ReplicatedJob) -> None:
        self.replicas[name] = self.live[name] = replica
        self.identities.add(name)

    def retire(self, name: JobId) -> None:
        """Stop the timers of a live replica, and let it be evicted."""
        heapq.heappush(self._ended, (self.live[name].raft.hard_state.ends_at, name))
        self._stop(name)

    def remove(self, name: JobId) -> ReplicatedJob:
        self._stop(name)
        self.identities.discard(name)
        replica = self.replicas.pop(name)
        if len(self._ended) > 2 * len(self.replicas) + 16:  # Removed jobs leave their entries.
            self._ended = sorted(entry for entry in self._ended if entry[1] in self.replicas)
        return replica

    def pop_oldest_ended(self) -> JobId | None:
        """Return the ended job with the earliest deadline, which the caller must remove."""
        while self._ended:
            name = heapq.heappop(self._ended)[1]
            if name in self.replicas and name not in self.live:
                return name
        return None

    def _stop(self, name: JobId) -> None:
        self.live.pop(name, None)
        self.sleeping.discard(name)
        self._timers.set(name, None)
        self._queued_elections.set(name, None)
        self._electing.discard(name)
        self.led_groups.subtract(self._followers.pop(name, ()))

    def end_fetch(self, cid: Cid, *, is_stored: bool) -> Iterator[tuple[JobId, ReplicatedJob]]:
        """End the replicas' waits for a blob, and yield those for which it is a file of the job."""
        for name, shard in self._holds.keys(OwnerKind.ARRIVING_COPY, cid):
            replica = self.replicas[name]
            if shard is not None:
                replica.end_checkpoint_fetch(shard, is_stored=is_stored)
            elif cid in replica.fetching:
                del replica.fetching[cid]
                yield name, replica

    # --- timers ---------------------------------------------------------------------------------

    def refresh(self, name: JobId, now: Instant) -> None:
        """Bring the timer and the indexes of a replica up to date after it has changed.

        No timer is set in the past, because the node would take its lateness for overload.
        """
        self._refreshed_at = now
        replica = self.live.get(name)
        if replica is None:
            return
        self._timers.set(name, max(now, replica.next_deadline()))
        self._queued_elections.set(name, None)
        if not replica.raft.is_candidate:
            self._electing.discard(name)
        if replica.sleep.is_watching:
            self.sleeping.add(name)
        elif name in self.sleeping:
            self.sleeping.remove(name)
        followers = tuple(replica.raft.followers)
        if followers != self._followers.get(name, ()):
            self.led_groups.subtract(self._followers.get(name, ()))
            self.led_groups.update(followers)
            self._followers[name] = followers

    def next_deadline(self) -> Instant | None:
        if self._queued_elections and len(self._electing) < ELECTIONS_MAX:
            return self._refreshed_at
        return self._timers.next_deadline()

    def due(self, now: Instant) -> Iterator[JobId]:
        """Yield the replicas whose timers have expired. The caller must refresh each in turn.

        Elections come last, and only while fewer than `ELECTIONS_MAX` run. Each node takes them in
        an order of its own, so that two followers of a lost leader rarely split a vote.
        """
        elections = []
        for name in self._timers.pop_due(now):
            if self.live[name].is_election_due(now):
                self._electing.discard(name)
                elections.append(name)
            else:
                yield name
        for name in sorted(elections, key=self._shuffled):
            self._queued_elections.set(name, now)
        while len(self._electing) < ELECTIONS_MAX and self._queued_elections:
            name = self._queued_elections.pop()
            raft = self.live[name].raft
            previous = raft.candidacy
            self._electing.add(name)
            yield name
            if raft.candidacy is previous:  # No round has begun, because a gap excuses the leader.
                self._electing.discard(name)

    def _shuffled(self, name: JobId) -> bytes:
        return blake2b(f"{self._me} {name}".encode(), digest_size=8).digest()
