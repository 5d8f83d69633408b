"""Planted bugs in stateful services."""

from __future__ import annotations

from msgspec.structs import replace

from meshd.scheduler.jobs.guarded.record import ServiceState
from meshd.scheduler.jobs.services import Services
from meshd.scheduler.replication.register import Register
from sim.fuzz.ledgers import LEDGER_SEEDS
from tests.mutants.registry import mutant
from tests.mutants.seed_kinds import SERVICES, SLOWED_SERVICES, SeedKind

LEDGERS = SeedKind(first=LEDGER_SEEDS.start)


@mutant("a turn that is lost is not ended", Services, "_drop", among=SERVICES)
def lost_turn_goes_on(original):
    def drop(self, job):
        original(self, job)
        return []

    return drop


@mutant(
    "the turn after a lost one begins without its state", Services, "_fail", among=SLOWED_SERVICES
)
def state_lost_with_its_turn(original):
    def lost(self, service, code, now):
        effects = original(self, service, code, now)
        service.row = replace(service.row, state=None)
        return effects

    return lost


@mutant("a turn forgets the ids of earlier requests", ServiceState, "after", among=LEDGERS)
def request_ids_forgotten(original):
    return lambda self, *arguments: original(replace(self, outcomes=()), *arguments)


@mutant("a guardian acknowledges a state without its blob", Register, "defer", among=LEDGERS)
def state_without_its_blob(original):
    return lambda *arguments: False
