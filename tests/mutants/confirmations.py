"""Planted bugs by which a node confirms from memory what its disk does not have yet."""

from meshd.core import Persist
from meshd.scheduler.jobs.sink.sink import Sink
from sim.fuzz.chains import CHAIN_SEEDS
from sim.scenario.actions import FillDisk
from sim.scenario.node_selection import as_names
from sim.scenario.schema import Scenario
from tests.mutants.registry import mutant
from tests.mutants.seed_kinds import SeedKind


def _stalls_a_sink(scenario: Scenario) -> bool:
    sinks = {job.sink for job in scenario.jobs}
    faults = (action for action in scenario.timeline if isinstance(action, FillDisk))
    return any(fault.how != "blobs" and sinks & set(as_names(fault.nodes)) for fault in faults)


STALLED_SINKS = SeedKind(first=CHAIN_SEEDS.start, has=_stalls_a_sink)
"""The seeds in which a sink's commits wait for a full, locked or hanging disk."""


@mutant("a sink confirms a repeated result from memory", Sink, "on_ready", among=STALLED_SINKS)
def result_confirmed_from_memory(original):
    def on_ready(self, scheduler, ready, now):
        effects = original(self, scheduler, ready, now)
        return [each for each in effects if not (isinstance(each, Persist) and each.value)]

    return on_ready
