"""End-to-end tests of model serving with real daemons, the Python client and OpenAI's client."""

import subprocess
import sys
from collections.abc import AsyncIterator, Callable
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import openai
import pytest
import trio
from msgspec.structs import replace
from tiny_decoders import WORDS, reference_logits, write_decoder

from meshd.apps.serving import controllers, replica_host, replicas, summaries
from meshd.apps.serving.models.package import package_decoder, package_onnx
from meshd.apps.serving.schema import EndpointRequest, ListModelsRequest, ServeRequest
from meshd.client import AsyncMesh, Mesh
from meshd.daemon.api.schema.services import StopServiceRequest
from meshd.examples import DIGITS
from meshd.host.workers.child.onnx import load_session
from protocols.errors import MeshError
from protocols.serve import CacheRows, Directory, Load, Locate, SampledToken, Step, Usage
from protocols.types import NodeId
from tests.apps.serving.serving_daemons import (
    IMAGES,
    in_thread,
    serve,
    silence,
    star,
    status_of,
)
from tests.cli.conftest import meshd
from tests.daemon.conftest import until

pytestmark = pytest.mark.long


@pytest.mark.extended
async def test_no_frame_is_lost_with_a_replica_or_a_controller_restart(tmp_path: Path) -> None:
    wanted = load_session(DIGITS / "digits.onnx").run(["label"], {"images": IMAGES})[0].tolist()
    async with star(tmp_path, "a", "b", "user") as (group, station):
        await serve(station, package_onnx(DIGITS / "digits.onnx"), "digits", on=["a", "b"])
        user = group.fleet.daemons["user"]
        read = []
        answers = []
        await until(lambda: bool(user.api.models.served()))

        async def camera() -> AsyncIterator[np.ndarray]:
            for image in IMAGES:
                read.append(len(read) - len(answers))
                yield image

        async for answer in AsyncMesh(user.home).infer("DIGITS", camera(), window=4):
            answers.append(answer)
            if answer.number == 100:
                silence(group, "a")
        assert [answer.outputs["label"][0] for answer in answers] == wanted
        assert max(read) <= 4
        assert [answer.node for answer in answers if answer.gap_ms is not None] == ["b"]
        (service,) = station.api.services.all()
        assert (service.service, service.node_name, service.hand_overs) == ("digits", "b", 1)
        with pytest.raises(MeshError, match="controlled by station"):
            await user.api.models.stop_serving("digits")

        await group.kill("station")
        station = await group.fleet.restart("station", station)
        await until(lambda: bool(station.api.models.served()))
        (again,) = await in_thread(lambda: list(Mesh(station.home).infer("digits", IMAGES[:1])))
        assert again.outputs["label"][0] == wanted[0]
        await station.api.services.stop("digits", StopServiceRequest())
        await until(lambda: not any((group.fleet.home("b") / "residents").iterdir()))


