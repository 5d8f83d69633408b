"""A simulated client serves and updates models, whose users lose no request meanwhile.

The simulator's invariants check that each request gets one answer, from a version of its model.
"""

from collections.abc import Iterator
from itertools import combinations
from typing import Any

import pytest

from meshd.apps.serving import controllers
from meshd.apps.serving.logic.versions import RETIRED_MAX
from meshd.apps.serving.model_calls import OpenModel
from meshd.client.models import build_model, order_model
from meshd.client.options.model import ModelOptions
from meshd.examples import DIGITS
from protocols.errors import MeshError
from protocols.types import MILLISECOND, SECOND
from sim import Simulation
from sim.drivers.programs import modelled_worker
from sim.engine.modelled_models import TokenCosts, modelled_model

pytestmark = pytest.mark.long

NAMES = ("origin", "s1", "s2", "user")
"""The nodes of the mesh, each of which has a cable to every other."""

FAULTS = {13: "memory-limit", 14: "crashed"}
"""The code with which a worker fails to load a model, by the model's memory limit in MiB."""


@pytest.fixture
def mesh(monkeypatch: pytest.MonkeyPatch) -> Iterator[Simulation]:
    call = modelled_worker._ModelledWorker.call

    async def call_or_fail(self: Any, request: Any, within_s: float = 0.0) -> Any:
        if isinstance(request, OpenModel) and (code := FAULTS.get(request.memory_bytes >> 20)):
            raise MeshError(code, "it does not load")
        return await call(self, request, within_s)

    monkeypatch.setattr(modelled_worker._ModelledWorker, "call", call_or_fail)
    cables = [{"between": list(pair)} for pair in combinations(NAMES, 2)]
    with Simulation({"members": list(NAMES), "cables": cables, "duration": "20m"}) as simulation:
        simulation.run_for(3)
        yield simulation


def order(mesh: Simulation, weights: str, at: str = "origin", **keys: Any) -> dict[str, Any]:
    """Serve a modelled model, or update it if it is served. It has two stages if it is "chat"."""
    client = mesh.client(at)._client
    blob = modelled_model(1, weights, 50 * MILLISECOND, 100, TokenCosts())
    cid = client.put_blob(blob, temporary=True)
    request = {"kind": "onnx", "parts": [(cid, None)], "memory_mb": 1, "on": ["s1"]}
    if keys.get("kind") == "chat":
        request |= {"parts": [(cid, None)] * 2, "vocabulary": cid, "context": 4_096}
    path = "/v1/served/model/update" if client.get("/v1/served") else "/v1/served"
    return client.post(path, **request | keys, name="model", program=weights)


def shown(mesh: Simulation, at: str = "origin") -> dict[str, Any]:
    return mesh.client(at)._client.get("/v1/served/model")


def replicas(mesh: Simulation, at: str = "origin") -> set[tuple[str, int]]:
    return {(row["node_name"], row["version"]) for row in shown(mesh, at)["replicas"]}


def answering_nodes(mesh: Simulation, count: int, within_s: float = 60) -> list[str]:
    """Check that all requests were answered, and return the nodes in the order of their turns."""
    requests = mesh._outcome().requests
    assert [(each.code, each.ended_at is None) for each in requests] == [("", False)] * count
    assert [each for each in requests if each.ended_at - each.sent_at > within_s * SECOND] == []
    return list(dict.fromkeys(each.node for each in requests))


