"""Rules about the English of docstrings, help texts and pages. Each yields the offences it finds.

They catch only the most obvious faults. The real test of a text is whether a reader understands it.
"""

import ast
import re
from collections.abc import Iterator
from itertools import pairwise

FRAGMENT_OPENERS = re.compile(
    r"(Of|In|On|At|By|For|From|To|With|Without|Between|After|Before|Until|Since|Over|Under|Beyond"
    r"|Within|Behind|Beside|Through|Into|Per|As|Than|It|Its|They|Their|That|These|Those|What|Who"
    r"|Whose|Where|When|While|Which|Then|Else|So|And|Or|But|Also|Not|Raises)[ ,.:;]"
)
"""Prepositions, pronouns and conjunctions, which open a text that depends on its neighbours."""

RETIRED_WORDS = re.compile(
    r"(?<![a-z])(keepers?|seat(s|ed|ings?)?|heirs?|barred|held for dead)(?![a-z])"
)
"""Private words that the field's terms have replaced, such as controller and successor."""

CONSTANT_NAME = re.compile(r"_?[A-Z][A-Z0-9_]+")
"""The name of a constant: upper case, with at least two characters."""


def descriptions(tree: ast.Module) -> Iterator[tuple[int, str]]:
    """Yield the line and text of each docstring, attribute docstring and `help=` argument."""
    for node in ast.walk(tree):
        match node:
            case ast.Expr(ast.Constant(str(text))):
                yield node.lineno, text
            case ast.keyword("help", ast.Constant(str(text))):
                yield node.lineno, text
            case ast.keyword("help", ast.JoinedStr([ast.Constant(str(text)), *_])):
                yield node.lineno, text


def fragments(tree: ast.Module) -> Iterator[str]:
    """Find docstrings and help texts that open as fragments, such as "Of that pause."."""
    for line, text in descriptions(tree):
        if opener := FRAGMENT_OPENERS.match(text):
            yield f"{line}: opens as a fragment, with {opener[1]!r}"


def retired_words(text: str, released: tuple[str, ...] = ()) -> Iterator[str]:
    """Find retired words in prose and identifiers, outside the `released` pieces of text."""
    for number, line in enumerate(text.splitlines(), 1):
        for name in released:
            line = line.replace(name, "")
        words = re.sub(r"(?<=[a-z])(?=[A-Z])", " ", line).lower()
        if found := RETIRED_WORDS.search(words):
            yield f"{number}: {found[0]!r} is a retired word"


def packed_assignments(tree: ast.Module) -> Iterator[str]:
    """Find `a, b = x, y`. It is allowed where a value reads one of the targets, as in a swap."""
    for node in ast.walk(tree):
        match node:
            case ast.Assign([ast.Tuple(targets)], ast.Tuple(values)):
                read = {ast.unparse(part) for value in values[1:] for part in ast.walk(value)}
                if read.isdisjoint(map(ast.unparse, targets)):
                    yield f"{node.lineno}: give each assignment its own statement"


def undocumented_constants(tree: ast.Module) -> Iterator[str]:
    """Find constants of a module that have no docstring of their own."""
    for node, below in pairwise([*tree.body, None]):
        match node, below:
            case _, ast.Expr(ast.Constant(str())):
                continue
            case ((ast.Assign([target]) | ast.AnnAssign(target)), _):
                for name in getattr(target, "elts", [target]):
                    if isinstance(name, ast.Name) and CONSTANT_NAME.fullmatch(name.id):
                        yield f"{node.lineno}: {name.id} has no docstring"
