"""Replicas get GPUs from their nodes, in the simulator and with an imitated driver."""

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import psutil
import pytest
from msgspec.structs import replace

from meshd.apps.serving import model_worker
from meshd.apps.serving.logic import controller
from meshd.apps.serving.model_calls import OpenModel, Reply, RunFrames
from meshd.apps.serving.models.package import package_onnx
from meshd.apps.serving.schema import ServedModel, ServeRequest, UpdateModelRequest
from meshd.client import Mesh
from meshd.core import SkyRulesChanged
from meshd.examples import DIGITS
from meshd.host.config import Config
from protocols.features import V12
from protocols.gpus import GpuDemand
from protocols.types import SECOND
from sim.drivers.heap.discrete_event import NodeMesh
from sim.scenario.actions import FailGpu, Infer, ServeModel, Submit
from tests.apps.serving.serving_daemons import IMAGES, in_thread, serve, star
from tests.apps.serving.simulated_models import constrain, hosts_of, simulate, triangle
from tests.daemon.conftest import until
from tests.host.gpus.imitated_gpus import ImitatedGpus, hold

pytestmark = pytest.mark.long

ONE_GPU = triangle(gpus=1, gpu_memory_mb=1_000)
"""Three nodes that have one GPU each."""

SERVE_ON_A = ServeModel(source="origin", on=("a",), at="3s")

QUERIES = Infer(source="origin", count=60, rate_hz=2, at="6s")
"""Requests that go on until the 36th second."""


def controllers_of(mesh: NodeMesh, name: str = "origin") -> Any:
    assert mesh.users
    return mesh.users.applications.at(mesh.world.host(name)).serving.controllers


def report_of(mesh: NodeMesh) -> ServedModel | None:
    return controllers_of(mesh).describe("model") if hosts_of(mesh) else None


def updating(**fields: Any) -> Callable[[NodeMesh], ServedModel | None]:
    """Return a `look` that updates the model in the tenth second, and returns its report."""

    def look(mesh: NodeMesh) -> ServedModel | None:
        if mesh.now - mesh.start == 10 * SECOND:
            controllers = controllers_of(mesh)
            group = controllers.groups.own_named("model")
            parts = [(group.deployment.spec.parts[0].model, None)]
            request = UpdateModelRequest(kind="onnx", parts=parts, memory_mb=2, on=["a"])
            controllers.update(group, replace(request, **fields))
        return report_of(mesh)

    return look


def ready_versions(report: ServedModel) -> set[int]:
    return {row.version for row in report.replicas if row.state == "ready"}


@pytest.mark.parametrize(
    ("asked", "waits"), [({"gpus": 1}, True), ({"accelerator": "cuda"}, True), ({}, False)]
)
def test_a_replica_waits_for_a_running_shard_only_if_it_needs_a_gpu(
    monkeypatch: pytest.MonkeyPatch, asked: dict[str, Any], waits: bool
) -> None:
    constrain(monkeypatch, **asked)
    job = Submit(source="a", sink="a", shards=1, estimate_s=12, gpus=1, on=("a",), at="2s")
    timeline = (job, replace(SERVE_ON_A, on=("a", "b")))
    _, reports = simulate(timeline, 18, report_of, **ONE_GPU)
    assert ("waits for a running shard" in reports[12].message) == waits
    assert [(row.node_name, row.state) for row in reports[-1].replicas] == [("a", "ready")]
    assert reports[-1].hand_over_count == 0


def test_a_model_and_a_job_share_one_gpu_by_its_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    constrain(monkeypatch, gpu_memory_mb=600)
    job = Submit(
        source="a", sink="a", shards=2, estimate_s=1, gpu_memory_mb=400, on=("a",), at="6s"
    )
    outcome, reports = simulate((SERVE_ON_A, job), 10, report_of, **ONE_GPU)
    assert [each.status for each in outcome.jobs] == ["completed"]
    assert {report.status for report in reports[5:]} == {"ready"}


def test_a_replica_leaves_a_sick_gpu(monkeypatch: pytest.MonkeyPatch) -> None:
    constrain(monkeypatch, gpus=1)
    timeline = (replace(SERVE_ON_A, on=("a", "b")), QUERIES, FailGpu(nodes=("a",), at="8s"))
    outcome, hosts = simulate(timeline, 40, hosts_of, **ONE_GPU)
    assert (hosts[7], hosts[20], hosts[-1]) == (["a"], ["b"], ["b"])
    assert {request.code for request in outcome.requests} == {""}


@pytest.mark.parametrize(
    ("before", "after", "is_interrupted"),
    [
        ({"gpus": 1}, {"gpus": 1}, False),
        ({"gpu_memory_mb": 500}, {"gpu_memory_mb": 500}, False),
        ({"gpu_memory_mb": 600}, {"gpu_memory_mb": 600}, True),
        ({"gpus": 1}, {"gpu_memory_mb": 600}, True),
    ],
)
def test_an_update_completes_on_one_gpu_and_loses_no_request(
    monkeypatch: pytest.MonkeyPatch, before: dict, after: dict, is_interrupted: bool
) -> None:
    constrain(monkeypatch, **before)
    outcome, reports = simulate((SERVE_ON_A, QUERIES), 40, updating(**after), **ONE_GPU)
    assert ready_versions(reports[-1]) == {2}
    assert {request.code for request in outcome.requests} == {""}
    assert (not all(each and ready_versions(each) for each in reports[6:])) == is_interrupted


