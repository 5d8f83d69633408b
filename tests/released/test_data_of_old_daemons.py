"""This commit continues the work that real daemons of releases before the latest have stored."""

from contextlib import closing

import pytest

from meshd.client import Job
from tests.cli.conftest import WITHIN_S, meshd
from tests.patience import until
from tests.released.mixed_mesh import MixedMesh
from tests.released.mixed_services import TENFOLD, ask, move, start

pytestmark = [pytest.mark.long, pytest.mark.extended]


@pytest.mark.parametrize("version", ["0.7.0", "0.8.0"])
def test_stored_services_keep_their_states_and_ids(tmp_path, version):
    with closing(MixedMesh(tmp_path, version, stays_open=True)) as mesh:
        move(mesh, "abc", released=True)
        start(mesh, "plain", 1)
        start(mesh, "bank")
        # Today's client sends a key that 0.7.0 refuses, so these requests are made by hand.
        old = mesh.client("a").patient(WITHIN_S)
        for service, keys in (("plain", {}), ("bank", {"id": "first"})):
            answer = old.post(f"/v1/services/{service}/ask", text="x", wait_s=WITHIN_S, **keys)
            assert answer["text"].strip() == "1"
        mesh.close()
        mesh.facts.clear()

        move(mesh, "abc", released=False)
        assert ask(mesh, "plain") == ask(mesh, "bank", "second") == "2"
        mesh["a"].update_service("bank", Job(command=TENFOLD))
        assert [ask(mesh, "bank", id, "c") for id in ("first", "second", "new")] == ["1", "2", "12"]
        assert "row-set-aside" not in mesh.logs()


def test_a_stream_that_0_5_0_has_begun_keeps_its_order(tmp_path):
    with closing(MixedMesh(tmp_path, "0.5.0")) as mesh:
        move(mesh, "ab", released=True)
        mesh["a"].send("b", b"delivered", stream="s")
        assert meshd("down", home=tmp_path / "b").code == 0
        del mesh.facts["b"]
        mesh["a"].send("b", b"waiting", stream="s", wait=False)

        move(mesh, "ab", released=False)
        mesh["a"].send("b", b"new", stream="s", wait=False)
        until(lambda: not mesh.client("a").get("/v1/letters"), WITHIN_S)
        assert [each.body for each in mesh["b"].read(count=9)] == [b"delivered", b"waiting", b"new"]


def test_a_result_that_0_5_0_made_without_the_name_of_its_input_is_not_reused(tmp_path):
    (tmp_path / "june").write_text("x")
    keys = {"command": ["sh", "-c", "echo $MESHD_INPUT_NAME"], "inputs": ["june"]}
    with closing(MixedMesh(tmp_path, "0.5.0")) as mesh:
        mesh.start("ground", "--allow-command", released=True)
        assert mesh["ground"].run(Job(**keys), "one", tmp_path) == [b"\n"]
        mesh.start("ground", "--allow-command", released=False)
        for job, earlier, reused in (("two", "one", 0), ("three", "two", 1)):
            assert mesh["ground"].run(Job(**keys, reuse=earlier), job, tmp_path) == [b"june\n"]
            assert mesh["ground"].job(job)["reused"] == reused
