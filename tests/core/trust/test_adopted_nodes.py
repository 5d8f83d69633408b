"""Simulated nodes of a mesh that was open are adopted, and are upgraded and rolled back."""

from dataclasses import replace
from itertools import pairwise
from random import Random

import pytest

from meshd.core import RecordsLoaded
from meshd.core.trust.policy import TrustPolicy
from meshd.core.trust.revoked_certificates import NOTHING_KNOWN, certificate_statements
from protocols.certificate import CertificateRevocation, decode_certificate
from protocols.record import sign
from protocols.types import HOUR, MINUTE, SECOND
from sim.engine.identity import modelled_signer
from sim.scenario.actions import Submit
from sim.world import World, post_letter, submit_job
from sim.world_options import WorldOptions
from tests.sim.sample_worlds import START, WORKER

FLEET = "abcd"


class OpenFleet:
    """The chain a - b - c - d without an operator, a stranger, and a node for an invitation."""

    def __init__(self, seed: int = 1) -> None:
        self.world = world = World(seed, start=START, physics=WorldOptions(operators=1))
        self.closed = {name: world.add(name, work=WORKER).config.trust for name in FLEET}
        certificates = {self.id(name): own.certificate for name, own in self.closed.items()}
        self.adoption = TrustPolicy(self.closed["a"].operators, adopted=certificates)
        world.add("invited", work=WORKER)
        world.add("stranger", work=WORKER)
        for name in (*FLEET, "stranger"):
            world.host(name).config = replace(world.host(name).config, trust=TrustPolicy())
        world.start()
        for one, other in pairwise(FLEET):
            world.connect(one, other)
        world.run_for(5 * SECOND)

    def id(self, name: str):
        return self.world.host(name).id

    def move(self, name: str, *, is_upgrade: bool = True) -> None:
        """Restart a node with the policy that this release, or the last, reads from its home."""
        trust = TrustPolicy(allow=tuple(self.adoption.adopted))
        if is_upgrade:
            trust = TrustPolicy().with_adoption(self.adoption, self.id(name))
        self.world.kill(name)
        self.world.host(name).config = replace(self.world.host(name).config, trust=trust)
        self.world.restart(name)
        self.world.run_for(30 * SECOND)

    def are_linked(self, one: str, other: str) -> bool:
        return self.world.node(one).neighbours.ready_link(self.id(other)) is not None

    def links(self, one: str, other: str) -> bool:
        self.world.connect(one, other)
        self.world.run_for(10 * SECOND)
        return self.are_linked(one, other)

    def works(self, source: str, destination: str) -> bool:
        letter = post_letter(self.world, source, destination)
        action = Submit(source=source, sink=destination, shards=8, estimate_s=1.0)
        job = submit_job(self.world, action, guardians=3)
        self.world.run_for(30 * SECOND)
        states = self.world.recorder.letters[letter].state, self.world.job(job).row.status.value
        return states == ("ok", "completed")


@pytest.mark.long
@pytest.mark.parametrize("seed", range(2))
def test_no_order_of_upgrades_and_rollbacks_splits_the_mesh(seed: int) -> None:
    rng = Random(seed)
    fleet = OpenFleet(seed)
    upgraded: set[str] = set()
    for name in [*rng.sample(FLEET, len(FLEET)), *rng.choices(FLEET, k=5)]:
        upgraded ^= {name}
        fleet.move(name, is_upgrade=name in upgraded)
        assert fleet.works(*rng.sample(FLEET, 2))
        assert not fleet.links("stranger", name)


@pytest.mark.long
def test_a_node_that_was_away_for_days_links_to_one_that_it_never_met() -> None:
    fleet = OpenFleet()
    fleet.world.kill("d")
    for name in "abc":
        fleet.move(name)
    for name in ("invited", "stranger", *"abc"):  # Running nodes would take long to simulate.
        fleet.world.kill(name)
    fleet.world.run_for(72 * HOUR)
    for name in "abd":
        fleet.world.restart(name)
    fleet.world.run_for(MINUTE)
    assert fleet.id("d") not in fleet.world.node("a").cluster.directory.members
    assert fleet.links("d", "a") and fleet.works("b", "d")


def test_an_invited_node_links_to_an_adopted_one() -> None:
    fleet = OpenFleet()
    fleet.move("a")
    assert fleet.links("invited", "a")


def test_a_stranger_behind_an_old_node_is_no_member_for_an_upgraded_one() -> None:
    fleet = OpenFleet()
    fleet.move("a")
    assert fleet.links("stranger", "b")
    assert fleet.id("stranger") not in fleet.world.node("a").cluster.directory.members


def test_a_revoked_node_gains_nothing_by_hiding_its_certificate() -> None:
    fleet = OpenFleet()
    fleet.move("a")
    assert fleet.are_linked("a", "b")
    certificate = decode_certificate(fleet.closed["b"].certificate)
    revocation = CertificateRevocation(certificate.node, certificate.serial)
    (statement,) = certificate_statements(certificate.operator, [revocation], NOTHING_KNOWN)
    record = sign(statement, modelled_signer(certificate.operator))
    fleet.world.inject(fleet.world.host("a"), RecordsLoaded((record,)))
    fleet.world.run_for(MINUTE)
    assert not fleet.are_linked("a", "b")
