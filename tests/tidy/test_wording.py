"""Docstrings, help texts and pages keep the rules of `wording_rules.py`."""

import ast

import pytest
import wording_rules as rules
from source_files import SOURCES, name_of, text_of, tree_of

from tests.docs.blocks import PAGES

RELEASED = (
    *('"keeper"', "'keeper'", "`keeper`", "keeper: str", "keeper=", ".keeper", "not-keeper"),
    *('"heirs"', "`heirs`", '"Barred"'),
)
"""A JSON key, an error code, a wire tag and a tag of recordings, which releases have offered."""


@pytest.mark.parametrize("path", SOURCES, ids=name_of)
def test_source_is_plain(path):
    tree = tree_of(path)
    offences = [
        *rules.fragments(tree),
        *rules.retired_words(text_of(path), RELEASED),
        *rules.packed_assignments(tree),
        *rules.undocumented_constants(tree),
    ]
    assert offences == []


@pytest.mark.parametrize("path", PAGES, ids=name_of)
def test_a_page_uses_no_retired_word(path):
    assert list(rules.retired_words(text_of(path), RELEASED)) == []


@pytest.mark.parametrize(
    ("source", "offence"),
    [
        ('X = 1\n"""Of that pause."""', "2: opens as a fragment, with 'Of'"),
        ('def f():\n    """Those that pass."""', "2: opens as a fragment, with 'Those'"),
        ('Option(help="Of a place, at least.")', "1: opens as a fragment, with 'Of'"),
        ('Option(help=f"For {x}.")', "1: opens as a fragment, with 'For'"),
        ('"""Offsets of the rows."""', None),
        ('Option(help="Minimum number of replicas.")', None),
    ],
)
def test_a_fragment_is_found(source, offence):
    assert next(rules.fragments(ast.parse(source)), None) == offence


@pytest.mark.parametrize(
    ("text", "word"),
    [
        ("class ModelKeeper:", "keeper"),
        ("SEATS_MAX = 1", "seats"),
        ("It is held for dead.", "held for dead"),
        ("their theirs Seattle timekeeper", None),
        ('row["keeper"]', None),
    ],
)
def test_a_retired_word_is_found(text, word):
    expected = [f"1: {word!r} is a retired word"] if word else []
    assert list(rules.retired_words(text, RELEASED)) == expected


def test_a_packed_assignment_is_found_but_a_swap_is_allowed():
    tree = ast.parse("self._a, self._b = a, b\na, b = b, a\na, b = pair")
    assert list(rules.packed_assignments(tree)) == ["1: give each assignment its own statement"]


def test_a_constant_without_a_docstring_is_found():
    tree = ast.parse('FIRST = 1\nSECOND = 2\n"""The second."""\n_LAST: int = 3\nAlias = int')
    assert list(rules.undocumented_constants(tree)) == [
        "1: FIRST has no docstring",
        "4: _LAST has no docstring",
    ]
