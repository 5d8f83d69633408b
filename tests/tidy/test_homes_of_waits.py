"""Gaps in contact, exponential backoff and the pace of a fast clock each have one home."""

import re

import pytest
from source_files import SOURCES, name_of, text_of

PREDICTED = (
    r"(?:(?:path|route|there)\.wait_ns|\.depart|departure|\.arrive|arrives_at|to_ns|trip_ns)"
)
"""A regular expression for the names under which predicted delays and arrivals appear."""

COPIES = {
    "gap": (
        rf"{PREDICTED}(?: - [\w.]+)* [<>]=? (?:[\w.]+ \+ )*(?:[A-Z_]+_NS|SECOND|MINUTE)\b",
        r"[A-Z]\.limit_ns [<>]|[<>]=? (?:[\w.]+ \+ )*[A-Z_]+\.limit_ns",
        r"Tolerance\(",
    ),
    "backoff": (
        r"_(?:ns|NS|s|S) << ",
        r"2(?:\.0)? ?\*\* ?[\w.]*(?:tries|attempt|failures)",
        r"_(?:ns|s) \*= (?:.* )?\d+\n",
        r"_(?:ns|s) = min\((?:\w+_MAX\w*, 2 \* [\w.]+|2 \* [\w.]+, [A-Z_]+)\)",
    ),
    "pace": (r"\*=? \(?[\w.]*\b_?pace\b(?!\.stretch)", r"pace\.factor"),
}
"""For each rule, the forms in which code restates it, as regular expressions."""

EXCEPTIONS = {
    ("gap", "meshd/cluster/tolerances.py"),
    ("gap", "meshd/network/blobs/requests.py"),  # It asks whether a request lives long enough.
    ("backoff", "meshd/scheduler/power/forecast.py"),  # It doubles a search's stride, not a wait.
    ("pace", "meshd/cluster/outages.py"),  # It derives a slower `Pace` for its lead times.
}
"""The only files in which such a form may appear. `meshd/base/waits.py` needs none of them."""


def rules_in(text: str) -> set[str]:
    """Return the rules that some code restates."""
    return {rule for rule, forms in COPIES.items() if any(re.search(form, text) for form in forms)}


def test_no_other_file_restates_a_rule() -> None:
    paths = (path for path in SOURCES if name_of(path).startswith("meshd/"))
    found = {(rule, name_of(path)) for path in paths for rule in rules_in(text_of(path))}
    assert found == EXCEPTIONS


@pytest.mark.parametrize(
    ("rule", "code"),
    [
        ("gap", "path.wait_ns > GAP_MIN_NS"),
        ("gap", "departure > now + SECOND"),
        ("gap", "delay_ns <= PLACEMENT.limit_ns"),
        ("backoff", "RETRY_NS << min(tries, 5)"),
        ("backoff", "wait_ns = min(WAIT_MAX_NS, 2 * before.wait_ns)"),
        ("backoff", "self._wait_ns *= 2\n"),
        ("pace", "self._cluster.pace.factor * ANSWER_NS"),
        ("pace", "ANSWER_NS * (config.pace - 1)"),
    ],
)
def test_a_copy_is_noticed(rule: str, code: str) -> None:
    assert rules_in(code) == {rule}
