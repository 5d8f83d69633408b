"""The requests that drain a node and end its drain."""

from meshd.core import DrainChanged, Draining
from meshd.core.answers import RequestResult
from meshd.core.operator_requests import (
    DrainEnded,
    EndDrain,
    StartDrain,
)
from meshd.node.requests.context import AskedNode, RequestContext
from meshd.node.requests.procedure import Procedure, WaitUntil
from meshd.scheduler.jobs.holder.held_shard import RunState
from protocols.types import SECOND

DRAIN_S = 10.0
"""Maximum real time that a drain waits for running shards, result transfers, packets in flight
and the handover of model replicas.
"""


def start(context: RequestContext, request: StartDrain) -> Procedure[RequestResult]:
    """Stop accepting work, wait for the current work, and hand back what has not finished."""
    node = context.node
    pace = node.cluster.pace
    within_ns = request.within_ns
    if within_ns is None:
        within_ns = pace.stretch(round(DRAIN_S * SECOND))
    yield DrainChanged(drained=True)
    yield Draining(context.clock.now() + within_ns)
    within_s = pace.real_ns(within_ns) / SECOND
    yield WaitUntil(lambda: not (node.is_drained and is_busy(node)), within_s)
    if node.is_drained:  # Another client may have undrained the node meanwhile.
        yield Draining(0)
    return RequestResult()


def end(context: RequestContext, request: EndDrain) -> Procedure[DrainEnded]:
    """Accept work and relay packets again, and answer once the node has announced its slots."""
    node = context.node

    def has_announced_slots() -> bool:
        beacon = node.scheduler.loads.beacon_of(context.me, context.clock.now())
        return beacon is not None and beacon.slots == node.scheduler.runner.policy.slots

    was_drained = node.is_drained
    yield DrainChanged(drained=False)
    # Beacons are rate-limited, and a job that is submitted before the next would find no slot.
    yield WaitUntil(has_announced_slots, DRAIN_S)
    return DrainEnded(was_drained)


def is_busy(node: AskedNode) -> bool:
    """Return whether a drain should keep waiting for a shard or for a packet in flight."""
    shards = node.scheduler.runner.held.values()
    if any(shard.state in (RunState.RUNNING, RunState.DONE) for shard in shards):
        return True
    packets = node.forwarder.tables().custody.packets.values()
    return any(custody.sent_to is not None for custody in packets)
