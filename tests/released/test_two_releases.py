"""Daemons of a release and of this commit live in one mesh, and take over each other's homes."""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from pathlib import Path

import numpy as np
import pytest

from meshd.client import Job, Limits, Placement
from meshd.examples import DIGITS
from meshd.host.adapters.clock import MissionClock
from meshd.orbits.sky import format_time
from protocols.errors import MeshError
from sim.scenario.files import EXPERIMENTS
from tests.apps.serving.tiny_decoders import WORDS, reference_logits, write_decoder, write_tokenizer
from tests.cli.conftest import meshd
from tests.patience import until
from tests.released.mixed_mesh import MixedMesh, since

pytestmark = pytest.mark.long

NODES = int(os.environ.get("UPGRADED_NODES", "4"))
TROUBLE = ("Traceback", "bad-", "unknown-message", "sky-mismatch", "row-set-aside")


only_0_1_0 = pytest.mark.parametrize("mesh", ["0.1.0"], indirect=True)
only_0_2_0 = pytest.mark.parametrize("mesh", ["0.2.0"], indirect=True)
since_0_4_0 = pytest.mark.parametrize("mesh", since("0.4.0"), indirect=True)


@pytest.fixture(params=since("0.1.0"))
def mesh(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[MixedMesh]:
    with closing(MixedMesh(tmp_path, request.param)) as mixed:
        yield mixed
        assert [
            line for line in mixed.logs().splitlines() if any(word in line for word in TROUBLE)
        ] == []


def reaches_all(mesh: MixedMesh, name: str) -> bool:
    return sum(bool(node["reachable"] and node["slots"]) for node in mesh[name].nodes()) == len(
        mesh.facts
    )


def ring(mesh: MixedMesh, releases: list[bool], *flags: str) -> list[str]:
    names = [f"n{number}" for number in range(len(releases))]
    for name, released in zip(names, releases, strict=True):
        mesh.start(name, "--allow-command", *flags, released=released)
    for number, name in enumerate(names):
        mesh.client(name).post("/v1/connect", address=mesh.address(names[number - 1]))
    for name in names:
        until(partial(reaches_all, mesh, name), 60)
    return names


def submit(mesh: MixedMesh, at: str, sink: str, job: str) -> None:
    shards = [{"command": ["sh", "-c", f"sleep 2; printf {job}-{n}"]} for n in range(3)]
    spec = {"name": job, "kind": "command", "shards": shards, "sink": sink, "estimate_s": 2}
    mesh.client(at).post("/v1/jobs", spec=spec, id=job)


def has_result(mesh: MixedMesh, sink: str, job: str) -> bool:
    return meshd("job", "result", job, home=mesh.folder / sink).out == f"{job}-0{job}-1{job}-2"


def test_a_mesh_is_upgraded_node_by_node_and_back_while_it_works(mesh: MixedMesh) -> None:
    names, jobs = ring(mesh, [True] * NODES), {}
    for released in (False, True):
        for number, name in enumerate(names):
            other, job = names[(number + 1) % NODES], f"job{len(jobs):02}"
            jobs[job] = other
            submit(mesh, name, other, job)
            mesh[name].send(other, job.encode(), wait=False)
            mesh.start(name, "--allow-command", released=released)
            until(partial(reaches_all, mesh, name), 60)
    for job, sink in jobs.items():
        until(partial(has_result, mesh, sink, job), 120)
    for name in names:
        until(lambda name=name: not mesh.client(name).get("/v1/letters"), 120)
    letters = [
        (letter.body.decode(), name) for name in names for letter in mesh[name].read(count=9)
    ]
    assert sorted(letters) == list(jobs.items())


@pytest.mark.extended
@pytest.mark.parametrize("released", [True, False], ids=["from the release", "to the release"])
def test_blobs_cross_and_the_other_release_takes_a_job_over(
    mesh: MixedMesh, released: bool
) -> None:
    leader, sink, _ = ring(mesh, [released, not released, not released])
    data = bytes(range(256)) * 4_000
    cid = mesh.client(leader).put_blob(data)
    assert meshd("blob", "get", cid, "--from", leader, "--json", home=mesh.folder / sink).code == 0
    assert mesh.client(sink).blob(cid) == data
    submit(mesh, leader, sink, "orphan")
    os.kill(mesh.facts[leader]["pid"], signal.SIGKILL)
    until(partial(has_result, mesh, sink, "orphan"), 120)
    assert "taken-over" in mesh.logs()


@pytest.mark.extended
def test_both_releases_lead_run_and_guard_tiny_shards(mesh: MixedMesh) -> None:
    names = ring(mesh, [True, False, False])
    (mesh.folder / "x").write_text("x")
    for leader in names[:2]:
        job = Job(
            command=("sh", "-c", f"cat files/x; echo {leader} {{shard}}"), files=("x",), shards=150
        )
        outputs = mesh[leader].run(job, leader, mesh.folder)
        assert outputs == [f"x{leader} {n}\n".encode() for n in range(150)]
        assert mesh[leader].job(leader)["holders"] == 3
    new_key = Job(command=("printenv", "A"), env={"A": "b"}, shards=9)
    assert mesh["n1"].run(new_key, "env") == [b"b\n"] * 9
    if mesh.version == "0.1.0":  # which does not know the key `env`
        assert "n0" not in {row["holder_name"] for row in mesh["n1"].job("env")["shard_list"]}


@pytest.mark.extended
@since_0_4_0
@pytest.mark.parametrize("released", [True, False], ids=["from the release", "to the release"])
def test_jobs_finish_or_are_cancelled_on_the_other_release(mesh: MixedMesh, released: bool) -> None:
    """The holder has one slot, so a job runs there only once the cancelled one has left it."""
    names = ("leader", "holder", "third")
    for name in names:
        is_released = released == (name == "leader")
        mesh.start(name, "--allow-command", "--slots=1", released=is_released)
    for name in names[1:]:
        mesh.client(name).post("/v1/connect", address=mesh.address("leader"))
    for name in names:
        until(partial(reaches_all, mesh, name), 60)
    leader, there = mesh["leader"], Placement(nodes=("holder",))
    assert not [row for row in leader.nodes() if row["name"] != "leader" and not row["encrypts"]]

    command = ("sh", "-c", "echo begun >&2; sleep 600")
    long = Job(command=command, shards=3, placement=there, limits=Limits(wall_s=600))
    leader.submit(long, "long", strict=True)
    until(lambda: list(leader.logs("long")), 60)
    assert leader.cancel("long")["status"] == "cancelled"

    short = Job(command=("echo", "{shard}"), shards=3, placement=there, sink="third", deadline_s=90)
    summary = leader.wait(leader.submit(short, "short", strict=True))
    assert (summary["status"], sorted(summary["guardians"])) == ("completed", sorted(names))
    assert {row["holder_name"] for row in leader.job("short")["shard_list"]} == {"holder"}
    outputs = [b"0\n", b"1\n", b"2\n"]
    assert mesh["third"].result("short") == outputs

    mesh.start("leader", "--allow-command", released=not released)
    mesh.start("third", "--allow-command", released=released)
    statuses = [mesh["leader"].wait(job)["status"] for job in ("long", "short")]
    assert statuses == ["cancelled", "completed"]
    assert mesh["third"].result("short") == outputs


@since_0_4_0
@pytest.mark.extended
@pytest.mark.parametrize("released", ["station", "satellite"])
def test_a_job_crosses_a_gap_that_only_one_release_would_shorten(
    mesh: MixedMesh, released: str
) -> None:
    """The newer daemon dials early, lingers and reports its passes. The other keeps to its plan."""
    epoch = f"2026-01-01T00:30:00Z@{format_time(time.time_ns())}"
    sky = "--constellation=D:2000:0:1/1/0", "--stations=Quito", "--speed=200", f"--epoch={epoch}"
    mesh.start("station", *sky, "--city=Quito", released=released == "station")
    on_board = "--satellite=s-1-1", "--allow-command", f"--bootstrap={mesh.address('station')}"
    mesh.start("satellite", *sky, *on_board, released=released == "satellite")
    until(partial(reaches_all, mesh, "station"), 120)
    runs = mesh.folder / "runs"
    command = ("sh", "-c", f"echo begun >> {runs}; sleep 15; echo done")
    there = Placement(nodes=("satellite",))
    job = Job(command=command, placement=there, estimate_s=3_000, deadline_s=80_000)
    assert mesh["station"].wait(mesh["station"].submit(job, "j"))["status"] == "completed"
    assert (mesh["station"].result("j"), runs.read_text()) == ([b"done\n"], "begun\n")


@since_0_4_0
@pytest.mark.extended
@pytest.mark.parametrize("releases", [[False, True, True], [False, False, True]], ids=str)
def test_a_job_completes_under_a_fast_clock(mesh: MixedMesh, releases: list[bool]) -> None:
    """Guardians of 0.4.0 do not stretch Raft's timeouts, so they may depose a newer leader."""
    epoch = f"2026-01-01T00:00:00Z@{format_time(time.time_ns())}"
    first, *_ = ring(mesh, releases, "--speed=10", f"--epoch={epoch}")
    job = Job(command=("sh", "-c", "sleep 3; echo {shard}"), shards=3, limits=Limits(wall_s=600))
    assert mesh[first].wait(mesh[first].submit(job, "fast"))["status"] == "completed"
    assert mesh[first].result("fast") == [b"0\n", b"1\n", b"2\n"]


@pytest.mark.extended
@only_0_2_0
def test_files_in_out_arrive_or_are_reported_as_lost(mesh: MixedMesh) -> None:
    old, new, other = ring(mesh, [True, False, False])
    shards = [{"command": ["sh", "-c", "echo file > out/a; echo result"]}]
    for job, leader, holder, sink in (
        ("whole", new, other, new),
        ("holder", new, old, new),
        ("leader", old, other, new),
        ("sink", new, other, old),
    ):
        spec = {"name": job, "kind": "command", "shards": shards, "sink": sink}
        mesh.client(leader).post("/v1/jobs", spec=spec | {"placement": {"nodes": [holder]}}, id=job)
        assert mesh[leader].wait(job)["status"] == "completed"
        assert mesh[sink].result(job) == [b"result\n"]
        folder = mesh.folder / f"files-{job}"
        run = meshd("job", "result", job, "--outputs", str(folder), home=mesh.folder / sink)
        if job == "whole":
            assert run.code == 0 and (folder / "shard-0000" / "a").read_text() == "file\n"
        else:
            assert run.code and "shard 0 were discarded" in run.err


def catalogue(folder: Path, count: int) -> str:
    """In an order that rules 2 do not keep."""
    lines = (EXPERIMENTS / "oneweb-2025-09-23.tle").read_text().splitlines(keepends=True)
    sets = ["".join(lines[at : at + 3]) for at in range(0, 3 * count, 3)]
    (folder / "sky.tle").write_text("".join(reversed(sets)))
    return str(folder / "sky.tle")


@pytest.mark.extended
@only_0_1_0
@pytest.mark.parametrize("policy", ["fitted", "nearest"])
def test_rules_1_predict_the_released_plan_byte_for_byte(mesh: MixedMesh, policy: str) -> None:
    old, new = mesh.folder / "old.plan", mesh.folder / "new.plan"
    words = "topology", catalogue(mesh.folder, 651), "--stations", "Oslo", "--policy", policy
    mesh.released(*words, "--save", str(old))
    assert meshd(*words, "--link", "rules=1", "--save", str(new)).code == 0
    assert old.read_bytes() == new.read_bytes()
    assert "changes" in meshd(*words, "--against", str(old), "--json").json


@pytest.mark.extended
@only_0_1_0
def test_a_catalogue_changes_its_rules_when_all_can_and_goes_back(mesh: MixedMesh) -> None:
    epoch = f"2025-09-23T07:00:00Z@{format_time(MissionClock().now())}"
    sky = "--catalog", catalogue(mesh.folder, 60), "--epoch", epoch, "--speed", "60"

    def plans() -> set[tuple[str, str]]:
        return {(p["sky"], p["policy"]) for p in (mesh[n].status()["plan"] for n in mesh.facts)}

    def rules() -> set[str]:
        return {mesh[name].status()["plan"]["rules"] for name in mesh.facts}

    first, second = (*sky, "--satellite", "ONEWEB-0012"), (*sky, "--satellite", "ONEWEB-0010")
    mesh.start("a", *first, released=True)
    released = plans()
    mesh.start("b", *second, released=False)
    assert len(plans()) == 2
    mesh.client("b").post("/v1/connect", address=mesh.address("a"))
    until(lambda: plans() == released, 60)
    mesh.start("a", *first, released=False)
    until(lambda: len(rules()) == 1 and rules().pop().startswith("rules 1, and 2 from"), 60)
    assert plans() == released
    until(lambda: rules() == {"rules 5"} and len(plans()) == 1 and plans() != released, 60)
    assert meshd("ping", "b", home=mesh.folder / "a").code == 0
    mesh.start("b", *second, released=True)
    until(lambda: plans() == released, 60)


@pytest.mark.extended
@pytest.mark.parametrize("mesh", ["0.4.0", "0.6.0"], indirect=True)
def test_a_catalogue_keeps_its_rules_until_all_have_the_latest(mesh: MixedMesh) -> None:
    epoch = f"2025-09-23T07:00:00Z@{format_time(MissionClock().now())}"
    sky = "--catalog", catalogue(mesh.folder, 60), "--epoch", epoch, "--speed", "60"

    def plans() -> set[tuple[str, str]]:
        return {(p["sky"], p["policy"]) for p in (mesh[n].status()["plan"] for n in mesh.facts)}

    def rules() -> set[str]:
        return {mesh[name].status()["plan"]["rules"] for name in mesh.facts}

    mesh.start("a", *sky, "--satellite", "ONEWEB-0012", released=True)
    released = plans()
    mesh.start("b", *sky, "--satellite", "ONEWEB-0010", released=False)
    assert len(plans()) == 2
    mesh.client("b").post("/v1/connect", address=mesh.address("a"))
    until(lambda: plans() == released, 60)
    mesh.start("a", *sky, "--satellite", "ONEWEB-0012", released=False)
    until(lambda: rules() == {"rules 5"} and len(plans()) == 1 and plans() != released, 60)
    assert meshd("ping", "b", home=mesh.folder / "a").code == 0
    mesh.start("b", *sky, "--satellite", "ONEWEB-0010", released=True)
    until(lambda: plans() == released, 60)


@pytest.mark.extended
@only_0_1_0
def test_a_released_daemon_relays_a_served_model_and_is_given_none(mesh: MixedMesh) -> None:
    for name in ("near", "relay", "far"):
        mesh.start(name, *(("--slots", "0") if name == "near" else ()), released=name == "relay")
    for name in ("near", "far"):
        mesh.client(name).post("/v1/connect", address=mesh.address("relay"))
    for name in ("near", "far"):
        until(lambda at=name: sum(node["reachable"] for node in mesh[at].nodes()) == 3, 60)
    served = meshd("serve", str(DIGITS / "digits.onnx"), home=mesh.folder / "near")
    assert served.out == "digits is served on far\n"
    until(lambda: mesh.client("far").get("/v1/served"), 60)
    (answer,) = mesh["near"].infer("digits", np.load(DIGITS / "images.npy")[:1])
    assert answer.outputs["label"][0] == np.load(DIGITS / "labels.npy")[0]
    assert "[node-too-old]" in meshd("forward", "0:relay:80", home=mesh.folder / "near").err


@pytest.mark.extended
@pytest.mark.parametrize(
    ("mesh", "rules", "link"),
    [("0.2.0", 2, ()), ("0.6.0", 4, ("--link", "acquisition=40s", "--link", "tick=1m"))],
    indirect=["mesh"],
)
def test_a_formation_keeps_its_rules_until_all_have_the_latest(
    mesh: MixedMesh, rules: int, link: tuple[str, ...]
) -> None:
    epoch = f"2026-01-01T12:00:00Z@{format_time(MissionClock().now())}"
    sky = "--constellation", "suncatcher", "--epoch", epoch, "--speed", "60", *link
    old, new = mesh.folder / "old.plan", mesh.folder / "new.plan"
    words = "topology", *sky[:2], "--from", "2026-01-01T12:00:00Z", *link
    mesh.released(*words, "--save", str(old))
    assert meshd(*words, "--link", f"rules={rules}", "--save", str(new)).code == 0
    assert old.read_bytes() == new.read_bytes()

    def policies() -> set[str]:
        return {mesh[name].status()["plan"]["policy"] for name in mesh.facts}

    mesh.start("a", *sky, "--satellite", "suncatcher-1-1", released=True)
    released = policies()
    mesh.start("b", *sky, "--satellite", "suncatcher-1-2-1-1", released=False)
    assert len(policies()) == 2
    mesh.client("b").post("/v1/connect", address=mesh.address("a"))
    until(lambda: policies() == released, 60)
    mesh.start("a", *sky, "--satellite", "suncatcher-1-1", released=False)
    until(lambda: len(policies()) == 1 and policies() != released, 60)
    assert meshd("ping", "b", home=mesh.folder / "a").code == 0


@pytest.mark.extended
@only_0_2_0
def test_language_models_pass_between_the_releases(mesh: MixedMesh, tmp_path: Path) -> None:
    folder = write_decoder(tmp_path / "m", "qwen2")
    write_tokenizer(folder, None, {"chat_template.jinja": "{{ messages[0].content }}"})

    def expected(penalty: float) -> str:
        tokens = [5, 6]
        for _ in range(24):
            logits = reference_logits(folder, tokens)
            seen = logits[tokens]
            logits[tokens] = np.where(seen < 0, seen * penalty, seen / penalty)
            tokens.append(int(logits.argmax()))
        return " ".join(WORDS[token] for token in tokens[2:])

    def serve(name: str, *flags: str) -> str:
        how = ("--name", name, "--bits", "32", "--stages", "2", *flags)
        return meshd("serve", str(folder), *how, home=mesh.folder / "new").out

    def ask(at: str, model: str, **more: float) -> str:
        until(lambda: model in [each["name"] for each in mesh.client(at).get("/v1/served")], 60)
        request = {"model": model, "messages": [{"role": "user", "content": "w1 w2"}], **more}
        answer = mesh.client(at).post(
            "/v1/chat/completions", **request, temperature=0, max_tokens=24
        )
        return answer["choices"][0]["message"]["content"]

    mesh.start("old", released=True)
    mesh.start("new", released=False)
    mesh.client("new").post("/v1/connect", address=mesh.address("old"))
    until(lambda: reaches_all(mesh, "new") and reaches_all(mesh, "old"), 60)
    home = str(mesh.folder / "old")
    mesh.released("serve", str(folder), "--name=a", "--bits=32", "--on=new", "--home", home)
    serve("b", "--on", "old")
    assert {ask(at, model) for at in ("old", "new") for model in "ab"} == {expected(1)}
    (folder / "generation_config.json").write_text('{"repetition_penalty": 1.5}')
    assert serve("c", "--on", "old,new").startswith("c is served on new > new\n")
    assert ask("new", "c") == expected(1.5) != expected(1) == ask("new", "c", repetition_penalty=1)
    serve("d", "--on", "old")
    with pytest.raises(MeshError, match="repetition_penalty to 1"):
        ask("new", "d")


@pytest.mark.extended
@only_0_2_0
@pytest.mark.parametrize("released", [True, False], ids=["from the release", "to the release"])
def test_a_model_is_served_on_a_daemon_of_the_other_release(mesh: MixedMesh, released: bool):
    mesh.start("near", "--slots", "0", released=released)
    mesh.start("far", released=not released)
    mesh.client("near").post("/v1/connect", address=mesh.address("far"))
    until(lambda: sum(node["reachable"] for node in mesh["near"].nodes()) == 2, 60)
    served = meshd("serve", str(DIGITS / "digits.onnx"), home=mesh.folder / "near")
    assert served.out == "digits is served on far\n"
    until(lambda: mesh.client("far").get("/v1/served"), 60)
    for name in ("near", "far"):
        (answer,) = mesh[name].infer("digits", np.load(DIGITS / "images.npy")[:1])
        assert answer.outputs["label"][0] == np.load(DIGITS / "labels.npy")[0]
