"""The few parts of messages for people that another node or a client also reads as data.

Release 0.11.0 reports these facts nowhere else, and reads them in our messages too. Each text is
therefore written and read only here, and its wording is part of the protocol. Any other message may
be reworded freely. A new fact gets an error code or a field instead.

This release also sends each fact in a field, and prefers that field, so the next one can drop this
module. The blob is in `Finished.blob`, and the sequence number and the peer's code are in the
`detail` of an error. The headings of tails are in `RunsReport.headings`, `LogOutput.is_tail`,
`ChildReport.log_tails` and the `is_tail` of a log's entry.
"""

import re
from contextlib import suppress
from typing import Literal

from protocols import cid as cids
from protocols.errors import ProtocolError
from protocols.types import Cid

_BLOB_PREFIX = "blob "
"""The text before the id in the message of a run that has failed because of a blob."""

_LATER_RECORD = re.compile(r"already has (?:statement|list) (\d+)")
"""Pattern of the text that `describe_later_record` writes."""

_TAIL_HEADING = re.compile(rb"\[the end of its standard \w+\]\n")
"""Pattern of the line that `tail_heading` writes."""


def describe_faulty_blob(cid: Cid) -> str:
    """Return the message of a run that has failed because a blob is missing or damaged."""
    return _BLOB_PREFIX + cid


def faulty_blob(message: str) -> Cid | None:
    """Return the blob that `describe_faulty_blob` has named, or None for any other message."""
    with suppress(ProtocolError):
        return cids.check(message.removeprefix(_BLOB_PREFIX))
    return None


def describe_later_record(kind: Literal["statement", "list"], sequence: int) -> str:
    """Return the clause of a refusal that gives the sequence number of the record in force."""
    return f"the mesh already has {kind} {sequence}"


def later_record(message: str) -> int:
    """Return the number that `describe_later_record` has put in a message, or 0 if it has none."""
    found = _LATER_RECORD.search(message)
    return int(found[1]) if found else 0


def describe_peer_refusal(code: str, message: str) -> str:
    """Return the message of a link that a peer has refused with an error code and a message."""
    return f"{code}: {message}"


def peer_refusal_code(message: str) -> str:
    """Return the peer's error code in a message from `describe_peer_refusal`."""
    return message.partition(":")[0]


def tail_heading(stream: str) -> str:
    """Return the line of a job's log that introduces the end of standard "output" or "error"."""
    return f"[the end of its standard {stream}]\n"


def tail_headings(text: bytes) -> tuple[int, ...]:
    """Return the offsets of the lines that `tail_heading` has written in a UTF-8 text."""
    return tuple(found.start() for found in _TAIL_HEADING.finditer(text))


def begins_tail(text: str) -> bool:
    """Return whether a chunk of a log begins with a line that `tail_heading` has written."""
    return _TAIL_HEADING.match(text.encode(errors="replace")) is not None
