"""Rewords errors about the keys of a job, so that they name the options which set those keys."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from meshd.base.intake.documents import ParsedDocument
from meshd.client.options.groups import option_of_key
from protocols.errors import MeshError, reword
from protocols.faults import KeyFault, parts_of


@contextmanager
def naming_options(*groups: Any) -> Iterator[None]:
    """Reword the message of an error for a command that has some groups of options."""
    try:
        yield
    except MeshError as error:
        if error.faults:
            options = option_of_key(*groups)
            named = (KeyFault((), reworded(each.message, options)) for each in error.faults)
            reword(error, ParsedDocument({}).report(named))
        raise


def reworded(text: str, options: Mapping[str, str], form: str = "--{}") -> str:
    """Return a message in which each key that one of `options` sets has that option's name.

    Args:
        options: The result of `option_of_key`.
        form: The format in which an option's name is written.
    """
    parts = list(parts_of(text))
    for index in range(1, len(parts), 2):
        option, item = find_option(parts[index], options)
        parts[index] = form.format(option) + item.replace(".", " ", 1) if option else parts[index]
    return "".join(parts)


def find_option(key: str, options: Mapping[str, str]) -> tuple[str, str]:
    """Return the option that sets a key, or "", and the path of the item that the key is in it."""
    key = key.strip("'")
    known = (each for each in options if f"{key}.".startswith((f"{each}.", f"{each}[")))
    longest = max(known, key=len, default="")
    return options.get(longest, ""), key.removeprefix(longest)
