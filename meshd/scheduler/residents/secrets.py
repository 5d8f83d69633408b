"""The secret variables of resident programs, and the masking of their values in texts."""

import html
import json
import re
from collections.abc import Collection, Iterable, Iterator
from functools import lru_cache
from mmap import mmap
from urllib.parse import quote, quote_plus

from msgspec.structs import replace

from meshd.base.resident_variables import SECRETS_VARIABLE
from protocols.bounds import TEXT_MAX
from protocols.jobspec import JobSpec
from protocols.resident import ERROR_CHARS_MAX, LOG_CHARS_MAX, ResidentReport

MASK = "***"
"""The text that takes the place of a secret's value."""

MASKED_VALUES_MAX = 128
"""Number of a program's latest secret values, present or replaced, that a node masks."""

MASKED_CHARS_MAX = MASKED_VALUES_MAX * TEXT_MAX
"""Total length of the masked values, beyond which a node forgets the oldest replaced ones."""

SPELLINGS_CACHED_MAX = 1_024
"""Number of secret values whose quoted spellings are cached."""

FRAGMENT_CHARS = 4
"""Minimum length of the part of a secret that is masked where a text may have been cut."""

LINE_CHARS = 8
"""Minimum length of a line of a secret that is masked alone, since an error quotes one line."""

PIECE_CHARS = 64
"""Length of the pieces of a very long line that are masked alone, since a log may cut that line."""

_CUT = re.compile(r"\]\n|\Z")
"""The places at which a text may have been cut: its end, and that of an error quoted in a log."""


def secret_names(spec: JobSpec | None) -> list[str]:
    """Return the names that a version lists as secret, whether or not they have values."""
    return (spec.env or {}).get(SECRETS_VARIABLE, "").split() if spec else []


def secrets_of(spec: JobSpec | None) -> dict[str, str]:
    """Return the values of a version's secrets by name."""
    env = (spec.env or {}) if spec else {}
    return {name: env[name] for name in secret_names(spec) if env.get(name)}


def plain_variables(spec: JobSpec | None) -> dict[str, str]:
    """Return the variables of a version that are not secret."""
    hidden = {SECRETS_VARIABLE, *secret_names(spec)}
    env = (spec.env or {}) if spec else {}
    return {name: value for name, value in env.items() if name not in hidden}


def without_secrets(spec: JobSpec) -> JobSpec:
    """Return a version that still lists its secrets, but lacks their values."""
    if not (names := secret_names(spec)):
        return spec
    return replace(spec, env=plain_variables(spec) | {SECRETS_VARIABLE: " ".join(names)})


def remember(values: Iterable[str], *specs: JobSpec | None) -> tuple[str, ...]:
    """Add the secret values of some versions to those that are masked, and forget the oldest."""
    new = dict.fromkeys(value for spec in specs for value in secrets_of(spec).values())
    old = [value for value in values if value not in new]
    while old and sum(map(len, (*old, *new))) > MASKED_CHARS_MAX:
        del old[0]
    return (*old, *new)[-MASKED_VALUES_MAX:]


def mask(text: str, values: Collection[str]) -> str:
    """Replace each plain or quoted copy of some values with `MASK`. Overlapping ones share one."""
    return _replace_spans(text, _copies(text, values))


def mask_output(text: str, values: Collection[str]) -> str:
    """Mask a log or an error, including what remains of a value where the text has been cut."""
    spans = list(_copies(text, values))
    for value in _patterns(values):
        for cut in _CUT.finditer(text):
            length = _overlap(text[max(0, cut.start() - len(value)) : cut.start()], value)
            if length >= FRAGMENT_CHARS:
                spans.append((cut.start() - length, cut.start()))
    if len(text) >= LOG_CHARS_MAX:
        spans += _cut_start(text, values)
    return _replace_spans(text, spans)


def mask_cut_start(text: str, values: Collection[str]) -> str:
    """Mask the end of a value with which a text begins, because its start may have been dropped."""
    return _replace_spans(text, _cut_start(text, values))


def overwrite_copies(data: bytearray | mmap, values: Collection[str]) -> bool:
    """Overwrite each copy of some values with asterisks, and return whether there was any.

    The length stays the same, so that an archive keeps its structure and a stream its offsets.
    """
    patterns = [each.encode(errors="surrogateescape") for each in _patterns(values)]
    spans = [found.span() for each in patterns for found in re.finditer(re.escape(each), data)]
    for begin, end in spans:
        data[begin:end] = b"*" * (end - begin)
    return bool(spans)


