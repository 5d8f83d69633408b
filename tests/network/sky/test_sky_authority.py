"""Tests of who may publish versions of the sky, and of the bounds on what a node holds."""

from dataclasses import replace

import pytest
from msgspec import structs

from meshd.cluster.retirements import retirements_in
from meshd.core import HeldVersion, RecordsLoaded
from meshd.core.trust.certificates import seal
from meshd.core.trust.policy import Operator, TrustPolicy
from meshd.core.trust.trust import SkyAuthority
from meshd.network.sky import manifests
from meshd.network.sky.authority import may_change, usable_version
from meshd.network.sky.manifests import AcceptedManifest, beyond_bounds
from meshd.orbits.sky import Sky
from meshd.orbits.sky.changes import MergedChange, NewElements, Retirement, encode_changes
from meshd.orbits.sky.element_schedule import TICK_NS
from meshd.orbits.sky.elements import Elements
from meshd.orbits.sky.propagate import Sgp4
from meshd.orbits.sky.sky import sky_from_parts
from meshd.orbits.sky.versions import SkyVersion, sky_with_versions
from protocols.certificate import CertificateRevocation, SignedCertificate, decode_certificate
from protocols.cid import cid_of
from protocols.errors import MeshError
from protocols.sky import VERSION_BYTES_MAX, ListedVersion, SkyManifest
from protocols.types import HOUR, MINUTE, SECOND
from sim.engine.identity import modelled_signer
from sim.invariants.leftovers import owner_counts
from sim.world import World
from sim.world_options import WorldOptions
from tests.network.sky.sky_worlds import numbers, publish, revoke, signed, stored
from tests.orbits.sky.sample_versions import OSLO, orbit
from tests.sim.operator_statements import operator_says
from tests.sim.sample_worlds import cabled

POLICY = TrustPolicy((Operator("one", "", ("ONE *", "Oslo")), Operator("two", "", ("[a-z]*",))))
"""Two operators, of which the second claims every name that begins with a small letter."""


def closed(*links: str, operators: int = 1) -> World:
    world = cabled(*links, physics=WorldOptions(operators=operators))
    world.run_for(10 * SECOND)
    return world


def certificate_of(world: World, name: str, **fields: object) -> SignedCertificate:
    """Return a node's certificate with some fields changed, signed by its operator."""
    plain = structs.replace(decode_certificate(world.host(name).config.trust.certificate), **fields)
    return seal(plain, modelled_signer(plain.operator))


def recertify(world: World, name: str, **fields: object) -> None:
    host = world.host(name)
    trust = replace(host.config.trust, certificate=certificate_of(world, name, **fields))
    world.kill(name)
    host.config = replace(host.config, trust=trust)
    world.restart(name)
    world.run_for(20 * SECOND)


def test_two_operators_publish_side_by_side_with_their_own_authority() -> None:
    world = closed("ab", "bc", operators=2)
    first, second = world.authorities.ids
    publish(world, "a", stored(world, "a", 1))
    world.inject(world.host("c"), signed(world, second, SkyManifest((stored(world, "c", 2),))))
    world.run_for(5 * SECOND)
    for name in "abc":
        held = {(each.author, each.operator) for each in world.node(name).sky.held()}
        assert held == {(world.host("a").id, first), (second, second)}


def test_versions_outlive_their_authors_certificate_and_still_reach_a_late_node() -> None:
    world = closed("ab", "bc")
    recertify(world, "a", not_after=world.now + MINUTE)
    world.kill("c")
    publish(world, "a", stored(world, "a", 1))
    world.run_for(2 * MINUTE)
    assert world.node("b").trust.distrust_reason(world.host("a").id) == "certificate-expired"
    world.restart("c")
    world.run_for(MINUTE)
    assert numbers(world, "b") == numbers(world, "c") == [1]


@pytest.mark.parametrize("form", ["list", "statement"])
def test_a_revoked_authors_versions_go_on_every_node_and_stay_away(form: str) -> None:
    world = closed("ab", "bc", "cd")
    publish(world, "a", stored(world, "a", 1))
    world.run_for(5 * SECOND)
    world.destroy("a")
    world.kill("d")
    if form == "list":
        revoke(world, "b", 1)
    else:
        record = operator_says(world, CertificateRevocation(world.host("a").id, 1))
        world.inject(world.host("b"), RecordsLoaded((record,)))
        world.run_for(5 * SECOND)
    world.kill("c")
    world.start("c", "d")
    world.run_for(MINUTE)
    for name in "bcd":
        assert numbers(world, name) == []
        assert owner_counts(world.node(name)) == {}
        assert not [s for s in world.node(name).gossip.view() if type(s.body) is SkyManifest]


