"""The signals with which gossip reports accepted and expired statements to the rest of a node."""

from __future__ import annotations

from meshd.core import (
    Effect,
    ElementsReceived,
    NodeForgotten,
    SkyStatementAccepted,
    StatementAccepted,
)
from protocols.outage import OutageSchedule
from protocols.record import (
    Bookings,
    LinkState,
    Orbit,
    PassReport,
    Presence,
    Statement,
    SuspicionReport,
)
from protocols.sky import SkyHoldings, SkyManifest
from protocols.types import Instant

_EMPTY_REPORTS = (LinkState((), ()), PassReport(()), SuspicionReport(()))
"""The reports that hold for a node that has just started, although it does not publish them."""


def withdrawal_signals(statement: Statement, now: Instant) -> list[Effect]:
    """Return the signals that undo an expired statement in the node's other state machines."""
    match statement.body:
        case Presence():
            return [NodeForgotten(statement.author)]
        case LinkState():
            return [StatementAccepted(statement.author, LinkState((), ()), now)]
        case SuspicionReport():
            return [StatementAccepted(statement.author, SuspicionReport(()), now)]
        case _:
            return []


def is_outage_schedule(effect: Effect) -> bool:
    """Return whether an effect reports an accepted outage schedule."""
    return isinstance(effect, StatementAccepted) and isinstance(effect.body, OutageSchedule)


def needs_no_correction(body: object) -> bool:
    """Return whether a node's statement from before a restart makes it publish no replacement.

    Bookings lapse by themselves, and an empty report is what a node that has just started believes.
    """
    return isinstance(body, Bookings) or body in _EMPTY_REPORTS


def accepted_signal(statement: Statement) -> Effect:
    """Return the effect that reports an accepted statement to the rest of the node.

    Orbital elements become `ElementsReceived` for the driver, which computes the contact plans.
    Manifests and holdings become `SkyStatementAccepted`, and everything else
    `StatementAccepted`.
    """
    body = statement.body
    if isinstance(body, Orbit):
        return ElementsReceived(body, statement.author, statement.issued_at)
    if isinstance(body, SkyManifest | SkyHoldings):
        return SkyStatementAccepted(statement.author, body, statement.issued_at)
    return StatementAccepted(statement.author, body, statement.issued_at)