def test_the_old_version_returns_if_its_gpu_has_not_helped_the_new_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    constrain(monkeypatch, gpu_memory_mb=400)
    timeline = (SERVE_ON_A, replace(SERVE_ON_A, name="neighbour"), QUERIES)
    outcome, reports = simulate(timeline, 45, updating(gpus=1), **ONE_GPU)
    assert (reports[-1].update_code, reports[-1].rolled_back) == ("gpus-taken", True)
    assert ready_versions(reports[-1]) == {1}
    assert {request.code for request in outcome.requests} == {""}


def test_a_node_of_the_last_release_gets_no_version_that_asks_for_gpus(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """`b` hosts and stands by for a model on CUDA, until an update limits its memory."""
    constrain(monkeypatch, accelerator="cuda")
    update = updating(gpu_memory_mb=100, on=["b", "a"])
    seen_by_old = []

    def look(mesh: NodeMesh) -> list[str]:
        if mesh.now - mesh.start == SECOND:
            old = mesh.world.host("b")
            features = tuple(each for each in old.config.features if each != V12)
            mesh.world.inject(old, SkyRulesChanged(features, ()))
        if update(mesh):
            seen_by_old.extend(controllers_of(mesh, "b").groups.by_model.values())
        return hosts_of(mesh)

    _, hosts = simulate((replace(SERVE_ON_A, on=("b", "a")),), 25, look, **ONE_GPU)
    assert (hosts[9], hosts[-1]) == (["b"], ["a"])
    assert seen_by_old and not any(group.deployment.needs_v12 for group in seen_by_old)


@pytest.mark.linux("NVIDIA's driver")
async def test_a_worker_sees_only_its_own_gpu_and_never_falls_back_to_the_cpu(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    machine = ImitatedGpus(tmp_path / "machine")
    machine.patch(monkeypatch)
    package = package_onnx(DIGITS / "digits.onnx")

    def visible_to_workers() -> list[str]:
        """Skip a process that is starting or ending, and so has no variables of its own."""
        visible = []
        for each in psutil.Process().children():
            with suppress(psutil.Error, KeyError):
                if "residents" in each.cwd():
                    visible.append(each.environ()["CUDA_VISIBLE_DEVICES"])
        return sorted(visible)

    async def failure_of(name: str, **asked: Any) -> str:
        await station.api.models.serve(ServeRequest(name, **package.fields, **asked))
        await until(lambda: station.api.models.served_model(name).code, 60)
        code = station.api.models.served_model(name).code
        await station.api.models.stop_serving(name)
        return code

    async with star(tmp_path) as (group, station):
        group.shared.standalone = True  # Only such a daemon looks for GPUs.
        # The node claims to have CUDA, which its onnxruntime lacks.
        group.join(station, await group.up("sat", Config(name="sat", accelerator=("cuda",))))
        await until(lambda: len(station.node.cluster.directory.members) == 2)
        await serve(station, package, "plain")
        assert visible_to_workers() == [""]
        assert await failure_of("whole", gpus=1) == "no-accelerator"
        assert await failure_of("implied", accelerator="cuda") == "no-accelerator"
        monkeypatch.setattr(model_worker, "worker_command", lambda *_: list(hold(2_000, 60)))
        assert await failure_of("greedy", gpu_memory_mb=1_000) == "gpu-memory-limit"
        await station.api.models.serve(ServeRequest("slow", **package.fields, gpus=1))
        seen: set[str] = set()

        def has_seen_both() -> bool:
            seen.update(visible_to_workers())
            return len(seen) == 2

        await until(has_seen_both)
        assert min(seen) == "" and max(seen) in machine.uuids
        machine.set(machine.uuids.index(max(seen)), "lost")
        await until(lambda: station.api.models.served_model("slow").code == "gpu-shortage")


@pytest.mark.linux("NVIDIA's driver")
async def test_an_answer_from_a_sick_gpu_is_computed_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    machine = ImitatedGpus(tmp_path / "machine")
    machine.patch(monkeypatch)
    ask = model_worker.ModelWorker.ask
    used: list[str] = []

    async def ask_on_the_cpu(worker: model_worker.ModelWorker, call: Any) -> Reply:
        if isinstance(call, OpenModel):
            call = replace(call, accelerator="cpu", gpus=GpuDemand())
        reply = await ask(worker, call)
        if isinstance(call, RunFrames):
            used.append(psutil.Process(worker.pid).environ()["CUDA_VISIBLE_DEVICES"])
            machine.set(machine.uuids.index(used[0]), "errors")
        return reply

    monkeypatch.setattr(model_worker.ModelWorker, "ask", ask_on_the_cpu)
    monkeypatch.setattr(controller, "LOAD_RETRY_NS", 0)
    async with star(tmp_path) as (group, station):
        group.shared.standalone = True
        group.join(station, await group.up("sat", Config(name="sat", accelerator=("cuda",))))
        await until(lambda: len(station.node.cluster.directory.members) == 2)
        await serve(station, package_onnx(DIGITS / "digits.onnx"), "digits", gpus=1)
        (answer,) = await in_thread(lambda: list(Mesh(station.home).infer("digits", IMAGES[:1])))
    assert not answer.error and sorted(used) == sorted(machine.uuids)
