"""Parses a job file in TOML or JSON, and records the line number of each key.

Error messages use these line numbers. The simulator also uses `toml_key_lines` for its scenario
files.
"""

from __future__ import annotations

import json
import re
import tomllib
from collections import Counter
from dataclasses import dataclass
from typing import Any, TypeAlias

from protocols.errors import InputError

Place: TypeAlias = tuple[str | int, ...]
"""The path to a value in a document, as keys and list indices: `("stages", "map", "inputs", 2)`."""

DOCUMENT_BYTES_MAX = 8 << 20
"""Maximum length of a job file, counted in characters."""

_KEY = r"""(?:[A-Za-z0-9_-]+|"[^"\n]*"|'[^'\n]*')"""
"""Regular expression for a single TOML key, either bare or quoted."""

_DOTTED = rf"{_KEY}(?:[ \t]*\.[ \t]*{_KEY})*"
"""Regular expression for a TOML key that may have several parts joined by dots."""

_HEADER = re.compile(rf"[ \t]*(\[\[?)[ \t]*({_DOTTED})[ \t]*\]\]?[ \t]*(?:#.*)?$")
"""Pattern for a TOML table header. It captures the opening brackets and the table's name."""

_PAIR = re.compile(rf"[ \t]*({_DOTTED})[ \t]*=[ \t]*(\"\"\"|''')?")
"""Pattern for the start of a TOML assignment. It captures the key and any opening triple quote."""

_TOKEN = re.compile(r'"(?:[^"\\]|\\.)*"|[{}\[\],:]|\n|[^\s{}\[\],:"]+')
"""Pattern for one JSON token: a string, a punctuation mark, a newline or a bare value."""


@dataclass(frozen=True, slots=True)
class JobDocument:
    """The parsed data of a job file, with the line number of each key.

    `lines` is empty for a job that a program constructed.
    """

    data: dict[str, Any]
    lines: dict[Place, int]

    def line(self, place: Place) -> int | None:
        """Return the line of the key at `place` or of its nearest enclosing key, or None."""
        for end in range(len(place), 0, -1):
            if place[:end] in self.lines:
                return self.lines[place[:end]]
        return None


def parse_job_document(text: str, name: str) -> JobDocument:
    """Parse the text of a job file as JSON or TOML. `name` is the file's name.

    Raises:
        InputError: "bad-job-file" if the text is too long or has a syntax error.
    """
    if len(text) > DOCUMENT_BYTES_MAX:
        raise InputError("bad-job-file", f"{name} is longer than {DOCUMENT_BYTES_MAX} characters")
    if _is_json(text, name):
        try:
            data = json.loads(text)
        except (json.JSONDecodeError, RecursionError) as error:
            raise InputError("bad-job-file", f"{name}: it is not JSON: {error}") from None
        return JobDocument(data, _json_key_lines(text))
    try:
        return JobDocument(tomllib.loads(text), toml_key_lines(text))
    except (tomllib.TOMLDecodeError, RecursionError) as error:
        raise InputError("bad-job-file", f"{name}: it is not TOML: {error}") from None


def _is_json(text: str, name: str) -> bool:
    """Return whether a job file is JSON, judging by its extension or its first character.

    A leading bracket could start a JSON list or a TOML table, so such a text is test-parsed.
    """
    begin = text.lstrip()[:1]
    if begin != "[" or name.endswith(".json"):
        return begin == "{" or name.endswith(".json")
    try:
        json.loads(text)
    except (json.JSONDecodeError, RecursionError):
        return False
    return True


def toml_key_lines(text: str) -> dict[Place, int]:
    """Return the 1-based line number of each TOML table header and each key that starts a line.

    An array of tables is given the line of its first item.
    """
    lines: dict[Place, int] = {}
    table: Place = ()
    lengths: Counter[Place] = Counter()
    closing = ""
    for number, line in enumerate(text.splitlines(), 1):
        if closing:  # inside a multi-line string
            closing = "" if closing in line else closing
        elif header := _HEADER.match(line):
            table = _names(header[2])
            lines.setdefault(table, number)
            if header[1] == "[[":
                lengths[table] += 1
                table = (*table, lengths[table] - 1)
                lines.setdefault(table, number)
        elif pair := _PAIR.match(line):
            place = table + _names(pair[1])
            for end in range(len(table) + 1, len(place) + 1):
                lines.setdefault(place[:end], number)
            quotes = pair[2] or ""
            closing = quotes if quotes and quotes not in line[pair.end() :] else ""
    return lines


def _names(dotted: str) -> Place:
    return tuple(name.strip("\"'") for name in re.findall(_KEY, dotted))


def _json_key_lines(text: str) -> dict[Place, int]:
    """Return the line number of each key and list item in a text that is valid JSON."""
    lines: dict[Place, int] = {}
    stack: list[str | int] = []
    line = 1
    key = ""
    for token in _TOKEN.findall(text):
        if token == "\n":
            line += 1
        elif token == ":":
            stack[-1] = json.loads(key)
            lines.setdefault(tuple(stack), line)
        elif token in ("{", "["):
            stack.append("" if token == "{" else 0)
            if token == "[":
                lines.setdefault(tuple(stack), line)
        elif token in ("}", "]"):
            stack.pop()
        elif token == "," and isinstance(stack[-1], int):
            stack[-1] += 1
            lines.setdefault(tuple(stack), line)
        else:
            key = token
    return lines