@pytest.mark.extended
async def test_a_listing_has_the_state_of_a_model_that_is_controlled_elsewhere(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with star(tmp_path, "a") as (group, station):
        await serve(station, package_onnx(DIGITS / "digits.onnx"), "digits", on=["a"])
        other = group.fleet.daemons["a"]
        await until(lambda: bool(other.api.models.served()))
        there = await in_thread(lambda: meshd("model", "ls", home=station.home))
        here = await in_thread(lambda: meshd("model", "ls", home=other.home))
        assert here.out.split()[-8:-1] == ["digits", "onnx", "station", "ready", "-", "a", "0"]
        assert (here.out, here.err) == (there.out, "")
        (unasked,) = await other.api.models.list_models(ListModelsRequest())
        assert (unasked.status, unasked.report) == ("elsewhere", None)

        monkeypatch.setattr(summaries, "ANSWER_S", 0.05)
        monkeypatch.setattr(station.api.models.serving.controllers, "on_locate", lambda *_: None)
        silent = await in_thread(lambda: meshd("model", "ls", home=other.home))
        assert "unknown" in silent.out and "run this command at station" in silent.err


async def test_a_client_is_told_of_its_quota_and_of_bad_frames(tmp_path: Path) -> None:
    async with star(tmp_path, "a") as (_, station):
        await serve(station, package_onnx(DIGITS / "digits.onnx"), "digits", quota_hz=3.0)
        mesh = Mesh(station.home)
        frames = [np.zeros(7), {"images": IMAGES[:2]}, *IMAGES[:30]]
        answers = await in_thread(lambda: list(mesh.infer("digits", frames)))
        codes = [answer.error and answer.error.code for answer in answers]
        assert codes[:3] == ["bad-input", None, None] and "over-quota" in codes
        assert answers[1].outputs["label"].shape == (2,)
        newest = await in_thread(lambda: list(mesh.infer("digits", IMAGES, latest=True)))
        assert len(newest) < 300 == sum(1 + answer.skipped for answer in newest)
        with pytest.raises(MeshError, match="did you mean digits"):
            await in_thread(lambda: list(mesh.infer("digit", frames)))
        with pytest.raises(ZeroDivisionError):
            await in_thread(lambda: list(mesh.infer("digits", (IMAGES[1 // n] for n in (1, 0)))))
        for wrong, why in (
            ({}, "served already"),
            ({"name": "x", "over": ["Paris"]}, "needs a daemon with a constellation"),
        ):
            fields = {"name": "Digits", "kind": "onnx", "parts": [], "memory_mb": 1} | wrong
            with pytest.raises(MeshError, match=why):
                station.api.models.check_serving(ServeRequest(**fields))


async def test_limits_refuse_and_odd_messages_end_no_daemon(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(controllers, "MODELS_MAX", 2)
    monkeypatch.setattr(replica_host, "REPLICAS_A_SLOT_MAX", 1)
    monkeypatch.setattr(replicas, "QUEUED_MAX", 2)
    package = package_onnx(DIGITS / "digits.onnx")
    async with star(tmp_path, "a") as (group, station):
        await serve(station, package, "one")
        kept = station.api.models.serving
        a = group.fleet.daemons["a"].context.me
        spec = kept.controllers.kept["one"].deployment.spec
        nobody = NodeId("nobody")
        for odd in (
            Load(replace(spec, id=1), 5),
            Step(spec.id, 1, 0, nobody, ((nobody, None),), 0, 0, 0, b"", silent=(nobody,)),
            CacheRows(spec.id, 1, 0, 9, b"x"),
            Directory("one", None),
            SampledToken(1, 0, 0, 0, True),
        ):
            kept.messenger.send(a, odd)
        kept.controllers.on_locate(nobody, Locate("one", Usage(node=nobody)))
        answers = await in_thread(lambda: list(Mesh(station.home).infer("one", IMAGES, window=64)))
        assert {answer.error and answer.error.code for answer in answers} == {None, "replica-busy"}
        await station.api.models.serve(ServeRequest("two", **package.fields, on=["a"]))
        await until(lambda: station.api.models.served_model("two").code == "replicas-full")
        with pytest.raises(MeshError, match="already serves 2 models"):
            await station.api.models.serve(ServeRequest("three", **package.fields))


def greedy(folder: Path, prompt: list[str], count: int) -> str:
    tokens = [WORDS.index(word) for word in prompt]
    for _ in range(count):
        logits = reference_logits(folder, tokens)
        tokens.append(4 + int(logits[4:].argmax()))
    return " ".join(WORDS[token] for token in tokens[len(prompt) :])


def check_protocol(client: openai.OpenAI, ask: Callable[..., Any], wanted: str) -> None:
    assert [model.id for model in client.models.list()] == ["tiny"]
    assert client.models.retrieve("someone/tiny").id == "tiny"
    begun = " ".join(wanted.split()[:10])
    whole = ask(max_tokens=10)
    assert (whole.choices[0].message.content, whole.choices[0].finish_reason) == (begun, "length")
    assert (whole.usage.prompt_tokens, whole.usage.completion_tokens) == (72, 10)
    *_, last = ask(max_completion_tokens=3, stream=True, stream_options={"include_usage": True})
    assert (last.choices, last.usage.total_tokens) == ([], 75)
    stop = " ".join(wanted.split()[5:7])
    stopped = ask(stop=stop).choices[0]
    assert (stopped.message.content, stopped.finish_reason) == (wanted.split(stop)[0], "stop")
    sampled = [
        ask(max_tokens=4, temperature=2, seed=n).choices[0].message.content for n in (1, 1, 2)
    ]
    assert sampled[0] == sampled[1] != sampled[2]
    long = [{"role": "user", "content": [{"type": "text", "text": "w1 " * 600}]}]
    for wrong, kind, code in (
        ({"model": "other"}, openai.NotFoundError, "model_not_found"),
        ({"messages": long}, openai.BadRequestError, "context_length_exceeded"),
        ({"logprobs": True}, openai.BadRequestError, "bad-request"),
        ({"temperature": 9}, openai.BadRequestError, "bad-request"),
    ):
        with pytest.raises(kind) as raised:
            ask(**wrong)
        assert raised.value.code == code
    for _ in range(10):  # More than a stage has KV caches for, so a disconnect must free each.
        with ask(stream=True) as abandoned:
            next(abandoned)
    url = str(client.base_url)
    key = {"authorization": f"Bearer {client.api_key}"}
    assert status_of(url, "/v1/models") == (401, "no-capability")
    assert status_of(url, "/v1/status", **key) == (403, "capability-refused")
    assert status_of(url, "/v1/models", **key, origin="http://a.example") == (403, "foreign-origin")
    assert status_of(url, "/v1/models", **key, host="a.example") == (403, "foreign-origin")


@pytest.mark.extended
async def test_openais_package_chats_with_three_nodes_and_one_dies(tmp_path: Path) -> None:
    folder = write_decoder(tmp_path / "tiny")
    words = WORDS[10:80]
    wanted = greedy(folder, ["User:", *words, "Assistant:"], 80)
    async with star(tmp_path, "a", "b", "c") as (group, station):
        await serve(station, package_decoder(folder, tmp_path, stages=3, bits=32), "tiny")
        endpoint = await station.api.endpoint.open_endpoint(EndpointRequest(port=0))
        direct = openai.DefaultHttpxClient(trust_env=False)
        client = openai.OpenAI(
            base_url=endpoint.base_url, api_key=endpoint.api_key, http_client=direct
        )
        messages = [{"role": "user", "content": " ".join(words)}]
        plain = {"temperature": 0, "logit_bias": dict.fromkeys("0123", -100)}
        ask = partial(client.chat.completions.create, model="tiny", messages=messages, **plain)
        await in_thread(partial(check_protocol, client, ask, wanted))

        def disturbed() -> tuple[str, dict[str, Any]]:
            victim = ask(max_tokens=1).meshd["route"][1]
            text = ""
            for number, chunk in enumerate(ask(max_tokens=80, stream=True)):
                text += chunk.choices[0].delta.content or ""
                if number == 10:
                    trio.from_thread.run_sync(silence, group, victim)
            assert victim not in chunk.meshd["route"]
            return text, chunk.meshd

        text, speed = await in_thread(disturbed)
        assert text == wanted and speed["hand_overs"] >= 1
        least_ms = speed["compute_ms"] + speed["light_ms"]
        assert speed["bound_tokens_per_s"] == pytest.approx(1e3 / least_ms, rel=0.05)
        await group.kill("station")
        station = await group.fleet.restart("station", station)
        assert await station.api.endpoint.open_endpoint(EndpointRequest()) == endpoint


@pytest.mark.extended
def test_a_daemon_that_serves_nothing_imports_nothing_for_it() -> None:
    program = "import sys, meshd.daemon.up, meshd.client; print(*sys.modules)"
    names = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True).stdout
    late = (
        "meshd.apps.serving.logic.",
        "meshd.network.streams.",
        "meshd.apps.serving.models.",
        "protocols.serve.",
        "tokenizers.",
    )
    assert "meshd.daemon.applications.loader" in names
    assert [name for name in names.split() if f"{name}.".startswith(late)] == []
    assert names.count("meshd.daemon.applications.") == 1
