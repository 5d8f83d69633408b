"""Jobs with sizes and other new keys, on a daemon of this commit beside one of release 0.4.0."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, suppress
from functools import partial
from typing import Any

import pytest

from meshd.client import Job, Mesh, Placement, Stage
from meshd.host.adapters.machine_memory import usable_memory_bytes
from protocols.errors import MeshError, NotFound
from tests.cli.conftest import WITHIN_S, meshd
from tests.patience import until
from tests.released.mixed_mesh import MixedMesh

pytestmark = [pytest.mark.long, pytest.mark.extended]

ON_OLD = Placement(nodes=("old",))

ON_NEW = Placement(nodes=("new",))

NEW_KEYS: list[tuple[str, dict[str, Any]]] = [
    ("cores", {"limits": {"cores": 2}}),
    ("speculate", {"speculate": True}),
    ("publish", {"publish": "tiles"}),
    ("long_runs", {"limits": {"wall_s": 30 * 86_400}}),
    ("long_runs", {"deadline_s": 8 * 86_400}),
]
"""The keys that release 0.4.0 cannot decode, each with the name of its feature."""


def knows_all(mesh: Mesh) -> bool:
    return [row["slots"] for row in mesh.nodes() if row["reachable"]] == [2, 3, 0]


def has_completed(guardian: Mesh, job: str) -> bool:
    with suppress(NotFound):
        return bool(guardian.job(job)["status"] == "completed")
    return False


@pytest.fixture(scope="module")
def mesh(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MixedMesh]:
    with closing(MixedMesh(tmp_path_factory.mktemp("sizes"), "0.4.0")) as mesh:
        mesh.start("old", "--allow-command", "--slots", "3", released=True)
        mesh.start("new", "--allow-command", "--slots", "2", "--memory", "1G", released=False)
        mesh.start("third", "--slots", "0", released=False)  # Replication needs three nodes.
        for name in ("old", "third"):
            assert meshd("connect", mesh.address(name), home=mesh.folder / "new").code == 0
        until(lambda: all(map(knows_all, (mesh["old"], mesh["new"]))), WITHIN_S)
        yield mesh
        assert "bad-message" not in mesh.logs()


def test_a_job_with_a_new_key_avoids_the_old_node_or_names_it(mesh: MixedMesh) -> None:
    new = mesh["new"]
    for feature, keys in NEW_KEYS:
        with pytest.raises(MeshError, match=f"lacks job.{feature}.*; upgrade old"):
            new.submit(Job(command=["true"], placement=ON_OLD, **keys))
        with pytest.raises(MeshError, match="the job cannot be accepted"):
            mesh["old"].submit(Job(command=["true"], **keys))
        ended = new.wait(new.submit(Job(command=["true"], shards=3, **keys)))
        assert "old" not in ended["guardians"]
        assert {row["holder_name"] for row in new.job(ended["job"])["shard_list"]} == {"new"}
    with pytest.raises(MeshError, match="the sink old runs a release that lacks"):
        new.submit(Job(command=["true"], publish="tiles", sink="old"))


def test_memory_keeps_no_job_from_the_old_node(
    mesh: MixedMesh, caplog: pytest.LogCaptureFixture
) -> None:
    new = mesh["new"]
    for memory_mb in (512, 4_000):
        job = Job(command=["echo", "a"], limits={"memory_mb": memory_mb}, placement=ON_OLD)
        name = new.submit(job)
        assert "old" in new.wait(name)["guardians"]
        until(partial(has_completed, mesh["old"], name), WITHIN_S)
        assert new.result(name) == mesh["old"].run(job) == [b"a\n"]
    assert "4,000 MB, which too few nodes are known to have: it runs without" in caplog.text
    assert new.run(Job(function=abs, items=[-1], placement=ON_OLD)) == [1]
    with new.executor(1, nodes=["old"]) as executor:
        assert list(executor.map(abs, [-2])) == [2]


def test_the_old_daemon_s_default_of_2_048_mb_fits_a_node_with_1_024(mesh: MixedMesh) -> None:
    with mesh["old"].executor(1, nodes=["new"]) as executor:
        assert executor.submit(abs, -3).result() == 3


def test_the_old_client_s_default_of_2_048_mb_reserves_nothing(mesh: MixedMesh) -> None:
    program = (
        "import sys; from meshd.client import Mesh\n"
        "with Mesh(sys.argv[1]).executor(1, nodes=['new']) as pool:\n"
        "    assert pool.submit(abs, -3).result() == 3"
    )
    command = [sys.executable, "-c", program, str(mesh.folder / "new")]
    subprocess.run(command, cwd=mesh.tree, timeout=WITHIN_S, check=True)
    with pytest.raises(MeshError, match="needs 1 slot and 2,048 MB"):
        mesh["new"].executor(memory_mb=2_048, nodes=["new"])


def test_a_shard_that_fits_no_node_is_refused_with_the_largest(mesh: MixedMesh) -> None:
    new = mesh["new"]
    largest = "the largest, new, has 2 slots and 1,024 MB of memory; lower limits"
    with pytest.raises(MeshError, match=f"needs 3 slots, .* {largest}.cores, .* or upgrade old"):
        new.submit(Job(command=["true"], limits={"cores": 3}))
    heavy = {"command": ["true"], "limits": {"memory_mb": 1_025}}
    stages = {"a": Stage(command=["true"]), "b": Stage(**heavy)}
    with pytest.raises(MeshError, match=f"stage 'b' needs 1 slot and 1,025 MB .* {largest}.memory"):
        new.submit(Job(stages=stages, placement=ON_NEW))
    with pytest.raises(MeshError, match=largest):
        new.executor(memory_mb=1_025, nodes=["new"])
    with pytest.raises(MeshError, match=largest):
        new.start_standing("heavy", Job(**heavy), "*", ["new"])
    with pytest.raises(MeshError, match="a standing job cannot have 'publish'"):
        new.start_standing("tiles", Job(command=["true"], publish="tiles"), "*", ["new"])
    sizes = [(row["memory_mb"], row["memory_configured"]) for row in new.nodes()]
    assert sizes == [(1_024, True), (None, False), (usable_memory_bytes() >> 20, False)]
    assert "1,024 MB (set by --memory)" in meshd("status", home=mesh.folder / "new").out


def test_a_deadline_of_two_days_still_runs_on_the_old_node(mesh: MixedMesh) -> None:
    words = ("job", "run", "--deadline", "48h", "--on", "old")
    run = meshd(*words, "--home", str(mesh.folder / "new"), "--", "echo", "a")
    assert (run.code, run.out) == (0, "a\n")
    assert "only 24 hours until you upgrade old" in run.err
