"""The trust files that a daemon writes for itself, and the personal operator behind them."""

import shutil
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from click.testing import CliRunner

from meshd.cli import app
from meshd.core.trust.certificates import invalid_reason, verify_certificate
from meshd.daemon.closed_home import ClosedHome
from meshd.host.adapters.certificate_authority import CARD, CertificateAuthority
from meshd.host.adapters.identity import load_or_create, verify
from meshd.host.adapters.laboratory_folder import LABORATORY, LaboratoryFolder
from meshd.host.adapters.personal_operator import ensure_operator, personal_folder
from meshd.host.adapters.trust_files import (
    ADOPTED,
    CERTIFICATE,
    certificate_text,
    read_adoption,
)
from meshd.host.config import load_config, write_settings
from protocols.bounds import NANOSECONDS_MAX
from protocols.certificate import ELEMENTS
from protocols.errors import MeshError
from tests.released.release_order import frozen_files
from tests.user_data import PREFIX


@pytest.fixture(autouse=True)
def own_user(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "data"))


def id_of(home: Path):
    home.mkdir(mode=0o700, exist_ok=True)
    return load_or_create(home / "identity.key").node_id


def start(home: Path, site: str = ""):
    return ClosedHome(home, load_config(home, {}), id_of(home), site).policy()


def certificate_of(home: Path, policy):
    return verify_certificate(policy.certificate, id_of(home), policy, verify)


def open_home(home: Path, *seeds: Path) -> Path:
    """Make the home of an open daemon of an earlier release, with some bootstrap nodes."""
    id_of(home)
    (home / "blobs").mkdir()
    write_settings(home, {"bootstrap": [f"/ip4/127.0.0.1/tcp/1/p2p/{id_of(s)}" for s in seeds]})
    return home


def adopt(home: Path, *words: str):
    return CliRunner().invoke(app, ["operator", "adopt", *words, "--out", str(home / ADOPTED)])


def test_no_test_uses_the_developers_own_operator(monkeypatch, tmp_path):
    monkeypatch.undo()
    assert personal_folder(tmp_path).parents[1].name.startswith(PREFIX)


def test_a_users_homes_get_one_operator_and_another_users_do_not(tmp_path, monkeypatch):
    a, b = start(tmp_path / "a"), start(tmp_path / "b")
    assert a.operators == b.operators != ()
    assert a == start(tmp_path / "a")
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "other"))
    assert not a.trusts(start(tmp_path / "c").operators[0].id)


def test_a_personal_certificate_is_valid_under_every_clock(tmp_path):
    certificate = certificate_of(tmp_path / "a", start(tmp_path / "a", "London"))
    assert (certificate.site, certificate.roles) == ("London", (ELEMENTS,))
    assert {invalid_reason(certificate, now, {}) for now in (0, NANOSECONDS_MAX - 1)} == {""}


def test_first_starts_at_the_same_time_agree_on_one_operator(tmp_path):
    homes = [tmp_path / str(number) for number in range(8)]
    with ThreadPoolExecutor(len(homes)) as threads:
        policies = list(threads.map(start, homes))
    assert len({policy.operators for policy in policies}) == 1
    folder = personal_folder(tmp_path)
    issued = CertificateAuthority.open(folder).book.certificates
    assert {each.node for each in issued} == set(map(id_of, homes))
    assert list(folder.parent.iterdir()) == [folder]


def test_a_daemon_that_cannot_write_the_default_home_keeps_the_operator_in_its_own(tmp_path):
    (tmp_path / "data").touch()
    policy = start(tmp_path / "a")
    assert personal_folder(tmp_path / "a") == tmp_path / "a/operator"
    assert policy.trusts(CertificateAuthority.open(tmp_path / "a/operator").id)


def test_a_new_site_or_key_gets_a_new_certificate(tmp_path):
    home = tmp_path / "a"
    start(home, "London")
    assert certificate_of(home, start(home, "Lima")).site == "Lima"
    (home / "identity.key").unlink()
    assert certificate_of(home, start(home, "Lima")).node == id_of(home)


def test_a_home_that_has_moved_keeps_its_operator(tmp_path):
    policy = start(tmp_path / "a")
    moved = (tmp_path / "a").rename(tmp_path / "b")
    shutil.rmtree(tmp_path / "data")
    assert start(moved) == policy


