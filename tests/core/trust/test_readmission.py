"""Delivery of new certificates under the simulator: readmission, new roles, and their guards."""

from dataclasses import replace
from itertools import permutations

import pytest
from msgspec import structs

from meshd.core import RecordsLoaded, RenewalWanted
from meshd.core.trust.certificates import seal, supersedes
from meshd.core.trust.policy import TrustPolicy
from meshd.orbits.contacts import plan_from_contacts
from protocols.certificate import (
    Certificate,
    CertificateOffer,
    SignedCertificate,
    decode_certificate,
)
from protocols.errors import MeshError
from protocols.record import Statement, sign
from protocols.types import HOUR, MINUTE, SECOND, NodeId
from sim.drivers.heap.mesh_operator import MeshOperator
from sim.engine.identity import modelled_signer
from sim.scenario.actions import Readmit, Revoke
from sim.world import World
from sim.world_options import WorldOptions
from tests.core.trust.renewal_worlds import DAY, chain, is_linked, offer, own, reboot, renew, state
from tests.scheduler.residents.resident_fleet import COMMANDS, Fleet
from tests.sim.sample_worlds import LIGHT, START


def reissued(world: World, name: str, **changes: object) -> SignedCertificate:
    """Sign a certificate with the next serial number and the present as its time of issue."""
    present = decode_certificate(own(world, name))
    fields = {"serial": present.serial + 100, "issued_at": world.now, **changes}
    plain = structs.replace(present, **fields)
    return seal(plain, modelled_signer(plain.operator))


def deliver(world: World, sealed: SignedCertificate, at: str = "a") -> None:
    world.inject(world.host(at), RenewalWanted(sealed))
    world.run_for(5 * SECOND)


def gossip(world: World, author: NodeId, node: NodeId, sealed: SignedCertificate) -> None:
    statement = Statement(author, 999, world.now, DAY, CertificateOffer(node, sealed))
    world.inject(world.host("a"), RecordsLoaded((sign(statement, modelled_signer(author)),)))
    world.run_for(2 * MINUTE)


def revoke(operator: MeshOperator, name: str) -> None:
    operator.table[Revoke](Revoke(nodes=(name,)))


def readmit(operator: MeshOperator, name: str) -> None:
    operator.table[Readmit](Readmit(nodes=(name,), source="a"))


def test_certificates_are_ordered_by_issue_and_then_by_end_and_undated_ones_come_first() -> None:
    undated = Certificate("n", "o", (), "", 0, 9 * DAY, 1)
    first = structs.replace(undated, not_after=DAY, issued_at=5)
    second = structs.replace(first, serial=2, not_after=HOUR, issued_at=6)
    ordered = [undated, first, structs.replace(first, not_after=2 * DAY), second]
    for one, other in permutations(ordered, 2):
        assert supersedes(one, other, TrustPolicy()) == (ordered.index(one) > ordered.index(other))
    for change in ({"node": "m"}, {"operator": "p"}):
        assert not supersedes(structs.replace(second, **change), first, TrustPolicy())


def test_a_new_role_outlasts_a_restart_and_no_replay_brings_the_old_one_back() -> None:
    world = chain()
    old = [own(world, "c"), renew(world, "c", at="a"), reissued(world, "c", serial=50)]
    world.run_for(SECOND)
    deliver(world, sealed := reissued(world, "c", roles=()))
    assert state(world, "c", "a") == ("renewed", "")
    assert world.node("a").trust.certificates[world.host("c").id].roles == ()
    reboot(world, "c")
    world.run_for(10 * SECOND)
    for each in old:
        offer(world, "b", "c", each)
    assert own(world, "c") == sealed and is_linked(world, "b", "c")


def test_a_certificate_of_another_trusted_operator_is_refused() -> None:
    world = Fleet(WorldOptions(operators=3)).world
    before = own(world, "c")
    offer(world, "b", "c", reissued(world, "c", operator=world.authorities.ids[0]))
    assert own(world, "c") == before


