"""The `meshd standing` commands, their API and the Python client, on real daemons."""

import io
import json
from itertools import islice
from pathlib import Path

import numpy as np
import pytest

from meshd.cli.standing import show
from meshd.client import Job, Mesh
from meshd.client.connection import Client
from meshd.examples import DIGITS
from protocols.cid import cid_of
from protocols.errors import MeshError
from tests.cli.conftest import WITHIN_S, CommandRun, Homes, meshd, up
from tests.patience import until

pytestmark = pytest.mark.long

FILTER = """
read word
case $word in
    fire) touch out/.urgent; echo map >out/map.txt;;
    blurred) echo cannot focus >&2; exit 3;;
esac
echo "$MESHD_FILE: $word"
"""


def standing(mesh: Homes, verb: str, *arguments: str) -> CommandRun:
    return meshd("standing", verb, "--home", str(mesh["alice"]), *arguments)


def test_results_and_failures_are_moved_to_a_folder_once(mesh: Homes, tmp_path: Path) -> None:
    flags = ("--published", "photos/", "--on", "car*", "--retries", "0")
    assert standing(mesh, "run", "photos", *flags, "--", "sh", "-c", FILTER).code == 0
    for word in ("clouds", "fire", "blurred"):
        Mesh(mesh["carol"]).publish(f"photos/{word}", f"{word}\n".encode())
    follow = ("photos", "--out", str(tmp_path), "--json")
    lines = [standing(mesh, "follow", *follow, "--count", count).out for count in "12"]
    rows = {row["file"]: row for row in map(json.loads, "".join(lines).splitlines())}
    assert [row["number"] for row in rows.values()] == [1, 2, 3]
    assert {name: (row["code"], row["urgent"]) for name, row in rows.items()} == {
        "photos/clouds": ("ok", False),
        "photos/fire": ("ok", True),
        "photos/blurred": ("command-failed", False),
    }
    fire = Path(rows["photos/fire"]["path"])
    assert fire.read_text() == "photos/fire: fire\n"
    assert [path.name for path in fire.with_suffix(".files").iterdir()] == ["map.txt"]
    assert "cannot focus" in Path(rows["photos/blurred"]["path"]).read_text()

    assert "[not-finished]" in standing(mesh, "rm", "photos").err
    assert standing(mesh, "stop", "photos").code == 0
    assert standing(mesh, "follow", *follow) == CommandRun(0, "", "")
    assert "failed [command-failed]" in standing(mesh, "follow", "photos", "--after", "0").out
    assert "carol  stopped" in standing(mesh, "show", "photos").out
    (row,) = (row for row in standing(mesh, "ls", "--json").json if row["name"] == "photos")
    assert (row["status"], row["results"], row["failed"], row["released"]) == ("stopped", 3, 1, 3)
    assert standing(mesh, "rm", "photos").code == 0
    assert "[unknown-job]" in standing(mesh, "show", "photos").err
    Mesh(mesh["carol"]).unpublish("photos")


def test_a_saved_result_is_not_replaced_by_another(mesh: Homes, tmp_path: Path) -> None:
    alice = Mesh(mesh["alice"])
    Mesh(mesh["carol"]).publish("same/1", b"")
    # The last result equals the second, as does one that an interrupted follower gets again.
    for number, (output, other) in enumerate(["ax", "ay", "bx", "ay"]):
        job = Job(command=["sh", "-c", f"echo {output}; echo {other} >out/map"])
        alice.start_standing(f"same{number}", job, "same/1", ["carol"], existing=True)
        next(alice.follow(f"same{number}", tmp_path))
        alice.stop_standing(f"same{number}")
        assert list(alice.follow(f"same{number}", tmp_path)) == []
        assert standing(mesh, "rm", f"same{number}").code == 0
    Mesh(mesh["carol"]).unpublish("same")
    saved = {
        path.stem: (path.read_text() + (path.with_suffix(".files") / "map").read_text()).split()
        for path in tmp_path.glob("*.out")
    }
    stem = "000001-carol-same_1"
    assert saved == {stem: ["a", "x"], f"{stem}~2": ["a", "y"], f"{stem}~3": ["b", "x"]}


