"""Runs packets between real nodes over a plan of a study, under the heap driver."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from meshd.contacts import ContactPlan
from meshd.sky import format_time
from protocols.types import MILLISECOND, SECOND, Duration, Instant
from sim.experiment import run_experiment
from sim.outcomes.outcome import PacketOutcome
from sim.research.study import Advance
from sim.scenario.files import ScenarioFile
from sim.scenario.schema import NodeRules, PacketFlow, Scenario
from sim.scenario.topology import Topology

WARM_UP_NS = 5 * SECOND
"""Nodes start so long before the first packet, and their links are up by then."""


def as_text(length: Duration) -> str:
    """A length as scenarios write it."""
    return f"{length / MILLISECOND:.6f}ms"


def run_packets(
    plan: ContactPlan, flows: Sequence[PacketFlow], span: tuple[Instant, Instant], advance: Advance
) -> tuple[PacketOutcome, ...]:
    """Every site of the plan has a node. The instants of flows count from the start of the span."""
    start, end = span
    scenario = Scenario(
        name="study",
        question="",
        method="",
        expectation="",
        duration=as_text(end - start),
        epoch=format_time(start),
        node=NodeRules(roster="all"),
        packets=tuple(flows),
        sample_every=as_text((end - start) // 10),
    )
    document = ScenarioFile(Path(), "", scenario)
    topology = Topology(plan.names, plan.kinds, plan)
    outcome = run_experiment(
        document, "heap", 1, lambda now: advance((now - start) / (end - start)), topology
    )
    return outcome.packets
