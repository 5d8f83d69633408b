"""Learns which nodes are faster or slower than they say, by comparing their runs with their peers'.

A run time is measured as a multiple of the submitter's estimate, at the speed that the node
advertises. `SpeedFit` finds lasting differences in many noisy runs. A sudden slowdown cannot wait
for that, so a node also counts as slow after two runs in a row that lie far outside the times of
the same type of work on other nodes, or after a backup copy has overtaken it. That finding fades,
and a run at the usual speed ends it.
"""

from collections import deque
from collections.abc import Hashable
from typing import NamedTuple

from meshd.scheduler.placement.estimates import SORTS_MAX
from meshd.scheduler.placement.speed_fit import RUN_MIN_NS, SpeedFit
from protocols.types import MINUTE, SECOND, Duration, Instant, JobId, NodeId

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
    """Tracks the factor by which each node takes longer than its advertised speed implies."""

    def __init__(self) -> None:
        self._runs: dict[Hashable, deque[_Run]] = {}
        """The recent runs of each type of work."""
        self._estimates_kept = 0
        """Number of the latest runs in a row, of any work, that have kept to their estimates."""
        self._estimates_missed = False
        self._suspected: dict[NodeId, float] = {}
        """The slowness of the latest run of each node whose latest run was slow."""
        self._slow: dict[NodeId, Slowness] = {}
        self.fit = SpeedFit()

    def slowness(self, node: NodeId, now: Instant) -> float:
        """Return the factor by which a node is slower than it advertises; below 1 if faster."""
        factor = self.fit.factors.get(node, 1.0)
        return factor * self._slowdown(node, now) if node in self._slow else factor

    def is_much_slower(self, node: NodeId, other: NodeId, now: Instant) -> bool:
        """Return whether `node` falls much further short of its advertised speed than `other`."""
        return self.slowness(node, now) >= SLOWNESS_MIN * self.slowness(other, now)

    def _slowdown(self, node: NodeId, now: Instant) -> float:
        """Return the factor, at least 1, by which a node has fallen behind its fitted speed."""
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
        """Return how long such a shard should take on `node`, going by the others, or None."""
        factors = self.fit.factors
        runs = self._runs.get(sort, ())
        ratios = sorted([ratio / factors.get(other, 1.0) for other, ratio in runs if other != node])
        if node in factors:
            claimed_ns = round(claimed_ns * factors[node])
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
        self,
        sort: Hashable,
        claimed_ns: Duration,
        node: NodeId,
        took_ns: Duration,
        now: Instant,
        job: JobId | None = None,
    ) -> list[NodeId]:
        """Judge a node by a successful run, whose time is normalized by its advertised speed.

        Args:
            job: The job with whose other runs the fit compares this one, as jobs of one type may
                differ more than nodes do. None compares it with recent runs that name no job.

        Returns:
            The nodes whose slowness may have changed.
        """
        if claimed_ns <= 0 or took_ns <= 0:
            return []
        changed = [node]
        group = (job or now // FADE_NS, sort)
        is_judged = took_ns > EXCESS_MIN_NS or node in self._slow or node in self._suspected
        usual = self.usual(sort, claimed_ns, node) if is_judged else None
        if usual is not None and usual.peers >= PEERS_MIN:
            if took_ns > usual.slow_ns:
                self._on_slow_run(node, took_ns / max(1, usual.median_ns), usual.median_ns, now)
                if not self.fit.factors and node not in self._slow:  # Its peers may be fast.
                    changed += self._fit_run(node, group, claimed_ns, took_ns)
                return changed
            self._acquit(node)
        if took_ns >= RUN_MIN_NS and node not in self._slow:
            changed += self._fit_run(node, group, claimed_ns, took_ns)
        runs = self._runs.pop(sort, None) or deque(maxlen=RUNS_KEPT)
        runs.append(_Run(node, took_ns / claimed_ns / self._slowdown(node, now)))
        is_missed = runs[-1].ratio > SLOWNESS_MIN and took_ns > claimed_ns + EXCESS_MIN_NS
        self._estimates_kept = 0 if is_missed else self._estimates_kept + 1
        self._estimates_missed |= is_missed
        self._runs[sort] = runs
        if len(self._runs) > SORTS_MAX:
            del self._runs[next(iter(self._runs))]
        return changed

    def on_overtaken(self, node: NodeId, ran_ns: Duration, took_ns: Duration, now: Instant) -> None:
        """Judge a node that had run a shard for `ran_ns` when a backup finished it in `took_ns`."""
        ran_ns = round(ran_ns / self.fit.factors.get(node, 1.0))
        if ran_ns > max(SLOWNESS_MIN * took_ns, took_ns + EXCESS_MIN_NS):
            factor = max(ran_ns / max(1, took_ns), self._slowdown(node, now))
            self._suspected[node] = factor
            self._convict(node, factor, took_ns, now)

    def forget(self, node: NodeId) -> None:
        """Take a node to be as fast as it says."""
        self._acquit(node)
        self.fit.forget(node)

    def _fit_run(
        self, node: NodeId, group: Hashable, claimed_ns: Duration, took_ns: Duration
    ) -> list[NodeId]:
        """Add a run to the fit, and return the nodes whose slowness may have changed.

        When fast nodes are first found, those that only seemed slow beside them are acquitted.
        """
        before = self.fit.factors
        self.fit.add(node, group, claimed_ns, took_ns)
        factors = self.fit.factors
        if factors is before:
            return []
        explained = SLOWNESS_MIN / min(factors.values()) if factors and not before else 0
        acquitted = [other for other, factor in self._suspected.items() if factor < explained]
        for other in acquitted:
            self._acquit(other)
        return [*before, *factors, *acquitted]

    def _acquit(self, node: NodeId) -> None:
        self._suspected.pop(node, None)
        self._slow.pop(node, None)

    def _on_slow_run(self, node: NodeId, factor: float, usual_ns: Duration, now: Instant) -> None:
        if node in self._suspected:  # One slow run may be due to the shard's input.
            self._convict(node, min(factor, self._suspected[node]), usual_ns, now)
        self._suspected[node] = factor

    def _convict(self, node: NodeId, factor: float, usual_ns: Duration, now: Instant) -> None:
        fade_ns = max(FADE_NS, FADE_RUNS * usual_ns)
        self._slow[node] = Slowness(min(factor, SLOWNESS_MAX), now, fade_ns)
