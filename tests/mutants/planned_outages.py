"""Planted bugs in the handling of planned outages."""

from meshd.cluster.outages import Outages
from tests.mutants.registry import mutant


@mutant("shards are placed without regard to planned outages", Outages, "obstacle")
def work_during_outage(original):
    return lambda self, node, start, run_ns: None


@mutant("a schedule of outages is gossiped, but never acted on", Outages, "_store")
def outages_ignored(original):
    return lambda self, schedule, now: False
