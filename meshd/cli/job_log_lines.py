"""Reassembles the lines that span several entries of a job's log."""

from collections.abc import Iterable, Iterator
from typing import Any

from meshd.base.log_text import end_of_lines
from protocols.bounds import STDERR_CHARACTERS_MAX
from protocols.fixed_texts import tail_headings

_JOINED_CHARS = 1 << 17
"""Length at which an unfinished line is printed anyway. No worker sends so long a line."""


def whole_lines(rows: Iterable[dict[str, Any]], *, joins_stdout: bool) -> Iterator[dict[str, Any]]:
    """Yield the entries of a log, with each unfinished line moved to the entry that completes it.

    Args:
        joins_stdout: Whether to treat live stdout so too, instead of passing it on as it comes.
    """
    held: dict[tuple[object, bool], dict[str, Any]] = {}
    for row in rows:
        text = row["text"]
        run = (row["shard"], row["copy"], row["node"])
        is_stdout = row.get("stdout_offset") is not None
        may_continue = joins_stdout if is_stdout else len(text.encode()) >= STDERR_CHARACTERS_MAX
        if row["shard"] is None:  # A notice may stand for a gap, which no line of stderr spans.
            yield from [held.pop((each, False)) for each, is_live in list(held) if not is_live]
        if row.get("is_tail") or tail_headings(text.encode()):  # Release 0.11.0 has no flag.
            yield from (held.pop(key) for key in ((run, False), (run, True)) if key in held)
        if start := held.pop((run, is_stdout), None):
            if start.get("failures") == row.get("failures"):
                text = start["text"] + text
            else:
                yield start
        end = end_of_lines(text) if may_continue and len(text) < _JOINED_CHARS else len(text)
        if text[end:]:
            held[run, is_stdout] = row | {"text": text[end:]}
        if end:
            yield row | {"text": text[:end]}
    yield from held.values()
