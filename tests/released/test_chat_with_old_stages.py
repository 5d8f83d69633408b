"""A chat request that needs what release 0.2.0 lacks avoids its stages, or is refused."""

from __future__ import annotations

from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

from protocols.errors import MeshError
from tests.apps.serving.tiny_decoders import write_decoder
from tests.cli.conftest import meshd
from tests.patience import until
from tests.released.mixed_mesh import MixedMesh

pytestmark = [pytest.mark.long, pytest.mark.extended]


def test_top_k_goes_to_a_newer_node_or_is_refused(tmp_path: Path) -> None:
    folder = write_decoder(tmp_path / "tiny")
    with closing(MixedMesh(tmp_path, "0.2.0")) as mesh:
        mesh.start("user", "--slots", "0", released=False)
        user = mesh.client("user")
        for name in ("old", "new"):
            mesh.start(name, released=name == "old")
            user.post("/v1/connect", address=mesh.address(name))
        until(lambda: sum(node["reachable"] for node in mesh["user"].nodes()) == 3, 60)
        for name, nodes in (("aged", "old"), ("mixed", "old,new")):
            flags = ("--name", name, "--on", nodes, "--bits", "32", "--stages", "1")
            run = meshd("serve", str(folder), *flags, home=tmp_path / "user")
            assert run.code == 0, run.err
        until(lambda: len(user.get("/v1/served/mixed")["replicas"]) == 2, 60)

        messages = [{"role": "user", "content": "w1 w2 " * 50}]
        ask = partial(user.post, "/v1/chat/completions", messages=messages, max_tokens=8)
        plain = [ask(model=name, temperature=0) for name in ("mixed", "mixed", "aged")]
        assert [answer["meshd"]["route"] for answer in plain] == [["old"]] * 3
        narrow = ask(model="mixed", temperature=2, top_k=1)
        assert narrow["meshd"]["route"] == ["new"]
        assert all(answer["choices"] == narrow["choices"] for answer in plain)
        with pytest.raises(MeshError, match="top_k cannot be used") as raised:
            ask(model="aged", top_k=1)
        assert raised.value.code == "node-too-old"
        assert "Traceback" not in mesh.logs()