def test_revoking_a_certificate_that_was_renewed_reverts_nothing() -> None:
    world = closed("ab")
    publish(world, "a", stored(world, "a", 1))
    world.run_for(5 * SECOND)
    recertify(world, "a", serial=50)
    revoke(world, "b", 1)
    assert numbers(world, "a") == numbers(world, "b") == [1]


@pytest.mark.parametrize(
    ("certified", "listed", "code"),
    [
        ({"roles": ()}, {}, "not-entitled"),
        ({"roles": (), "site": "sat-1-1"}, {}, "not-entitled"),
        ({"not_after": 5}, {}, "certificate-expired"),
        ({"node": "another"}, {}, "certificate-mismatch"),
        ({}, {"at": TICK_NS + 1}, "bad-time"),
        ({}, {"at": 8 * 24 * HOUR}, "bad-time"),
        ({}, {"issued_at": HOUR}, "bad-time"),
    ],
)
def test_a_manifest_without_authority_or_with_a_bad_time_is_refused(
    certified: dict[str, object], listed: dict[str, int], code: str
) -> None:
    world = closed("ab")
    version = structs.replace(stored(world, "b", 1), **listed)
    manifest = SkyManifest((version,), certificate_of(world, "a", **certified))
    world.inject(world.host("b"), signed(world, world.host("a").id, manifest))
    world.run_for(SECOND)
    assert world.recorder.notes[code] == 1
    assert world.node("b").sky.manifest_of(world.host("a").id) is None


def test_a_manifest_that_its_author_has_not_signed_is_refused() -> None:
    world = closed("ab")
    manifest = SkyManifest((stored(world, "b", 1),))
    forged = signed(world, world.authorities.ids[0], manifest, key_of=world.host("b").id)
    world.inject(world.host("b"), forged)
    world.run_for(SECOND)
    assert [each.code for each in world.node("b").refusals.by_author.values()] == ["bad-signature"]
    assert numbers(world, "b") == []


def test_a_satellite_without_the_role_has_authority_over_its_own_orbit() -> None:
    world = closed("ab")
    sealed = certificate_of(world, "a", roles=(), site="sat-0-1")
    manifest = SkyManifest((stored(world, "b", 1),), sealed)
    world.inject(world.host("b"), signed(world, world.host("a").id, manifest))
    world.run_for(SECOND)
    assert [each.only_site for each in world.node("b").sky.held()] == ["sat-0-1"]


def test_a_blob_that_is_larger_than_its_listing_is_not_kept() -> None:
    world = closed("ab")
    publish(world, "a", structs.replace(stored(world, "a", 1, 50_000), size=10))
    world.run_for(5 * SECOND)
    assert (numbers(world, "b"), owner_counts(world.node("b"))) == ([], {})
    assert world.recorder.notes["sky-versions-dropped"] == 1


