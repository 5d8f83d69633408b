"""Collects the keywords of a CCSDS message, and notices those that are given more than once."""

from collections.abc import Iterable
from typing import Any

from protocols.errors import InputError


class Keywords(dict[str, Any]):
    """The last value of each keyword in one message, and the keywords whose values disagree."""

    def __init__(self, pairs: Iterable[tuple[str, Any]] = ()) -> None:
        super().__init__()
        self.repeated: set[str] = set()
        for keyword, value in pairs:
            self.add(keyword, value)

    def add(self, keyword: str, value: Any) -> None:
        """Set a keyword, and note it if it already had another value."""
        if keyword in self and self[keyword] != value:
            self.repeated.add(keyword)
        self[keyword] = value

    def check_single(self, code: str, used: Iterable[str]) -> None:
        """Raise an InputError with `code` if one of the `used` keywords has several values."""
        if self.repeated and (twice := sorted(self.repeated.intersection(used))):
            raise InputError(code, f"{twice[0]} is given more than once, with different values")
