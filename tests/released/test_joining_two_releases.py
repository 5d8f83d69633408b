"""A node of this commit joins a daemon of 0.3.0, and leaves it a home that it can still use."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from tests.cli.conftest import meshd
from tests.patience import until
from tests.released.mixed_mesh import MixedMesh

pytestmark = [pytest.mark.long, pytest.mark.extended]


def test_a_late_joiner_takes_queued_work_and_keeps_its_seed_in_a_rollback(tmp_path: Path) -> None:
    with closing(MixedMesh(tmp_path, "0.3.0")) as mesh:
        mesh.start("old", "--allow-command", "--slots=1", released=True)
        mesh.start("new", "--allow-command", "--slots=1", released=False)
        shards = [{"command": ["sleep", "600"]}] * 4
        spec = {"name": "many", "kind": "command", "shards": shards, "estimate_s": 60}
        mesh.client("old").post("/v1/jobs", spec=spec, id="many")

        def holders() -> list[str]:
            shown = meshd("job", "show", "many", "--json", home=tmp_path / "old").json
            return [shard["holder_name"] for shard in shown["shard_list"]]

        until(lambda: holders() == ["old"] * 4, 60)
        seed = mesh.address("old")
        by_name = seed.replace("/ip4/127.0.0.1/", "/dns4/localhost/")
        for address in (by_name, seed):
            mesh.client("new").post("/v1/bootstrap", address=address)
        until(lambda: "new" in holders(), 60)
        mesh.client("old").post("/v1/jobs/many/cancel")

        mesh.start("new", released=True)
        assert [row["address"] for row in mesh.client("new").get("/v1/bootstrap")] == [seed]
        mesh.start("new", released=False)
        assert [row["address"] for row in mesh.client("new").get("/v1/bootstrap")] == [
            seed,
            by_name,
        ]
        assert "row-set-aside" not in mesh.logs()
