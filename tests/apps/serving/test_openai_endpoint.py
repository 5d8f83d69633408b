"""OpenAI's package uses choices, completions, tools, schemas and the queue on real daemons."""

import json
import os
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any, Literal

import openai
import psutil
import pydantic
import pytest
from byte_decoder import END, write_byte_decoder
from prometheus_client.parser import text_string_to_metric_families

from meshd.apps.serving.model_calls import EncodeText
from meshd.apps.serving.models.package import package_decoder
from meshd.apps.serving.schema import EndpointRequest
from meshd.daemon.daemon import Daemon
from meshd.host.config import Config
from protocols.types import SECOND
from tests.apps.serving.serving_daemons import in_thread, serve, star, status_of
from tests.daemon.conftest import open_daemons, until

pytestmark = [pytest.mark.long, pytest.mark.filterwarnings("ignore:deprecated")]

HELLO = [{"role": "user", "content": "Hello"}]
"""A conversation of one message."""

ASCII = {"logit_bias": {str(token): -100 for token in range(128, END + 4)}}
"""Request fields with which a response never ends by itself, and encodes to the same tokens."""


class Sky(pydantic.BaseModel):
    colour: Literal["blue", "grey"]
    is_windy: bool


async def client_of(daemon: Daemon) -> openai.OpenAI:
    await until(lambda: bool(daemon.api.models.served()))
    endpoint = await daemon.api.endpoint.open_endpoint(EndpointRequest(port=0))
    direct = openai.DefaultHttpxClient(trust_env=False)
    return openai.OpenAI(
        base_url=endpoint.base_url, api_key=endpoint.api_key, http_client=direct, max_retries=0
    )


def said(client: openai.OpenAI, messages: list[Any] = HELLO, **fields: Any) -> Any:
    fields = {"max_tokens": 6, "temperature": 0, **ASCII} | fields
    return client.chat.completions.create(model="tiny", messages=messages, **fields)


def check_choices(client: openai.OpenAI) -> None:
    several = said(client, n=3, seed=5, temperature=1)
    texts = [choice.message.content for choice in several.choices]
    assert len(set(texts)) == 3 and several.usage.completion_tokens == 18
    streamed = ["", "", ""]
    for chunk in said(client, n=3, seed=5, temperature=1, stream=True):
        streamed[chunk.choices[0].index] += chunk.choices[0].delta.content or ""
    assert streamed == texts
    greedy = said(client)
    assert said(client, temperature=2, extra_body={"top_k": 1}).choices == greedy.choices
    thinking = said(client, extra_body={"chat_template_kwargs": {"enable_thinking": True}})
    assert thinking.usage.prompt_tokens == greedy.usage.prompt_tokens + 1
    assert greedy.meshd["warnings"] == []
    ignored = said(client, reasoning_effort="low")
    *_, last = said(client, reasoning_effort="low", stream=True)
    assert ignored.choices == greedy.choices and "reasoning_effort" in ignored.meshd["warnings"][0]
    assert last.meshd["warnings"] == ignored.meshd["warnings"]

    complete = partial(client.completions.create, model="tiny", temperature=0, **ASCII)
    prompt = "<|start|>user\nHello<|end|><|start|>assistant\n"
    assert (
        complete(prompt=prompt, max_tokens=6).choices[0].text == greedy.choices[0].message.content
    )
    batch = complete(prompt=["ab", [97, 98]], n=2)
    (text,) = {choice.text for choice in batch.choices}
    assert (len(batch.choices), len(text), batch.usage.prompt_tokens) == (4, 16, 4)
    chunks = complete(prompt="ab", echo=True, stream=True)
    assert "".join(chunk.choices[0].text for chunk in chunks) == "ab" + text
    for wrong in ({"prompt": ""}, {"prompt": [9_999]}, {"prompt": "a", "logprobs": 0}):
        with pytest.raises(openai.BadRequestError):
            complete(**wrong)
    url = str(client.base_url)
    with pytest.raises(openai.NotFoundError, match="use chat completions"):
        client.responses.create(model="tiny", input="Hello")
    assert status_of(url, "/v1/responses") == (404, "unknown-path")
    assert status_of(url, "/v1/completions") == (405, "bad-method")


