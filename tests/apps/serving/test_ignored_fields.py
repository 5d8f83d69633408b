"""Chat requests that release 0.2.0 answered are still answered, with a warning for what is ignored.

That release refused only `tools`, `functions`, `logprobs`, `n` above 1, a `response_format` other
than text, and content other than text. It read only the role and the content of a message.
"""

import json
from typing import Any

import pytest
from byte_decoder import END, TEMPLATES, byte_tokenizer

from meshd.apps.serving.model_calls import Vocabulary
from meshd.apps.serving.openai_requests import ChatRequest, CompletionRequest, parse_request
from meshd.apps.serving.worker.conversation import Conversation
from protocols.errors import InputError
from tests.apps.serving.tool_conversations import HELLO, HISTORY, TOOLS, model, question


def prompt_and_warnings(text: Conversation, **fields: Any) -> tuple[str, str]:
    """Return the prompt that a model gets for a request, and all warnings as one text."""
    body = json.dumps({"model": "m", "messages": [HELLO]} | fields).encode()
    request = parse_request(body, ChatRequest)
    reply = text.encode_chat(request.questions()[0].prompt)
    return text.decode(list(reply.tokens)).text, "\n".join([*request.warnings, *reply.texts])


def history_with(**call: Any) -> list[Any]:
    """Return `HISTORY` with other values in its tool call."""
    return [HELLO, HISTORY[1] | {"tool_calls": [HISTORY[1]["tool_calls"][0] | call]}, HISTORY[2]]


@pytest.mark.parametrize(
    "fields",
    [
        {"reasoning_effort": "low"},
        {"verbosity": "low", "top_logprobs": 2, "web_search_options": {}, "modalities": ["audio"]},
        {"min_p": 0.1, "stop_token_ids": [1], "think": True, "options": {"num_ctx": 8}},
        {"a_field_of_next_year": 1, "warnings": ["mine"], "echo": True},
        {"top_k": 40.0, "repetition_penalty": 0, "prompt_cache_key": 7},
        {"tool_choice": "required"},
        {"tool_choice": "any", "parallel_tool_calls": "no"},
        {"tool_choice": TOOLS[0], "function_call": {"name": "f"}},
        {"response_format": {"type": "text", "schema": {}}},
        {"response_format": {"json_schema": {"schema": {}}}},
        {"chat_template_kwargs": {"messages": []}},
        {"chat_template_kwargs": {"a": 1 << 70}},
    ],
    ids=str,
)
def test_a_field_without_effect_is_named_in_a_warning(fields: dict[str, Any]) -> None:
    assert question(seed=1, **fields) == question(seed=1)
    _, warnings = prompt_and_warnings(model("qwen"), **fields)
    assert all(name in warnings for name in fields)


@pytest.mark.parametrize(
    "keys",
    [
        {"audio": {"id": "a"}, "function_call": {"name": "f"}, "images": ["a"], "prefix": True},
        {"name": 7, "reasoning_content": [], "tool_call_id": 7, "refusal": False},
        {"tool_calls": [{"type": "custom", "custom": {"name": "f"}}]},
    ],
    ids=str,
)
def test_a_key_of_a_message_without_effect_is_named_in_a_warning(keys: dict[str, Any]) -> None:
    assert question(seed=1, messages=[HELLO | keys]) == question(seed=1)
    _, warnings = prompt_and_warnings(model("qwen"), messages=[HELLO | keys])
    assert all(f"{key} in a message" in warnings for key in keys)


def test_the_templates_own_switch_wins_over_another_servers() -> None:
    own = {"chat_template_kwargs": {"enable_thinking": True}}
    assert question(seed=1, think=False, **own) == question(seed=1, **own)
    assert "think has no effect" in prompt_and_warnings(model("qwen"), think=False, **own)[1]


@pytest.mark.parametrize(
    "fields",
    [
        {"user": "me", "min_p": 0, "logprobs": False, "tool_choice": "auto", "think": False},
        {"response_format": {"type": "text"}, "top_k": 4, "logit_bias": {"7": 1}},
        {"messages": HISTORY},
        {"messages": history_with(id=None, function={"name": "f", "arguments": None})},
    ],
)
def test_a_request_that_is_honoured_has_no_warning(fields: dict[str, Any]) -> None:
    assert not prompt_and_warnings(model("qwen"), **fields)[1]


def test_a_history_that_the_template_cannot_show_is_answered_with_a_warning() -> None:
    prompt, warnings = prompt_and_warnings(model("plain"), messages=HISTORY)
    assert prompt == "Hello" and "support tools" in warnings and "role 'tool'" in warnings
    strict = "{% if messages[1].tool_calls %}{{ raise_exception('short id') }}{% endif %}"
    text = Conversation(
        Vocabulary(json.dumps(byte_tokenizer()), strict + TEMPLATES["qwen"], {}, (END,))
    )
    prompt, warnings = prompt_and_warnings(text, messages=HISTORY)
    assert "sunny" in prompt and "only the role and the content" in warnings


@pytest.mark.parametrize("family", ["qwen", "llama", "mistral", "smollm"])
def test_a_call_that_was_cut_off_anywhere_can_be_sent_back(family: str) -> None:
    whole = '{"city": "Oslo", "n": 12345678901234567890123}'
    for length in range(1, len(whole) + 1):
        history = history_with(function={"name": "weather", "arguments": whole[:length]})
        prompt, warnings = prompt_and_warnings(model(family), messages=history, tools=TOOLS)
        assert json.dumps(whole[:length]) in prompt and "call of weather" in warnings


def test_text_parts_do_not_run_together() -> None:
    parts = [{"type": "text", "text": text} for text in ("12", "", "34")]
    prompt, _ = prompt_and_warnings(model("plain"), messages=[HELLO | {"content": parts}])
    assert prompt == "12\n34"


def test_a_plain_completion_still_refuses_what_it_cannot_honour() -> None:
    with pytest.raises(InputError, match="not supported here: suffix"):
        parse_request(b'{"model": "m", "prompt": "a", "suffix": "b"}', CompletionRequest)
