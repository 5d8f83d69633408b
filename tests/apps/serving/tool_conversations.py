"""Sample tools, chat messages and a conversation with a byte vocabulary."""

import json
from functools import cache
from typing import Any

from byte_decoder import END, TEMPLATES, byte_tokenizer

from meshd.apps.serving.chat import Question
from meshd.apps.serving.model_calls import Vocabulary
from meshd.apps.serving.openai_requests import ChatRequest, parse_request
from meshd.apps.serving.worker.conversation import Conversation

PLACE = {
    "type": "object",
    "properties": {"city": {"type": "string", "maxLength": 6}, "unit": {"$ref": "#/$defs/Unit"}},
    "required": ["city", "unit"],
    "$defs": {"Unit": {"enum": ["°C", '}"{', "<tool_call>"]}},
}
"""A schema with a reference, and with values that look like syntax."""

TOOLS = [
    {"type": "function", "function": {"name": "weather", "parameters": PLACE}},
    {"type": "function", "function": {"name": "weather_now"}},
]
"""Two tools, of which one has no parameters and the other's name as a prefix."""

HELLO = {"role": "user", "content": "Hello"}
"""A first message."""

HISTORY = [
    HELLO,
    {
        "role": "assistant",
        "content": None,
        "tool_calls": [
            {"id": "1", "type": "function", "function": {"name": "f", "arguments": '{"é": 1}'}}
        ],
    },
    {"role": "tool", "tool_call_id": "1", "content": [{"type": "text", "text": "sunny"}]},
]
"""A conversation with a tool call and its result."""


@cache
def model(family: str) -> Conversation:
    return Conversation(Vocabulary(json.dumps(byte_tokenizer()), TEMPLATES[family], {}, (END,)))


def question(**fields: Any) -> Question:
    body = json.dumps({"model": "m", "messages": [HELLO]} | fields).encode()
    return parse_request(body, ChatRequest).questions()[0]
