"""The loads that nodes have reported: their idle loads, latest beacons and recent bids."""

from typing import TypeAlias

from msgspec.structs import replace

from meshd.cluster.cluster import Cluster
from meshd.core.roster import EMPTY_ROSTER, Roster
from meshd.orbits.sunlight import LAST
from meshd.scheduler.placement.load_beacon import LASTING_HOLD_MAX_NS, predicted, without_condition
from meshd.scheduler.placement.reported_load import NodeLoad, with_bid
from protocols.job import Bid
from protocols.record import Beacon, Condition
from protocols.types import SECOND, Instant, NodeId

BEACON_AGE_MAX_NS = 25 * SECOND
"""Age at which a load beacon is ignored as stale: two and a half beacon periods.

The node then gets no new work, unless its presence or the roster gives an idle load for it, in
which case it is assumed to be idle. The age of a power forecast counts from its last step,
and that of a beacon with a hold time from the end of that time.
"""

BID_AGE_MAX_NS = 2 * SECOND
"""Maximum time for which a node's bid overrides its load beacon.

A newer beacon ends the override earlier. The limit is about the time a beacon takes to arrive. It
is needed because bids include slots reserved for other coordinators, and no beacon is published
when those reservations lapse.
"""

IdleLoad: TypeAlias = tuple[Beacon, Instant]
"""The load to assume for a node while it sends no beacons, and when it was published."""


class LoadReports:
    """Keeps what each node has reported about its load, and decides which report applies now.

    A recent bid overrides a beacon. Without a fresh beacon, the idle load from the node's presence
    or the roster applies, with the power that the node has forecast for now.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._roster = EMPTY_ROSTER
        self._idle_changes: dict[NodeId, IdleLoad | None] = {}
        """The idle loads that override the shared roster's. None means that a node has none."""
        self.loads: dict[NodeId, NodeLoad] = {}
        self.bids: dict[NodeId, tuple[Instant, Bid]] = {}
        """The latest bid of each node, with the estimated time at which the node made it."""
        self.conditions: dict[NodeId, tuple[Condition, Instant]] = {}
        """The condition in each node's latest beacon that has one, with its time of issue."""

    def load_roster(self, roster: Roster) -> None:
        """Adopt the idle loads that the roster lists."""
        earlier = {**self._roster.beacons, **self._idle_changes}
        self._roster = roster
        self._idle_changes = {
            node: idle for node, idle in earlier.items() if idle and node not in roster.beacons
        }

    def set_idle(self, author: NodeId, idle: Beacon | None, issued_at: Instant) -> None:
        """Record a node's idle load. None removes it, unless the roster lists one."""
        if idle is not None:
            self._idle_changes[author] = (idle, issued_at)
        elif author not in self._roster.beacons:
            self._idle_changes.pop(author, None)

    def on_beacon(self, author: NodeId, beacon: Beacon, issued_at: Instant) -> None:
        """Record a node's beacon, and keep the shards that reached the node after it."""
        load = self.loads.get(author)
        sent = load.sent.items() if load else ()
        later = {shard: entry for shard, entry in sent if entry[0] > issued_at}
        self.loads[author] = NodeLoad(without_condition(beacon), issued_at, later)
        if beacon.condition is not None:
            self.conditions[author] = (beacon.condition, issued_at)
        elif author in self.conditions:
            del self.conditions[author]

    def forget(self, node: NodeId) -> None:
        """Discard all reports of a node, including the roster's."""
        self.bids.pop(node, None)
        self.loads.pop(node, None)
        self.conditions.pop(node, None)
        self._idle_changes.pop(node, None)
        if node in self._roster.beacons:
            self._idle_changes[node] = None

    def view(self, now: Instant) -> dict[NodeId, tuple[Beacon, Instant]]:
        """Return each node's current load, or else its idle load, with the time it was issued."""
        idle = {**self._roster.beacons, **self._idle_changes}
        young = {
            node: (beacon, load.issued_at)
            for node, load in self.loads.items()
            if (beacon := self._fresh(node, load, now))
        }
        return {node: load for node, load in sorted({**idle, **young}.items()) if load}

    def idle(self, node: NodeId) -> IdleLoad | None:
        """Return the load that a node has without work, or None if it is unknown."""
        changes = self._idle_changes
        return changes[node] if node in changes else self._roster.beacons.get(node)

    def current(self, node: NodeId, now: Instant) -> tuple[Beacon | None, Instant]:
        """Return the best known load of a node and the time at which the node reported it.

        This is its fresh beacon or else its idle load, updated by a more recent bid. The load is
        None if neither is known.
        """
        load = self.loads.get(node)
        entry = self.bids.get(node)
        idle = self.idle(node)
        beacon = idle[0] if idle else None
        since = 0
        if load is not None and (fresh := self._fresh(node, load, now)):
            beacon = fresh
            since = load.issued_at
        if beacon is None or entry is None or entry[0] <= max(since, now - BID_AGE_MAX_NS):
            return beacon, since
        made_at, bid = entry
        return with_bid(beacon, bid), made_at

    def has_reported(self, node: NodeId, now: Instant) -> bool:
        """Return whether a node's current load comes from a beacon or a bid, not from a default."""
        if node in self.bids and now - self.bids[node][0] < BID_AGE_MAX_NS:
            return True
        load = self.loads.get(node)
        if load is None or (load.beacon, load.issued_at) == self.idle(node):
            return False
        return self._fresh(node, load, now) is not None

    def last_said(self, node: NodeId, now: Instant) -> tuple[Beacon, Instant] | None:
        """Return a node's latest load and its time, however old it is."""
        load = self.loads.get(node)
        idle = self.idle(node)
        if load is not None and load.beacon.forecast:
            beacon = self._fresh(node, load, now)
            return (beacon, load.issued_at) if beacon else idle
        is_newer = load is not None and (idle is None or load.issued_at > idle[1])
        return (load.beacon, load.issued_at) if load and is_newer else idle

    def expiries(self, node: NodeId) -> list[Instant]:
        """Return the times at which a node's load changes even if no message arrives."""
        ends = [LAST]
        if load := self.loads.get(node):
            instants = (_held_until(load), *(at for at, _ in load.sent.values()))
            ends += [at + BEACON_AGE_MAX_NS for at in instants]
            if forecast := load.beacon.forecast:
                steps = [self._cluster.clocks.local_time(node, step.at) for step in forecast]
                ends += [*steps, steps[-1] + BEACON_AGE_MAX_NS]
        if node in self.bids:
            ends.append(self.bids[node][0] + BID_AGE_MAX_NS)
        return ends

    def _fresh(self, node: NodeId, load: NodeLoad, now: Instant) -> Beacon | None:
        """Return the load that a node's latest beacon gives for `now`, or None if it is stale.

        Of an old beacon only the forecast counts, because the node may since have been drained or
        restarted with other slots, which its presence shows.
        """
        beacon = load.beacon if now - _held_until(load) <= BEACON_AGE_MAX_NS else None
        forecast = load.beacon.forecast
        if not forecast:
            return beacon
        if beacon is None and (idle := self.idle(node)):
            beacon = idle[0]
        at = max(0, now - self._cluster.clocks.ahead_ns(node))
        if beacon is None or beacon.power is None or at - forecast[-1].at > BEACON_AGE_MAX_NS:
            return None
        return replace(predicted(beacon, forecast, at), forecast=forecast)


def _held_until(load: NodeLoad) -> Instant:
    """Return the end of a beacon's hold time, or its time of issue if it has none."""
    return load.issued_at + min(load.beacon.hold_ns or 0, LASTING_HOLD_MAX_NS)
