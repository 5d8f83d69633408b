"""Faults that know the key which they are about, and the keys which their messages name.

A command calls a key by its option, and a project by the key of its table. Each can therefore
reword a message without searching it, which could mistake a user's value for a key.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from string.templatelib import Template, convert
from typing import TypeAlias

KeyPath: TypeAlias = tuple[str | int, ...]
"""The path to a value in a document, as keys and list indices: `("stages", "map", "inputs", 2)`."""


@dataclass(frozen=True, slots=True)
class KeyFault:
    """One error in a document: the path of the offending key, and a message that names the key."""

    place: KeyPath
    message: str
    code: str = ""
    """The error code, if it differs from the usual one for the document's format."""


class KeyedText(str):
    """A message that knows where it names keys. msgspec encodes it only after `str`."""

    parts: tuple[str, ...]
    """The pieces of the message. Every second one is a key, perhaps in quotes, or an option."""

    @classmethod
    def from_parts(cls, parts: Sequence[str]) -> KeyedText:
        text = cls("".join(parts))
        text.parts = tuple(parts)
        return text


def keyed(template: Template) -> str:
    """Format a t-string as a `KeyedText`, which remembers its keys.

    A key is written in angle brackets, as in `t"<'user'> needs an <--image>"`, or is a value with
    the format `key`. A value that is a `KeyedText` keeps its keys.
    """
    parts = [""]
    for item in template:
        pieces: Sequence[str]
        if isinstance(item, str):
            pieces = re.split(r"<('?[-\w.]+'?)>", item)
        elif item.format_spec == "key":
            pieces = ("", convert(item.value, item.conversion), "")
        elif isinstance(item.value, KeyedText):
            pieces = item.value.parts
        else:
            pieces = (format(convert(item.value, item.conversion), item.format_spec),)
        parts[-1:] = [parts[-1] + pieces[0], *pieces[1:]]
    return KeyedText.from_parts(parts)


def parts_of(text: str) -> tuple[str, ...]:
    """Return the `parts` of a `KeyedText`. Any other text is one part, and names no key."""
    return text.parts if isinstance(text, KeyedText) else (text,)
