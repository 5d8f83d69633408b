"""The record of why a shard waits, like a condition of an object in Kubernetes."""

from enum import StrEnum
from typing import NamedTuple

from meshd.scheduler.placement.pass_forecast import NextPass
from protocols.types import Instant, NodeId


class Awaited(StrEnum):
    """The things for which a shard can wait. The values appear in the control API."""

    GUARDIANS = "guardians"
    PREDECESSOR = "predecessor"
    CLAIM = "claim"
    INPUT_HOLDER = "input-holder"
    STAGE = "stage"
    RETRY = "retry"
    TURN = "turn"
    THIN_ROUTE = "thin-route"
    HOST = "host"
    BIDS = "bids"
    NODE = "node"
    BACKOFF = "backoff"
    OUTAGE = "outage"
    STORAGE = "storage"
    PASS = "pass"
    ACCEPTANCE = "acceptance"
    PIPELINE = "pipeline"
    INPUTS = "inputs"
    SLOT = "slot"
    GPU = "gpu"
    POWER = "power"
    OTHER_RUNS = "other-runs"
    CONSUMERS = "consumers"
    PUBLICATION = "publication"
    SECOND_HOLDER = "second-holder"
    SINK = "sink"
    MISSING_SINK = "missing-sink"


class Wait(NamedTuple):
    """The reason why a shard waits, with the node concerned and the expected end if known."""

    reason: Awaited
    node: NodeId | None = None
    until: Instant | None = None
    shards_ahead: int = 0
    jobs_ahead: int = 0
    code: str = ""
    """The error code of the setback that has caused the wait, or ""."""
    next_pass: NextPass | None = None
