"""Invariants of streams and served models, which are checked at the programs that use them."""

from collections.abc import Container, Iterable, Sequence
from dataclasses import dataclass

from meshd.apps.serving.logic.tombstones import NAME_CONFLICT
from protocols.types import SECOND, Instant, NodeId
from sim.engine.simulator import Simulator
from sim.invariants.invariant import require
from sim.invariants.liveness import are_connected, settled_links
from sim.invariants.waivers import Waiver, waive
from sim.outcomes.outcome import RequestOutcome, StreamOutcome

RECOVERY_NS = 45 * SECOND
"""Time after the last fault within which served models must answer again.

It covers a controller's 30 s exclusion of a node, a stream's 8 s of backoff and a model's loading.
"""

REUNION_NS = 10 * SECOND
"""Time within which two controllers that can reach each other again must agree on one of them."""


def check_bytes(stream: StreamOutcome, sent: bytes, offset: int, data: bytes) -> None:
    """Check what a stream's receiver has read at `offset`. Empty `data` ends the stream."""
    is_new = not data or offset == stream.delivered_bytes
    require(is_new, "a stream's bytes reach an application at most once", stream, offset)
    is_next = data == sent[offset : offset + len(data)]
    require(is_next, "a stream's bytes arrive once and in order", stream, offset)
    require(bool(data) or offset == len(sent), "a stream ends after its last byte", stream, offset)


def check_answer(waiting: Sequence[RequestOutcome], number: int, expected: int) -> None:
    """Check that an answer has the number of the oldest request that is still waiting."""
    is_next = bool(waiting) and number == expected
    require(is_next, "every request gets exactly one answer, in order", number, expected)


def check_output(request: RequestOutcome, output: bytes, correct: Container[bytes]) -> None:
    """Check that an answer is the output, for the request's input, of a model with its name."""
    require(output in correct, "an answer belongs to its request", request)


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


@dataclass(slots=True)
class ModelFacts:
    """A model that a scenario has served, with what the nodes that are alive know of it."""

    id: int
    name: str
    origin: str
    is_stopped: bool
    """Whether a client has stopped the model."""
    is_stop_kept: bool
    """Whether a member of its group that has learnt of the stop is alive, with the same disk."""
    is_origin_intact: bool
    """Whether the origin is alive, and has kept its disk since it served the model."""
    controllers: list[str]
    reason: str | None
    """The reason for the model's end that its origin reports, or None if it knows of no end."""


def latest_by_name(models: Iterable[ModelFacts]) -> dict[str, ModelFacts]:
    """Return the model that has the right to each name."""
    return {model.name: model for model in sorted(models, key=lambda model: model.id)}


def is_owed(model: ModelFacts) -> bool:
    """Return whether the latest model of a name must be served, because nothing has ended it."""
    return model.is_origin_intact and not model.is_stopped


def check_models(simulator: Simulator, models: Sequence[ModelFacts]) -> None:
    """Check which nodes control each model after the mesh has recovered.

    Nodes that a gap between contacts separates, or has just separated, may each be a controller.
    """
    links = settled_links(simulator, REUNION_NS)

    def have_met(ones: Iterable[str], others: Sequence[str]) -> bool:
        pairs = ((one, other) for one in ones for other in others if one != other)
        return any(are_connected(simulator, links, *pair) for pair in pairs)

    def is_excused(has_kept_state: bool) -> bool:
        assert simulator.checker is not None
        return waive(simulator.checker.reached, Waiver.LOST_MODEL, not has_kept_state)

    for model in models:
        controllers = model.controllers
        is_undone = model.is_stopped and controllers and not is_excused(model.is_stop_kept)
        require(not is_undone, "a stopped model stays stopped", model)
        is_revoked = model.origin in simulator.revoked
        require(not (is_revoked and controllers), "a revoked node's model is cancelled", model)
        was_revoked = simulator.was_revoked(model.origin)
        latest = latest_by_name(models)[model.name]
        is_missing = model is latest and not (controllers or model.is_stopped or was_revoked)
        is_orphan = is_missing and not is_excused(model.is_origin_intact)
        is_one = not is_orphan and not have_met(controllers, controllers)
        require(is_one, "a served model has one controller", model)
        if model is not latest:
            is_alone = not have_met(controllers, latest.controllers)
            require(is_alone, "one name means one served model", model, latest)
            has_lost = is_owed(model) and have_met([model.origin], latest.controllers)
            is_told = not has_lost or model.reason == NAME_CONFLICT
            require(is_told, "the owner of a replaced model is told", model, latest)


def check_replicas(simulator: Simulator, host: str, controllers: Iterable[NodeId]) -> None:
    """Check the controllers of the replicas on a node after the mesh has recovered."""
    revoked = simulator.revoked.intersection(map(simulator.name_of, controllers))
    require(not revoked, "no replica serves a revoked controller", host, sorted(revoked))