def test_a_projects_model_is_ordered_once_and_lists_its_changes(mesh: Simulation) -> None:
    client = mesh.client("origin")._client

    def apply(is_update: bool, dry_run: bool, project: str = "p", **options: Any) -> list[str]:
        given = ModelOptions(**{"on": ["s*"]} | options)
        with build_model(client, "model", "digits.onnx", given, DIGITS, project, print) as built:
            return order_model(client, built, is_update=is_update, dry_run=dry_run)["changes"]

    assert "nodes set to s1, s2" in apply(False, True)
    assert client.get("/v1/served") == client.get("/v1/blobs") == []
    apply(False, False)
    mesh.run_for(2)
    mesh.do("infer", source="user", count=40, rate_hz=10)
    mesh.run_for(2)
    assert apply(True, False) == apply(True, False, on=["s1,s2"]) == []
    assert apply(True, True, replicas=2) == ["replicas changed from 1 to 2"]
    assert shown(mesh)["version"] == 1
    assert apply(True, False, "q") == ["project changed from p to q"]
    mesh.run_for(3)
    assert shown(mesh)["hand_over_count"] == 0 and replicas(mesh) == {("s1", 2)}
    assert answering_nodes(mesh, 40) == ["s1"]
    mesh.do("kill", nodes="origin", lasting=1)
    mesh.run_for(2)
    (listed,) = mesh.client("origin")._client.get("/v1/served")
    assert (listed["project"], listed["program"], listed["version"]) == ("q", "digits.onnx", 2)
    mesh.client("origin")._client.post("/v1/served/model/stop")
    mesh.run_for(3)
    assert mesh.client("user")._client.get("/v1/served") == []


@pytest.mark.parametrize("on", [["s1"], ["s2"], []])
def test_a_stream_of_frames_passes_to_the_new_version(mesh: Simulation, on: list[str]) -> None:
    order(mesh, "old")
    mesh.run_for(2)
    mesh.do("infer", source="user", count=60, rate_hz=15)
    mesh.run_for(1)
    ordered = order(mesh, "new", on=on)
    assert "model files changed" in ordered["changes"] and ordered["previous"]["program"] == "old"
    mesh.run_for(15)
    (node,) = on or ["user"]
    assert answering_nodes(mesh, 60, 0.2) == list(dict.fromkeys(["s1", node]))
    assert replicas(mesh) == {(node, 2)} and shown(mesh)["previous"] is None


def test_a_response_ends_on_the_version_on_which_it_began(mesh: Simulation) -> None:
    order(mesh, "old", kind="chat")
    mesh.run_for(2)
    mesh.do("infer", source="user", tokens=200, size_bytes=8)
    order(mesh, "new", kind="chat", on=["s2"])
    mesh.run_for(15)
    assert replicas(mesh) == {("s1", 1), ("s2", 2)}
    mesh.do("infer", source="user", tokens=5, size_bytes=8)
    mesh.run_for(20)
    assert answering_nodes(mesh, 2) == ["s1", "s2"] and replicas(mesh) == {("s2", 2)}


def test_a_client_that_missed_an_update_asks_the_new_version(mesh: Simulation) -> None:
    order(mesh, "old", kind="chat")
    mesh.run_for(2)
    mesh.do("infer", source="user", tokens=2, size_bytes=8)
    mesh.run_for(1)
    mesh.do("partition", nodes="user", lasting=20)
    order(mesh, "new", kind="chat", on=["s2"])
    mesh.run_for(15)
    mesh.do("infer", source="user", tokens=2, size_bytes=8)
    mesh.run_for(30)
    assert answering_nodes(mesh, 2) == ["s1", "s2"]


@pytest.mark.parametrize(("memory_mb", "code"), FAULTS.items())
def test_a_version_that_fails_is_tried_again_only_on_request(
    mesh: Simulation, memory_mb: int, code: str
) -> None:
    order(mesh, "old")
    mesh.do("infer", source="user", count=20, rate_hz=1, at="5s")
    order(mesh, "bad", memory_mb=memory_mb)
    mesh.run_for(15)
    mesh.do("kill", nodes="origin", lasting=1)
    mesh.run_for(10)
    failed = order(mesh, "bad", memory_mb=memory_mb)
    assert (failed["changes"], failed["rolled_back"], failed["update_code"]) == ([], True, code)
    assert failed["update_message"] == "s1: it does not load" and replicas(mesh) == {("s1", 1)}
    assert answering_nodes(mesh, 20, 0.2) == ["s1"]
    assert order(mesh, "bad", memory_mb=memory_mb, retry=True)["version"] == 3
    order(mesh, "old")
    mesh.run_for(0.3)
    assert replicas(mesh) == {("s1", 4)} and not shown(mesh)["rolled_back"]


