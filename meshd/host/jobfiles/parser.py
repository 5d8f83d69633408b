"""Parses a job file in TOML or JSON."""

from __future__ import annotations

import json

from meshd.base.intake.documents import (
    DocumentError,
    ParsedDocument,
    key_lines,
    parse_toml,
)
from protocols.errors import InputError

DOCUMENT_BYTES_MAX = 8 << 20
"""Maximum length of a job file, counted in characters."""


def parse_job_document(text: str, name: str) -> ParsedDocument:
    """Parse the text of a job file as JSON or TOML. `name` is the file's name.

    Raises:
        InputError: "bad-job-file" if the text is too long or has a syntax error.
    """
    if len(text) > DOCUMENT_BYTES_MAX:
        raise InputError("bad-job-file", f"{name} is longer than {DOCUMENT_BYTES_MAX} characters")
    if _is_json(text, name):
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
    except (json.JSONDecodeError, RecursionError):
        return False
    return True
