"""Parses a job file in TOML or JSON."""

import json
import re
from collections.abc import Iterator
from typing import Any

from meshd.base.intake.documents import (
    DocumentError,
    ParsedDocument,
    key_lines,
    parse_toml,
    toml_with_float_texts,
)
from meshd.base.intake.key_faults import dotted
from meshd.host.jobfiles.schema import Job, Stage
from protocols.errors import InputError
from protocols.faults import KeyPath
from protocols.jobspec import Limits

DOCUMENT_BYTES_MAX = 8 << 20
"""Maximum length of a job file, counted in characters."""


def parse_job_document(text: str, name: str) -> ParsedDocument:
    """Parse the text of a job file as JSON or TOML. `name` is the file's name.

    A number in `env` becomes the text that was written, so that 3.10 and 2024_01 stay as they are.

    Raises:
        InputError: "bad-job-file" if the text is too long or has a syntax error.
    """
    if len(text) > DOCUMENT_BYTES_MAX:
        raise InputError("bad-job-file", f"{name} is longer than {DOCUMENT_BYTES_MAX} characters")
    is_json = _is_json(text, name)
    document = _parse(text, name, is_json)
    tables = _env_tables(document.data)
    floats = [(at, key) for at, env in tables.items() for key in env if isinstance(env[key], float)]
    if floats:
        data = json.loads(text, parse_float=str) if is_json else toml_with_float_texts(text)
        written = _env_tables(data)
        for at, key in floats:
            tables[at][key] = written[at][key]
    lines = text.split("\n")
    for at, env in tables.items():
        for key in [key for key in env if type(env[key]) is int and not is_json]:
            line = lines[document.lines[dotted((*at, key))] - 1]
            found = re.search(rf"""\b{re.escape(key)}["']?\s*=\s*([+-]?\d\w*)""", line)
            if found and int(found[1], 0) == env[key]:
                env[key] = found[1]
    return document


def env_warnings(document: ParsedDocument, text: str) -> Iterator[str]:
    """Yield a warning for each variable of a job's text that may not mean what it seems to.

    These are the keys of a job below an `[env]` header. They are no errors, because a program may
    really want that variable.
    """
    lines = text.split("\n")
    for place, env in _env_tables(document.data).items():
        table = dotted(place)
        has_header = lines[document.lines[table] - 1].lstrip().startswith("[")
        for key in env:
            line = document.lines[dotted((*place, key))]
            if has_header and (home := _home_of(key, place[:-1])):
                problem = f"{key!r} is below [{table}], so it only sets an environment variable"
                advice = f"move it {home}, or write env = {{ {key} = ... }} for the variable"
                yield document.located(line, f"{problem}; {advice}")


def _home_of(key: str, stage: KeyPath) -> str:
    """Return where to move a key of a job, of its `stage` or of its limits, or "" for any other."""
    if stage and key in Stage.__struct_fields__:
        return f"into [{dotted(stage)}]"
    if key in Job.__struct_fields__:
        return "above the first table"
    return f"into [{dotted((*stage, 'limits'))}]" if key in Limits.__struct_fields__ else ""


def _env_tables(data: Any) -> dict[KeyPath, dict[str, Any]]:
    """Return the `env` tables of a job and its stages by their paths. The data may be invalid."""
    works: dict[KeyPath, Any] = {(): data}
    if isinstance(data, dict) and isinstance(data.get("stages"), dict):
        for name, stage in data["stages"].items():
            works["stages", name] = stage
    return {
        (*place, "env"): work["env"]
        for place, work in works.items()
        if isinstance(work, dict) and isinstance(work.get("env"), dict)
    }


def _parse(text: str, name: str, is_json: bool) -> ParsedDocument:
    if is_json:
        try:
            return ParsedDocument(json.loads(text), key_lines(text, is_json=True), name)
        except (ValueError, RecursionError) as error:
            raise InputError("bad-job-file", f"{name}: it is not JSON: {error}") from None
    try:
        return parse_toml(text, name)
    except DocumentError as error:
        raise InputError("bad-job-file", str(error)) from None


def _is_json(text: str, name: str) -> bool:
    """Return whether a job file is JSON, judging by its extension or its first character.

    A leading bracket could start a JSON list or a TOML table, so such a text is test-parsed.
    """
    begin = text.lstrip()[:1]
    if begin != "[" or name.endswith(".json"):
        return begin == "{" or name.endswith(".json")
    try:
        json.loads(text)
    except json.JSONDecodeError, RecursionError:
        return False
    return True
