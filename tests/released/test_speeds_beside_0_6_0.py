"""Declared compute speeds on real daemons, of which one runs release 0.6.0."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing

import pytest

from meshd.client import Job, Mesh, Placement
from tests.cli.conftest import WITHIN_S, meshd
from tests.patience import until
from tests.released.mixed_mesh import MixedMesh

pytestmark = [pytest.mark.long, pytest.mark.extended]


def sees_three_idle_nodes(mesh: Mesh) -> bool:
    return [row["running"] for row in mesh.nodes() if row["reachable"]] == [0, 0, 0]


@pytest.fixture(scope="module")
def mesh(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MixedMesh]:
    with closing(MixedMesh(tmp_path_factory.mktemp("speeds"), "0.6.0")) as mesh:
        mesh.start("old", "--allow-command", released=True)
        mesh.start("plain", "--allow-command", released=False)
        mesh.start("fast", "--allow-command", "--compute-speed", "4", released=False)
        for name in ("old", "fast"):
            assert meshd("connect", mesh.address(name), home=mesh.folder / "plain").code == 0
        until(lambda: all(sees_three_idle_nodes(mesh[name]) for name in mesh.facts), WITHIN_S)
        yield mesh
        assert "bad-message" not in mesh.logs()


def column(table: str, heading: str) -> dict[str, str]:
    """Return the cells under a heading of a printed table, by the first word of each row."""
    head, *rows = table.split("\n\n")[-1].splitlines()
    return {row.split()[0]: row[head.index(heading) :].split()[0] for row in rows}


@pytest.mark.parametrize("home", ["plain", "old"])
def test_the_node_that_is_declared_fast_gets_the_shard(mesh: MixedMesh, home: str) -> None:
    until(lambda: sees_three_idle_nodes(mesh[home]), WITHIN_S)
    job = mesh[home].submit(Job(command=["echo", home], estimate_s=40))
    mesh[home].wait(job)
    assert mesh[home].result(job) == [f"{home}\n".encode()]
    assert [row["holder_name"] for row in mesh[home].job(job)["shard_list"]] == ["fast"]
    for words in (["nodes"], ["job", "explain", job]):
        run = meshd(*words, home=mesh.folder / home)
        assert run.code == 0
        if home == "plain":
            assert column(run.out, "SPEED") == {"fast": "4", "old": "1", "plain": "1"}


@pytest.mark.parametrize(("home", "holder"), [("fast", "old"), ("old", "fast")])
def test_jobs_finish_in_both_directions(mesh: MixedMesh, home: str, holder: str) -> None:
    job = Job(command=["echo", "a"], shards=4, placement=Placement(nodes=(holder,)))
    assert mesh[home].run(job) == [b"a\n"] * 4
