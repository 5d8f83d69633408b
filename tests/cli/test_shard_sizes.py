"""Tests shards with several cores or much memory on real daemons, as users submit them."""

from pathlib import Path

import pytest

from meshd.client import Job, Mesh, Placement
from tests.cli.conftest import Homes, meshd

pytestmark = pytest.mark.long


def test_a_wide_shard_knows_its_cores_and_is_kept_from_a_node_with_one_slot(mesh: Homes) -> None:
    home = ("--home", str(mesh["carol"]))
    program = ("--", "sh", "-c", "echo $MESHD_CORES $OMP_NUM_THREADS")
    run = meshd("job", "run", "--cores", "2", "--id", "two-cores", *home, *program)
    assert (run.code, run.out) == (0, "2 2\n")
    assert "it has 1 slot, and a shard needs 2" in meshd("job", "explain", "two-cores", *home).err
    refused = meshd("job", "run", "--cores", "3", *home, "--", "true")
    assert refused.code and "the largest, alice, has 2 slots" in refused.err


def test_a_script_beyond_all_detected_memory_runs_with_a_warning(
    mesh: Homes, tmp_path: Path
) -> None:
    (script := tmp_path / "a.py").write_text("print(1)\n", "ascii")
    if Mesh(mesh["alice"]).status()["memory_mb"] >= 1 << 20:
        pytest.skip("this machine has as much memory as a shard can declare")
    run = meshd("run", str(script), "--memory", "1T", home=mesh["alice"])
    assert (run.code, run.out) == (0, "1\n")
    assert "it runs alone on a smaller node" in run.err


@pytest.mark.extended
def test_an_idle_worker_gives_way_to_a_shard_that_needs_all_slots(mesh: Homes) -> None:
    alice = Mesh(mesh["alice"])
    job = Job(command=["echo", "a"], limits={"cores": 2}, placement=Placement(nodes=("alice",)))
    with alice.executor(1, nodes=["alice"]) as executor:
        assert executor.submit(abs, -1).result() == 1
        assert alice.run(job) == [b"a\n"]
        assert executor.submit(abs, -2).result() == 2
