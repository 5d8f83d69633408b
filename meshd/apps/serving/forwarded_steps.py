"""Duplicate suppression for the hidden states that one stage sends to the next.

A client cannot see that a step is still crossing a slow link between two stages, so it retries the
step. The stage before that link can, and drops the retry instead of sending its output twice.
"""

from typing import NamedTuple

from meshd.apps.serving.messenger import QueuedMessage
from meshd.network.streams.connection import BULK_SEGMENT_BYTES
from protocols.serve import Step
from protocols.types import SECOND, Instant

ACKNOWLEDGED_NS = SECOND
"""Time within which a small step may have arrived although it has not been acknowledged yet."""


class _Forwarded(NamedTuple):
    key: object
    message: QueuedMessage
    at: Instant


class ForwardedSteps:
    """The latest step that a stage has forwarded in each session, until it is acknowledged."""

    def __init__(self) -> None:
        self._latest: dict[int, _Forwarded] = {}

    def add(self, step: Step, message: QueuedMessage | None, now: Instant) -> None:
        """Record the message with the output of a step, which is None if it could not be sent."""
        self.forget(step.session)
        if message is not None:
            self._latest[step.session] = _Forwarded(_key_of(step), message, now)

    def forget(self, session: int) -> None:
        self._latest.pop(session, None)

    def is_under_way(self, step: Step, now: Instant) -> bool:
        """Return whether the output of the same step is still on its way to the next stage."""
        latest = self._latest.get(step.session)
        if latest is None or latest.key != _key_of(step):
            return False
        is_recent = now - latest.at < ACKNOWLEDGED_NS
        return latest.message.pending_bytes > (BULK_SEGMENT_BYTES if is_recent else 0)

    def pending_sessions(self) -> list[int]:
        """Forget the steps that have arrived or are lost, and return the sessions of the others."""
        self._latest = {s: each for s, each in self._latest.items() if each.message.pending_bytes}
        return list(self._latest)


def _key_of(step: Step) -> object:
    return step.position, step.tokens, step.route, step.silent, step.sampling is None
