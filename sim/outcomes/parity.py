"""Differential testing of drivers: comparison of two outcomes of the same scenario.

Two drivers have parity if their nodes made the same decisions, at nearly the same times. A choice
between equally short paths is no decision, because either is right.
"""

from collections.abc import Sequence
from itertools import pairwise

import msgspec

from protocols.types import MICROSECOND, MILLISECOND, Duration, Instant
from sim.outcomes.outcome import JobOutcome, Outcome, PacketOutcome
from sim.scenario.topology import Topology

TOLERANCE_NS: dict[str, Duration] = {
    "heap": 0,
    "full": 100 * MICROSECOND,
    "real": 10 * MILLISECOND,
}
"""Allowed difference from the heap driver in the median per-hop latency, for each driver.

The full driver also transmits the overhead of Noise and yamux. The real driver adds software and
socket delays, which are 1 to 3 ms on an idle computer.
"""

TIE_NS = MICROSECOND
"""Largest difference in arrival time with which two paths count as equally short (300 m)."""


class ParityResult(msgspec.Struct):
    """The comparison of two drivers' outcomes: which decisions differ, and by how much times do."""

    one: str
    """Name of the first driver, which is the baseline of all time differences."""
    other: str
    """Name of the second driver."""
    decisions: int = 0
    """Number of decisions that were compared."""
    differences: list[str] = []
    packets_ns: list[Duration] = []
    """The second driver's latency minus the first's, for each packet that both delivered."""
    hops_ns: list[Duration] = []
    """Each latency difference in `packets_ns`, divided by that packet's number of hops."""
    jobs_ns: list[Duration] = []
    """The second driver's job duration minus the first's, for each job that ended under both."""
    ties: int = 0
    """Number of the compared paths that differ, but are equally short."""

    @property
    def hop_apart_ns(self) -> Duration:
        """The median over all packets of the absolute per-hop latency difference."""
        return percentile(sorted(map(abs, self.hops_ns)), 50)

    @property
    def tolerance_ns(self) -> Duration:
        return max(TOLERANCE_NS[self.one], TOLERANCE_NS[self.other])

    @property
    def holds(self) -> bool:
        """Whether all decisions are equal and the per-hop latency difference is within
        tolerance.
        """
        return not self.differences and self.hop_apart_ns <= self.tolerance_ns

    def check_same(self, what: str, one: object, other: object) -> None:
        """Count one compared decision, and record it under the label `what` if the values
        differ.
        """
        self.decisions += 1
        if one != other:
            self.differences.append(f"{what}: {self.one} {one}, {self.other} {other}")


def compare_outcomes(one: Outcome, other: Outcome, setting: Topology | None = None) -> ParityResult:
    """Compare the outcomes of one scenario under two drivers.

    The comparison covers each packet's predicted path, actual path and loss code, each letter's
    state, each job's status and code, and each shard's holder, phase and epoch.

    Args:
        setting: The scenario's links, by which the lengths of different paths are compared.
            Without it, paths must be identical.
    """
    found = ParityResult(one.driver, other.driver)
    found.check_same(
        "counts", (len(one.packets), len(one.jobs)), (len(other.packets), len(other.jobs))
    )
    for number, (a, b) in enumerate(zip(one.packets, other.packets, strict=False)):
        _packet(found, f"packet {number}, {a.source} to {a.destination},", a, b, setting)
    if one.letters or other.letters:
        found.check_same("letters", len(one.letters), len(other.letters))
    for number, (e, f) in enumerate(zip(one.letters, other.letters, strict=False)):
        found.check_same(f"letter {number}, {e.source} to {e.destination}", e.state, f.state)
    for c, d in zip(one.jobs, other.jobs, strict=False):
        _job(found, c, d)
    return found


def percentile(ordered: Sequence[Duration], percent: int) -> Duration:
    """Return the nearest-rank percentile of sorted durations, or 0 if there are none."""
    return ordered[max(0, -(-len(ordered) * percent // 100) - 1)] if ordered else 0


def _packet(
    found: ParityResult, name: str, a: PacketOutcome, b: PacketOutcome, setting: Topology | None
) -> None:
    predicted = a.predicted_path, b.predicted_path
    _paths(found, f"{name} predicted", predicted, a.sent_at, setting)
    # The recorded path of a ping is that of its reply.
    replied_at = _arrival(setting, a.predicted_path, a.sent_at) if a.port == "ping" else None
    _paths(found, f"{name} path", (a.path, b.path), replied_at or a.sent_at, setting)
    found.check_same(f"{name} lost", a.lost, b.lost)
    if a.latency_ns is not None and b.latency_ns is not None:
        longer = b.latency_ns - a.latency_ns
        hops = max(1, len(a.path) - 1) * (2 if a.port == "ping" else 1)
        found.packets_ns.append(longer)
        found.hops_ns.append(longer // hops)


def _paths(
    found: ParityResult,
    what: str,
    paths: tuple[Sequence[str], Sequence[str]],
    at: Instant,
    setting: Topology | None,
) -> None:
    """Compare two paths of a packet that leaves at `at`, and accept them if they tie."""
    arrivals = (_arrival(setting, path, at) for path in paths)
    one, other = (None, None) if paths[0] == paths[1] else arrivals
    if one is None or other is None:
        found.check_same(what, *paths)
    elif abs(other - one) <= TIE_NS:
        found.decisions += 1
        found.ties += 1
    else:
        driver = found.other if other > one else found.one
        longer_ms = abs(other - one) / MILLISECOND
        found.check_same(f"{what} is {longer_ms:.3f} ms longer under {driver}", *paths)


def _arrival(setting: Topology | None, path: Sequence[str], at: Instant) -> Instant | None:
    """Return when light that leaves at `at` and waits for contacts reaches the end of a path.

    The result is None if the path is empty, or one of its links is unknown.
    """
    if setting is None or not path:
        return None
    plan = setting.plan
    for ends in pairwise(path):
        arrivals = [at + light for a, b, light in setting.cables if ends in ((a, b), (b, a))]
        if plan is not None and all(map(setting.is_site, ends)):
            here, there = map(plan.index_of, ends)
            contacts = plan.contacts_between(here, there)
            departures = (max(at, each.begin) for each in contacts if at < each.finish)
            arrivals += (when + plan.light_time_ns(here, there, when) for when in departures)
        if not arrivals:
            return None
        at = min(arrivals)
    return at


def _job(found: ParityResult, a: JobOutcome, b: JobOutcome) -> None:
    found.check_same(f"{a.job} status", (a.status, a.code), (b.status, b.code))
    for one, other in zip(a.shards, b.shards, strict=False):
        found.check_same(f"{a.job}/{one.index} holder", one.holder, other.holder)
        found.check_same(
            f"{a.job}/{one.index} end", (one.phase, one.epoch), (other.phase, other.epoch)
        )
    if a.ended_at is not None and b.ended_at is not None:
        found.jobs_ns.append((b.ended_at - b.submitted_at) - (a.ended_at - a.submitted_at))
