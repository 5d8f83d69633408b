"""Decides from a provider's status whether a pass is rented."""

import re

from meshd.base.names import fold
from meshd.orbits.contacts.booking_check import RowUse
from protocols.errors import InputError

_RENTED = (
    *("scheduled", "prepass", "pass", "postpass", "completed"),  # AWS Ground Station
    *("booked", "confirmed", "reserved", "accepted", "approved", "rented", "committed"),
    *("active", "ongoing", "inprogress", "complete", "done", "succeeded", "ok"),
)
"""The statuses of a rented pass, in lower case and without punctuation."""

_NOT_RENTED = (
    *("available", "scheduling", "failedtoschedule", "failed", "awsfailed"),  # AWS Ground Station
    *("cancelling", "cancelled", "awscancelled"),  # AWS Ground Station
    *("canceling", "canceled", "providercancelled", "rejected", "declined", "denied", "refused"),
    *("unavailable", "notavailable", "withdrawn", "deleted", "expired", "aborted", "free"),
    *("pending", "requested", "tentative", "unconfirmed", "unscheduled"),
    *("notbooked", "notscheduled", "notconfirmed"),
)
"""The statuses of a pass that is not rented, not yet or no longer, written like `_RENTED`."""


def denies_rental(status: str) -> bool:
    """Return whether a further status of a row speaks against booking its pass.

    Not all of `_NOT_RENTED` do: an antenna may be "available", and an invoice "pending".
    """
    denials = "cancel|reject|fail|declin|denied|refus|withdr|abort|delet|expired|unavailable"
    return bool(re.search(denials, fold(status)))


def use_of(status: str) -> RowUse:
    """Return whether a row with this status can book its pass, or can cancel it.

    Raises:
        InputError: "bad-booking" if the status is empty or unknown.
    """
    word = fold(status).replace("-", "")
    if word in _RENTED:
        return RowUse.BOOK
    if word in _NOT_RENTED:
        return RowUse.CANCEL
    problem = f"{status[:60]!r}, which is not known" if status else "empty"
    advice = "write SCHEDULED if the pass is rented, or else CANCELLED"
    raise InputError("bad-booking", f"its status is {problem}; {advice}")
