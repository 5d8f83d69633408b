"""Whatever a model samples under the masks parses into valid calls or JSON, as jsonschema finds."""

import json
import zlib
from random import Random
from typing import Any

import jsonschema
import numpy as np
import pytest
from byte_decoder import END
from msgspec import msgpack
from openai.types import completion_create_params as completion_params
from openai.types.chat import completion_create_params as chat_params

from meshd.apps.serving.chat import Question
from meshd.apps.serving.logic.tool_calls import CallParser, CallSyntax
from meshd.apps.serving.model_calls import DecodeTokens, NextMask, Vocabulary
from meshd.apps.serving.openai_requests import (
    CHOICES_MAX,
    ChatRequest,
    CompletionRequest,
    parse_request,
)
from meshd.apps.serving.worker import token_masks
from meshd.apps.serving.worker.conversation import Conversation
from meshd.apps.serving.worker.decoder_stage import sample_token
from protocols.errors import MeshError
from protocols.serve import Sampling
from tests.apps.serving.tool_conversations import HELLO, HISTORY, PLACE, TOOLS, model, question


def respond(family: str, asked: Question, seed: int, wish: str = "") -> tuple[str, list[Any]]:
    """Sample at random after the text `wish`, and return the content and the parsed calls."""
    text = model(family)
    compiled = text.compile_rules(asked.rules)
    syntax = msgpack.decode(compiled.data, type=CallSyntax)
    parser = CallParser(syntax, [tool.name for tool in asked.rules.tools])
    tokens = list(text.encode_text(wish).tokens)
    session = Random().getrandbits(62)
    logits = np.zeros(END + 4)
    logits[END] = 4
    while mask := text.masks.next_mask(NextMask(session, compiled.text, tokens)).data:
        tokens.append(sample_token(logits, Sampling(seed, 1.0, mask=mask), len(tokens)))
    whole = text.decode_response(DecodeTokens(tokens, tag=syntax.opening)).text
    if not asked.rules.tools:
        return whole, []
    pieces = [piece for letter in whole for piece in parser.feed(letter)]
    pieces += parser.feed("", is_final=True)
    calls: dict[tuple[int, str], str] = {}
    for number, name, arguments in (piece for piece in pieces if not isinstance(piece, str)):
        calls[number, name] = calls.get((number, name), "") + arguments
    content = "".join(piece for piece in pieces if isinstance(piece, str))
    return content, [(name, json.loads(arguments)) for (_, name), arguments in calls.items()]


@pytest.mark.long
@pytest.mark.parametrize("family", ["qwen", "llama", "mistral", "smollm", "xml"])
def test_forced_calls_are_valid(family: str) -> None:
    named = {"type": "function", "function": {"name": "weather"}}
    for seed in range(3):
        content, calls = respond(family, question(tools=TOOLS, tool_choice="required"), seed)
        assert calls and not content
        for name, arguments in calls:
            jsonschema.validate(arguments, PLACE if name == "weather" else {"const": {}})
        _, ((name, _),) = respond(family, question(tools=TOOLS, tool_choice=named), seed)
        assert name == "weather"


@pytest.mark.parametrize(
    ("family", "wish", "content", "count"),
    [
        ("qwen", "<think>So <tool_call>", "So ", 1),
        ("qwen", '<tool_call>\n{"name": "weather_now", "arguments": {}}\n</tool_call>\n<', "", 2),
        ("qwen", "a <tool {<|end|>", "a <tool {", 0),
        ("llama", "<think>{", "", 1),
        ("llama", 'Say {"name": 1}<think>!<|end|>', 'Say {"name": 1}!', 0),
        ("mistral", "So[TOOL_CALLS]", "So", 1),
        ("smollm", "<tool_call>[", "", 1),
    ],
)
def test_a_model_may_talk_or_call(family: str, wish: str, content: str, count: int) -> None:
    asked = question(tools=TOOLS, parallel_tool_calls=count > 1)
    said, calls = respond(family, asked, 0, wish)
    assert said == content and (len(calls) >= 2 if count > 1 else len(calls) == count)


@pytest.mark.long
@pytest.mark.parametrize("family", ["qwen", "llama"])
def test_a_schema_holds_alone_and_beside_tools(family: str, monkeypatch: Any) -> None:
    monkeypatch.setattr(token_masks, "MATCHERS_MAX", 0)
    wanted = {"type": "json_schema", "json_schema": {"name": "place", "schema": PLACE}}
    for tools in (None, TOOLS):
        content, calls = respond(family, question(response_format=wanted, tools=tools), 1, '{"c')
        jsonschema.validate(json.loads(content), PLACE)
        assert not calls
    wish = '{"n' if family == "llama" else "<"
    assert respond(family, question(response_format=wanted, tools=TOOLS), 1, wish)[1]


@pytest.mark.parametrize("family", ["qwen", "llama", "mistral", "smollm"])
def test_calls_and_results_reach_the_prompt(family: str) -> None:
    reply = model(family).encode_chat(question(messages=HISTORY, tools=TOOLS).prompt)
    prompt = model(family).decode(list(reply.tokens)).text
    assert prompt.count('{"é": 1}') == prompt.count("sunny") == prompt.count("weather_now") == 1


