"""Tests of a mesh closed by operators: admission, revocation and who may publish elements."""

import stat
from dataclasses import replace
from functools import partial
from pathlib import Path

import msgspec
import pytest
import trio

from meshd.core import Note
from meshd.daemon.api.auth import CapabilityBounds, grant
from meshd.daemon.api.schema import (
    BootstrapRequest,
    ConnectRequest,
    ElementsRequest,
    RecordsAnswer,
    RecordsRequest,
)
from meshd.daemon.api.schema.jobs import ListJobsRequest
from meshd.daemon.daemon import Daemon
from meshd.host.adapters.certificate_authority import BOOK, CARD, KEY, CertificateAuthority
from meshd.host.adapters.identity import load_or_create
from meshd.host.adapters.trust_files import CERTIFICATE, certificate_text, read_trust
from meshd.host.config import Config
from meshd.orbits.sky import Elements, format_time
from meshd.orbits.sky.element_schedule import ORBIT_TTL_NS, TICK_NS, orbit_of
from protocols.client import Kept, Permit, Status, Submit
from protocols.errors import InputError, MeshError, NotFound
from protocols.jobspec import JobSpec, ShardSpec
from protocols.types import HOUR, MINUTE, JobId, NodeId
from tests import patience
from tests.daemon import operator_meshes
from tests.daemon.client_streams import ask
from tests.daemon.conftest import DaemonGroup, until
from tests.daemon.element_files import SETS, omm
from tests.daemon.operator_meshes import DAY, START, member, operator
from tests.host.adapters.client_harness import chunks

ACCEPTED = RecordsAnswer(taken=1)
"""The response to loading one valid record."""


fast_group = operator_meshes.fast_group


def linked(a: Daemon, b: Daemon) -> bool:
    link = a.node.neighbours.ready_link(b.identity.node_id)
    return link is not None and b.node.neighbours.ready_link(a.identity.node_id) is not None


async def first_refusal(daemon: Daemon, within_s: float = 10.0) -> str:
    """Wait for the daemon to report a certificate or trust error, and return its code."""
    with (
        daemon.driver.subscribe(lambda h: isinstance(h, Note)) as subscription,
        patience.fail_after(within_s),
    ):
        while True:
            note = await subscription.next()
            assert isinstance(note, Note)
            if "certificate" in note.code or note.code in ("not-trusted", "not-allowed"):
                return note.code


@pytest.mark.long
async def test_a_revoked_node_loses_its_links_everywhere_and_for_good(
    fast_group: DaemonGroup,
) -> None:
    acme = operator(fast_group, "acme")
    a, b, c = [await member(fast_group, name, acme) for name in "abc"]
    fast_group.join(a, b)
    fast_group.join(b, c)
    await until(lambda: linked(a, b) and linked(b, c))
    await until(lambda: len(a.node.cluster.directory.members) == 3)
    (record,) = acme.revoke(c.identity.node_id).statements
    assert await a.api.records.load(RecordsRequest([msgspec.msgpack.encode(record)])) == ACCEPTED
    await until(lambda: not linked(b, c))  # by gossip
    await until(lambda: c.identity.node_id not in a.node.cluster.directory.members)
    await fast_group.kill("b")
    again = await fast_group.up("b", b.config)  # the revocation survives a restart
    fast_group.join(c, again)
    assert await first_refusal(again) == "certificate-revoked"
    assert again.api.nodes.status().trust.revoked == {acme.id: [acme.book.certificates[2].serial]}


@pytest.mark.long
async def test_strangers_are_kept_out(fast_group: DaemonGroup) -> None:
    acme = operator(fast_group, "acme")
    rival = operator(fast_group, "rival")
    a = await member(fast_group, "a", acme)
    listing = fast_group.folder / "only-a.toml"  # With a list, a daemon takes no certificate.
    listing.write_text(f'allow = ["{a.identity.node_id}"]')
    stranger = await fast_group.up("stranger", Config(name="stranger", trust=(str(listing),)))
    with pytest.raises(MeshError, match=r"shows no certificate.*meshd operator invite") as refused:
        await stranger.api.links.connect(ConnectRequest(a.addresses[0]))
    assert (refused.value.code, refused.value.detail) == ("refused-there", "no-certificate")
    (refusal,) = stranger.api.nodes.status().refused_by
    assert (refusal.node, refusal.code) == (a.identity.node_id, "no-certificate")
    fast_group.join(stranger, a)
    assert await first_refusal(a) == "no-certificate"
    await fast_group.kill("stranger")
    other = await member(fast_group, "other", rival)
    fast_group.join(other, a)
    assert await first_refusal(a) == "not-trusted"
    assert not any(link.ready for link in a.api.nodes.peers())


