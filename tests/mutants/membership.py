"""Planted bugs in membership and heartbeats."""

from dataclasses import replace

from meshd.core import LinkLost, LinkReady
from meshd.network.forwarding.neighbours import Neighbours
from meshd.network.membership.membership import Membership
from meshd.routing.plan_router import PlanRouter
from tests.mutants.registry import mutant, together_with


@mutant("the planned end of a contact counts as a failure", Membership, "_on_silence")
def contact_end_taken_for_silence(original):
    def on_silence(self, lost, now):
        original(self, replace(lost, expected=False) if isinstance(lost, LinkLost) else lost, now)

    return on_silence


@together_with(Membership, "_has_second_opinion", lambda self, node, now: False)
@mutant("one neighbour's suspicion declares a reachable node dead", PlanRouter, "is_reachable")
def suspect_taken_for_gone(original):
    return lambda self, node, now, tolerance, **_: False


@mutant("a suspicion is not withdrawn when the node is heard again", Membership, "handle")
def suspicions_for_ever(original):
    def handle(self, event, now):
        missed = dict(self._missing)
        effects = original(self, event, now)
        if isinstance(event, LinkReady):
            self._missing |= missed
        return effects

    return handle


@mutant("a heartbeat is not answered", Neighbours, "_on_heartbeat")
def heartbeats_unanswered(original):
    return lambda self, link, beat, now: [] if not beat.answers else original(self, link, beat, now)
