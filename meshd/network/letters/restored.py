"""Makes the letters in a store safe to use after that store was restored from a backup."""

from collections.abc import Mapping
from contextlib import suppress

from meshd.network.letters.mailbox import EARLY_ROW, MAIL_ROW, StoredLetter
from meshd.network.letters.numbering import EPOCH_ROW
from protocols.errors import UNREADABLE


def after_restore(rows: Mapping[str, bytes]) -> tuple[dict[str, bytes | None], list[StoredLetter]]:
    """Return the changes to a restored store's rows, and the letters that may be read again.

    The lost disk may have used further sequence numbers, so new letters get a new epoch. Outgoing
    letters keep their ids and their epoch, by which receivers recognise those that they have had.
    Every letter in the mailbox may have been read since the backup was taken.
    """
    changes: dict[str, bytes | None] = {}
    if EPOCH_ROW.prefix in rows:
        changes[EPOCH_ROW.prefix] = None
    letters: list[StoredLetter] = []
    for prefix in (MAIL_ROW.prefix, EARLY_ROW.prefix):
        for key in sorted(key for key in rows if key.startswith(prefix)):
            with suppress(*UNREADABLE):  # The node sets such a row aside when it starts.
                letters.append(MAIL_ROW.decode(rows[key]))
    return changes, letters
