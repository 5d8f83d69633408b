"""Renewal of certificates under the simulator: across gaps, restarts and revocations."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
from msgspec import structs

from meshd.core import BootstrapAddressChanged, Publish
from meshd.core.trust.certificates import due_at, seal
from meshd.network.membership import renewals
from protocols.certificate import Certificate, decode_certificate
from protocols.errors import MeshError
from protocols.outage import SCHEDULE_TTL_NS, PlannedOutage
from protocols.types import HOUR, MINUTE, SECOND
from sim.engine.identity import modelled_signer
from sim.invariants.invariant import Violation
from sim.world import World
from sim.world_options import WorldOptions
from tests.core.trust.renewal_worlds import (
    DAY,
    certified,
    chain,
    is_linked,
    offer,
    own,
    passes,
    reboot,
    renew,
    state,
)
from tests.network.sky.sky_worlds import revoke
from tests.scheduler.standing import standing_worlds
from tests.scheduler.standing.standing_worlds import GROUND, SATELLITE, until
from tests.scheduler.zones.zone_worlds import ONE_RING, lattice_and_plan
from tests.sim.sample_worlds import START, WORKER


@pytest.mark.parametrize(("lifetime_d", "ahead_d"), [(365, 30), (90, 30), (9, 3)])
def test_a_certificate_is_due_a_month_ahead_or_in_its_last_third(
    lifetime_d: int, ahead_d: int
) -> None:
    certificate = Certificate("n", "o", (), "", DAY, (1 + lifetime_d) * DAY, 1)
    assert certificate.not_after - due_at(certificate) == ahead_d * DAY


def test_a_renewal_crosses_a_relay_and_no_link_drops_at_the_old_expiry() -> None:
    world = chain(2 * MINUTE)
    links = [world.node(name).neighbours.view() for name in "abc"]
    renewed = {name: renew(world, name, at="a") for name in "abc"}
    world.run_for(3 * MINUTE)
    for name, before in zip("abc", links, strict=True):
        assert own(world, name) == renewed[name] and state(world, name, "a") == ("renewed", "")
        assert [n.link for n in world.node(name).neighbours.view()] == [n.link for n in before]
        shown = world.node("a").cluster.directory.members[world.host(name).id].presence
        assert shown.certificate == renewed[name]
    assert world.node("a").renewals.next_deadline() is None


def test_a_renewal_waits_for_a_pass_and_survives_restarts_of_both_ends() -> None:
    world = passes(150 * MINUTE)
    until(world, 20)
    sealed = renew(world, SATELLITE, at=GROUND)
    reboot(world, GROUND)
    until(world, 100)
    assert state(world, SATELLITE, GROUND) == ("waiting", "")
    until(world, 106)
    assert state(world, SATELLITE, GROUND) == ("renewed", "")
    until(world, 160)
    reboot(world, GROUND)
    reboot(world, SATELLITE)
    until(world, 201)
    assert own(world, SATELLITE) == sealed and is_linked(world, GROUND, SATELLITE)


@pytest.mark.long
def test_a_node_that_expired_in_a_gap_keeps_working_and_is_renewed_in_its_handshake() -> None:
    world = passes(30 * MINUTE)
    standing_worlds.start(world)
    until(world, 40)
    standing_worlds.publish(world, "images/1")
    until(world, 110)
    assert not is_linked(world, GROUND, SATELLITE)
    assert sum(world.shard_runs.values()) == 1
    until(world, 120)
    reboot(world, SATELLITE)
    sealed = renew(world, SATELLITE, at=GROUND)
    until(world, 204)
    assert own(world, SATELLITE) == sealed and state(world, SATELLITE, GROUND) == ("renewed", "")
    assert standing_worlds.files(world) == ["images/1"]


def test_a_late_renewal_arrives_although_each_end_has_forgotten_the_other() -> None:
    world = passes(30 * MINUTE, roster="none")
    ground = world.host(GROUND)
    until(world, 11)
    world.inject(world.host(SATELLITE), BootstrapAddressChanged(ground.id, ground.address))
    until(world, 15)
    assert is_linked(world, GROUND, SATELLITE)
    until(world, 40)
    assert world.host(SATELLITE).id not in world.node(GROUND).cluster.directory.members
    sealed = renew(world, SATELLITE, at=GROUND)
    until(world, 204)
    assert own(world, SATELLITE) == sealed and is_linked(world, GROUND, SATELLITE)


def test_a_node_that_loses_its_disk_gets_its_renewal_again() -> None:
    world = chain()
    sealed = renew(world, "c", at="a")
    world.wipe("c")
    world.start("c")
    world.run_for(0)
    assert own(world, "c") != sealed
    world.run_for(MINUTE)
    assert own(world, "c") == sealed


def test_another_configured_certificate_wins_over_the_stored_renewal() -> None:
    world = chain()
    renew(world, "c", at="a")
    host = world.host("c")
    other = world.authorities.certify(7, host.id, "", world.now + 2 * HOUR)
    world.kill("c")
    host.config = replace(host.config, trust=replace(host.config.trust, certificate=other))
    world.start("c")
    world.run_for(MINUTE)
    assert own(world, "c") == other
    assert state(world, "c", "a") == ("refused", "certificate-mismatch")


@pytest.mark.parametrize(
    "change",
    [
        {"site": "elsewhere"},
        {"roles": ()},
        {"serial": 9},
        {"node": "another"},
        {"operator": "stranger"},
        {"not_before": START + HOUR},
        {"not_after": START + 2 * HOUR},
    ],
    ids=lambda change: next(iter(change)),
)
def test_a_node_takes_nothing_but_a_later_copy_of_its_certificate(
    change: dict[str, object],
) -> None:
    world = chain()
    sealed = renew(world, "c", at="a")
    later = structs.replace(decode_certificate(sealed), not_after=START + 9 * DAY)
    odd = structs.replace(later, **change)
    offer(world, "b", "c", seal(odd, modelled_signer(odd.operator)))
    offer(world, "b", "c", seal(later, modelled_signer(world.host("b").id)))
    assert own(world, "c") == sealed
    offer(world, "b", "c", genuine := seal(later, modelled_signer(later.operator)))
    assert own(world, "c") == genuine


def test_a_renewal_does_not_escape_a_revocation_that_only_a_relay_knows() -> None:
    world = chain()
    world.kill("b")
    sealed = renew(world, "c", at="a")
    world.kill("a")
    world.start("b")
    world.run_for(MINUTE)
    offer(world, "c", "c", sealed)
    assert own(world, "c") == sealed and is_linked(world, "b", "c")
    revoke(world, "b", decode_certificate(world.host("c").config.trust.certificate).serial)
    world.start("a")
    world.run_for(3 * MINUTE)
    assert not is_linked(world, "b", "c")
    assert state(world, "c", "a") == ("refused", "certificate-revoked")
    with pytest.raises(MeshError, match="was revoked") as refusal:
        world.node("a").renewals.check(sealed, world.now)
    assert refusal.value.code == "certificate-revoked"


def test_a_renewal_that_waits_is_not_handed_to_a_node_that_was_revoked_meanwhile() -> None:
    world = passes(30 * MINUTE)
    until(world, 40)
    sealed = renew(world, SATELLITE, at=GROUND)
    revoke(world, GROUND, decode_certificate(sealed).serial)
    until(world, 110)
    assert own(world, SATELLITE) != sealed and not is_linked(world, GROUND, SATELLITE)


def test_a_planned_outage_outlives_the_certificate_with_which_it_was_announced() -> None:
    world = chain(2 * MINUTE)
    c = world.host("c")
    outage = PlannedOutage(START + HOUR, START + 2 * HOUR)
    router = world.node("c").router
    schedule = router.cluster.outages.revised(
        router.cluster.directory.members[c.id], [outage], world.now
    )
    world.inject(c, Publish(schedule, SCHEDULE_TTL_NS))
    renewed = {name: renew(world, name, at="a") for name in "abc"}
    world.run_for(3 * MINUTE)
    reboot(world, "a")
    world.run_for(MINUTE)
    known = world.node("a").cluster.outages.schedules[c.id]
    assert (known.outages, known.certificate) == ((outage,), renewed["c"])
    world.node("a").trust.check_schedule(c.id, schedule, world.now)


def test_a_clock_that_jumps_past_the_expiry_excludes_nobody() -> None:
    world = chain()
    world.set_clock(world.host("b"), 400 * DAY)
    world.run_for(MINUTE)
    assert not any(world.node("b").trust.distrust_reason(world.host(n).id) for n in "abc")
    reboot(world, "b")
    world.run_for(MINUTE)
    assert not is_linked(world, "a", "b")
    world.set_clock(world.host("b"), 0)
    world.run_for(2 * MINUTE)
    assert is_linked(world, "a", "b") and is_linked(world, "b", "c")


@pytest.mark.long
def test_a_renewal_reaches_a_far_node_of_a_lattice() -> None:
    spec, plan = lattice_and_plan(ONE_RING)
    world = certified(World(1, plan, physics=WorldOptions(lattice=spec, operators=1)), HOUR)
    for name in plan.names:
        world.add(name, name, WORKER)
    world.start()
    world.run_for(5 * SECOND)
    near, far = plan.names[0], plan.names[7]
    assert world.host(far).id not in world.node(near).cluster.directory.members
    sealed = renew(world, far, at=near)
    world.run_for(5 * SECOND)
    assert own(world, far) == sealed and state(world, far, near) == ("renewed", "")


def test_a_node_holds_a_bounded_number_of_renewals(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(renewals, "RENEWALS_MAX", 1)
    world = chain()
    renew(world, "b", at="a", lifetime_ns=MINUTE)
    with pytest.raises(MeshError, match="holds 1 renewals"):
        world.node("a").renewals.check(renew(world, "c", at="a"), world.now)
    world.run_for(MINUTE)
    assert renew(world, "c", at="a") == own(world, "c")
    assert list(world.node("a").renewals.held) == [world.host("c").id]


def test_the_invariant_catches_a_renewal_that_is_not_stored(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(renewals, "CERTIFICATE_ROW", SimpleNamespace(prefix="elsewhere"))
    with pytest.raises(Violation, match="a renewal is stored before use"):
        renew(chain(), "c", at="a")