def check_tools_and_schemas(client: openai.OpenAI) -> None:
    completions = client.chat.completions
    parsed = completions.parse(model="tiny", messages=HELLO, response_format=Sky).choices[0]
    assert isinstance(parsed.message.parsed, Sky) and parsed.finish_reason == "stop"
    tools = [openai.pydantic_function_tool(Sky)]
    forced = {"tools": tools, "tool_choice": "required", "parallel_tool_calls": False, "seed": 1}
    whole = completions.create(model="tiny", messages=HELLO, **forced).choices[0]
    assert (whole.finish_reason, whole.message.content) == ("tool_calls", None)
    with completions.stream(model="tiny", messages=HELLO, **forced) as stream:
        message = stream.get_final_completion().choices[0].message
    (call,) = message.tool_calls
    assert call.function.parsed_arguments == Sky(
        **json.loads(whole.message.tool_calls[0].function.arguments)
    )
    history = [*HELLO, message, {"role": "tool", "tool_call_id": call.id, "content": "done"}]
    assert said(client, history, tools=tools).choices[0].finish_reason == "length"
    assert said(client, **forced).choices[0].finish_reason == "length"
    cut = completions.create(model="tiny", messages=HELLO, max_tokens=48, **forced).choices[0]
    assert cut.finish_reason == "length"
    resumed = said(client, [*HELLO, cut.message, *HELLO], tools=tools)
    assert "call of Sky cannot be read as JSON" in resumed.meshd["warnings"][0]


def check_prefix_cache(client: openai.OpenAI) -> None:
    first = said(client)
    history = [*HELLO, first.choices[0].message, *HELLO]
    cached = said(client, history)
    fresh = said(client, history, prompt_cache_key="another")
    assert cached.usage.prompt_tokens_details.cached_tokens == first.usage.total_tokens - 1
    assert fresh.usage.prompt_tokens_details.cached_tokens == 0
    assert cached.choices == fresh.choices


def check_many_at_once(clients: list[openai.OpenAI]) -> None:
    with ThreadPoolExecutor(32) as pool:
        answers = list(pool.map(partial(said, max_tokens=12), clients * 16))
    assert len({answer.choices[0].message.content for answer in answers}) == 1


@pytest.mark.extended
async def test_openais_package_uses_the_whole_protocol(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder = write_byte_decoder(tmp_path / "tiny")
    async with star(tmp_path, "a", "b") as (group, station):
        await serve(station, package_decoder(folder, tmp_path, stages=2, bits=32), "tiny")
        client = await client_of(station)
        for check in (check_choices, check_tools_and_schemas, check_prefix_cache):
            await in_thread(partial(check, client))
        other = group.fleet.daemons["a"]
        await in_thread(partial(check_many_at_once, [client, await client_of(other)]))
        families = text_string_to_metric_families(other.api.metrics.text())
        values = {(s.name, *s.labels.values()): s.value for f in families for s in f.samples}
        assert values["meshd_model_requests_total", "tiny", "length"] == 16
        assert values["meshd_model_tokens_total", "completion", "tiny"] == 16 * 12
        assert values["meshd_model_queue_seconds_count", "tiny"] == 16
        assert values["meshd_model_requests_waiting", "tiny"] == 0

        serving = station.api.models.serving
        await serve(station, package_decoder(folder, tmp_path, stages=2, bits=32), "twin")
        gateway = serving.gateway
        async with gateway.using("twin", "chat", 60) as twin:
            async with gateway.using("tiny", "chat", 60) as tiny:
                first = serving.chats.tokenizer(tiny)
            second = serving.chats.tokenizer(twin)
            first.life.cancel()  # This happens when a model is stopped, or is idle for a minute.
            assert (await second.call(EncodeText("ab"))).tokens == (97, 98)


@pytest.mark.extended
async def test_a_prompt_token_that_the_model_lacks_is_refused_by_name(tmp_path: Path) -> None:
    folder = write_byte_decoder(tmp_path / "tiny")
    last = END + 3
    async with star(tmp_path, "a") as (_, station):
        await serve(station, package_decoder(folder, tmp_path, stages=1, bits=32), "tiny")
        client = await client_of(station)
        complete = partial(client.completions.create, model="tiny", max_tokens=1)
        assert (await in_thread(partial(complete, prompt=[last]))).usage.prompt_tokens == 1
        with pytest.raises(openai.BadRequestError, match=f"token {last + 1}, .* 0 to {last};"):
            await in_thread(partial(complete, prompt=[97, last + 1]))


@pytest.mark.extended
@pytest.mark.skipif(os.process_cpu_count() == 1, reason="a replica would have only one thread")
async def test_a_replica_with_two_slots_counts_its_cpu_time_in_the_load(tmp_path: Path) -> None:
    folder = write_byte_decoder(tmp_path / "tiny")
    async with open_daemons(Config(), tmp_path) as fleet:
        host = await fleet.start("host", Config(name="host", slots=2))
        await serve(host, package_decoder(folder, tmp_path, stages=1, bits=32), "tiny")
        await in_thread(partial(said, await client_of(host)))
        (replica,) = host.api.models.serving.host._running
        worker = psutil.Process(replica._threaded_pid)
        assert "meshd.apps.serving.worker.main" in " ".join(worker.cmdline())
        assert not worker.children()  # Their CPU time would not count.
        spent_s = sum(worker.cpu_times()[:2])
        assert 0 < spent_s <= (counted_ns := replica.computed_ns) / SECOND
        replica.lease.cancel()
        await until(lambda: not worker.is_running())
        assert replica.computed_ns >= counted_ns