def test_nested_objects_get_no_invented_keys() -> None:
    point = {"type": "object", "properties": {"x": {"const": 1}}, "required": ["x"]}
    points = {"type": "array", "items": {"$ref": "#/definitions/P"}, "minItems": 9, "maxItems": 9}
    schema = {"properties": {"a": points}, "required": ["a"], "definitions": {"P": point}}
    schema["$schema"] = "http://json-schema.org/draft-04/schema#"
    tool = {"type": "function", "function": {"name": "f", "parameters": schema}}
    _, calls = respond("qwen", question(tools=[tool], tool_choice=tool), 0)
    assert calls == [("f", {"a": [{"x": 1}] * 9})]


def schema_format(schema: dict[str, Any]) -> dict[str, Any]:
    return {"response_format": {"type": "json_schema", "json_schema": {"schema": schema}}}


@pytest.mark.parametrize(
    ("family", "fields", "why"),
    [
        ("plain", {"tools": TOOLS}, "does not support tools"),
        ("plain", {"messages": HISTORY, "tools": TOOLS}, "does not support tools"),
        ("deaf", {"messages": HISTORY, "tools": TOOLS}, "leaves out messages with the role 'tool'"),
        ("xml", {"tools": TOOLS}, "cannot be recognised"),
        ("qwen", {"tools": TOOLS * 2}, "same name"),
        ("qwen", {"tools": [{"type": "custom", "custom": {"name": "a"}}]}, "type function"),
        ("qwen", {"tools": TOOLS, "tool_choice": "any"}, "tool_choice"),
        ("qwen", {"tools": TOOLS[:1], "tool_choice": TOOLS[1]}, "not among the tools"),
        ("qwen", {"logprobs": True, "functions": [{"name": "f"}]}, "logprobs, functions"),
        ("qwen", {"messages": [HELLO | {"content": [{"type": "image_url"}]}]}, "other than text"),
        ("qwen", {"n": CHOICES_MAX + 1}, "<= 128"),
        ("qwen", schema_format({"type": "array", "uniqueItems": True}), "uniqueItems"),
        ("qwen", schema_format({"not": {}, "x-guidance": {"lenient": True}}), "be enforced"),
        ("qwen", schema_format({"$ref": "other.json"}), "be enforced"),
    ],
)
def test_what_cannot_be_honoured_is_refused(family: str, fields: dict[str, Any], why: str) -> None:
    with pytest.raises(MeshError, match=why) as raised:
        asked = question(**fields)
        model(family).encode_chat(asked.prompt)
        model(family).compile_rules(asked.rules)
    assert raised.value.code == "bad-request"


def test_every_field_of_openais_package_is_read_or_reported_or_without_effect() -> None:
    passive = {"metadata", "prediction", "safety_identifier", "service_tier", "store", "user"}
    passive |= {"prompt_cache_options", "prompt_cache_retention"}
    for params, kind, least in (
        (chat_params, ChatRequest, {"messages": [HELLO]}),
        (completion_params, CompletionRequest, {"prompt": "a"}),
    ):
        for name in params.CompletionCreateParamsBase.__annotations__.keys() - passive:
            body = {"model": "m", **least}
            parse_request(json.dumps({name: None} | body).encode(), kind)
            try:
                report = parse_request(json.dumps(body | {name: [[-1.5]]}).encode(), kind).warnings
            except MeshError as error:
                report = [error.message]
            assert name in "".join(report)


@pytest.mark.parametrize(
    "fields",
    [
        {"keep_alive": "5m", "options": {}, "repeat_penalty": 1.0, "mirostat": 0},
        {"cache_prompt": True, "timings_per_token": True, "n_probs": 0, "min_p": 0.05},
        {"request_id": "a", "priority": 1, "stop_token_ids": [], "bad_words": []},
        {"chat_id": "a", "session_id": "b", "usage": {"include": True}, "transforms": []},
        {"function_call": "auto", "functions": [], "tool_choice": "auto", "tools": []},
        {"messages": [HELLO | {"content": [{"type": "text", "text": "Hello", "refusal": None}]}]},
    ],
)
def test_fields_that_0_2_0_rightly_ignored_are_still_accepted(fields: dict[str, Any]) -> None:
    assert question(seed=1, temperature=0, **fields) == question(seed=1, temperature=0)


@pytest.mark.parametrize(
    "fields", [{"reasoning_effort": "none"}, {"think": False}, {"reasoning": {"enabled": False}}]
)
def test_a_request_for_no_reasoning_reaches_the_template(fields: dict[str, Any]) -> None:
    wanted = question(seed=1, chat_template_kwargs={"enable_thinking": False})
    assert question(seed=1, **fields) == wanted


def test_top_k_and_a_mask_leave_only_their_tokens() -> None:
    logits = np.array([5.0, 1.0, 1.2, 1.1, 0.9, 9.0, 0, 0, 9.0])
    mask = zlib.compress(bytes([0b0001_1110]))
    sampled = {sample_token(logits, Sampling(0, 1.0, top_k=2, mask=mask), n) for n in range(40)}
    assert sampled == {2, 3}
    for bad in (b"damaged", zlib.compress(b"\0")):
        with pytest.raises(MeshError, match="allows none"):
            sample_token(logits, Sampling(0, 1.0, mask=bad), 0)


def test_a_completion_keeps_the_space_that_begins_it() -> None:
    marks = {"type": "Metaspace", "replacement": "▁", "prepend_scheme": "always"}
    words = {"type": "WordLevel", "vocab": {"▁a": 0, "▁b": 1}, "unk_token": "▁a"}
    tokenizer = {"version": "1.0", "model": words, "pre_tokenizer": marks, "decoder": marks}
    text = Conversation(Vocabulary(json.dumps(tokenizer), "", {}, ()))
    assert text.decode_response(DecodeTokens([1], after=[0])).text == " b"
