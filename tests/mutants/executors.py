"""Planted bugs in the pool and the dispatcher of an executor."""

from msgspec.structs import replace

from meshd.apps.executor.contact_gaps import LongGaps
from meshd.apps.executor.dispatch import Dispatcher
from meshd.apps.executor.pool import ExecutorPool
from tests.mutants.registry import mutant
from tests.mutants.seed_kinds import EXECUTORS


@mutant(
    "an idle worker keeps its slot although work waits for it",
    ExecutorPool,
    "_yield_slots",
    among=EXECUTORS,
)
def idle_worker_stays(original):
    return lambda self, wanted, now: None


@mutant("a worker that holds state gives up its slot", ExecutorPool, "on_demand", among=EXECUTORS)
def stateful_worker_yields(original):
    return lambda self, demand, now: original(self, replace(demand, idle=(*self.workers,)), now)


@mutant(
    "a worker is kept through a gap that its stream cannot survive",
    LongGaps,
    "reason",
    among=EXECUTORS,
)
def long_gap_ignored(original):
    return lambda self, node, now, ahead_ns: ""


@mutant("the calls of a lost worker are not retried", Dispatcher, "on_lost", among=EXECUTORS)
def lost_calls_dropped(original):
    def on_lost(self, worker, now, **cause):
        self._workers.pop(worker, None)
        return []

    return on_lost
