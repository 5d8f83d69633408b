"""Planted bugs by which a node confirms from memory what its disk does not have yet."""

from __future__ import annotations

from meshd.core import Persist
from meshd.scheduler.jobs.sink.sink import Sink
from sim.scenario.actions import FillDisk
from tests.mutants.registry import mutant
from tests.mutants.seed_kinds import SeedKind

STALLED_COMMITS = SeedKind(
    has=lambda scenario: any(
        isinstance(action, FillDisk) and action.how != "blobs" for action in scenario.timeline
    )
)
"""The seeds in which a node's commits wait for a full, locked or hanging disk."""


@mutant("a sink confirms a repeated result from memory", Sink, "on_ready", among=STALLED_COMMITS)
def result_confirmed_from_memory(original):
    def on_ready(self, scheduler, ready, now):
        effects = original(self, scheduler, ready, now)
        return [each for each in effects if not (isinstance(each, Persist) and each.value)]

    return on_ready
