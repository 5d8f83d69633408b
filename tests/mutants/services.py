"""Planted bugs in stateful services."""

from msgspec.structs import replace

from meshd.scheduler.replication.register import Register
from meshd.scheduler.services.guarded import groups
from meshd.scheduler.services.guarded.group import ServiceGroup
from meshd.scheduler.services.guarded.leader import GuardedServices
from meshd.scheduler.services.guarded.outcomes import OutcomeWindow
from meshd.scheduler.services.guarded.record import DEFINITION_KEY, ServiceState, read_definition
from meshd.scheduler.services.trials import Blame
from meshd.scheduler.services.unguarded import Services
from sim.fuzz.ledgers import LEDGER_SEEDS
from sim.scenario.actions import UpdateServiceAction
from tests.mutants.registry import mutant, together_with
from tests.mutants.seed_kinds import SERVICES, SLOWED_SERVICES, SeedKind

LEDGERS = SeedKind(first=LEDGER_SEEDS.start)
UPDATED_LEDGERS = SeedKind(first=LEDGER_SEEDS.start, action=UpdateServiceAction)
KILLED_LEDGERS = SeedKind(
    first=LEDGER_SEEDS.start,
    has=lambda each: any(getattr(action, "causes", "") == "kill" for action in each.timeline),
)
BUSY_LEDGERS = SeedKind(first=LEDGER_SEEDS.start, has=lambda each: each.timeline[0].every == "1s")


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


@mutant("no id is looked up in the sealed parts", OutcomeWindow, "first", among=BUSY_LEDGERS)
def sealed_ids_ignored(original):
    return lambda self, count: self.recent.kept(count).start


def _with_first_program(group, held=ServiceGroup.held_blobs.fget):
    """Keep the files of the first program, without which the bug would only stall the service."""
    first = read_definition(group.raft.rows[DEFINITION_KEY]).spec.cids if group.is_active else ()
    return [*held(group), *(cid for cid in first if cid in group.raft.register.stored_blobs)]


@together_with(ServiceGroup, "held_blobs", property(_with_first_program))
@mutant("a new leader runs the first program", GuardedServices, "_take_over", among=UPDATED_LEDGERS)
def update_lost_with_its_leader(original):
    def take_over(self, group, now):
        service = original(self, group, now)
        first = read_definition(group.raft.rows[DEFINITION_KEY])
        service.row = replace(service.row, spec=first.spec)
        return service

    return take_over


@mutant("a guardian stores an update without its files", groups, "blobs_in", among=UPDATED_LEDGERS)
def update_without_its_files(original):
    return lambda rows: original(rows)[:1]


@mutant("a kill from outside rejects a request", Blame, "on_turn_failed", among=KILLED_LEDGERS)
def kill_taken_for_a_verdict(original):
    def on_turn_failed(self, node, failure, requests):
        return original(self, node, failure._replace(message="", fault=None), requests)

    return on_turn_failed
