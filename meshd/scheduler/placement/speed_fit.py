"""Estimates the relative speeds of nodes from run times, with a random-effects model.

The logarithm of a run time is modelled as the sum of an effect of its group of comparable runs, a
multiple of the logarithm of its claimed time, an effect of its node, and noise. An F-test decides
whether the nodes differ at all, so equal nodes stay equal however much their shards vary. If they
do differ, each node's effect is shrunk towards zero by its uncertainty (empirical Bayes).
"""

import math
from collections import Counter, deque
from collections.abc import Hashable, Iterable, Sequence
from typing import NamedTuple

import numpy as np

from meshd.scheduler.placement.candidates import Floats, Longs
from protocols.types import MILLISECOND, Duration, NodeId

FITTED_NODES_MAX = 512
"""Maximum number of nodes whose runs are kept. The node with the oldest last run is evicted."""

RUNS_PER_NODE = 16
"""Number of each node's latest runs on which its speed is estimated."""

RUN_MIN_NS = 250 * MILLISECOND
"""Shortest run that counts. The time of a shorter one is mostly that of starting it."""

REFIT_SHARE = 1 / 16
"""Fraction of the kept runs that must be new before the next fit, which bounds the cost per run."""

SIGNIFICANCE = 3.0
"""Number of standard deviations by which Fisher's z must show that the nodes differ."""

DIFFERENCE_MIN = 1.25
"""Smallest ratio between the speeds of the fastest and the slowest node that is acted on."""

FACTOR_MAX = 16.0
"""Largest factor by which a fit corrects a node's speed, in either direction."""

NOISE_MIN = 0.01
"""Smallest standard deviation that is assumed of the logarithm of a run time."""

SWEEPS = 12
"""Number of iterations of backfitting, which solves for each kind of effect in turn."""


class _Sample(NamedTuple):
    """A successful run, with the logarithms of its claimed time and of its measured time."""

    node: NodeId
    group: Hashable
    claimed: float
    took: float


class SpeedFit:
    """Keeps the latest runs of each node, and the factors that were last fitted to them."""

    def __init__(self) -> None:
        self.factors: dict[NodeId, float] = {}
        """Each node's run time relative to the median node's. It is empty unless they differ."""
        self._samples: dict[NodeId, deque[_Sample]] = {}
        self._runs_until_fit = 0

    def add(self, node: NodeId, group: Hashable, claimed_ns: Duration, took_ns: Duration) -> None:
        """Record a run, which is compared only with those of its `group`, and fit if it is due."""
        samples = self._samples.pop(node, None) or deque(maxlen=RUNS_PER_NODE)
        samples.append(_Sample(node, group, math.log(claimed_ns), math.log(took_ns)))
        self._samples[node] = samples
        if len(self._samples) > FITTED_NODES_MAX:
            self.forget(next(iter(self._samples)))
        self._runs_until_fit -= 1
        if self._runs_until_fit <= 0:
            kept = [sample for each in self._samples.values() for sample in each]
            self._runs_until_fit = int(REFIT_SHARE * len(kept))
            self.factors = _fit(_comparable(kept))

    def forget(self, node: NodeId) -> None:
        """Discard a node's runs and its factor."""
        self._samples.pop(node, None)
        self.factors.pop(node, None)


def _comparable(samples: Sequence[_Sample]) -> list[_Sample]:
    """Return the runs of the groups that have run on more than one node."""
    last = {each.group: each.node for each in samples}
    shared = {each.group for each in samples if each.node != last[each.group]}
    return [each for each in samples if each.group in shared]


def _fit(samples: Sequence[_Sample]) -> dict[NodeId, float]:
    """Return each node's relative run time, or nothing if chance can explain the differences."""
    runs = Counter([each.node for each in samples])
    # A node's only run proves nothing, because its shard may have been unusual.
    prior_runs = _variance_ratio([each for each in samples if runs[each.node] > 1])
    if prior_runs is None:
        return {}
    effects = _Model(samples).node_effects(prior_runs)
    if np.ptp(effects) < math.log(DIFFERENCE_MIN):
        return {}
    median = np.sort(effects)[len(runs) // 2]
    factors = np.exp(effects - median).clip(1 / FACTOR_MAX, FACTOR_MAX)
    # CPUs differ in the last bits of `exp`, and rounding keeps replays deterministic.
    return dict(zip(runs, factors.round(2).tolist(), strict=True))


def _variance_ratio(samples: Sequence[_Sample]) -> float | None:
    """Return the variance of the noise over that of the nodes, or None if the F-test fails."""
    nodes = len({each.node for each in samples})
    contrasts = len(samples) - len({each.group for each in samples})
    node_freedom = nodes - 1
    noise_freedom = contrasts - node_freedom
    if node_freedom < 1 or noise_freedom < 2:
        return None
    model = _Model(samples)
    total = model.squared_error(np.zeros(nodes))
    if total < NOISE_MIN**2:
        return None
    unexplained = model.squared_error(model.node_effects(0.0))
    noise = max(unexplained / noise_freedom, NOISE_MIN**2)
    f_ratio = (total - unexplained) / node_freedom / noise
    if f_ratio < math.exp(SIGNIFICANCE * math.sqrt(2 / node_freedom + 2 / noise_freedom)):
        return None
    return contrasts / node_freedom / (f_ratio - 1)


class _Model:
    """The least-squares problem of some runs. Nodes are numbered in order of appearance."""

    def __init__(self, samples: Sequence[_Sample]) -> None:
        nodes, groups, claimed, took = zip(*samples, strict=True)
        self._nodes = _numbered(nodes)
        self._groups = _numbered(groups)
        self._group_sizes = np.bincount(self._groups)
        self._claimed = self._centred(np.array(claimed))
        self._excess = np.array(took) - np.array(claimed)

    def node_effects(self, prior_runs: float) -> Floats:
        """Return the nodes' effects, as if each had also had `prior_runs` runs of effect zero."""
        runs = np.bincount(self._nodes)
        effects: Floats = np.zeros(len(runs))
        for _ in range(SWEEPS):
            sums = np.bincount(self._nodes, self._residuals(effects)) + runs * effects
            effects = sums / (runs + prior_runs)
        return effects

    def squared_error(self, effects: Floats) -> float:
        return float(np.square(self._residuals(effects)).sum())

    def _residuals(self, effects: Floats) -> Floats:
        """Return what the groups, the claims and these node effects leave unexplained.

        The best nodes get the longest claims, so exaggerated claims would otherwise pass for speed.
        """
        rest = self._centred(self._excess - effects[self._nodes])
        claimed = self._claimed
        slope = float((rest * claimed).sum() / (np.square(claimed).sum() + NOISE_MIN**2))
        return rest - slope * claimed

    def _centred(self, values: Floats) -> Floats:
        """Subtract from each run's value the mean of its group."""
        means: Floats = np.bincount(self._groups, values) / self._group_sizes
        return values - means[self._groups]


def _numbered(keys: Iterable[Hashable]) -> Longs:
    numbers: dict[Hashable, int] = {}
    return np.array([numbers.setdefault(key, len(numbers)) for key in keys], np.int64)
