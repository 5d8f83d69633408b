"""The daemon's handlers on a simulated node: its routes, its disk and its restarts."""

import re

import pytest

from meshd.client import Job, MeshError, Placement
from meshd.daemon.handlers.jobs import JobsApi
from meshd.daemon.operations import OPERATIONS
from sim import Simulation

pytestmark = pytest.mark.long

PAIR = {"members": ["a", "b"], "cables": [{"between": ["a", "b"]}], "duration": "3h"}


@pytest.fixture
def pair():
    with Simulation(PAIR, allow_commands=True) as mesh:
        mesh.run_for(5)
        yield mesh


def code_of(call, *arguments) -> str:
    try:
        call(*arguments)
    except MeshError as error:
        return error.code
    return ""


def test_every_route_is_served_or_refused(pair):
    request = pair.client("a")._client.request
    codes = {
        each.request: code_of(request, each.method, re.sub(r"{.*?}", "1", each.path), b"")
        for each in OPERATIONS
    }
    failures = ("internal", "unknown-path", "bad-method", "daemon-gone")
    assert {route: code for route, code in codes.items() if code in failures} == {}
    assert codes["GET /v1/blobs"] == codes["PUT /v1/blobs"] == ""
    assert codes["POST /v1/stop"] == codes["GET /metrics"] == "unsupported-action"
    assert code_of(request, "GET", "/v1/nothing", b"") == "unknown-path"


def test_a_full_disk_refuses_new_work_until_it_has_room(pair):
    a = pair.client("a")
    pair.do("fill-disk", nodes="a")
    assert a.status()["store"] == "disk-full"
    assert code_of(a.send, "b", b"x") == code_of(a.publish, "f", b"x") == "disk-full"
    assert code_of(a.submit, Job(command=["true"])) == "disk-full"
    assert code_of(a._client.request, "PUT", "/v1/blobs", b"x") == "store-full"
    pair.do("clear-disk", nodes="a")
    assert code_of(a.send, "b", b"x") == code_of(a.publish, "f", b"x") == ""


@pytest.mark.parametrize("how", ["locked", "hangs"])
def test_a_request_to_a_sick_disk_ends_as_on_a_daemon(pair, how):
    a = pair.client("a")
    pair.do("fill-disk", nodes="a", how=how)
    began = pair.now
    assert code_of(a.send, "b", b"x") == "not-stored"
    assert round((pair.now - began) / 1e9) == 15
    pair.do("clear-disk", nodes="a")
    pair.run_for("10s")
    assert len(list(pair.client("b").receive(wait_s=0))) == 1
    assert code_of(a.send, "b", b"x") == ""


@pytest.mark.parametrize(("fault", "kept"), [("kill", 1), ("wipe", 0)])
def test_letters_and_files_last_as_long_as_the_disk(pair, fault, kept):
    a = pair.client("a")
    b = pair.client("b")
    assert a.status()["uptime_s"] == pytest.approx(5, abs=0.1)
    a.send("b", b"before")
    b.send("a", b"kept")
    a.publish("f", b"x")
    pair.do(fault, nodes="a")
    pair.restart("a")
    pair.run_for(30)
    assert a.status()["uptime_s"] <= 30.1
    assert len(a.read()) == len(a.files(nodes="a")["files"]) == kept
    a.send("b", b"after")
    assert [letter.body for letter in b.read(count=9)] == [b"before", b"after"]
    assert a._client.blob(a.publish("g", b"y")["cid"]) == b"y"


def test_a_waiting_client_does_not_poll_an_idle_node(pair, monkeypatch):
    reads = []
    summary = JobsApi._summary
    monkeypatch.setattr(JobsApi, "_summary", lambda *given: reads.append(1) or summary(*given))
    a = pair.client("a")
    job = Job(command=["true"], placement=Placement(nodes=["b"]), guardians=1, deadline_s=600)
    pair.kill("b")
    assert a.wait(a.submit(job))["status"] == "failed"
    assert len(reads) < pair.now_s / 2


@pytest.mark.parametrize("path", ["/v1/letters/x", "/v1/standing/x/results"])
def test_a_long_poll_may_last_a_day(pair, path):
    get = pair.client("a")._client.get
    assert code_of(get, path, {"wait_s": "86400"}).startswith("unknown-")
    assert code_of(get, path, {"wait_s": "86401"}) == "bad-request"


def test_a_route_over_satellites_is_predicted():
    sky = {"constellation": "iridium", "stations": ["London", "Tokyo"], "duration": "1m"}
    with Simulation(sky) as mesh:
        assert mesh.client("London").route("London", "Tokyo")["hops"] > 2