@pytest.mark.long
async def test_two_operators_that_trust_each_other_are_one_mesh(fast_group: DaemonGroup) -> None:
    acme = operator(fast_group, "acme", "A-*")
    rival = operator(fast_group, "rival", "R-*")
    a = await member(fast_group, "a", acme, rival)
    b = await member(fast_group, "b", rival, acme)
    fast_group.join(a, b)
    await until(lambda: linked(a, b))
    assert a.node.trust.operator_of(b.identity.node_id) == rival.id


async def test_a_daemon_without_a_valid_certificate_does_not_start(fast_group: DaemonGroup) -> None:
    acme = operator(fast_group, "acme")
    card = str(acme.folder / CARD)
    with pytest.raises(MeshError, match="meshd operator sign 12D3Koo") as refused:
        await start_alone(fast_group, "a", Config(trust=(card,)))
    assert refused.value.code == "no-certificate"
    home = fast_group.fleet.home("b")
    node = load_or_create(home / "identity.key").node_id
    sealed, _ = acme.certify(node, "", (), START - DAY, HOUR)
    (home / CERTIFICATE).write_text(certificate_text(sealed))
    with pytest.raises(MeshError) as refused:
        await start_alone(fast_group, "b", Config(trust=(card,)))
    assert refused.value.code == "certificate-expired"
    # A certificate that is signed at the real time would be refused by this mission clock too.
    assert f"meshd operator sign {node} --at {format_time(START)[:11]}" in refused.value.message


async def start_alone(group: DaemonGroup, name: str, config: Config) -> None:
    daemon = Daemon(group.fleet.home(name), config, group.shared)
    await daemon.run()


# --- elements ---------------------------------------------------------------------------------


