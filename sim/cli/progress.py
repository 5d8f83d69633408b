"""Shows the progress of a simulation run, with an estimate of the time remaining.

Simulated time is a poor measure of progress: the first instant, in which all nodes start, may take
longer to compute than the following minute. `WorkModel` therefore estimates the CPU time needed to
reach each instant, and scales that estimate by how long the work so far has really taken.
A run with work that the model does not know, such as a script's, shows no time remaining.
"""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from math import sqrt
from typing import NamedTuple

from meshd.cli.output import format_duration
from meshd.host.adapters.terminal import live_progress
from meshd.orbits.sky import parse_duration
from protocols.types import SECOND, Instant
from sim.drivers.scripts.scenario_runner import TimeCallback
from sim.scenario.modes import QUICK_ACTIONS, TRAFFIC, can_fail
from sim.scenario.schema import Mode, Scenario
from sim.scenario.topology import Topology, roster_of


class Costs(NamedTuple):
    """Estimated CPU seconds for each kind of simulation work.

    Once a run is under way, only the ratios between the costs matter.
    """

    start: float
    """CPU seconds to start one node and its links."""
    idle: float
    """CPU seconds to simulate one idle node for one second."""
    hop: float
    """CPU seconds to forward one packet over one hop."""
    news: float
    """CPU seconds for one node to process one gossip item, such as a new node or a failure."""


COSTS = {
    "full": Costs(8e-3, 80e-6, 700e-6, 1e-3),
    "flows": Costs(8e-3, 80e-6, 700e-6, 1e-3),
    "packets": Costs(5e-3, 25e-6, 300e-6, 600e-6),
    "paths": Costs(5e-3, 25e-6, 120e-6, 600e-6),
    "planned": Costs(2e-3, 5e-6, 20e-6, 0.0),
}
"""Cost estimates for each simulation mode.

"planned" is the mode `paths` when every node knows all others from the start and nothing can fail.
"""

NEWS_OF_A_FAULT = 6
"""Estimated number of gossip items that each node processes for one injected fault."""

START_NS = SECOND // 5
"""Simulated time that links take to come up at the start of a run."""

NEWS_NS = 4 * SECOND
"""Simulated time that a gossip item takes to reach all nodes."""

TRUSTED_SHARE = 0.1
"""Fraction of a run's work after which measured speed weighs as much as the prior estimate."""


class WorkModel:
    """An estimate of the CPU time that a run needs under the heap driver, over simulated time."""

    def __init__(self, scenario: Scenario, topology: Topology, mode: Mode) -> None:
        nodes = len(topology.names)
        self._start = scenario.start
        self._end = scenario.end
        has_roster = roster_of(scenario, nodes) == "all"
        is_planned = mode == "paths" and has_roster and not can_fail(scenario)
        costs = COSTS["planned" if is_planned else mode]
        start = self._start
        hops = 1 + sqrt(nodes) / 4
        self._tasks = [
            (start, START_NS, nodes * costs.start),
            (start, scenario.duration_ns, nodes * costs.idle * scenario.duration_ns / SECOND),
            (start, NEWS_NS, 0 if has_roster else nodes * nodes * costs.news / 5),
        ]
        """The pieces of work, each as (start instant, simulated duration, CPU seconds)."""
        for flow in scenario.packets:
            work = flow.count * (1 + flow.ping) * hops * costs.hop
            length = round(flow.count / flow.rate_hz * SECOND)
            self._tasks.append((start + parse_duration(flow.at), length, work))
        for action in scenario.timeline:
            if not isinstance(action, TRAFFIC):
                work = nodes * NEWS_OF_A_FAULT * costs.news
                self._tasks.append((start + parse_duration(action.at), NEWS_NS, work))

    def until(self, at: Instant) -> float:
        """Return the estimated CPU seconds needed to simulate from the start up to `at`."""
        at = min(at, self._end)
        return sum(
            work * min(1.0, max(0, at - begin) / max(1, length))
            for begin, length, work in self._tasks
        )

    def seconds_left(self, at: Instant, spent_s: float, since: Instant | None = None) -> float:
        """Estimate the wall time that remains, given that reaching `at` took `spent_s` seconds.

        Early in a run the result follows the model. It relies more on the measured speed as the run
        advances.

        Args:
            since: An instant after the nodes have started, if `spent_s` counts only from then. The
                speed of the start says little about that of the rest.
        """
        before = 0 if since is None else self.until(since)
        done = self.until(at) - before
        total = self.until(self._end) - before
        prior = TRUSTED_SHARE * total
        if since is None:
            prior += self.until(self._start + START_NS)
        return (total - done) * (spent_s + prior) / max(done + prior, 1e-9)


def is_predictable(scenario: Scenario) -> bool:
    """Return whether `WorkModel` knows all the work of a scenario.

    A script or a job may begin any amount of work at any time, so that not even the speed so far
    tells the time remaining.
    """
    if scenario.script or scenario.jobs or scenario.letters or scenario.laser_failures:
        return False
    return all(isinstance(action, QUICK_ACTIONS) for action in scenario.timeline)


@contextmanager
def run_progress(scenario: Scenario, topology: Topology, mode: Mode) -> Iterator[TimeCallback]:
    """Show a run's progress on stderr while the block runs, with the time left if it is known.

    Yields the callback to which the driver reports the current simulated time.
    """
    model = WorkModel(scenario, topology, mode)
    start = scenario.start
    began = time.monotonic()
    now = start
    settled_at: Instant | None = None
    start_up_s = 0.0
    has_estimate = is_predictable(scenario)

    def advance(at: Instant) -> None:
        nonlocal now, settled_at, start_up_s
        now = at
        if settled_at is None and at >= start + NEWS_NS:
            settled_at = at
            start_up_s = time.monotonic() - began

    def describe() -> str:
        spent_s = time.monotonic() - began
        if topology.is_lazy:  # the work depends on which nodes become whole
            return f"simulating a lattice ... {spent_s:.0f} s so far"
        done = f"{(now - start) // SECOND} of {scenario.duration_ns / SECOND:.0f} s"
        line = f"simulating ({mode}) ... {done} in {spent_s:.0f} s"
        if not has_estimate:
            return line
        left_s = model.seconds_left(now, spent_s - start_up_s, settled_at)
        return f"{line}, about {format_duration(max(1, round(left_s)))} left"

    with live_progress(describe):
        yield advance
