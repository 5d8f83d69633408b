"""Checks the kinds of events that `meshd events --only` is asked for."""

from collections.abc import Collection
from pathlib import Path

from meshd.base.names import did_you_mean
from meshd.host.adapters.terminal import print_warning
from protocols.errors import InputError

_NAMES = """
    addresses-changed bad-version blob-damaged blob-failed blob-stored bootstrap-full cannot-listen
    certificate-file-stale certificate-renewed clock-differs clock-jumped clock-reset clock-slowed
    copies-surplus disconnected duplicate-key elements equivocation fault-ended fault-injected
    file-expired file-lost file-refused file-skipped forged-source gossip-table-full internal job
    job-cancelled job-ended job-exists job-forgotten job-given-up job-late job-removed kept-full
    letter-arrived letter-kept letter-refused letter-settled link-down link-failed link-up
    listings-full missed
    model-cancelled model-moved model-taken-over name-conflict node-cleared node-gone node-left
    node-replaced node-suspected not-exposed operator-keys-changed outputs-removed
    outputs-superseded outputs-withdrawn packet-arrived
    packet-dropped packet-lost plan record-from-future renewal-delivered request-failed
    request-refused resident-failed resident-rolled-back resident-state result-unfetched
    results-expired revoked row-set-aside service-answered service-committed
    service-exists service-stopped services-full site-changed sky-fetch-failed sky-mismatch
    sky-not-followed sky-versions-dropped sky-versions-full standing-ended
    standing-full standing-recovered standing-reset standing-result standing-result-lost
    standing-state store-writable unknown-job
"""
"""The names in `EVENT_KINDS`, separated by white space."""

EVENT_KINDS = frozenset(_NAMES.split())
"""The kinds of events that have a fixed name. A daemon also reports errors under their codes."""

LISTED_PREFIXES = ("job-", "link-", "node-")
"""Prefixes for which `EVENT_KINDS` is complete, so that a guess such as "node-down" is refused."""

CODES_FILE = Path(__file__).with_name("error_codes.txt")
"""The file that lists the known error codes, one per line. `make docs` writes it."""


def check_event_kind(kind: str, recent: Collection[str]) -> None:
    """Refuse an unknown kind of event, or warn of it if it may be an error code.

    Args:
        kind: The value of `--only`.
        recent: The kinds of the daemon's recent events, which may come from another release.

    Raises:
        InputError: "usage" if the kind is neither an event nor a possible error code.
    """
    known = sorted({*EVENT_KINDS, *recent})
    if kind in known:
        return
    message = f"--only: {kind!r} is not a known kind of event"
    hint = did_you_mean(kind, known, 3) or "; run meshd events to see the recent kinds"
    if kind.startswith(LISTED_PREFIXES) or kind not in CODES_FILE.read_text("utf-8").split():
        raise InputError("usage", message + hint)
    print_warning(f"{message}, so it can only match an error with that code{hint}")
