"""A coordinator of this commit adopts the run of a real daemon that was frozen for seconds."""

import os
import signal
from contextlib import closing

import pytest

from meshd.client import Job
from tests.cli.conftest import WITHIN_S, meshd
from tests.patience import until
from tests.released.mixed_mesh import MixedMesh

pytestmark = [pytest.mark.long, pytest.mark.extended]


@pytest.mark.parametrize("released", [True, False], ids=["0.6.0", "this commit"])
def test_a_program_starts_once_although_its_lease_expires(tmp_path, released):
    starts = tmp_path / "starts"
    gate = tmp_path / "gate"
    script = f"echo start >> {starts}; until [ -e {gate} ]; do sleep 1; done; echo done"
    with closing(MixedMesh(tmp_path, "0.6.0")) as mesh:
        mesh.start("ground", "--slots", "0", released=False)
        mesh.start("worker", "--allow-command", "--sandbox", "off", released=released)
        ground = mesh["ground"]
        assert meshd("connect", mesh.address("worker"), home=tmp_path / "ground").code == 0
        until(lambda: any(node["slots"] for node in ground.nodes()), WITHIN_S)
        job = ground.submit(Job(command=["sh", "-c", script], guardians=1))
        until(starts.exists, WITHIN_S)
        os.kill(mesh.facts["worker"]["pid"], signal.SIGSTOP)
        try:
            until(lambda: ground.job(job)["replaced"], WITHIN_S)
        finally:
            os.kill(mesh.facts["worker"]["pid"], signal.SIGCONT)
        until(lambda: ground.job(job)["counts"]["held"], WITHIN_S)
        gate.touch()
        until(lambda: ground.job(job)["status"] == "completed", WITHIN_S)
    assert starts.read_text() == "start\n"
