"""Packet-level simulation for studies: runs meshd nodes on a contact plan with the heap driver."""

from collections.abc import Sequence
from pathlib import Path

from meshd.orbits.contacts import ContactPlan
from meshd.orbits.sky import format_time
from protocols.types import MILLISECOND, SECOND, Duration, Instant
from sim.experiment import run_experiment
from sim.outcomes.outcome import PacketOutcome
from sim.research.study import Advance
from sim.scenario.files import ScenarioFile
from sim.scenario.schema import NodeRules, PacketFlow, Scenario
from sim.scenario.topology import Topology

WARM_UP_NS = 5 * SECOND
"""Time between the start of the nodes and the first packet, in which their links come up."""


def as_text(length: Duration) -> str:
    """Format a duration as a string for a scenario field, such as "1.500000ms"."""
    return f"{length / MILLISECOND:.6f}ms"


def run_packets(
    plan: ContactPlan, flows: Sequence[PacketFlow], span: tuple[Instant, Instant], advance: Advance
) -> tuple[PacketOutcome, ...]:
    """Simulate packet flows with a meshd node at every site and return each packet's outcome.

    Args:
        flows: The flows to send. Their start times are relative to the start of `span`.
        span: The start and end time of the simulation.
    """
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
