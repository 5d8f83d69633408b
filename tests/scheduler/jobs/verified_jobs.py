"""Submits jobs with `verify` to a coordinator, and reads where their copies are offered."""

from meshd.core import Effect
from protocols.job import Offer
from protocols.types import SECOND, NodeId
from tests.scheduler.jobs.coordinator_harness import CoordinatorHarness, messages

T0 = 1_000 * SECOND
"""The time at which each test starts."""


def offers(effects: list[Effect]) -> list[tuple[NodeId, int]]:
    return [
        (node, message.shard) for node, message in messages(effects) if isinstance(message, Offer)
    ]


def place_all(harness: CoordinatorHarness) -> list[Effect]:
    """Run the coordinator's timers for a second, so that unanswered auctions place their shards."""
    effects: list[Effect] = []
    while (at := harness.coordinator.next_deadline()) is not None and at < T0 + SECOND:
        effects += harness.coordinator.wake(at)
    return effects


def submit_verified(
    harness: CoordinatorHarness, verify: str, **more: object
) -> list[tuple[NodeId, int]]:
    """Submit a job with `verify`, and return the (node, row) of each resulting offer."""
    return offers([*harness.submit(verify=verify, **more), *place_all(harness)])