@pytest.mark.parametrize("is_given", [False, True])
def test_a_home_trusts_the_operator_of_its_certificate_and_stays_closed(tmp_path, is_given):
    home = tmp_path / "a"
    acme = CertificateAuthority.init(tmp_path / "acme", "acme", ("*",))
    sealed, _ = acme.certify(id_of(home), "", (), 0, 1)
    (home / CERTIFICATE).write_text(certificate_text(sealed))
    if is_given:
        write_settings(home, {"trust": [str(acme.folder / CARD)]})
    start(home)
    write_settings(open_home(home, tmp_path / "b"), {"trust": None})
    assert [operator.id for operator in start(home).operators] == [acme.id]
    assert not personal_folder(home).exists()


def test_an_open_home_that_knows_no_node_gets_the_personal_operator(tmp_path):
    assert start(open_home(tmp_path / "a")).operators == start(tmp_path / "new").operators


def test_an_open_home_lists_the_nodes_that_it_knows_and_takes_no_certificate(tmp_path):
    home = open_home(tmp_path / "a", tmp_path / "b")
    policy = start(home)
    assert (policy.allow, policy.certificate) == ((id_of(tmp_path / "b"),), None)
    write_settings(home, {"bootstrap": None})
    assert policy == start(home)


def test_an_open_local_mesh_gets_the_personal_operator_so_that_it_can_grow(tmp_path):
    home = open_home(tmp_path / "node-1", tmp_path / "node-2")
    LaboratoryFolder(tmp_path / LABORATORY).enrol(home)
    assert start(home).operators == start(tmp_path / "node-3").operators != ()


def test_an_unreadable_store_does_not_move_an_open_home_to_another_mesh(tmp_path):
    home = open_home(tmp_path / "a")
    (home / "store.db").write_bytes(b"damaged" * 1_000)
    with pytest.raises(MeshError, match="meshd restore"):
        start(home)
    assert not (home / CERTIFICATE).exists()


@pytest.mark.parametrize("store", frozen_files("home/store.db"), ids=lambda path: path.parts[-3])
def test_no_stored_home_is_open_to_all(tmp_path, store):
    home = shutil.copytree(store.parent, tmp_path / "a")
    (home / "identity.key").chmod(0o600)
    policy = start(home)
    assert policy.operators or policy.allow


def test_an_adopted_home_that_loses_its_file_keeps_a_list_of_the_whole_fleet(tmp_path):
    home = open_home(tmp_path / "a", tmp_path / "stranger")
    start(home)
    fleet = {id_of(home), id_of(tmp_path / "b")}
    assert adopt(home, f"{id_of(home)}=London", id_of(tmp_path / "b")).exit_code == 0
    policy = start(home, "London")
    assert (set(policy.adopted), policy.allow) == (fleet, ())
    assert certificate_of(home, policy).site == "London"
    (home / ADOPTED).unlink()
    listed = start(home, "London")
    assert (set(listed.allow), listed.operators, listed.certificate) == (fleet, (), None)


def test_a_node_that_the_adoption_omits_is_told_so_and_keeps_its_list(tmp_path, capsys):
    home = open_home(tmp_path / "a", tmp_path / "b")
    adopt(home, id_of(tmp_path / "b"))
    assert start(home).allow == (id_of(tmp_path / "b"),)
    assert f"does not name this node, {id_of(home)}" in capsys.readouterr().err


@pytest.mark.long
def test_an_adoption_that_was_cut_short_anywhere_is_refused_by_name(tmp_path):
    adopt(tmp_path, id_of(tmp_path / "a"), id_of(tmp_path / "b"))
    text = (tmp_path / ADOPTED).read_text().rstrip()
    for length in range(len(text)):
        (tmp_path / ADOPTED).write_text(text[:length])
        with pytest.raises(MeshError, match=ADOPTED):
            read_adoption(tmp_path / ADOPTED)


def test_a_node_cannot_be_adopted_at_two_sites(tmp_path):
    node = id_of(tmp_path / "a")
    assert adopt(tmp_path, f"{node}=London", f"{node}=Lima").exit_code != 0
    assert not (tmp_path / ADOPTED).exists()


def test_a_folder_with_other_files_is_not_replaced_by_an_operator(tmp_path):
    (tmp_path / "operator").mkdir()
    (tmp_path / "operator/notes").touch()
    with pytest.raises(MeshError, match="operator"):
        ensure_operator(tmp_path / "operator")
    assert [path.name for path in tmp_path.rglob("*")] == ["operator", "notes"]
