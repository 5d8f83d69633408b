"""Merges the revocations of several stores, so that a restore undoes none of them.

Revocations form a grow-only set, so the merge is a union. The node verifies the signed ones again
at its start, and enforces only those of operators that it trusts. The same holds for the
successions and retirements of operators' keys.
"""

from collections.abc import Iterable

from meshd.core.roster import StatementEntry
from meshd.core.trust.operator_keys import KEY_ROW
from meshd.network.gossip.saved_statements import REVOKED_ROW, SAVED_ROW, listed_rows
from protocols.certificate import CertificateRevocation, Revocations, TokenRevocation


def merge_revocations(rows: Iterable[tuple[str, bytes]]) -> dict[str, bytes]:
    """Return the rows that hold every revocation among the valid rows of several stores.

    Of two versions of one statement, the one that gossip prefers is kept. A later revocation list
    may lack entries of an earlier one, so the entries of all lists get rows of their own.
    """
    merged: dict[str, bytes] = {}
    latest: dict[str, StatementEntry] = {}
    for key, value in rows:
        if key.startswith((REVOKED_ROW.prefix, KEY_ROW.prefix)):
            merged[key] = value
        if not key.startswith(SAVED_ROW.prefix):
            continue
        entry = SAVED_ROW.decode(value)
        body = entry.statement.body
        if not isinstance(body, Revocations | CertificateRevocation | TokenRevocation):
            continue
        if isinstance(body, Revocations):
            merged.update(listed_rows(entry.statement.author, body))
        if key not in latest or entry.replaces(latest[key]):
            latest[key] = entry
            merged[key] = value
    return merged
