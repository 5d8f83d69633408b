"""The `meshd file` commands, and jobs on published files, with real daemons."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from meshd.client import Job, Mesh, Stage
from meshd.client.connection import Client
from protocols.cid import cid_of
from protocols.errors import MeshError
from tests.cli.conftest import WITHIN_S, Homes, meshd, up
from tests.patience import until

pytestmark = pytest.mark.long


def names(home: Path, pattern: str = "*") -> list[str]:
    return [file["name"] for file in Mesh(home).files(pattern)["files"]]


@pytest.fixture
def carol(mesh: Homes) -> Iterator[Mesh]:
    """Publish three pictures on carol, and wait until alice, two hops away, lists them."""
    carol = Mesh(mesh["carol"])
    for number in (1, 2, 3):
        carol.publish(f"camera/{number}.raw", bytes([number]) * 20_000 * number)
    until(lambda: len(names(mesh["alice"], "camera")) == 3, WITHIN_S)
    yield carol
    carol.unpublish("*")


def test_a_file_is_published_listed_elsewhere_and_removed(mesh, carol, tmp_path):
    (tmp_path / "näme [1].txt").write_bytes(b"text")
    assert meshd("file", "publish", str(tmp_path / "näme [1].txt"), home=mesh["carol"]).code == 0
    listed = meshd("file", "ls", "*.txt", "--on", "carol", home=mesh["alice"])
    assert listed.out.splitlines()[1].startswith("näme [1].txt  carol  4 B") and not listed.err
    assert cid_of(b"text") in listed.out
    assert "[no-such-files]" in meshd("file", "rm", "*.txt", home=mesh["alice"]).err
    assert "removed 1 file" in meshd("file", "rm", "näme [1].txt", home=mesh["carol"]).err
    assert names(mesh["alice"], "*.txt") == []


@pytest.mark.parametrize("name", ["", "/a", "a/../b", "a//b", "a\nb", "x" * 256, "\udcff"])
def test_a_bad_name_is_refused(daemons, name):
    with pytest.raises(MeshError) as refusal:
        Mesh(daemons["dave"]).publish(name, b"")
    assert refusal.value.code == ("bad-file-name" if name else "bad-request")


def test_a_job_has_a_shard_for_each_match_and_its_guardians_fetch_none(mesh, carol):
    arguments = ("--published", "camera/[13].raw", "--on", "carol", "--id", "sizes")
    run = meshd("job", "run", *arguments, "--", "wc", "-c", MESHD_HOME=str(mesh["alice"]))
    assert run.out.split() == ["20000", "60000"], run.err
    job = Mesh(mesh["alice"]).job("sizes")
    assert [row["input"] for row in job["shard_list"]] == [f"carol:camera/{n}.raw" for n in "13"]
    assert len(job["guardians"]) == 3
    inputs = {file["cid"] for file in carol.files("camera/[13].raw")["files"]}
    for name in ("alice", "bob"):
        assert not inputs & {blob["cid"] for blob in Client(mesh[name]).get("/v1/blobs")}


def test_a_shard_on_another_node_fetches_its_input_from_the_publisher(mesh, carol, tmp_path):
    (tmp_path / "job.toml").write_text(
        'command = ["wc", "-c"]\npublished = "camera/2*"\nplacement.nodes = ["alice"]\n'
    )
    assert "matched one file" in meshd("job", "validate", str(tmp_path / "job.toml")).err
    plan = meshd("job", "plan", str(tmp_path / "job.toml"), "--json", home=mesh["bob"]).json
    assert [row["name"] for row in plan["shards"]] == ["alice"]
    assert Mesh(mesh["bob"]).run(tmp_path / "job.toml")[0].split() == [b"40000"]


def test_later_stages_follow_the_number_of_matches(mesh, carol):
    stages = {
        "size": Stage(command=("wc", "-c"), published="camera", published_on=("carol",)),
        "half": Stage(command=("awk", "{print $1 / 2}"), after=("size",)),
        "all": Stage(command=("cat",), after=("half",), takes="all"),
    }
    assert Mesh(mesh["alice"]).run(Job(stages=stages)) == [b"10000\n20000\n30000\n"]


def test_a_pattern_without_a_match_is_an_error(mesh, carol):
    run = meshd("job", "run", "--published", "radar/*", "--", "cat", MESHD_HOME=str(mesh["alice"]))
    assert run.code == 4 and "no published file matches 'radar/*'" in run.err


def test_a_job_says_that_its_input_has_been_removed(mesh, carol):
    shard = {"input": cid_of(b"removed"), "held_by": "carol", "input_bytes": 7, "command": ["cat"]}
    spec = {"name": "late", "kind": "command", "shards": [shard]}
    job = Client(mesh["alice"]).post("/v1/jobs", spec=spec, input_names=["carol:a.raw"])
    ended = Mesh(mesh["alice"]).wait(job["job"])
    assert (ended["status"], ended["code"]) == ("failed", "blob-missing")
    assert "(carol:a.raw) is no longer on carol" in ended["message"]


def test_a_watch_and_its_files_survive_a_restart(tmp_path):
    home = tmp_path / "home"
    camera = tmp_path / "camera"
    camera.mkdir()
    for name in ("kept", "removed"):
        (camera / name).write_text(name)
    (camera / "link").symlink_to("kept")
    up(home)
    try:
        assert meshd("file", "watch", str(camera), "--settle", "0.1", home=home).code == 0
        until(lambda: "camera/removed" in names(home), WITHIN_S)
        assert "camera/link" in meshd("file", "watch", home=home).out
        until(lambda: "camera/link is pending" in str(Mesh(home).status()["problems"]), WITHIN_S)
        Mesh(home).unpublish("camera/removed")
        assert meshd("down", home=home).code == 0
        (camera / "new").write_text("taken while the daemon was down")
        up(home)
        until(lambda: "camera/new" in names(home), WITHIN_S)
        assert names(home) == ["camera/kept", "camera/new"]
        assert meshd("file", "watch", str(camera), "--stop", home=home).code == 0
        assert "[not-watched]" in meshd("file", "watch", str(camera), "--stop", home=home).err
        assert "[bad-folder]" in meshd("file", "watch", str(tmp_path), home=home).err
    finally:
        meshd("down", home=home)


def test_a_removed_output_is_found_by_a_listing_at_another_sink_and_reported(mesh, carol, caplog):
    alice = Mesh(mesh["alice"])
    keys = {"published": "camera", "publish": "sizes", "placement": {"nodes": ["carol"]}}
    first = alice.submit(Job(command=("wc", "-c"), sink="bob", guardians=3, **keys))
    alice.wait(first)
    carol.unpublish(f"sizes/{first}/shard-0000.out")
    table = meshd("job", "result", first, home=mesh["bob"]).out.splitlines()
    assert [row.split()[-2:] for row in table[1:3]] == [
        ["removed", "camera/1.raw"],
        ["carol", "camera/2.raw"],
    ]

    def run(*options: str):
        arguments = ("--published", f"sizes/{first}", *options, "--", "cat")
        return meshd("job", "run", *arguments, MESHD_HOME=str(mesh["alice"]))

    assert "[outputs-missing]" in run().err
    rest = run("--partial", "--json", "--id", "rest")
    (warning,) = alice.job("rest")["warnings"]
    assert "lacks 1 of its 3 files" in warning and rest.err.count(warning) == 1
    assert warning in rest.out and warning in meshd("job", "show", "rest", home=mesh["alice"]).out
    assert len(alice.run(Job(command=("cat",), published=f"sizes/{first}", partial=True))) == 2
    assert caplog.messages.count(warning) == 1
