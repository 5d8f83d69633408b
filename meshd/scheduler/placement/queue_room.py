"""The room in a node's queue, as a shard of a given priority and user finds it."""

from collections.abc import Sequence

from meshd.scheduler.placement.candidates import NEVER_NS, Candidate
from meshd.scheduler.placement.forecast import Booking
from meshd.scheduler.placement.slots import STOP_NS
from protocols.jobspec import DEFAULT_PRIORITY
from protocols.record import Beacon
from protocols.types import Duration

QUEUE_MAX = 64
"""Maximum number of shards that a node queues in addition to those running in its slots."""

REFILL_MIN = QUEUE_MAX // 4
"""Number of free places in a queue that was full at which waiting jobs are called at once."""

GPU_QUEUE_MAX = QUEUE_MAX - REFILL_MIN
"""Maximum number of queued shards that need GPUs, so that they leave places for the others."""

OWED_ROOM = 8
"""Number of shards that a full node is offered for a user who has had less than others."""

TURN_ROOM = 8
"""Number of places beyond `QUEUE_MAX` that only the turns of services can take."""


def ranked(
    node: Candidate,
    beacon: Beacon | None,
    booked: Sequence[int],
    priority: int,
    *,
    is_owed: bool,
) -> Candidate:
    """Return a candidate with the room and the wait that a shard of `priority` has there.

    Args:
        beacon: The node's load, or None if the node is out of contact.
        booked: The priority of each shard that this coordinator has on the node.
        is_owed: Whether the shard's user has had much less of the node than others.
    """
    lower = max(0, sum(each < priority for each in booked) - node.slots)
    equal = booked.count(priority)
    preempts = False
    if beacon is not None:
        counts = beacon.priorities or (0,) * DEFAULT_PRIORITY + (beacon.queued,)
        lower = max(lower, sum(counts[:priority]))
        equal = max(equal, sum(counts[priority : priority + 1]))
        is_first = not any(counts[priority:]) and all(each < priority for each in booked)
        preempts = is_first and beacon.preemptible is not None and beacon.preemptible < priority
    room = node.room + lower
    if is_owed and room <= 0 and not node.is_away:
        room = min(OWED_ROOM, equal)
    wait_ns = node.wait_ns
    if lower and not node.is_away and node.power is None:
        queued = max(lower, QUEUE_MAX - node.room)
        wait_ns = wait_ns * (queued - lower + node.slots) // (queued + node.slots)
    if preempts and node.power is None:
        wait_ns = min(wait_ns, STOP_NS)
    is_same = (room, wait_ns) == (node.room, node.wait_ns)
    return node if is_same else node._replace(room=room, wait_ns=wait_ns)


def behind_gpus(
    node: Candidate, places: int, booked: Sequence[Booking], queued: int, work_ns: Duration
) -> Candidate:
    """Return a candidate with the room and the wait of a shard that needs GPUs there.

    Beacons do not count GPUs, so this is a lower bound, which a bid replaces. The shards ahead are
    taken to be as long as this one, and the running ones to be half done.

    Args:
        places: The number of such shards that the node's GPUs hold at once.
        booked: This coordinator's shards with GPUs on the node, except those of lower priority.
        queued: The number of shards that seem to wait for GPUs there.
    """
    ahead = max(round(places * sum(each.gpu_share for each in booked)), queued and places + queued)
    rounds, taken = divmod(ahead, places)
    wait_ns = round(max(0, rounds - 0.5) * work_ns / node.speed)
    at_once = min(places, node.slots)
    starting = min(places - taken, node.free or node.slots)
    return node._replace(
        wait_ns=node.wait_ns if node.is_away else max(node.wait_ns, min(wait_ns, NEVER_NS // 4)),
        room=min(node.room, at_once + GPU_QUEUE_MAX - len(booked)),
        free=-(-starting * node.slots // at_once),  # `with_sizes` turns these slots into shards.
    )
