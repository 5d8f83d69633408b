"""Tests that the revocation of a token reaches every node of a simulated mesh, and stays."""

import pytest

from meshd.core import RecordsLoaded
from meshd.core.trust.revoked_tokens import revocation_statement
from protocols.certificate import Revocations
from protocols.record import sign
from protocols.types import MINUTE, SECOND
from sim.engine.identity import signer_of
from sim.world import World
from tests.sim.lattice_worlds import RING, lattice_and_plan, mesh
from tests.sim.operator_statements import DAY, ONE, operator_says
from tests.sim.sample_worlds import cabled

FIRST = "0123456789abcdef"
SECOND_TOKEN = "fedcba9876543210"


def revoke(world: World, name: str, token: str, until: int | None) -> None:
    operator = world.authorities.ids[0]
    key = signer_of("modelled", world.seed, "operator-0", operator)
    record = sign(revocation_statement(operator, token, until), key)
    world.inject(world.host(name), RecordsLoaded((record,)))


def refuses(world: World, name: str, token: str) -> bool:
    return world.node(name).trust.is_token_revoked(world.authorities.ids[0], token)


def test_a_revocation_spreads_and_outlasts_a_later_list_and_a_restart_alone() -> None:
    world = cabled("ab", "bc", "cd", physics=ONE)
    world.run_for(10 * SECOND)
    revoke(world, "a", FIRST, world.now + DAY)
    world.run_for(SECOND)
    assert all(refuses(world, name, FIRST) for name in "abcd")
    world.inject(world.host("a"), RecordsLoaded((operator_says(world, Revocations(()), 99),)))
    world.run_for(SECOND)
    for name in "abcd":
        world.kill(name)
    world.restart("d")
    world.run_for(SECOND)
    assert refuses(world, "d", FIRST)
    assert not refuses(world, "d", SECOND_TOKEN)


def test_revocations_on_both_sides_of_a_partition_add_up() -> None:
    world = cabled("ab", "bc", physics=ONE)
    world.run_for(10 * SECOND)
    world.kill("b")
    revoke(world, "a", FIRST, world.now + DAY)
    revoke(world, "c", SECOND_TOKEN, None)
    world.run_for(MINUTE)
    world.restart("b")
    world.run_for(MINUTE)
    assert all(refuses(world, name, token) for name in "abc" for token in (FIRST, SECOND_TOKEN))


@pytest.mark.long
def test_a_revocation_travels_beyond_the_neighbourhood_in_a_lattice() -> None:
    names = lattice_and_plan(RING)[1].names[:12]
    world = mesh(names, RING, operators=1)
    scope = world.node(names[0]).gossip.scope
    assert scope.is_local and scope.hops < len(names) - 1
    revoke(world, names[0], FIRST, world.now + DAY)
    world.run_for(5 * SECOND)
    assert all(refuses(world, name, FIRST) for name in names)
