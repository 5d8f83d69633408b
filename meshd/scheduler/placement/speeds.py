"""Learns which nodes are slower than they say, by comparing their runs with those of their peers.

A run time is measured as a multiple of the submitter's estimate, at the speed that the node
advertises. A node counts as slow after two runs in a row that lie far outside the times of the same
type of work on other nodes, or after a backup copy has overtaken it. The finding fades, and a run
at the usual speed ends it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Hashable
from typing import NamedTuple

from meshd.scheduler.placement.estimates import SORTS_MAX
from protocols.types import MINUTE, SECOND, Duration, Instant, NodeId

RUNS_KEPT = 32
"""Number of the latest runs of each type of work with which a run is compared."""

PEERS_MIN = 3
"""Number of runs on other nodes without which a finished run is not judged."""

SLOWNESS_MIN = 1.5
"""Smallest factor by which a run must exceed the upper quartile of its peers to count as slow."""

SLOWNESS_MAX = 1_000.0
"""Largest factor by which a node is taken to be slower than it says."""

EXCESS_MIN_NS = SECOND
"""Smallest time by which a slow run exceeds the usual one. Shorter delays are common anywhere."""

FADE_NS = 30 * MINUTE
"""Shortest time over which a node's slowness is forgotten, so that it gets another chance."""

FADE_RUNS = 30
"""Number of usual run times over which a node's slowness is forgotten, if that takes longer."""


class UsualRun(NamedTuple):
    """The run times that other nodes lead one to expect of a shard, at speed 1."""

    median_ns: Duration
    slow_ns: Duration
    """The time beyond which a run is slow, which allows for the spread of such shards."""
    peers: int
    """Number of runs on which these times rest."""


class Slowness(NamedTuple):
    """The finding that a node is slower than it says."""

    factor: float
    found_at: Instant
    fade_ns: Duration


class _Run(NamedTuple):
    """A successful run, with which later ones are compared."""

    node: NodeId
    ratio: float
    """The measured time divided by the claimed time."""


class NodeSpeeds:
    """Tracks the factor by which each node is slower than it advertises."""

    def __init__(self) -> None:
        self._runs: dict[Hashable, deque[_Run]] = {}
        """The recent runs of each type of work."""
        self._estimates_kept = 0
        """Number of the latest runs in a row, of any work, that have kept to their estimates."""
        self._estimates_missed = False
        self._suspected: dict[NodeId, float] = {}
        """The slowness of the latest run of each node whose latest run was slow."""
        self._slow: dict[NodeId, Slowness] = {}

    def slowness(self, node: NodeId, now: Instant) -> float:
        """Return the factor, at least 1, by which a node is slower than it advertises."""
        slow = self._slow.get(node)
        if slow is None:
            return 1.0
        left = 1 - max(0, now - slow.found_at) / slow.fade_ns
        return round(1 + (slow.factor - 1) * max(0.0, left), 2)

    @property
    def trusts_estimates(self) -> bool:
        """Whether the latest runs suggest that a run far beyond its estimate has a slow node."""
        return self._estimates_kept >= (RUNS_KEPT if self._estimates_missed else PEERS_MIN)

    def usual(self, sort: Hashable, claimed_ns: Duration, node: NodeId | None) -> UsualRun | None:
        """Return how long such a shard takes on nodes other than `node`, or None if unknown."""
        ratios = sorted(ratio for other, ratio in self._runs.get(sort, ()) if other != node)
        if not ratios:
            return None
        last = len(ratios) - 1
        low = ratios[last // 4]
        median = ratios[last // 2]
        high = ratios[last - last // 4]
        spread = high / low
        slow = high * max(SLOWNESS_MIN, spread * spread)
        slow_ns = max(round(slow * claimed_ns), round(median * claimed_ns) + EXCESS_MIN_NS)
        return UsualRun(round(median * claimed_ns), slow_ns, len(ratios))

    def on_finished(
        self, sort: Hashable, claimed_ns: Duration, node: NodeId, took_ns: Duration, now: Instant
    ) -> None:
        """Judge a node by a successful run, whose time is normalized by its advertised speed."""
        if claimed_ns <= 0 or took_ns <= 0:
            return
        is_judged = took_ns > EXCESS_MIN_NS or node in self._slow or node in self._suspected
        usual = self.usual(sort, claimed_ns, node) if is_judged else None
        if usual is not None and usual.peers >= PEERS_MIN:
            if took_ns > usual.slow_ns:
                self._on_slow_run(node, took_ns / max(1, usual.median_ns), usual.median_ns, now)
                return
            self.forget(node)
        runs = self._runs.pop(sort, None) or deque(maxlen=RUNS_KEPT)
        runs.append(_Run(node, took_ns / claimed_ns / self.slowness(node, now)))
        is_missed = runs[-1].ratio > SLOWNESS_MIN and took_ns > claimed_ns + EXCESS_MIN_NS
        self._estimates_kept = 0 if is_missed else self._estimates_kept + 1
        self._estimates_missed |= is_missed
        self._runs[sort] = runs
        if len(self._runs) > SORTS_MAX:
            del self._runs[next(iter(self._runs))]

    def on_overtaken(self, node: NodeId, ran_ns: Duration, took_ns: Duration, now: Instant) -> None:
        """Judge a node that had run a shard for `ran_ns` when a backup finished it in `took_ns`."""
        if ran_ns > max(SLOWNESS_MIN * took_ns, took_ns + EXCESS_MIN_NS):
            factor = max(ran_ns / max(1, took_ns), self.slowness(node, now))
            self._suspected[node] = factor
            self._convict(node, factor, took_ns, now)

    def forget(self, node: NodeId) -> None:
        """Take a node to be as fast as it says."""
        self._suspected.pop(node, None)
        self._slow.pop(node, None)

    def _on_slow_run(self, node: NodeId, factor: float, usual_ns: Duration, now: Instant) -> None:
        if node in self._suspected:  # One slow run may be due to the shard's input.
            self._convict(node, min(factor, self._suspected[node]), usual_ns, now)
        self._suspected[node] = factor

    def _convict(self, node: NodeId, factor: float, usual_ns: Duration, now: Instant) -> None:
        fade_ns = max(FADE_NS, FADE_RUNS * usual_ns)
        self._slow[node] = Slowness(min(factor, SLOWNESS_MAX), now, fade_ns)
