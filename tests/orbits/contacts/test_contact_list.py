"""Tests that lookups in a list of contacts agree with brute force, and read only a few of them."""

from random import Random

import pytest

from meshd.orbits.contacts.contact_list import BLOCK_CONTACTS, Contact, ContactList


@pytest.mark.parametrize("count", [0, 1, BLOCK_CONTACTS, BLOCK_CONTACTS + 1, 300])
def test_lookups_agree_with_a_scan_of_all_contacts(count: int):
    rng = Random(count)
    begins = sorted(rng.randrange(100) for _ in range(count))
    contacts = ContactList(
        Contact(peer, begin, begin + rng.choice([1, 2, 5, 200]), 1.0)
        for peer, begin in enumerate(begins)
    )
    for at in range(-1, 302):
        assert contacts.open_at(at) == [each for each in contacts if each.begin <= at < each.finish]
        assert list(contacts.ending_after(at)) == [each for each in contacts if at < each.finish]
        assert contacts.count_begun(at) == sum(begin <= at for begin in begins)


def test_a_permanent_contact_does_not_make_a_lookup_read_the_past():
    fibre = Contact(0, 0, 50_000, 1.0)
    passes = [Contact(1, begin, begin + 4, 1.0) for begin in range(0, 50_000, 5)]
    contacts = ContactList([fibre, *passes])
    assert contacts.open_at(49_996) == [fibre, passes[-1]]
    assert max(len(contacts.near(at)) for at in range(0, 50_000, 7)) == BLOCK_CONTACTS + 1