@pytest.mark.parametrize("after_s", [0, 0.3, 0.6])
def test_an_update_outlives_its_controller(mesh: Simulation, after_s: float) -> None:
    order(mesh, "old", on=["s1", "s2"])
    mesh.run_for(2)
    mesh.do("infer", source="user", count=60, rate_hz=2)
    mesh.run_for(1)
    order(mesh, "new", on=["s2"])
    mesh.run_for(after_s + 0.05)
    mesh.do("kill", nodes="origin", lasting=20)
    mesh.run_for(19)
    assert shown(mesh, "s2")["previous"] is None and ("s2", 2) in replicas(mesh, "s2")
    with pytest.raises(MeshError, match="not served from here; update it at origin"):
        order(mesh, "third", at="s2")
    mesh.run_for(12)
    assert replicas(mesh) == {("s2", 2)} and shown(mesh)["previous"] is None
    assert answering_nodes(mesh, 60, 0.2) == ["s1", "s2"]


def test_an_update_that_is_ordered_in_a_gap_waits_for_the_link(mesh: Simulation) -> None:
    order(mesh, "old")
    mesh.run_for(2)
    mesh.do("infer", source="user", count=40, rate_hz=1)
    mesh.run_for(1)
    mesh.do("partition", nodes="origin", lasting=20)
    mesh.run_for(10)
    order(mesh, "new", on=["s2"])
    mesh.run_for(9)
    assert shown(mesh)["previous"]["version"] == 1 and not shown(mesh)["rolled_back"]
    mesh.run_for(25)
    assert replicas(mesh) == {("s2", 2)}
    assert answering_nodes(mesh, 40, 0.2) == ["s1", "s2"]


def test_the_old_version_keeps_its_standby_while_the_new_nodes_are_away(mesh: Simulation) -> None:
    order(mesh, "old")
    mesh.run_for(2)
    mesh.do("partition", nodes="s2", lasting=60)
    order(mesh, "new", on=["s2"])
    mesh.run_for(1)
    mesh.do("kill", nodes="origin", lasting=60)
    mesh.run_for(10)
    taken_over = shown(mesh, "s1")
    assert (taken_over["status"], taken_over["previous"]["version"]) == ("ready", 1)
    blobs = mesh.client("s1")._client.get("/v1/blobs")
    assert [each["cid"] for each in blobs] == [taken_over["previous"]["program_hash"]]


def test_few_former_versions_stay_loaded_and_a_stop_ends_all(
    mesh: Simulation, monkeypatch: pytest.MonkeyPatch
) -> None:
    order(mesh, "0")
    mesh.do("infer", source="user", count=80, rate_hz=10, at="4s")
    for number in range(1, RETIRED_MAX + 3):
        mesh.run_for(1.2)
        order(mesh, str(number))
    mesh.run_for(2)
    assert len(replicas(mesh)) == 1 + RETIRED_MAX and answering_nodes(mesh, 80) == ["s1"]
    monkeypatch.setattr(controllers, "NODES_MAX", 1)
    with pytest.raises(MeshError, match="--on matches 2 nodes"):
        order(mesh, "other", on=["s*"])
    with pytest.raises(MeshError, match="cannot use one of kind chat"):
        order(mesh, "other", kind="chat")
    mesh.client("origin")._client.post("/v1/served/model/stop")
    mesh.run_for(2)
    hosts = mesh._run.mesh.users.applications.running
    assert hosts["s1"].serving.host.controllers() == []
