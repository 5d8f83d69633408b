"""Finds what is new in the tail of a run, for a reader that follows a job's log."""

from collections.abc import Iterable, Mapping
from itertools import pairwise

from meshd.base.log_text import decode_excerpt

_OVERLAP_CHARS = 64
"""Number of characters that two windows on a stream must share in order to be joined."""


def unseen_part(seen: Mapping[str, str], sections: Mapping[str, str]) -> str:
    """Return a tail without what the previous one of its run has shown. See `sections_of`."""
    parts = []
    for heading, text in sections.items():
        overlap = _overlap(seen.get(heading, ""), text)
        if text[overlap:]:  # The last line is repeated if it has grown.
            start = text.rfind("\n", 0, overlap + 1) + 1 if overlap else 0
            parts.append(f"{heading}{text[start:]}\n")
    return "".join(parts)


def sections_of(tail: bytes, headings: Iterable[int]) -> dict[str, str]:
    """Return the text below each heading of a tail, and under "" the text before the first.

    Args:
        headings: The byte offset of each heading's line. One heading may occur several times.
    """
    offsets = [*sorted(headings), len(tail)]
    sections = {"": decode_excerpt(tail[: offsets[0]])}
    for start, end in pairwise(offsets):
        line, line_end, text = decode_excerpt(tail[start:end]).partition("\n")
        sections[line + line_end] = sections.get(line + line_end, "") + text
    return {heading: text.removesuffix("\n") for heading, text in sections.items()}


def _overlap(old: str, new: str) -> int:
    """Return the length of the longest end of `old` with which `new` begins, or 0."""
    start = 0
    while start >= 0 and not new.startswith(old[start:]):
        start = old.find(new[:_OVERLAP_CHARS], start + 1)
    return len(old) - start if start >= 0 else 0
