"""Planted bugs in the placement of shards."""

from meshd.scheduler.placement.auction import Auctioneer
from meshd.scheduler.placement.slots import SlotSchedule
from tests.mutants.registry import mutant


@mutant("an auction does not end while a node is silent", Auctioneer, "wake")
def auction_waits_for_silent_nodes(original):
    return lambda self, now: None


@mutant("a slot stays taken when its work is over", SlotSchedule, "end")
def slot_never_free(original):
    return lambda self, key: None
