"""The secret variables of resident programs, and the masking of their values in texts."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator

from msgspec.structs import replace

from meshd.base.resident_variables import SECRETS_VARIABLE
from protocols.jobspec import JobSpec
from protocols.resident import ERROR_CHARS_MAX, LOG_CHARS_MAX, ResidentReport

MASK = "***"
"""The text that takes the place of a secret's value."""

MASKED_VALUES_MAX = 128
"""Number of a program's latest secret values, present or replaced, that a node masks."""

FRAGMENT_CHARS = 4
"""Minimum length of the part of a secret that is masked where a text may have been cut."""

LINE_CHARS = 8
"""Minimum length of a line of a secret that is masked alone, since an error quotes one line."""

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
    return (*(value for value in values if value not in new), *new)[-MASKED_VALUES_MAX:]


def mask(text: str, values: Collection[str]) -> str:
    """Replace each exact copy of some values with `MASK`. Copies that overlap share one."""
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


def masked_report(report: ResidentReport, values: Collection[str]) -> ResidentReport:
    """Return a report whose texts are masked, which a node of release 0.9.0 does not do itself."""
    return replace(
        report,
        error=mask_output(report.error, values)[:ERROR_CHARS_MAX],
        log=mask_output(report.log, values)[-LOG_CHARS_MAX:],
        rollback=mask_output(report.rollback, values)[-LOG_CHARS_MAX:],
    )


def split_unfinished(text: str, values: Collection[str]) -> tuple[str, str]:
    """Split output into what can be masked now, and an end that may be the start of a value."""
    cut = len(text) - max((_overlap(text, value[:-1]) for value in _patterns(values)), default=0)
    for begin, end in sorted(_copies(text, values), reverse=True):
        if begin < cut < end:
            cut = begin
    return text[:cut], text[cut:]


def _patterns(values: Collection[str]) -> list[str]:
    lines = (line.strip() for value in values for line in value.splitlines())
    return list(dict.fromkeys((*values, *(line for line in lines if len(line) >= LINE_CHARS))))


def _copies(text: str, values: Collection[str]) -> Iterator[tuple[int, int]]:
    for value in _patterns(values):
        at = text.find(value)
        while at >= 0:
            yield at, at + len(value)
            at = text.find(value, at + 1)


def _cut_start(text: str, values: Collection[str]) -> list[tuple[int, int]]:
    return [(0, length) for value in values if (length := _overlap(value, text))]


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
