"""A daemon of release 0.4.0 is given no part in a model whose constraints it would ignore."""

from __future__ import annotations

import json
from contextlib import closing
from pathlib import Path

import pytest

from meshd.apps.serving.model_names import TERMS_FILE
from meshd.examples import DIGITS
from tests.cli.conftest import meshd
from tests.patience import until
from tests.released.mixed_mesh import MixedMesh

pytestmark = [pytest.mark.long, pytest.mark.extended]


def test_an_old_node_hosts_by_label_but_gets_no_accelerator_and_no_control(tmp_path: Path) -> None:
    model = str(DIGITS / "digits.onnx")
    home = tmp_path / "origin"
    with closing(MixedMesh(tmp_path, "0.4.0")) as mesh:
        mesh.start("origin", "--slots", "0", released=False)
        for name in ("old", "new"):
            mesh.start(name, "--label", "eu", released=name == "old")
            mesh.client(name).post("/v1/connect", address=mesh.address("origin"))
        until(lambda: sum(node["reachable"] for node in mesh["origin"].nodes()) == 3, 60)

        refused = meshd("model", "serve", model, "--on", "old", "--accelerator", "cpu", home=home)
        assert "old: its release of meshd cannot choose" in refused.err
        words = "model", "serve", model, "--on", "old,new"
        assert meshd(*words, "--label", "eu", home=home).out == "digits is served on old\n"
        served = meshd(*words, "--name", "cpu", "--accelerator", "cpu", home=home)
        assert served.out == "cpu is served on new\n"

        terms = tmp_path / "new" / TERMS_FILE
        until(lambda: terms.exists() and len(json.loads(terms.read_bytes())) == 2, 60)
        assert not (tmp_path / "old" / TERMS_FILE).exists()
