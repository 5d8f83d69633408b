"""The messages that nodes put into notes and frames, as they were worded before revision 3.

A recording holds a checksum of each effect, which covers the text of its message. To replay an
older recording, `with_earlier_wording` puts the old phrases back before the checksums are compared.
"""

from __future__ import annotations

from dataclasses import replace

import protocols
from meshd.core import Effect, Note, SendFrame
from protocols.link import Bye

REWORDED_IN = 3
"""The revision that introduced today's wording."""

EARLIER_PHRASES = {
    "the peer uses version ": "it speaks version ",
    ", but this daemon uses ": ", this daemon ",
    "the peer's hello names node ": "its hello says ",
    " uses a different ": " has another ",
    " no longer has a valid certificate": " is no neighbour here any more",
    " is not valid: ": " does not hold: ",
    ", but this daemon requires one": ", and this daemon trusts operators",
    "the message is not an array that starts with": "a frame is no array that begins with",
    "no message type has the tag ": "no message is called ",
    " has an invalid signature": " is not signed by it",
    "not a valid CID: ": "not a blob's name: ",
    "followed by 52 characters from a-z and 2-7": "and 52 more of a-z, 2-7",
    " is not a valid job id": " is no job id",
    "the row is not a delivered shard": "it is no delivered shard",
    "the row is not a piece": "it is no piece",
    "the job's Raft state cannot be decoded": "the head of its record",
    "); expected a site": "); due is a site",
    "returned a hop from ": "leads from ",
    "has only contacts, no positions": "has contacts alone, and no positions",
}
"""Each reworded phrase, mapped to the phrase that releases 0.1.0 and 0.2.0 used."""


def with_earlier_wording(effect: Effect) -> Effect:
    """Return the effect as a node before revision 3 would have worded it."""
    match effect:
        case Note(fields={"message": str(message)}):
            return replace(effect, fields={**effect.fields, "message": _earlier(message)})
        case SendFrame() if isinstance(bye := protocols.LINK.decode(effect.frame), Bye):
            return replace(
                effect, frame=protocols.LINK.encode(Bye(bye.code, _earlier(bye.message)))
            )
    return effect


def _earlier(message: str) -> str:
    for phrase, earlier in EARLIER_PHRASES.items():
        message = message.replace(phrase, earlier)
    return message