def test_a_node_refuses_a_site_at_which_it_cannot_run() -> None:
    world = chain()
    before = own(world, "c")
    deliver(world, reissued(world, "c", site="nowhere"))
    assert state(world, "c", "a") == ("refused", "site-mismatch") and own(world, "c") == before


def test_an_earlier_certificate_does_not_displace_one_that_is_on_its_way() -> None:
    world = chain()
    world.kill("c")
    configured = world.host("c").config.trust
    deliver(world, world.authorities.reissue(configured, world.now, DAY).certificate)
    renewal = world.authorities.renewal(configured, world.now, DAY).certificate
    with pytest.raises(MeshError, match="on its way"):
        world.node("a").renewals.check(renewal, world.now)


def test_a_relay_that_has_restarted_readmits_a_node_without_the_station() -> None:
    world = chain()
    operator = MeshOperator(world)
    revoke(operator, "c")
    world.run_for(MINUTE)
    assert not is_linked(world, "b", "c")
    world.kill("c")
    readmit(operator, "c")
    world.run_for(10 * SECOND)
    world.kill("a")
    reboot(world, "b")
    world.start("c")
    world.run_for(3 * MINUTE)
    assert is_linked(world, "b", "c")
    world.start("a")
    world.run_for(MINUTE)
    assert state(world, "c", "a") == ("renewed", "")


def test_only_the_operators_offer_of_a_valid_certificate_readmits_a_node() -> None:
    world = chain()
    operator = MeshOperator(world)
    authority = world.authorities.ids[0]
    c = world.host("c").id
    readmit(operator, "c")
    world.run_for(10 * SECOND)
    revoked = own(world, "c")
    revoke(operator, "c")
    genuine = reissued(world, "c")
    forged = seal(decode_certificate(genuine), modelled_signer(c))
    gossip(world, authority, c, revoked)
    gossip(world, c, c, forged)
    gossip(world, world.host("b").id, c, genuine)
    gossip(world, authority, world.host("b").id, genuine)
    assert own(world, "c") == revoked and not is_linked(world, "b", "c")
    assert world.node("b").trust.offers == {c: {authority: revoked}}


def test_a_relay_is_known_to_be_the_only_path_until_there_is_another() -> None:
    world = chain()
    a, b, c = (world.host(name).id for name in "abc")
    behind = world.node("a").router.nodes_behind
    assert [behind(each, world.now) for each in (a, b, c)] == [{b, c}, {c}, set()]
    world.connect("a", "c", LIGHT)
    world.run_for(10 * SECOND)
    assert behind(b, world.now) == set()


@pytest.mark.long
@pytest.mark.parametrize("relay", [False, True], ids=["over the station", "behind a relay"])
@pytest.mark.parametrize("roster", ["all", "neighbours"])
def test_a_satellite_is_readmitted_after_a_week_and_its_program_never_stops(relay, roster) -> None:
    begins = (START, START + HOUR, START + 7 * DAY, START + 7 * DAY + HOUR)
    pairs = [(0, 1), (int(relay), 2)]
    rows = [(*pair, begin, begin + 8 * MINUTE) for pair in pairs for begin in begins]
    plan = plan_from_contacts(
        ["ground", "satellite", "satellite"], rows, LIGHT, (START, START + 8 * DAY)
    )
    fleet = Fleet()
    options = replace(fleet.world.options, operators=1, roster=roster)
    world = fleet.world = World(1, plan, physics=options)
    for name, site in zip("abc", plan.names, strict=True):
        world.add(name, site, COMMANDS)
    world.start()
    fleet.wait(30)
    fleet.start(on="c")
    fleet.wait(60)
    run = fleet.run_at("c")
    operator = MeshOperator(world)
    revoke(operator, "c")
    world.run_for(2 * HOUR)
    assert run and world.node("a").trust.is_revoked(world.host("c").id)
    readmit(operator, "c")
    world.run_for(begins[2] + 5 * MINUTE - world.now)
    assert state(world, "c", "a") == ("renewed", "")
    assert fleet.run_at("c") == run and fleet.states() == "c running 1"
    fleet.update("second")
    world.run_for(HOUR)
    assert fleet.states() == "c running 2"
