"""Planted bugs in how a node's slots and memory are shared, and in the publication of outputs."""

from msgspec.structs import replace

from meshd.scheduler.jobs.coordinator.leases import Leases
from meshd.scheduler.jobs.outputs.disposal import OutputDisposal
from meshd.scheduler.jobs.outputs.publications import Publications
from meshd.scheduler.jobs.states import ShardRow
from meshd.scheduler.placement import slots
from meshd.scheduler.placement.slot_plan import Size
from meshd.scheduler.placement.slots import SlotSchedule
from protocols.files import OutputsSettled
from protocols.job import Decline
from tests.mutants.registry import mutant, together_with
from tests.mutants.seed_kinds import BACKFILLS, CHAINS, CLUSTERS, PAUSED_SUCCESSORS


@mutant("a wide shard takes only one slot", SlotSchedule, "occupied_by", among=CLUSTERS)
def cores_ignored(original):
    return lambda self, declared: original(self, Size(1, declared.memory_mb))


@mutant("a shard reserves no memory", SlotSchedule, "occupied_by", among=CLUSTERS)
def memory_ignored(original):
    return lambda self, declared: original(self, Size(declared.slots))


@mutant("a node starts its shards without regard to priority", slots, "_urgency", among=CLUSTERS)
def priority_ignored(original):
    return lambda task: original(task)[1:]


@mutant("any shard that fits may overtake a wide one", SlotSchedule, "_backfill", among=BACKFILLS)
def backfill_delays(original):
    return lambda self, head, ready, now: [
        key for key in ready if self._waiting[key].size.fits_in(self.room)
    ]


@mutant("a shard that makes way counts as failed", Leases, "on_message", among=CLUSTERS)
def making_way_costs_a_retry(original):
    def on_message(self, job, node, message, now):
        if isinstance(message, Decline):
            return self.setbacks.on_failed(job, message.shard, message.code, "", now)
        return original(self, job, node, message, now)

    return on_message


@mutant(
    "the files of a run that was not delivered stay published",
    Publications,
    "_answer",
    among=CHAINS,
)
def outputs_never_withdrawn(original):
    return lambda self, question: OutputsSettled(question.outputs, question.page, True)


@mutant(
    "the latest run's files are kept, although the sink has an earlier run's listing",
    ShardRow,
    "delivered",
    among=CHAINS,
)
def listing_of_another_run(original):
    return lambda self, stored: original(self, replace(stored, maker=None))


@together_with(OutputDisposal, "on_discard", lambda self, source, request: [])
@mutant(
    "a deposed coordinator settles a publication from its uncommitted rows",
    Publications,
    "_committed_view",
    among=PAUSED_SUCCESSORS,
)
def uncommitted_rows_answer(original):
    return lambda self, job: self._scheduler.find(job)
