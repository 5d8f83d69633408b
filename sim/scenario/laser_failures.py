"""Expansion of a scenario's `[laser_failures]` into `cut` faults.

Each link has its own random values, which depend only on the seed and on the names of its ends.
Runs that differ in their routing rule, traffic or mode therefore have common random numbers.
"""

from collections.abc import Iterator

from meshd.base.mesh_tables import NodePair
from meshd.orbits.sky import parse_duration
from protocols.types import SECOND, Duration, Instant
from sim.engine.random_streams import random_fraction, random_stream
from sim.scenario.actions import Cut
from sim.scenario.errors import ScenarioError
from sim.scenario.lattice_plan import ALL_WHOLE
from sim.scenario.schema import LaserFailures, Scenario
from sim.scenario.topology import PLAN_MARGIN_NS, Topology

LASER_FAILURES_MAX = 200_000
"""Maximum number of laser failures in a run, all of which are scheduled before it starts."""


def laser_cuts(scenario: Scenario, topology: Topology, seed: int) -> list[tuple[Instant, Cut]]:
    """Return the time and the fault of each laser failure in a run.

    Raises:
        ScenarioError: If the links are not known in advance, or there are too many failures.
    """
    failures = scenario.laser_failures
    if not failures:
        return []
    if topology.is_lazy:
        raise ScenarioError(f"laser_failures needs {ALL_WHOLE}", "laser_failures")
    if topology.true_sky:
        message = "laser_failures needs all links in advance, and `publish-sky` changes them"
        raise ScenarioError(f"{message}: use `cut`", "laser_failures")
    begin = scenario.start + parse_duration(failures.at)
    end = _failures_end(scenario, topology)
    links = topology.links_during(begin, end, lasers_only=True)
    if not links:
        message = "no two satellites have a link that could fail: remove laser_failures"
        raise ScenarioError(message, "laser_failures")
    if not failures.mttf:
        present = topology.links_during(begin, begin + 1, lasers_only=True)
        failed = _failed_share(links, present, failures.share or 0.0, seed)
        return [(begin, Cut(between=link)) for link in failed]
    cuts: list[tuple[Instant, Cut]] = []
    for link in links:
        for after_ns, repair_ns in _outages(failures, link, end - begin, seed):
            lasting = f"{repair_ns / SECOND:.9f}s" if repair_ns else ""
            cuts.append((begin + after_ns, Cut(between=link, lasting=lasting)))
            if len(cuts) > LASER_FAILURES_MAX:
                message = f"lasers would fail more than {LASER_FAILURES_MAX:,} times"
                raise ScenarioError(f"{message}: raise mttf", "laser_failures.mttf")
    return cuts


def overrun_warnings(scenario: Scenario, topology: Topology, now: Instant) -> Iterator[str]:
    """Yield a warning if a script has run beyond the time for which failures were sampled."""
    failures = scenario.laser_failures
    if not (failures and failures.mttf and scenario.script) or scenario.liveness is not None:
        return
    end = _failures_end(scenario, topology)
    if now > end:
        end_s = (end - scenario.start) / SECOND
        yield f"laser_failures: no laser has failed after {end_s:g} s; raise `duration`"


def _failures_end(scenario: Scenario, topology: Topology) -> Instant:
    """Return the time from which no more lasers fail. A script may run past the scenario's end."""
    if scenario.liveness is not None:
        return scenario.start + parse_duration(scenario.liveness.at)
    if not scenario.script:
        return scenario.end
    return topology.plan.end if topology.plan else scenario.end + PLAN_MARGIN_NS


def _failed_share(
    links: list[NodePair], present: list[NodePair], share: float, seed: int
) -> list[NodePair]:
    """Choose an exact share of the links that are present, and later ones with that probability."""
    rank = {link: random_fraction(seed, "laser share", *link) for link in links}
    chosen = sorted(present, key=rank.__getitem__)[: round(share * len(present))]
    later = set(links).difference(present)
    return sorted([*chosen, *(link for link in later if rank[link] < share)])


def _outages(
    failures: LaserFailures, link: NodePair, span_ns: Duration, seed: int
) -> Iterator[tuple[Duration, Duration]]:
    """Yield the start and the length of each outage of a link. A length of 0 means for good.

    This is an alternating renewal process with exponential times. It starts in its steady state,
    so that a short run is a fair sample of a long one.
    """
    rng = random_stream(seed, "laser times", *link)
    mttf_ns = parse_duration(failures.mttf or "")
    mttr_ns = parse_duration(failures.mttr) if failures.mttr else 0
    starts_down = rng.random() < mttr_ns / (mttf_ns + mttr_ns)
    at = 0 if starts_down else round(rng.expovariate(1) * mttf_ns)
    while at < span_ns:
        if not mttr_ns:
            yield at, 0
            return
        repair_ns = max(1, round(rng.expovariate(1) * mttr_ns))
        yield at, repair_ns
        at += repair_ns + round(rng.expovariate(1) * mttf_ns)
