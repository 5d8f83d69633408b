"""Tests that no statement undoes the revocation of a certificate in a simulated mesh."""

import pytest

from meshd.core import RecordsLoaded
from meshd.core.trust import trust
from meshd.core.trust.revoked_certificates import NOTHING_KNOWN
from protocols.certificate import CertificateRevocation, Revocations
from protocols.record import Body
from protocols.types import SECOND
from sim.drivers.heap.mesh_operator import MeshOperator, merged_list
from sim.scenario.actions import Backup, RestoreBackup, Revoke
from sim.world import World
from tests.sim.operator_statements import ONE, operator_says, serial_of
from tests.sim.sample_worlds import cabled


@pytest.fixture
def world() -> World:
    world = cabled("ab", "bc", physics=ONE)
    world.run_for(3 * SECOND)
    assert is_c_linked(world)
    return world


def load(world: World, body: Body, sequence: int = 1) -> None:
    world.inject(world.host("a"), RecordsLoaded((operator_says(world, body, sequence),)))
    world.run_for(SECOND)


def is_c_linked(world: World) -> bool:
    return world.node("b").neighbours.ready_link(world.host("c").id) is not None


def revoked_at(world: World, name: str) -> tuple[int, ...]:
    return world.node(name).trust.revoked[world.authorities.ids[0]]


@pytest.mark.parametrize("form", ["named", "unnamed", "list"])
def test_a_revocation_outlasts_a_later_list_and_a_restart_alone(world: World, form: str) -> None:
    serial = serial_of(world.host("c"))
    node = world.host("c").id if form == "named" else None
    load(world, Revocations((serial,)) if form == "list" else CertificateRevocation(node, serial))
    assert not is_c_linked(world)
    load(world, Revocations((99,)), sequence=2)
    world.kill("a")
    world.kill("b")
    world.restart("b")
    world.run_for(10 * SECOND)
    assert revoked_at(world, "b") == (serial, 99)
    assert not is_c_linked(world)


def test_a_revocation_outlasts_the_restore_of_an_earlier_backup(world: World) -> None:
    world.injector.table[Backup](Backup(nodes="b"))
    serial = serial_of(world.host("c"))
    load(world, CertificateRevocation(world.host("c").id, serial))
    world.kill("a")
    world.injector.table[RestoreBackup](RestoreBackup(nodes="b"))
    world.restart("b")
    world.run_for(5 * SECOND)
    assert revoked_at(world, "b") == (serial,)
    assert not is_c_linked(world)


def test_a_node_that_was_away_learns_of_a_revocation_whose_list_was_replaced(world: World) -> None:
    world.kill("b")
    MeshOperator(world).table[Revoke](Revoke(nodes="c", stale_after="1s"))
    world.run_for(2 * SECOND)
    world.restart("b")
    world.run_for(20 * SECOND)
    assert serial_of(world.host("c")) in revoked_at(world, "b")
    assert not is_c_linked(world)


def test_another_node_with_the_same_serial_number_is_spared(world: World) -> None:
    twin = CertificateRevocation("twin", serial_of(world.host("c")))
    load(world, merged_list([twin], NOTHING_KNOWN))
    load(world, twin)
    assert revoked_at(world, "b") == (twin.serial,)
    assert is_c_linked(world)


def test_a_full_set_refuses_new_revocations_and_keeps_its_own(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(trust, "REVOKED_CERTIFICATES_MAX", 2)
    for serial in (97, 98, 99):
        load(world, CertificateRevocation("gone", serial))
    assert revoked_at(world, "a") == (97, 98)
