"""Reads the files of booked passes with which a daemon starts, or a query is made."""

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from meshd.base.intake.text import decode
from meshd.host.adapters.user_files import read_members
from meshd.orbits.contacts.booking_check import with_bookings
from meshd.orbits.contacts.link_policy import LinkPolicy
from meshd.orbits.sky.sources import LoadedSky
from meshd.queries.interchange.bookings import read_bookings


def load_bookings(paths: Sequence[str], loaded: LoadedSky, policy: LinkPolicy) -> LoadedSky:
    """Return a loaded constellation with the bookings in some files, and the warnings about them.

    Raises:
        InputError: "unreadable-file", or any error of `read_bookings` and `with_bookings`.
    """
    documents = (decode(data, name) for path in paths for name, data in read_members(Path(path)))
    sky, warnings = with_bookings(loaded.sky, policy, read_bookings(documents))
    return replace(loaded, sky=sky, cautions=(*loaded.cautions, *warnings))
