"""Detects poison messages: letters on which a resident program fails again after each restart."""

import shlex
from collections.abc import Mapping
from itertools import islice

import msgspec

from protocols.resident import ERROR_CHARS_MAX
from protocols.types import PacketId

SUSPECTS_MAX = 8
"""Maximum number of unacknowledged letters that are remembered from a failure, oldest first."""

SUSPECT_FAILURES = 2
"""Number of consecutive failures with the same unacknowledged letter from which it is reported."""

REASON_CHARS_MIN = 100
"""Number of characters of a failure's description that are never cut to make room for advice."""


class SuspectLetter(msgspec.Struct, frozen=True, array_like=True):
    """A letter that a program had read, and not acknowledged, when it last failed."""

    number: int
    """The letter's number in the mailbox."""
    id: PacketId
    failures: int
    """Number of consecutive failures of the program in which that was so."""


def suspects_after_failure(
    earlier: tuple[SuspectLetter, ...], unacknowledged: Mapping[int, PacketId]
) -> tuple[SuspectLetter, ...]:
    """Count a failure against the letters that the process was working on, and clear all others.

    Args:
        unacknowledged: The ids of those letters by mailbox number.
    """
    failures = {suspect.number: suspect.failures for suspect in earlier}
    return tuple(
        SuspectLetter(number, letter, failures.get(number, 0) + 1)
        for number, letter in islice(sorted(unacknowledged.items()), SUSPECTS_MAX)
    )


def with_advice(error: str, suspects: tuple[SuspectLetter, ...], program: str, node: str) -> str:
    """Add to a failure's description the letter that may cause it, and the command that drops it.

    The advice is conditional, because a program may fail on every letter, or beside one.
    """
    failures = max((suspect.failures for suspect in suspects), default=0)
    if failures < SUSPECT_FAILURES:
        return error
    first, *others = (suspect for suspect in suspects if suspect.failures == failures)
    also = f", and on {', '.join(str(other.number) for other in others)}" if others else ""
    advice = (
        f"; in its last {failures} failures it was working on letter {first.number} ({first.id})"
        f"{also}; if letter {first.number} is the cause, drop it with: meshd resident exec "
        f"{program} --on {shlex.quote(node)} -- meshd letter rm {first.number}"
    )
    reason = error[: max(REASON_CHARS_MIN, ERROR_CHARS_MAX - len(advice))]
    return (reason + advice)[:ERROR_CHARS_MAX]
