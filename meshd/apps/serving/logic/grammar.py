"""Grammars for constrained decoding, in llguidance's dialect of Lark.

A grammar describes every acceptable response to a request that has a JSON schema or tools.
"""

import json
import re
from collections.abc import Mapping
from typing import Any

import msgspec

from meshd.apps.serving.logic.tool_calls import CallSyntax

_LAYOUT = {"whitespace_flexible": False, "item_separator": ", ", "key_separator": ": "}
"""The layout of generated JSON. With free whitespace, small models emit it without end."""

_OPEN_ENDED = ("allOf", "anyOf", "oneOf", "$ref", "patternProperties", "minProperties")
"""Keywords with which a JSON schema may call for keys that its `properties` do not list."""


class CallableTool(msgspec.Struct, frozen=True):
    """A tool that the model may call in one response."""

    name: str
    parameters: dict[str, Any]
    """The JSON schema of the arguments."""
    is_strict: bool = False
    """Whether a keyword of the schema that cannot be enforced is an error."""


class OutputRules(msgspec.Struct, frozen=True):
    """The constraints that a request puts on the form of its response."""

    schema: dict[str, Any] | None = None
    """The JSON schema of a response that is not a tool call, or None for free text."""
    tools: tuple[CallableTool, ...] = ()
    must_call: bool = False
    may_call_several: bool = True


def grammar_of(rules: OutputRules, syntax: CallSyntax, specials: Mapping[str, int]) -> str:
    """Return the grammar of the responses that obey the rules.

    Args:
        rules: The request's constraints, with a schema, tools or both.
        syntax: How the model writes tool calls.
        specials: The id of each special token by its text, without those that end a response.
            A grammar must name these by id, since they never match text.
    """
    lines = []
    starts = []
    if rules.tools:
        lines += _call_rules(rules, syntax, specials)
        starts.append("calls")
    if rules.schema is not None and not rules.must_call:
        lines.append(f"answer: {_json(_closed(rules.schema), is_lenient=False)}")
        starts.append("answer")
    elif not rules.must_call:
        lines += _prose_rules(syntax, specials)
        starts = ["prose"]
    return "\n".join([f"start: {' | '.join(starts)}", *lines])


def _call_rules(rules: OutputRules, syntax: CallSyntax, specials: Mapping[str, int]) -> list[str]:
    """Return the rules for `calls`, and for `opened`, which is all after the first opening tag."""
    lines = []
    for number, tool in enumerate(rules.tools):
        # With an `$id` of its own, the nested schema stays the root for its `$ref`s.
        arguments = {"$id": "urn:meshd:arguments", **_closed(tool.parameters), "type": "object"}
        arguments.pop("$schema", None)  # Draft 4 does not know `$id`.
        fields = {"name": {"const": tool.name}, syntax.arguments_key: arguments}
        schema = {
            "type": "object",
            "properties": fields,
            "required": list(fields),
            "additionalProperties": False,
        }
        lines.append(f"call{number}: {_json(schema, is_lenient=not tool.is_strict)}")
    lines.append(f"call: {' | '.join(f'call{number}' for number in range(len(rules.tools)))}")
    body = "call"
    if syntax.is_list:
        body = '"[" call (", " call)* "]"' if rules.may_call_several else '"[" call "]"'
    opening = _literal(syntax.opening, specials)
    lines.append(
        f"rest: {_literal(syntax.gap, specials)} {body} {_literal(syntax.closing, specials)}"
    )
    repeats = rules.may_call_several and syntax.opening and not syntax.is_list
    lines.append(f'opened: rest ("\\n"? {opening} rest)*' if repeats else "opened: rest")
    return [*lines, f"calls: {opening} opened"]


def _prose_rules(syntax: CallSyntax, specials: Mapping[str, int]) -> list[str]:
    """Return the rules for `prose`: free text, which turns into calls if the model begins one."""
    others = [str(token) for text, token in specials.items() if text != syntax.opening]
    special = f"<[{','.join(others)}]>" if others else ""
    text = f"(TEXT? {special})*" if others else ""
    lines = ["TEXT: /(?s:.+)/"]
    if not syntax.opening:  # Llama 3 may put a special token before a bare call.
        lead = f"{special}?" if others else ""
        lines.append(r"WORDS: /\s*[^\s{](?s:.*)/")
        more = f"({special} {text} TEXT?)?" if others else ""
        return [*lines, f"prose: {lead} (calls | WORDS {more})?"]
    lines.append(f"spelled[lazy]: /(?s:.*)/ {json.dumps(syntax.opening)}")
    by_token = f"| TEXT? <[{specials[syntax.opening]}]>" if syntax.opening in specials else ""
    return [*lines, f"prose: {text} (TEXT | (spelled {by_token}) opened)?"]


def _literal(text: str, specials: Mapping[str, int]) -> str:
    """Return the grammar for optional whitespace followed by an optional tag."""
    tag = text.lstrip()
    if tag in specials:
        return f"{_literal(text.removesuffix(tag), specials)} <[{specials[tag]}]>"
    return json.dumps(text) if text else ""


def _closed(schema: Any) -> Any:
    """Forbid unlisted keys in the objects whose schemas list their keys and are silent on others.

    Such keys are valid, but callers do not expect them, and a small model invents them without end.
    The result accepts nothing that the original schema rejects.
    """
    if not isinstance(schema, dict):
        return schema
    closed = dict(schema)
    # Nested schemas must stay open if they may be intersected with others, or contrasted with them.
    if not re.search(r'"(allOf|oneOf|not)":', json.dumps(schema)):
        for key in ("properties", "$defs", "definitions"):
            if isinstance(schema.get(key), dict):
                closed[key] = {name: _closed(each) for name, each in schema[key].items()}
        if "items" in schema:
            closed["items"] = _closed(schema["items"])
    listed = schema.get("properties")
    required = schema.get("required", [])
    if not (listed and isinstance(listed, dict) and isinstance(required, list)):
        return closed
    if any(key in schema for key in _OPEN_ENDED) or any(str(k) not in listed for k in required):
        return closed
    return closed | {"additionalProperties": schema.get("additionalProperties", False)}


def _json(schema: dict[str, Any], *, is_lenient: bool) -> str:
    return f"%json {json.dumps({**schema, 'x-guidance': {**_LAYOUT, 'lenient': is_lenient}})}"