def test_a_program_is_replaced_and_processed_files_are_removed(mesh: Homes) -> None:
    alice = Mesh(mesh["alice"])
    carol = Mesh(mesh["carol"])
    flags = ("tidy", "--published", "tidy/*", "--on", "carol", "--remove-files")
    assert "[unknown-job]" in standing(mesh, "run", *flags, "--replace", "--", "true").err
    assert standing(mesh, "run", *flags, "--", "echo", "old").code == 0
    carol.publish("tidy/1", b"1")
    results = alice.follow("tidy")
    first = next(results)
    assert "--replace" in standing(mesh, "run", *flags, "--", "echo", "new").err
    for change in (("--published", "other/*"), ("--existing",)):
        refused = standing(mesh, "run", *flags, *change, "--replace", "--", "true")
        assert "start another job" in refused.err
    assert (
        "version 2 of tidy" in standing(mesh, "run", *flags, "--replace", "--", "echo", "new").err
    )
    until(
        lambda: standing(mesh, "show", "tidy", "--json").json["nodes"][0]["version"] == 2, WITHIN_S
    )
    carol.publish("tidy/2", b"2")
    rows = [(row["file"], row["version"], row["data"]) for row in (first, next(results))]
    assert rows == [("tidy/1", 1, b"old\n"), ("tidy/2", 2, b"new\n")]
    assert carol.files("tidy", ["carol"])["files"] == []
    keeping = ("run", *flags[:-1], "--replace", "--", "true")
    assert "tidy stops removing its files" in standing(mesh, *keeping).err
    assert "stops removing" not in standing(mesh, *keeping).err
    alice.stop_standing("tidy")
    assert list(results) == []
    assert standing(mesh, "rm", "tidy").code == 0


def test_a_follower_hears_of_expired_and_damaged_results(tmp_path: Path) -> None:
    home = tmp_path / "home"
    me = up(home, "--allow-command", "--results-max-mb", "1")["id"]
    try:
        node = Mesh(home)
        node.start_standing("big", Job(command=["cat"]), "*", [me])
        for number in range(4):
            node.publish(str(number), bytes([number]) * 400_000)
        until(lambda: Client(home).get("/v1/standing/big")["results"] == 4, WITHIN_S)
        (home / "blobs" / cid_of(bytes([3]) * 400_000)).write_bytes(bytes(400_000))
        words = ("standing", "follow", "big", "--out", str(tmp_path / "out"), "--count", "2")
        followed = meshd(*words, "--json", home=home)
    finally:
        meshd("down", home=home)
    rows = [json.loads(line) for line in followed.out.splitlines()]
    assert [(row["number"], row["code"]) for row in rows] == [(3, "ok"), (4, "blob-damaged")]
    assert followed.err.count("already deleted 2 of the results of big") == 1


BIG = {"name": "big", "status": "running", "version": 1, "pattern": "big/*"}
"""The part of a job's summary that `show` prints above its nodes."""


