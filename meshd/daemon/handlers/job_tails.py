"""Finds what is new in the tail of a run, for a reader that follows a job's log."""

from protocols.fixed_texts import TAIL_HEADING

_OVERLAP_CHARS = 64
"""Number of characters that two windows on a stream must share in order to be joined."""


def unseen_part(before: str, tail: str) -> str:
    """Return a tail without what the previous tail of the same run has shown."""
    seen = _sections(before)
    parts = []
    for heading, text in _sections(tail).items():
        overlap = _overlap(seen.get(heading, ""), text)
        if text[overlap:]:  # The last line is repeated if it has grown.
            start = text.rfind("\n", 0, overlap + 1) + 1 if overlap else 0
            parts.append(f"{heading}{text[start:]}\n")
    return "".join(parts)


def _sections(tail: str) -> dict[str, str]:
    """Return the text below each heading. A program may print such a heading itself."""
    pieces = ["", *TAIL_HEADING.split(tail)]
    sections: dict[str, str] = {}
    for heading, text in zip(pieces[::2], pieces[1::2], strict=True):
        sections[heading] = sections.get(heading, "") + text
    return {heading: text.removesuffix("\n") for heading, text in sections.items()}


def _overlap(old: str, new: str) -> int:
    """Return the length of the longest end of `old` with which `new` begins, or 0."""
    start = 0
    while start >= 0 and not new.startswith(old[start:]):
        start = old.find(new[:_OVERLAP_CHARS], start + 1)
    return len(old) - start if start >= 0 else 0
