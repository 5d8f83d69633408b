"""The contacts of one site or one pair of sites, with an index for lookups by time."""

from bisect import bisect_right
from collections.abc import Iterator
from functools import cached_property
from operator import attrgetter
from typing import NamedTuple

from protocols.types import Instant

BLOCK_CONTACTS = 16
"""Minimum number of contacts in a block of a `ContactList`. A shorter list needs no index."""

_BEGIN = attrgetter("begin")
"""The key by which a `ContactList` is sorted."""


class Contact(NamedTuple):
    """A time interval [begin, finish) in which a site can send to the site with index `peer`."""

    peer: int
    begin: Instant
    finish: Instant
    rate_bps: float
    """The rate towards `peer`, which may differ from that of the opposite direction."""


class ContactList(tuple[Contact, ...]):
    """A tuple of contacts in order of their start, whose lookups skip those that have ended.

    Contacts overlap, so a binary search alone would miss a long one that began early. The list is
    therefore cut into blocks, and each block repeats the earlier contacts that are still open when
    it begins. A lookup reads one block, however long the plan is.
    """

    def near(self, at: Instant) -> tuple[Contact, ...]:
        """Return a few contacts in order of their start, among them all that are open at `at`."""
        return self if len(self) <= BLOCK_CONTACTS else self._block_at(at).contacts

    def open_at(self, at: Instant) -> list[Contact]:
        """Return the contacts that are open at an instant, in order of their start."""
        return [contact for contact in self.near(at) if contact.begin <= at < contact.finish]

    def ending_after(self, at: Instant) -> Iterator[Contact]:
        """Yield the contacts that are open at an instant or begin later, in order of start."""
        contacts, rest = self._block_at(at) if len(self) > BLOCK_CONTACTS else (self, len(self))
        for contact in contacts:
            if at < contact.finish:
                yield contact
        for place in range(rest, len(self)):
            yield self[place]

    def count_begun(self, at: Instant) -> int:
        """Return the number of contacts that begin by `at`, which is the index of the next one."""
        return bisect_right(self, at, key=_BEGIN)

    def _block_at(self, at: Instant) -> _Block:
        begins, blocks = self._index
        return blocks[bisect_right(begins, at)]

    @cached_property
    def _index(self) -> tuple[list[Instant], list[_Block]]:
        """The start time of every block but the first, and all blocks.

        A block adds at least as many contacts as it repeats, so the index has linear size.
        """
        blocks = []
        repeated: tuple[Contact, ...] = ()
        place = 0
        while place < len(self):
            rest = min(len(self), place + max(BLOCK_CONTACTS, len(repeated)))
            contacts = repeated + self[place:rest]
            blocks.append(_Block(contacts, rest))
            if rest < len(self):
                repeated = tuple(each for each in contacts if each.finish > self[rest].begin)
            place = rest
        return [self[block.rest].begin for block in blocks[:-1]], blocks


class _Block(NamedTuple):
    """All contacts of a `ContactList` that can be open in one period."""

    contacts: tuple[Contact, ...]
    rest: int
    """Index in the list of the first contact that begins after the period."""


NO_CONTACTS = ContactList()
"""The contacts of a site, or of a pair of sites, that has none."""
