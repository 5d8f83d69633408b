"""The identity under which a resident program uses its node, and the names that are its own."""

from dataclasses import dataclass

from meshd.core import RunResident
from protocols.types import PacketId


@dataclass(frozen=True, slots=True)
class ProgramIdentity:
    """A resident program, as the caller of its own node's API."""

    key: str
    """The name with a hexadecimal suffix, which updates keep and no namesake shares."""
    name: str
    ports: tuple[str, ...] = ()
    """The ports whose letters the program may read."""
    run: str = ""
    """The id of the program's current run."""
    services: tuple[str, ...] = ()
    """The names of the services that the program may ask."""

    @classmethod
    def of(cls, order: RunResident) -> ProgramIdentity:
        """Return the identity of the program that an order starts."""
        settings = order.settings
        return cls(order.program, order.name, settings.ports, order.run, settings.services or ())

    @property
    def user(self) -> str:
        """The program's user. No token can have it, because their users are hexadecimal."""
        return f"resident-{self.key}"

    def mark_letter(self, letter: PacketId) -> PacketId:
        """Put the program's mark into a new letter's id, in place of the counter's first digits.

        The id then shows whose letter it is, also after a restart, and is no longer than others.
        """
        head, _, counter = letter.rpartition(".")
        return PacketId(f"{head}{self._letter_mark}{counter[-5:]}")

    def has_sent(self, letter: str) -> bool:
        """Return whether the id of a letter has this program's mark."""
        return self._letter_mark in letter

    @property
    def _letter_mark(self) -> str:
        return f".r{self.key[-6:]}"