def next_tick(group: DaemonGroup) -> int:
    """Return the first plan tick that is at least ten real seconds away."""
    return -(-(group.shared.clock.now() + 5 * MINUTE) // TICK_NS) * TICK_NS


def publish_request(at: int, e: Elements) -> ElementsRequest:
    return ElementsRequest(format_time(at), {"new.json": omm((e,))}, publish=True)


def sky_of(daemon: Daemon) -> str:
    plan = daemon.api.nodes.status().plan
    assert plan is not None
    return plan.sky


def manoeuvred(e: Elements) -> Elements:
    return replace(
        e,
        epoch=e.epoch + MINUTE,
        mean_anomaly_deg=(e.mean_anomaly_deg + 0.5) % 360,
        line1="",
        line2="",
    )


@pytest.mark.long
@pytest.mark.extended
async def test_a_manoeuvre_spreads_by_gossip_and_changes_every_plan(
    fast_group: DaemonGroup,
) -> None:
    acme = operator(fast_group, "acme")
    sky = fast_group.folder.parent / "sky.json"
    sky.write_text(omm(tuple(SETS)))
    names = [SETS[k].name for k in (0, 1, 2)]
    a, b, c = [
        await member(fast_group, name, acme, catalog=(str(sky),), satellite=site)
        for name, site in zip("abc", names, strict=True)
    ]
    fast_group.join(a, b)
    fast_group.join(b, c)
    await until(lambda: linked(a, b) and linked(b, c))
    before = sky_of(a)
    moved = manoeuvred(SETS[0])
    tick = next_tick(fast_group)
    with pytest.raises(MeshError) as ahead:
        poison = replace(moved, epoch=tick + 9 * 365 * DAY)
        await a.api.elements.load(publish_request(tick, poison))
    assert ahead.value.code == "epoch-ahead"
    assert (await a.api.elements.load(publish_request(tick, moved))).taken == 1
    await until(lambda: all(len(d.api.elements.status().waiting) == 1 for d in (a, b, c)))
    assert fast_group.shared.clock.now() < tick and sky_of(c) == before
    await until(lambda: fast_group.shared.clock.now() >= tick, 60)
    await until(lambda: all(sky_of(d) != before for d in (a, b, c)))
    assert len({d.node.router.plan.digest for d in (a, b, c) if d.node.router.plan}) == 1
    with pytest.raises(MeshError) as refused:  # `a` may not publish elements of `b`
        await a.api.elements.load(publish_request(next_tick(fast_group), manoeuvred(SETS[1])))
    assert refused.value.code == "not-entitled"
    d = await member(fast_group, "d", acme, catalog=(str(sky),))  # a late joiner catches up
    assert sky_of(d) == before
    fast_group.join(d, c)
    after = sky_of(a)
    await until(lambda: sky_of(d) == after)


@pytest.mark.long
async def test_an_operator_publishes_for_its_own_satellites(fast_group: DaemonGroup) -> None:
    acme = operator(fast_group, "acme", SETS[0].name)
    rival = operator(fast_group, "rival", SETS[1].name)
    sky = fast_group.folder.parent / "sky.json"
    sky.write_text(omm(tuple(SETS)))
    a = await member(fast_group, "a", acme, rival, catalog=(str(sky),))

    def signed(by: CertificateAuthority, e: Elements) -> RecordsRequest:
        now = fast_group.shared.clock.now()
        records = by.sign_statements((orbit_of(e, next_tick(fast_group)),), now, ORBIT_TTL_NS)
        return RecordsRequest([msgspec.msgpack.encode(record) for record in records])

    assert await a.api.records.load(signed(acme, manoeuvred(SETS[0]))) == ACCEPTED
    with pytest.raises(MeshError) as refused:
        await a.api.records.load(signed(rival, manoeuvred(SETS[0])))
    assert refused.value.code == "not-entitled"
    # Elements with another operator's catalog number under one's own name move neither satellite.
    masked = replace(manoeuvred(SETS[0]), name=SETS[1].name)
    assert await a.api.records.load(signed(rival, masked)) == ACCEPTED
    await until(lambda: len(a.api.elements.status().waiting) == 1)
    await trio.sleep(0.5)
    (update,) = a.plan_source.updates.updates if a.plan_source else ()
    assert update.elements == (manoeuvred(SETS[0]),)


# --- bootstrap --------------------------------------------------------------------------------


@pytest.mark.long
@pytest.mark.extended
async def test_one_bootstrap_address_is_enough_and_is_stored(group: DaemonGroup) -> None:
    a = await group.up("a")
    b = await group.up("b")
    group.join(a, b)
    await until(lambda: linked(a, b))
    c = await group.up("c", Config(name="c", bootstrap=(b.addresses[0],)))
    await until(lambda: linked(c, b) and len(c.node.cluster.directory.members) == 3)
    d = await group.up("d")
    await d.api.records.set_bootstrap(BootstrapRequest(b.addresses[0]))
    await until(lambda: linked(d, b))
    await group.kill("d")
    d = await group.up("d")
    (row,) = d.api.records.bootstrap()
    assert row.address == b.addresses[0]
    await until(lambda: linked(d, b))
    await d.api.records.set_bootstrap(BootstrapRequest(b.identity.node_id, wanted=False))
    assert d.api.records.bootstrap() == []


@pytest.mark.long
@pytest.mark.extended
async def test_a_seed_is_reached_at_any_of_its_addresses(group: DaemonGroup) -> None:
    seed = await group.up("seed")
    other = await group.up("other")
    wrong = f"{other.addresses[0].partition('/p2p/')[0]}/p2p/{seed.identity.node_id}"
    for name, addresses in ("c", (seed.addresses[0], wrong)), ("d", (wrong, seed.addresses[0])):
        new = await group.up(name, Config(name=name, bootstrap=addresses))
        await until(partial(linked, new, seed))
        assert tuple(row.address for row in new.api.records.bootstrap()) == addresses
    await new.api.records.set_bootstrap(BootstrapRequest(wrong, wanted=False))
    assert [row.address for row in new.api.records.bootstrap()] == [seed.addresses[0]]


@pytest.mark.long
async def test_an_address_that_never_answered_can_be_removed_by_its_node_id(
    group: DaemonGroup,
) -> None:
    a = await group.up("a")
    b = await group.up("b")
    await group.kill("b")
    await a.api.records.set_bootstrap(BootstrapRequest(b.addresses[0]))
    await a.api.records.set_bootstrap(BootstrapRequest(b.identity.node_id, wanted=False))
    assert a.api.records.bootstrap() == []


# --- clients -----------------------------------------------------------------------------------


async def test_clients_need_a_capability_where_there_are_operators(fast_group: DaemonGroup) -> None:
    acme = operator(fast_group, "acme")
    rival = operator(fast_group, "rival")
    a = await member(fast_group, "a", acme, accept_jobs="yes", allow_command=True)
    expiry = fast_group.shared.clock.now() + HOUR
    bounds = CapabilityBounds(expiry, kinds=("command",), slots=2)
    permit = Permit(grant(acme.seed(), bounds))
    spec = JobSpec("j", "command", (ShardSpec(command=("sleep", "30")),) * 2)
    assert (await ask(a, Submit("one", spec))).code == "no-capability"
    assert (await ask(a, *chunks(b"data"))).code == "no-capability"
    foreign = Permit(grant(rival.seed(), bounds))
    assert (await ask(a, foreign, Submit("one", spec))).code == "bad-capability"
    assert isinstance(await ask(a, permit, *chunks(b"data")), Kept)
    large = msgspec.structs.replace(spec, shards=spec.shards * 2)
    assert (await ask(a, permit, Submit("one", large))).code == "capability-refused"
    assert (await ask(a, permit, Submit("one", spec))).status == "running"
    assert (await ask(a, permit, Submit("one", spec))).status == "running"  # the same job
    assert (await ask(a, permit, Submit("two", spec))).code == "capability-refused"  # needs 4 slots
    await a.api.jobs.cancel("one")
    assert (await ask(a, permit, Submit("two", spec))).status == "running"
    assert (await ask(a, Status(JobId("two")))).status == "running"  # its submitter needs no token
    rows = await a.api.jobs.all(ListJobsRequest())
    assert not any("right" in str(row) or permit.token in str(row) for row in rows)


# --- an operator's folder ---------------------------------------------------------------------


def test_an_operators_key_stays_private(tmp_path: Path) -> None:
    acme = CertificateAuthority.init(tmp_path / "acme", "acme", ("ONE-*", "TWO-1"))
    assert stat.S_IMODE((acme.folder / KEY).stat().st_mode) == 0o600
    assert stat.S_IMODE(acme.folder.stat().st_mode) == 0o700
    assert "PRIVATE" not in (acme.folder / CARD).read_text() + (acme.folder / BOOK).read_text()
    assert "PRIVATE" not in repr(acme) + repr(acme.book) and acme.seed().hex() not in repr(acme)
    (known,) = read_trust((str(acme.folder / CARD),), None).operators
    assert (known.id, known.name, known.satellites) == (acme.id, "acme", ("ONE-*", "TWO-1"))
    with pytest.raises(MeshError, match="holds an operator already"):
        CertificateAuthority.init(acme.folder, "again", ())
    (acme.folder / KEY).chmod(0o640)
    with pytest.raises(MeshError) as refused:
        CertificateAuthority.open(acme.folder)
    assert refused.value.code == "key-permissions"
    with pytest.raises(NotFound):
        CertificateAuthority.open(tmp_path)


def test_serials_are_never_used_twice(tmp_path: Path) -> None:
    acme = CertificateAuthority.init(tmp_path / "acme", "acme", ())
    node = NodeId(acme.id)
    serials = [acme.certify(node, "", (), 0, DAY)[1].serial for _ in range(2)]
    again = CertificateAuthority.open(acme.folder)
    serials.append(again.certify(node, "", (), 0, DAY)[1].serial)
    assert len(set(serials)) == 3
    first = again.revoke(str(serials[1]))
    second = CertificateAuthority.open(acme.folder).revoke(node)
    assert [certificate.serial for certificate in first.matching] == [serials[1]]
    assert len(first.statements) == 1
    assert sorted(each.serial for each in second.matching) == sorted(serials)
    with pytest.raises(NotFound):
        again.revoke("77")


@pytest.mark.parametrize(
    "text", ["", "[[operator]]\nid = 'x'\n", "nonsense = 1\n", "allow = ['x']"]
)
def test_a_trust_file_that_cannot_be_used_is_refused(tmp_path: Path, text: str) -> None:
    path = tmp_path / "trust.toml"
    path.write_text(text)
    with pytest.raises(InputError) as refused:
        read_trust((str(path),), None)
    assert refused.value.code == "bad-trust"


@pytest.mark.parametrize("text", ["", "meshd certificate\n", "meshd certificate\n!!!\n", "\x00"])
def test_a_file_that_holds_no_certificate_is_refused(tmp_path: Path, text: str) -> None:
    path = tmp_path / "node.cert"
    path.write_text(text)
    with pytest.raises(InputError) as refused:
        read_trust((), path)
    assert refused.value.code == "bad-certificate"
