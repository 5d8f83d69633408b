"""Tool calls: the syntax in which a model writes them, and a streaming parser for that syntax.

A model writes a call as a JSON object with the tool's name and arguments, usually between tags. The
tags differ between models, so they are read from what the chat template makes of a sample call.
"""

import json
import re
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

import msgspec

from meshd.apps.serving.logic.generation import StopFilter

PROBE = "probe_7f3"
"""Name of the sample tool with which a chat template is examined."""

_PROBE_CALL = re.compile(
    r"(?:(?P<opening><[^<>/\s]+>|\[[A-Z_]+\])(?P<gap>\s*)(?P<list>\[\s*)?)?"
    rf'\{{\s*"name":\s*"{PROBE}",\s*"(?P<key>arguments|parameters)":\s*\{{[^}}]*\}}[^}}]*\}}'
    r"(?:\s*\])?(?P<closing>\s*</[^<>\s]+>)?"
)
"""Pattern for a rendered call of the sample tool, with the tags around it."""

_STRING_OR_BRACE = re.compile(r'"(?:\\.|[^"\\])*"?|[{}]')
"""Pattern for a brace of JSON, or for a string, which may hold braces and may be unfinished."""


class CallSyntax(msgspec.Struct, frozen=True):
    """The way in which one model writes tool calls. The default is a bare JSON object."""

    opening: str = ""
    """The tag before a call, such as "<tool_call>", or "" if the call is the whole response."""
    gap: str = ""
    """The whitespace after the opening tag."""
    closing: str = ""
    """The tag after a call, with the whitespace before it."""
    arguments_key: str = "arguments"
    is_list: bool = False
    """Whether all calls stand in one JSON array, instead of each having its own tags."""

    @classmethod
    def from_probe(cls, prompt: str, answered: str) -> CallSyntax | None:
        """Infer the syntax from a template's output, or return None if calls are not JSON.

        Args:
            prompt: The rendered prompt of a conversation that offers the tool `PROBE`.
            answered: The same conversation after the assistant has called that tool.
        """
        if found := _PROBE_CALL.search(answered):
            opening = found["opening"] or ""
            if prompt.rstrip().endswith(opening):  # Such a tag opens every response.
                return cls(arguments_key=found["key"])
            closing = found["closing"] or ""
            return cls(opening, found["gap"], closing, found["key"], bool(found["list"]))
        if answered.count(PROBE) > prompt.count(PROBE):
            return None
        # The template does not render calls, so only its instructions can show their syntax.
        if "<tool_call>[" in prompt:
            return cls("<tool_call>", "", "</tool_call>", is_list=True)
        return cls("<tool_call>", "\n", "\n</tool_call>") if "<tool_call>" in prompt else cls()

    def write(self, calls: Iterable[tuple[str, Any]]) -> str:
        """Return the text in which the model would have made the given (name, arguments) calls."""
        objects = ({"name": name, self.arguments_key: arguments} for name, arguments in calls)
        bodies = [json.dumps(each, ensure_ascii=False) for each in objects]
        if self.is_list:
            bodies = [f"[{', '.join(bodies)}]"]
        return "\n".join(f"{self.opening}{self.gap}{body}{self.closing}" for body in bodies)


class CallPiece(NamedTuple):
    """A new part of the arguments of a tool call. The first piece of a call may be empty."""

    number: int
    """The index of the call within its response."""
    name: str
    arguments: str


class CallParser:
    """Splits a growing response into its plain text and its tool calls.

    Constrained decoding guarantees that a call is well-formed JSON with fixed separators.

    Args:
        syntax: How the model writes calls.
        names: The names of the tools that the model may call.
    """

    def __init__(self, syntax: CallSyntax, names: Iterable[str]) -> None:
        self._opening = syntax.opening
        self._heads = {f'{{"name": "{name}", "{syntax.arguments_key}": ': name for name in names}
        self._prose = StopFilter((syntax.opening,))
        self._text = ""
        self._sent: list[int] = []
        """The number of characters of each call's arguments that were returned."""

    @property
    def has_calls(self) -> bool:
        return bool(self._sent)

    def feed(self, piece: str, *, is_final: bool = False) -> list[str | CallPiece]:
        """Add text to the response, and return the new plain text and parts of calls."""
        text = self._text = self._text + piece
        if self._opening:
            prose = self._prose.advance(text, is_final=is_final)
            calls = text.partition(self._opening)[2]
        elif text.startswith(tuple(self._heads)):
            prose = ""
            calls = text
        else:
            is_undecided = not is_final and any(head.startswith(text) for head in self._heads)
            prose = "" if is_undecided else self._prose.advance(text, is_final=is_final)
            calls = ""
        pieces: list[str | CallPiece] = [prose] if prose else []
        for number, (name, arguments) in enumerate(self._calls_in(calls)):
            if number == len(self._sent):
                self._sent.append(0)
                pieces.append(CallPiece(number, name, ""))
            if new := arguments[self._sent[number] :]:
                self._sent[number] = len(arguments)
                pieces.append(CallPiece(number, name, new))
        return pieces

    def _calls_in(self, text: str) -> Iterator[tuple[str, str]]:
        """Yield the name of each call in a text, with as much of its arguments as there is."""
        heads = re.compile("|".join(map(re.escape, self._heads)))
        end = 0
        while head := heads.search(text, end):
            end = _end_of_object(text, head.end())
            yield self._heads[head[0]], text[head.end() : end]


def _end_of_object(text: str, start: int) -> int:
    """Return the index after the JSON object at `start`, or the text's length if it goes on."""
    depth = 0
    for found in _STRING_OR_BRACE.finditer(text, start):
        depth += {"{": 1, "}": -1}.get(found[0], 0)
        if not depth:
            return found.end()
    return len(text)
