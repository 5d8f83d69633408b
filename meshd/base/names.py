"""Normalises the names that users type, and suggests close matches for unknown names.

Settings and job files use this module too, so it is in the lowest layer and has no slow imports.
"""

import difflib
import unicodedata
from collections.abc import Callable, Collection, Iterable, Sequence
from fnmatch import fnmatchcase
from itertools import islice

from protocols.errors import NotFound

COMPARED_MAX = 20_000
"""Maximum number of known names searched for a close match. A million would take minutes."""

LISTED_MAX = 24
"""Maximum number of known names that an error message lists when none is a close match."""

_ASCII_MARKS = {code: " " for code in range(128) if not chr(code).isalnum()}
"""Translation table that replaces every non-alphanumeric ASCII character with a space."""

_SPELLING_CLASSES = frozenset({0, 8, 9, *range(84, 133)})
"""Unicode's combining classes of letters, and of the marks that are no mere accents.

Those are the voicing marks of kana (8), viramas (9), and the vowel signs and tone marks of South
and Southeast Asian scripts.
"""


def fold(name: str) -> str:
    """Normalise a name for comparison: lower case, no accents, and words joined by single hyphens.

    Word boundaries are kept because `iridium-1-11` and `iridium-11-1` are different satellites.
    So are the marks that spell a word, such as the vowel signs of Hindi and Thai.
    """
    if name.isascii():  # fast path: catalogues have thousands of names, nearly all ASCII
        return "-".join(name.lower().translate(_ASCII_MARKS).split())
    # Normalise twice: decomposition can produce capitals, and case folding can produce accents.
    plain = _without_accents(_without_accents(name).casefold())
    return _hyphenated(plain, _is_part_of_word)


def site_order(name: str) -> tuple[str, str]:
    """Return the key by which sites are sorted, which decides their indices and the sky's digest.

    Marks only break ties, because stored plans and digests were made without them.
    """
    folded = fold(name)
    if folded.isascii():
        return folded, folded
    unmarked = "".join(c for c in folded if not unicodedata.combining(c))
    return _hyphenated(unmarked, str.isalnum), folded


def _hyphenated(text: str, is_kept: Callable[[str], bool]) -> str:
    return "-".join("".join(c if is_kept(c) else " " for c in text).split())


def _without_accents(name: str) -> str:
    parts = unicodedata.normalize("NFKD", name)
    return "".join(c for c in parts if unicodedata.combining(c) in _SPELLING_CLASSES)


def _is_part_of_word(character: str) -> bool:
    if is_mark(character):  # Invisible marks must not tell two names apart.
        name = unicodedata.name(character)
        return "VARIATION SELECTOR" not in name and "GRAPHEME JOINER" not in name
    return character.isalnum()


def is_mark(character: str) -> bool:
    """Return whether a character is a combining mark, such as a vowel sign of Hindi or Thai.

    Marks are parts of words, but neither `str.isalnum` nor the word class of `re` includes them.
    """
    return unicodedata.category(character).startswith("M")


def base_characters(name: str) -> str:
    """Return a name without the combining marks after its first character, to check its form."""
    return name[:1] + "".join(each for each in name[1:] if not is_mark(each))


def nearest(name: str, known: Iterable[str], count_max: int, likeness: float = 0.5) -> list[str]:
    """Return up to `count_max` known names that resemble `name`, best match first.

    `likeness` is the minimum `difflib.SequenceMatcher` ratio of a match, from 0 to 1.
    """
    by_fold: dict[str, str] = {}
    for item in islice(known, COMPARED_MAX):
        by_fold.setdefault(fold(item), item)
    near = difflib.get_close_matches(fold(name), list(by_fold), n=count_max, cutoff=likeness)
    return [by_fold[item] for item in near]


def did_you_mean(name: str, known: Iterable[str], count_max: int = 1) -> str:
    """Return a hint to append to an error message about an unknown name.

    The hint suggests up to `count_max` close matches. If there are none, it lists all known names,
    or is empty if there are more than `LISTED_MAX` of them.
    """
    names = list(islice(known, COMPARED_MAX))
    if near := nearest(name, names, count_max):
        return f"; did you mean {' or '.join(near)}?"
    return f"; known names: {', '.join(sorted(names))}" if 0 < len(names) <= LISTED_MAX else ""


def some_names(names: Sequence[str], count_max: int = 10) -> str:
    """Join the first `count_max` names for a message, and say how many more there are."""
    more = f" and {len(names) - count_max:,} more" if len(names) > count_max else ""
    return ", ".join(names[:count_max]) + more


def not_found(code: str, kind: str, name: str, known: Iterable[str]) -> NotFound:
    """Return a `NotFound` error for an unknown name, with close matches suggested in its message.

    `kind` is the noun for what was looked up, such as "city".
    """
    return NotFound(code, f"no {kind} is called {name!r}{did_you_mean(name, known, 3)}")


def matching_models(text: str, names: Collection[str]) -> list[str]:
    """Return the names of models that a text means, ignoring case, "owner/" and ".onnx"."""
    wanted = text.rpartition("/")[2].lower()
    exact = [name for name in names if name.lower() == wanted]
    return exact or [name for name in names if name.lower() == wanted.removesuffix(".onnx")]


def matching_nodes(known: Sequence[str], patterns: Iterable[str]) -> tuple[str, ...]:
    """Return the known names that match any of some names or patterns with `*` and `?`, in order.

    Raises:
        NotFound: "unknown-site" if a name or pattern matches no node.
    """
    exact = set(known)
    by_fold: dict[str, str] = {}
    chosen: set[str] = set()
    for pattern in patterns:
        if "*" in pattern or "?" in pattern:
            matches = {name for name in known if fnmatchcase(name.casefold(), pattern.casefold())}
        elif pattern in exact:  # This spares folding the names of the whole fleet.
            matches = {pattern}
        else:
            by_fold = by_fold or {fold(name): name for name in known}
            matches = {by_fold[fold(pattern)]} if fold(pattern) in by_fold else set()
        if not matches:
            raise not_found("unknown-site", "node", pattern, known)
        chosen |= matches
    return tuple(name for name in known if name in chosen)
