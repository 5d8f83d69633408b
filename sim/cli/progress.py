"""The progress of a run, with the time that is left.

Simulated time is a poor measure of it: the first instant, in which all nodes start, may take longer
than the next minute. So `WorkModel` guesses the work up to each instant, and the guess is scaled by
how long the work so far has taken.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from math import sqrt
from typing import NamedTuple

from meshd.adapters.terminal import REDRAW_S, ProgressLine
from meshd.cli.output import format_duration
from meshd.sky import parse_duration
from protocols.types import SECOND, Instant
from sim.experiment import TimeCallback
from sim.scenario.modes import TRAFFIC, can_fail
from sim.scenario.schema import Mode, Scenario
from sim.scenario.topology import Topology, roster_of


class Costs(NamedTuple):
    """Seconds of one processor. Only their ratios matter once a run is under way."""

    start: float
    """Of a node with its links."""
    idle: float
    """Of a node for a simulated second."""
    hop: float
    news: float
    """For one node to learn of another, or of what its neighbours say of a failure."""


COSTS = {
    "full": Costs(8e-3, 80e-6, 700e-6, 1e-3),
    "packets": Costs(5e-3, 25e-6, 300e-6, 600e-6),
    "paths": Costs(5e-3, 25e-6, 120e-6, 600e-6),
    "planned": Costs(2e-3, 5e-6, 20e-6, 0.0),
}

NEWS_OF_A_FAULT = 6
START_NS = SECOND // 5
NEWS_NS = 4 * SECOND
"""How long links take to come up, and news to spread."""

TRUSTED_SHARE = 0.1
"""The guess weighs as much as the measurement when this share of the work is done."""


class WorkModel:
    """Guesses the seconds of processor time that a run under the heap driver takes."""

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
        """Each with its begin, its length and its work."""
        for flow in scenario.packets:
            work = flow.count * (1 + flow.ping) * hops * costs.hop
            length = round(flow.count / flow.rate_hz * SECOND)
            self._tasks.append((start + parse_duration(flow.at), length, work))
        for action in scenario.timeline:
            if not isinstance(action, TRAFFIC):
                work = nodes * NEWS_OF_A_FAULT * costs.news
                self._tasks.append((start + parse_duration(action.at), NEWS_NS, work))

    def until(self, at: Instant) -> float:
        """The work up to an instant."""
        at = min(at, self._end)
        return sum(
            work * min(1.0, max(0, at - begin) / max(1, length))
            for begin, length, work in self._tasks
        )

    def seconds_left(self, at: Instant, spent_s: float) -> float:
        """By the guess at first, and more and more by the time that was spent."""
        done = self.until(at)
        total = self.until(self._end)
        prior = TRUSTED_SHARE * total + self.until(self._start + START_NS)
        return (total - done) * (spent_s + prior) / max(done + prior, 1e-9)


@contextmanager
def run_progress(scenario: Scenario, topology: Topology, mode: Mode) -> Iterator[TimeCallback]:
    """Shows, from a thread, how far a run is. Yields the function that takes simulated time."""
    model = WorkModel(scenario, topology, mode)
    start = scenario.start
    began = time.monotonic()
    ended = threading.Event()
    now = start

    def advance(at: Instant) -> None:
        nonlocal now
        now = at

    def tick() -> None:
        with suppress(OSError), ProgressLine() as line:
            while not ended.wait(REDRAW_S):
                spent_s = time.monotonic() - began
                left = format_duration(max(1, round(model.seconds_left(now, spent_s))))
                done = f"{(now - start) // SECOND} of {scenario.duration_ns / SECOND:.0f} s"
                line.show(f"simulating ({mode}) ... {done} in {spent_s:.0f} s, about {left} left")

    ticker = threading.Thread(target=tick, daemon=True)
    ticker.start()
    try:
        yield advance
    finally:
        ended.set()
        ticker.join()