def test_a_full_submitter_says_that_it_is_the_one_without_room(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    node = {"node_name": "sat", "heard_at": None, "waiting": 0, "uncollected": 9, "skipped": 0}
    for state, code in (("running", "store-full"), ("store-full", "")):
        answer = BIG | {"nodes": [node | {"state": state, "code": code}]}
        monkeypatch.setattr(Client, "get", lambda client, path, answer=answer: answer)
        show("big", tmp_path)
        assert ("this daemon has no room" in capsys.readouterr().out) == bool(code)


def test_show_explains_a_node_that_is_gone(monkeypatch, capsys, tmp_path: Path) -> None:
    node = {"node_name": "sat", "heard_at": None, "waiting": 0, "uncollected": 9, "skipped": 0}
    answer = BIG | {"nodes": [node | {"state": "running", "code": "holder-gone"}]}
    monkeypatch.setattr(Client, "get", lambda client, path: answer)
    show("big", tmp_path)
    assert "sat: it has left or has been declared dead" in capsys.readouterr().out


def test_the_usage_report_says_that_it_leaves_standing_jobs_out(mesh: Homes) -> None:
    assert "standing jobs" in meshd("usage", "--json", home=mesh["alice"]).json["excludes"]


def test_a_model_runs_on_existing_files_from_python(mesh: Homes) -> None:
    alice = Mesh(mesh["alice"])
    image = io.BytesIO()
    np.save(image, np.load(DIGITS / "images.npy")[:1])
    Mesh(mesh["bob"]).publish("digits/0.npy", image.getvalue())
    job = Job(kind="onnx", model=str(DIGITS / "digits.onnx"))
    alice.start_standing("digits", job, "digits/*.npy", ["bob"], existing=True)
    (result,) = islice(alice.follow("digits"), 1)
    assert (result["code"], result["node_name"]) == ("ok", "bob")
    assert np.load(io.BytesIO(result["data"])).files
    alice.stop_standing("digits")
    assert list(alice.follow("digits", after=1)) == []
    assert standing(mesh, "rm", "digits").code == 0
    Mesh(mesh["bob"]).unpublish("digits")


def test_the_refusal_of_a_node_is_shown(mesh: Homes) -> None:
    assert standing(mesh, "run", "no", "--published", "*", "--on", "bob", "--", "true").code == 0
    until(lambda: "1 kind-not-allowed" in standing(mesh, "ls").out, WITHIN_S)
    again = standing(mesh, "run", "no", "--published", "*", "--on", "bob", "--", "true")
    assert "[job-exists]" in again.err
    assert [standing(mesh, verb, "no").code for verb in ("stop", "rm")] == [0, 0]


@pytest.mark.parametrize(
    ("change", "code"),
    [
        ({"name": "Capital"}, "bad-job"),
        ({"pattern": "../x"}, "bad-job"),
        ({"nodes": []}, "bad-request"),
        ({"nodes": ["nobody-*"]}, "unknown-node"),
        ({"spec": {"verify": "dup"}}, "bad-job"),
        ({"spec": {"shards": [{"command": ["true"]}] * 2}}, "bad-job"),
        ({"spec": {"shards": [{"command": ["x" * 1_000] * 250}]}}, "bad-job"),
        ({"spec": {"shards": 3}}, "bad-job"),
        ({"spec": {"env": {f"V{number}": "" for number in range(64)}}}, "bad-job"),
    ],
)
def test_a_bad_request_starts_nothing(mesh: Homes, change: dict, code: str) -> None:
    client = Client(mesh["alice"])
    spec = {"name": "x", "kind": "command", "shards": [{"command": ["true"]}]}
    body = {"name": "bad", "pattern": "*", "nodes": ["carol"], **change}
    with pytest.raises(MeshError) as refused:
        client.post("/v1/standing", **body | {"spec": spec | change.get("spec", {})})
    assert refused.value.code == code
    assert body["name"] not in [row["name"] for row in client.get("/v1/standing")]


@pytest.mark.parametrize("key", ["more_inputs", "expected_bytes"])
def test_a_key_for_a_particular_input_is_refused_by_name(mesh: Homes, key: str) -> None:
    client = Client(mesh["alice"])
    value = [client.put_blob(b"table")] if key == "more_inputs" else 0
    spec = {"name": "x", "kind": "command", "shards": [{"command": ["true"], key: value}]}
    with pytest.raises(MeshError, match=f"a standing job cannot have .*'{key}'"):
        client.post("/v1/standing", name="bad", pattern="*", nodes=["carol"], spec=spec)


@pytest.mark.extended
def test_a_node_that_is_gone_or_revoked_is_not_counted_as_running(tmp_path: Path) -> None:
    operator, ground, sat = (tmp_path / name for name in ("operator", "ground", "sat"))
    assert meshd("operator", "init", str(operator)).code == 0
    signer = ("--operator", str(operator))
    try:
        for home in (ground, sat):
            node = meshd("id", home=home).out.strip()
            meshd("operator", "sign", node, *signer, "--out", str(home / "node.cert"))
            facts = up(home, "--allow-command", "--trust", str(operator / "operator.toml"))
        assert meshd("connect", facts["addresses"][0], home=ground).code == 0
        Mesh(ground).start_standing("sizes", Job(command=["wc"]), "*", [node])
        until(lambda: "1 running" in meshd("standing", "ls", home=ground).out, WITHIN_S)
        meshd("down", home=sat)
        until(lambda: "1 holder-gone" in meshd("standing", "ls", home=ground).out, WITHIN_S)
        assert meshd("operator", "revoke", node, *signer, home=ground).code == 0
        assert "certificate-revoked" in meshd("standing", "show", "sizes", home=ground).out
    finally:
        for home in (ground, sat):
            meshd("down", home=home)


def test_a_version_is_provisional_until_the_nodes_have_reported(tmp_path: Path) -> None:
    ground = tmp_path / "ground"
    satellite = tmp_path / "satellite"
    job = Job(command=["cat"])
    try:
        up(ground, "--allow-command")
        member = up(satellite, "--allow-command")
        assert meshd("connect", member["addresses"][0], home=ground).code == 0
        until(lambda: sum(bool(node["slots"]) for node in Mesh(ground).nodes()) == 2, WITHIN_S)
        Mesh(ground).start_standing("copy", job, "*", [member["id"]])
        until(lambda: Client(ground).get("/v1/standing/copy")["nodes"][0]["version"], WITHIN_S)
        flags = ("--home", str(ground), "--published", "*", "--on", member["id"], "--replace")
        unchanged = meshd("standing", "run", "copy", *flags, "--", "cat")
        assert unchanged.code == 0 and "backup" not in unchanged.err
        meshd("down", home=ground)
        meshd("down", home=satellite)
        up(ground, "--allow-command")
        replaced = meshd("standing", "run", "copy", *flags, "--", "wc")
    finally:
        meshd("down", home=ground)
        meshd("down", home=satellite)
    assert replaced.code == 0 and "may get a higher version" in replaced.err, replaced
