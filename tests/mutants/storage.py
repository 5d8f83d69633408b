"""Planted bugs in the handling of full disks, wrong clocks, damaged storage and renewals."""

from meshd.cluster.steady_clock import SteadyClock
from meshd.core.blob_ledger import BlobEntry, BlobLedger
from meshd.core.trust.trust import Trust
from meshd.network.blobs.pins import PinSet
from meshd.scheduler.jobs.coordinator import setbacks
from meshd.scheduler.standing import tasks
from meshd.scheduler.standing.member import StandingMember
from tests.mutants.registry import mutant, together_with
from tests.mutants.seed_kinds import UNATTENDED


@mutant("stored content is never verified", BlobEntry, "range_to_verify", among=UNATTENDED)
def blobs_not_verified(original):
    return lambda self, offset, length, whole: (0, 0)


@mutant("only whole blobs are verified", BlobEntry, "range_to_verify", among=UNATTENDED)
def damaged_piece_sent(original):
    return lambda self, offset, length, whole: (0, self.size if length == self.size else 0)


@mutant("damage is not reported", PinSet, "on_damaged", among=UNATTENDED)
def damage_not_reported(original):
    return lambda self, cid: original(self, cid)[1:]


@mutant("a new blob may be evicted although it is pinned", BlobLedger, "add", among=UNATTENDED)
def pinned_blob_evicted(original):
    def add(self, cid, size, *, has_copy=False):
        entry = original(self, cid, size, has_copy=has_copy)
        self.set_released(cid, is_released=True)
        return entry

    return add


@mutant("a full store takes further blobs", BlobLedger, "room_for", among=UNATTENDED)
def store_exceeds_its_limit(original):
    return lambda self, space, disk_shortage=0: ("", original(self, space, disk_shortage)[1])


@together_with(setbacks, "FULL", ())
@mutant("a file whose result finds no room gets an error", tasks, "NO_ROOM", among=UNATTENDED)
def full_store_drops_result(original):
    return ()


@mutant("data expires by mission time", SteadyClock, "_jump", among=UNATTENDED)
def expiry_by_mission_time(original):
    return lambda self, by_ns, now: None


@mutant("a file from before the order is ignored", StandingMember, "_enqueue", among=UNATTENDED)
def file_of_the_past_ignored(original):
    return lambda self, duty, file, now: (
        original(self, duty, file, now) if file.date >= duty.row.order.since else []
    )


@mutant("a restart undoes a renewal", Trust, "_restore", among=UNATTENDED)
def renewal_forgotten(original):
    return lambda self, configured, rows: original(self, configured, ())
