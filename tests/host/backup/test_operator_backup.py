"""A backup brings back the node's personal operator, and a restore never replaces a key."""

import shutil
from pathlib import Path

import pytest

from meshd.host.adapters.certificate_authority import PERSONAL_TERMS, CertificateAuthority
from meshd.host.adapters.identity import load, load_or_create
from meshd.host.adapters.personal_operator import (
    default_folder,
    ensure_operator,
    key_id,
    personal_folder,
)
from meshd.host.adapters.trust_files import CERTIFICATE, certificate_text
from meshd.host.backup.restore import verify_backup
from meshd.host.backup.snapshot import back_up
from tests.host.backup.used_home import UsedHome, ignore, refused, tree


@pytest.fixture(autouse=True)
def own_user(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "data"))


def certify(home: UsedHome, folder: Path) -> str:
    authority = CertificateAuthority.open(ensure_operator(folder))
    sealed, _ = authority.certify(load(home.path / "identity.key").node_id, "", *PERSONAL_TERMS)
    (home.path / CERTIFICATE).write_text(certificate_text(sealed))
    return authority.id


@pytest.mark.parametrize("into_default", [False, True])
def test_a_new_machine_gets_the_operator_as_its_personal_one(home: UsedHome, into_default):
    operator = certify(home, default_folder())
    home.back_up()
    shutil.rmtree(default_folder().parent)
    target = default_folder().parent if into_default else home.new
    assert home.restore(target, force=False).operator == default_folder()
    assert CertificateAuthority.open(personal_folder(target)).id == operator


def test_the_machines_own_copy_of_the_operator_stays_the_only_one(home: UsedHome):
    certify(home, default_folder())
    home.back_up()
    certify(home, default_folder())
    before = tree(default_folder())
    assert home.restore(home.new).operator == personal_folder(home.new) == default_folder()
    assert tree(default_folder()) == before and not list(home.new.rglob("operator.key"))


@pytest.mark.parametrize("was_inside", [False, True])
@pytest.mark.parametrize("target", ["new", "default", "another node's"])
def test_another_operator_is_never_replaced(home: UsedHome, was_inside, target):
    operator = certify(home, home.path / "operator" if was_inside else default_folder())
    home.back_up()
    shutil.rmtree(default_folder(), ignore_errors=True)
    before = tree(ensure_operator(default_folder()))
    into = home.new if target == "new" else default_folder().parent
    if target == "another node's":
        load_or_create(into / "identity.key")
    restored = home.restore(into)
    assert tree(default_folder()) == before
    assert restored.operator == personal_folder(into)
    assert key_id(restored.operator / "operator.key") == operator
    assert back_up(into, home.backup.with_name("next"), ignore, force=False).has_operator_key


@pytest.mark.parametrize("is_personal", [False, True])
def test_only_a_personal_operator_is_taken_from_another_folder(home: UsedHome, is_personal):
    folder = home.path.with_name("elsewhere")
    CertificateAuthority.init(folder, "acme", ("*",), is_personal=is_personal)
    operator = certify(home, folder)
    ensure_operator(default_folder())
    backup = back_up(home.path, home.backup, ignore, force=False, operator=folder)
    assert (backup.operator, backup.has_operator_key) == (operator, is_personal)
    assert len(list(home.backup.rglob("operator.key"))) == is_personal
    assert verify_backup(home.backup, ignore) == backup


def test_the_last_copy_of_the_key_is_not_replaced_by_a_backup_without_it(home: UsedHome):
    certify(home, default_folder())
    home.back_up()
    home.back_up(force=True)
    shutil.rmtree(default_folder())
    next(home.backup.rglob("operator.key")).chmod(0o644)
    with refused("target-exists", "key of the node's operator"):
        home.back_up(force=True)
    assert verify_backup(home.backup, ignore).has_operator_key


def test_a_folder_that_keeps_the_key_as_a_former_one_is_the_same_operator(home: UsedHome):
    certify(home, folder := default_folder())
    home.back_up()
    (folder / "operator.key").rename(folder / "former.key")
    load_or_create(folder / "operator.key")
    assert back_up(home.path, home.backup.with_name("next"), ignore, force=False).has_operator_key
    assert home.restore(home.new).operator == personal_folder(home.new) == folder
