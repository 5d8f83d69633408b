"""Invariants of streams and served models, which are checked at the programs that use them."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import combinations

from protocols.types import SECOND, Instant
from sim.engine.simulator import Simulator
from sim.invariants.invariant import require
from sim.invariants.liveness import are_connected, settled_links
from sim.outcomes.outcome import RequestOutcome, StreamOutcome

RECOVERY_NS = 45 * SECOND
"""Time after the last fault within which served models must answer again.

It covers a controller's 30 s exclusion of a node, a stream's 8 s of backoff and a model's loading.
"""

REUNION_NS = 10 * SECOND
"""Time within which two controllers that can reach each other again must agree on one of them."""


def check_bytes(stream: StreamOutcome, sent: bytes, offset: int, data: bytes) -> None:
    """Check what a stream's receiver has read at `offset`. Empty `data` ends the stream."""
    is_next = data == sent[offset : offset + len(data)]
    require(is_next, "a stream's bytes arrive once and in order", stream, offset)
    require(bool(data) or offset == len(sent), "a stream ends after its last byte", stream, offset)


def check_answer(waiting: Sequence[RequestOutcome], number: int, expected: int) -> None:
    """Check that an answer has the number of the oldest request that is still waiting."""
    is_next = bool(waiting) and number == expected
    require(is_next, "every request gets exactly one answer, in order", number, expected)


def check_output(request: RequestOutcome, output: bytes, correct: bytes) -> None:
    """Check that an answer holds the model's output for the request's own input."""
    require(output == correct, "an answer belongs to its request", request)


def check_recovered(
    streams: Iterable[StreamOutcome], requests: Iterable[RequestOutcome], recovered_at: Instant
) -> None:
    """Check the streams and requests that were begun before all faults ended at `recovered_at`.

    Each must have ended, and no request may have timed out long after that time.
    """
    for stream in streams:
        has_ended = stream.ended_at is not None or stream.opened_at > recovered_at
        require(has_ended, "every stream ends", stream)
    for request in requests:
        ended_at = request.ended_at
        is_late = ended_at is None or (
            request.code == "time-out" and ended_at > recovered_at + RECOVERY_NS
        )
        require(not is_late or request.sent_at > recovered_at, "every request is answered", request)


def check_controllers(
    simulator: Simulator, model: str, controllers: Sequence[str], *, is_stopped: bool
) -> None:
    """Check which nodes control a model after the mesh has recovered.

    Nodes that a gap between contacts separates, or has just separated, may each be a controller.
    """
    if is_stopped:
        require(not controllers, "a stopped model stays stopped", model, controllers)
        return
    links = settled_links(simulator, REUNION_NS)
    has_rivals = any(are_connected(simulator, links, *two) for two in combinations(controllers, 2))
    is_one = bool(controllers) and not has_rivals
    require(is_one, "a served model has one controller", model, controllers)
