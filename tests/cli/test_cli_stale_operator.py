"""A change that an older copy of the operator's folder signs takes effect."""

import shutil

import pytest

from meshd.client.connection import Client
from meshd.host.adapters.certificate_authority import CertificateAuthority
from tests.cli.conftest import meshd, up

pytestmark = [pytest.mark.long, pytest.mark.extended]


def test_an_outage_from_a_stale_folder_is_planned(tmp_path):
    latest = CertificateAuthority.init(tmp_path / "acme", "acme", ("*",)).folder
    home = tmp_path / "near"
    node = up(home, "--name", "near")["addresses"][0]
    assert meshd("down", home=home).code == 0
    certificate = str(tmp_path / "near.cert")
    assert meshd("operator", "sign", node, "--operator", str(latest), "-o", certificate).code == 0
    stale = shutil.copytree(latest, tmp_path / "copy")
    up(home, "--trust", str(latest / "operator.toml"), "--certificate", certificate)
    try:
        for folder, at in ((latest, "+1h"), (latest, "+2h"), (stale, "+3h")):
            words = ("near", "--at", at, "--for", "5m", "--operator", str(folder))
            added = meshd("outage", "add", *words, home=home)
            assert added.code == 0, added.err
        assert len(Client(home).get("/v1/outages")["outages"]) == 3
    finally:
        meshd("down", home=home)