def masked_report(report: ResidentReport, values: Collection[str]) -> ResidentReport:
    """Return a report whose texts are masked. Its node may not know yet that a value is secret."""
    return replace(
        report,
        error=mask_output(report.error, values)[:ERROR_CHARS_MAX],
        log=mask_output(report.log, values)[-LOG_CHARS_MAX:],
        rollback=mask_output(report.rollback, values)[-LOG_CHARS_MAX:],
    )


def mask_piece(unfinished: str, text: str, values: Collection[str]) -> tuple[str, str]:
    """Mask the next piece of a program's output, given the end that was held back before it.

    Returns:
        The masked text, and the end to hold back because it may be the start of a value.
    """
    if len(text) >= LOG_CHARS_MAX:  # The driver may have dropped what came before it.
        unfinished = ""
        text = mask_cut_start(text, values)
    ready, unfinished = split_unfinished(unfinished + text, values)
    if len(unfinished) > LOG_CHARS_MAX:
        unfinished = mask_cut_start(unfinished[-LOG_CHARS_MAX:], values)
    return mask(ready, values), unfinished


def split_unfinished(text: str, values: Collection[str]) -> tuple[str, str]:
    """Split output into what can be masked now, and an end that may be the start of a value."""
    cut = len(text) - max((_overlap(text, value[:-1]) for value in _patterns(values)), default=0)
    for begin, end in sorted(_copies(text, values), reverse=True):
        if begin < cut < end:
            cut = begin
    return text[:cut], text[cut:]


def _patterns(values: Collection[str]) -> list[str]:
    return list(dict.fromkeys(pattern for value in values for pattern in _spellings(value)))


@lru_cache(SPELLINGS_CACHED_MAX)
def _spellings(value: str) -> tuple[str, ...]:
    """Return a value and its long lines, as they are and as common libraries quote them."""
    lines = [line.strip() for line in value.splitlines()]
    pieces = (
        line[max(0, end - PIECE_CHARS) : max(end, PIECE_CHARS)]
        for line in lines
        if len(line) > TEXT_MAX
        for end in range(len(line), 0, -PIECE_CHARS)
    )
    parts = (value, *(line for line in lines if len(line) >= LINE_CHARS), *pieces)
    once = [spelling for part in parts for spelling in _quoted(part)]
    # A structured log quotes the message of an error, which has quoted the value.
    twice = (json.dumps(spelling)[1:-1] for spelling in once)
    return tuple(dict.fromkeys((*once, *twice)))


def _quoted(text: str) -> tuple[str, ...]:
    """Return a text as it appears within the literals of Python, JSON, shells, URLs and HTML."""
    data = text.encode(errors="surrogateescape")
    return (
        text,
        repr(text)[1:-1],
        repr(f'"{text}')[2:-1],  # A longer string with both kinds of quote escapes the single one.
        ascii(text)[1:-1],
        repr(data)[2:-1],
        json.dumps(text, ensure_ascii=False)[1:-1],
        text.replace("'", "'\"'\"'"),
        text.replace("'", "'\\''"),
        *(quote(data), quote(data, safe=""), quote_plus(data)),
        html.escape(text),
    )


def _copies(text: str, values: Collection[str]) -> Iterator[tuple[int, int]]:
    for value in _patterns(values):
        at = text.find(value)
        while at >= 0:
            yield at, at + len(value)
            at = text.find(value, at + 1)


def _cut_start(text: str, values: Collection[str]) -> list[tuple[int, int]]:
    return [(0, length) for each in _patterns(values) if (length := _overlap(each, text))]


def _overlap(left: str, right: str) -> int:
    """Return the length of the longest end of `left` with which `right` begins."""
    at = left.find(right[:1], max(0, len(left) - len(right)))
    while at >= 0 and not right.startswith(left[at:]):
        at = left.find(right[:1], at + 1)
    return len(left) - at if at >= 0 else 0


def _replace_spans(text: str, spans: Iterable[tuple[int, int]]) -> str:
    pieces: list[str] = []
    done = 0
    for begin, end in sorted(spans):
        if begin >= done:
            pieces += (text[done:begin], MASK)
        done = max(done, end)
    return "".join((*pieces, text[done:]))
