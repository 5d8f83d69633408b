"""Finds the places at which a program's output can be cut without breaking a line or character."""

import codecs
from collections.abc import Iterator

from protocols.bounds import STDERR_CHARACTERS_MAX


def log_chunks(text: str) -> Iterator[str]:
    """Split a text at line feeds into chunks that each fit in one message.

    A longer line is cut after exactly `STDERR_CHARACTERS_MAX` characters, so a reader can tell from
    the length of a chunk that its line continues.
    """
    while len(text) > STDERR_CHARACTERS_MAX:
        end = text.rfind("\n", 0, STDERR_CHARACTERS_MAX) + 1 or STDERR_CHARACTERS_MAX
        yield text[:end]
        text = text[end:]
    if text:
        yield text


def end_of_lines(text: str) -> int:
    """Return the length of a text without its unfinished last line.

    A carriage return ends a line of a progress bar, unless a line feed may still follow it.
    """
    return max(text.rfind("\n"), text.rfind("\r", 0, -1)) + 1


def end_of_characters(data: bytes) -> int:
    """Return the length of UTF-8 data without its unfinished last character."""
    return codecs.utf_8_decode(data, "replace", False)[1]


def decode_excerpt(data: bytes) -> str:
    """Decode a part of a UTF-8 stream, without the characters that its two ends cut through."""
    return data.decode(errors="replace").strip("\ufffd")