def test_all_nodes_refuse_the_same_author_beyond_the_bound(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(manifests, "AUTHORS_MAX", 1)
    world = closed("ab")
    world.partition("a")
    publish(world, "a", stored(world, "a", 1))
    world.run_for(SECOND)
    later = stored(world, "b", 2)
    publish(world, "b", later)
    world.heal()
    world.run_for(MINUTE)
    assert numbers(world, "a") == numbers(world, "b") == [1]
    assert world.recorder.notes["sky-versions-full"] == 2
    manifest = SkyManifest((later,), world.host("b").config.trust.certificate)
    with pytest.raises(MeshError, match="publish from a node that has published before"):
        world.node("b").sky.check_room(world.host("b").id, manifest, world.now)


def test_each_operator_has_its_own_allowance_of_bytes() -> None:
    def large(author: str, operator: str, count: int) -> AcceptedManifest:
        cids = (cid_of(bytes([number])) for number in range(count))
        versions = tuple(ListedVersion(1, 0, 0, cid, VERSION_BYTES_MAX) for cid in cids)
        return AcceptedManifest(author, SkyManifest(versions), 0, SkyAuthority(operator))

    listed = [large("b", "one", 4), large("a", "one", 5), large("c", "two", 8)]  # 8 x 64 MiB fit
    assert beyond_bounds(listed) == {"b": 512 << 20}


@pytest.mark.parametrize(
    ("operator", "only_site", "site", "is_allowed"),
    [
        ("two", "", "bergen", True),
        ("two", "", "Oslo", False),
        ("two", "", "oslo", False),
        ("two", "", "one_7", False),
        ("two", "", "oneweb", True),
        ("two", "bergen", "bodo", False),
        ("two", "", "Nobody's", False),
    ],
)
def test_an_author_changes_only_its_operators_sites_under_any_spelling(
    operator: str, only_site: str, site: str, is_allowed: bool
) -> None:
    assert may_change(operator, only_site, site, POLICY) == is_allowed
    assert may_change("", "", site, TrustPolicy())


def test_changes_without_authority_are_dropped_and_a_bad_blob_changes_nothing() -> None:
    def usable(data: bytes, only_site: str = "") -> tuple[tuple[object, ...], list[str]]:
        listed = ListedVersion(1, TICK_NS, 0, cid_of(data), len(data))
        version, refusals = usable_version(HeldVersion("a", "two", only_site, listed), data, POLICY)
        return version.changes, [f"{each.code} {each.name}" for each in refusals]

    orbit = NewElements(Elements("mine", 7, 0, 53.0, 0.0, 1e-4, 0.0, 0.0, 15.2))
    changes = (orbit, MergedChange(orbit, 0, 0, 1), Retirement("mine"), Retirement("ONE 7"))
    data = encode_changes(changes)
    assert usable(data) == (changes[:3], ["not-entitled ONE 7"])
    assert usable(data, "mine") == (changes[:2], ["not-entitled mine", "not-entitled ONE 7"])
    assert usable(data[:-1]) == ((), ["bad-version version 1"])


def published(hour: int, *changes, only_site: str = "") -> SkyVersion:
    """Return a version of operator two, or of its node at `only_site`."""
    data = encode_changes(changes)
    listed = ListedVersion(hour, hour * HOUR, (hour - 1) * HOUR, cid_of(data), len(data))
    return usable_version(HeldVersion(only_site or "two", "two", only_site, listed), data, POLICY)[
        0
    ]


def named(name: str, number: int, hour: int = 0) -> NewElements:
    return NewElements(replace(orbit(number, hour), name=name))


def sky_after(*versions: SkyVersion, first=("ONE 7", "mine", "other")) -> Sky:
    sets = [(named(name, number).elements,) for number, name in enumerate(first, 1)]
    sky = sky_from_parts(Sgp4.of_histories(sets), None, [OSLO])
    return sky_with_versions(sky, versions, 100 * HOUR)


@pytest.mark.parametrize(
    ("number", "only_site", "names"),
    [
        (1, "", {"ONE 7", "mine", "other"}),
        (3, "mine", {"ONE 7", "mine", "other"}),
        (3, "", {"ONE 7", "mine"}),
    ],
)
def test_reused_number_replaces_only_a_satellite_of_the_author(number, only_site, names) -> None:
    sky = sky_after(published(1, named("mine", number), only_site=only_site))
    assert set(sky.names) == {*names, "Oslo"}


def test_node_updates_its_own_orbit_only_while_it_is_a_satellite() -> None:
    own = published(3, named("mine", 2, hour=3), only_site="mine")
    retired = published(1, Retirement("mine"))
    assert sky_after(own).elements[1] == own.changes[0].elements
    assert "mine" not in sky_after(retired, own).names
    assert [each.until for each in retirements_in(sky_after(), [retired, own])] == [None]
    assert "mine" not in sky_after(own, first=("ONE 7",)).names
    assert sky_after(published(1, named("Oslo", 9), only_site="Oslo")).stations == (OSLO,)
    for hour, winner in (2, 3), (4, 4):
        launch = published(hour, named("mine", 2, hour))
        for held in (retired, launch, own), (launch, own):  # before and after compaction
            assert sky_after(*held).elements[1] == named("mine", 2, winner).elements
