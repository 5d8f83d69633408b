"""Estimates when a node last ran, if its store has no steady clock to tell that.

Releases up to 0.4.0 stored none. The dates in their other rows stand in for it, so that a wrong
date at the first start after an upgrade is a jump like any other, and expires nothing.
"""

from collections.abc import Iterator

from meshd.cluster.clocks import CORRECTION_MAX_NS
from meshd.cluster.steady_clock import CLOCK_ROW, DOWNTIME_MAX_NS
from meshd.network.files.published import FILE_ROW
from meshd.network.gossip.saved_statements import SAVED_ROW
from meshd.network.letters.mailbox import EARLY_ROW, LIFETIME_MAX_NS, MAIL_ROW
from meshd.network.letters.outbox import LETTER_ROW
from meshd.node.row_checks import Rows
from meshd.scheduler.jobs.states import JOB_ROW
from meshd.scheduler.standing.origin_rows import COLLECTED_ROW
from protocols.record import LinkState, Presence
from protocols.types import Instant


def last_date(rows: Rows, now: Instant) -> Instant | None:
    """Return the latest date at which validated rows show that their node was running.

    Dates in the future are left out. One of them may stem from a wrong clock, and continuing from
    it would age all other data.

    Returns:
        The date, or None if the rows have a steady clock or show no date.
    """
    if any(key == CLOCK_ROW.prefix for key, _ in rows):
        return None
    return max((at for at in _dates(rows, now) if at <= now + CORRECTION_MAX_NS), default=None)


def _dates(rows: Rows, now: Instant) -> Iterator[Instant]:
    for _, entry in SAVED_ROW.read(rows):
        if isinstance(entry.statement.body, Presence | LinkState):
            yield entry.statement.issued_at
    for key, value in rows:
        if key.startswith(FILE_ROW.prefix):
            yield FILE_ROW.decode(value).published_at
        elif key.startswith(JOB_ROW.prefix):
            job = JOB_ROW.decode(value)
            yield max(job.submitted_at, job.ended_at)
        elif key.startswith(COLLECTED_ROW.prefix):
            yield COLLECTED_ROW.decode(value).stored_at
        elif key.startswith((MAIL_ROW.prefix, EARLY_ROW.prefix)):
            yield MAIL_ROW.decode(value).arrived_at
        elif key.startswith(LETTER_ROW.prefix):
            # A letter shows only the earliest time at which it can have been posted. That is too
            # rough to doubt a date which ordinary downtime explains.
            expires_at = LETTER_ROW.decode(value).letter.expires_at
            if now > expires_at + DOWNTIME_MAX_NS:
                yield max(0, expires_at - LIFETIME_MAX_NS)
