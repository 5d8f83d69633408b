"""Admission control for the links over which a coordinator sends the inputs of its jobs.

If inputs are offered faster than a link carries them, each arrives a little later than the last,
until all are too late. A job that could not be in time therefore stays off a busy link. The link's
rate is measured from what it carries, so it needs no plan, and the bottleneck may be a later hop.
"""

from collections import deque
from collections.abc import Callable, Container
from dataclasses import dataclass, field
from itertools import chain

from protocols.types import MINUTE, SECOND, Duration, Instant, JobId, NodeId

SHARING = 2
"""Factor by which the backlog counts, because inputs that travel together also delay each other."""

QUIET_NS = 2 * SECOND
"""Time without a piece after which a link counts as idle. It is longer on a thin route."""

MEASURED_NS = (SECOND, MINUTE)
"""Shortest and longest time over which the rate of a link is measured."""

NODES_MAX = 256
"""Number of nodes whose inputs are followed on one link. The earliest is forgotten."""

SHARDS_MAX = 128
"""Number of shards whose inputs are followed for one node. The earliest is forgotten."""


@dataclass(slots=True)
class LinkWait:
    """The time in which a shard was kept off a busy link, or its inputs were crossing that link."""

    since: Instant
    until: Instant


@dataclass(slots=True)
class Inputs:
    """The bytes that a node has yet to fetch for one shard."""

    size_bytes: int
    priority: int
    user: str
    wait: LinkWait
    job: JobId
    shard: int
    job_name: str
    compressed_share: float = 1.0
    """The share of the inputs that their packs leave. It is 1 until a pack is known."""


@dataclass(slots=True)
class _Link:
    """A link that has been busy without a pause."""

    since: Instant
    """The start of the time in which `sent_bytes` were sent."""
    quiet_ns: Duration
    sent_bytes: int = 0
    sent_at: Instant = 0
    inputs: dict[NodeId, deque[Inputs]] = field(default_factory=dict)

    def is_idle(self, now: Instant) -> bool:
        return not self.inputs or now > max(self.since, self.sent_at) + self.quiet_ns


class InputBacklog:
    """Follows the inputs that are on their way over each link, which is named by its neighbour.

    Inputs that nobody fetches any more are forgotten when their link falls idle.
    """

    def __init__(self) -> None:
        self._links: dict[NodeId, _Link] = {}

    def add(
        self, neighbour: NodeId, node: NodeId, inputs: Inputs, piece_ns: Duration, now: Instant
    ) -> None:
        """Record a shard that is offered to a node. On a thin route, a piece takes `piece_ns`."""
        self._links = {each: link for each, link in self._links.items() if not link.is_idle(now)}
        link = self._links.setdefault(neighbour, _Link(now, QUIET_NS))
        link.quiet_ns = max(link.quiet_ns, QUIET_NS + 2 * piece_ns)
        link.inputs.setdefault(node, deque(maxlen=SHARDS_MAX)).append(inputs)
        if len(link.inputs) > NODES_MAX:
            del link.inputs[next(iter(link.inputs))]

    def on_sent(self, node: NodeId, size_bytes: int, now: Instant) -> None:
        """Count a piece that has left for a node towards its oldest shards."""
        link = next((each for each in self._links.values() if node in each.inputs), None)
        if link is None:
            return
        link.sent_at = now
        link.sent_bytes += size_bytes
        if now - link.since > MEASURED_NS[1]:
            link.since = (link.since + now) // 2
            link.sent_bytes //= 2
        left = link.inputs[node]
        for each in left:
            each.wait.until = now
        while left and left[0].size_bytes <= size_bytes:
            size_bytes -= left.popleft().size_bytes
        if left:
            left[0].size_bytes -= size_bytes
        else:
            del link.inputs[node]

    def bound_for(self, node: NodeId) -> list[Inputs]:
        """Return the inputs that a node has yet to fetch, in the order in which they are sent."""
        return [each for link in self._links.values() for each in link.inputs.get(node, ())]

    def on_shrunk(self, node: NodeId, jobs: Container[object], saved_bytes: int) -> None:
        """Take the bytes that a pack has saved off the largest inputs of the jobs that own it."""
        owners = (each for each in self.bound_for(node) if each.job in jobs)
        if largest := max(owners, key=lambda each: each.size_bytes, default=None):
            left_bytes = max(1, largest.size_bytes - saved_bytes)
            largest.compressed_share *= left_bytes / largest.size_bytes
            largest.size_bytes = left_bytes

    def delay_ns(
        self, neighbour: NodeId, own: Inputs, goes_first: Callable[[Inputs], bool], now: Instant
    ) -> Duration | None:
        """Return the time in which further inputs would cross a link, or None unless it is busy.

        A link is busy if it carries the inputs of at least two shards that go first. One alone says
        nothing about the link, since its own node may be slow. Inputs are expected to shrink as
        those on the link have that belong to a job with the same user and name.
        """
        link = self._links.get(neighbour)
        if link is None or link.is_idle(now):
            return None
        inputs = list(chain(*link.inputs.values()))
        packed = (each for each in inputs if each.compressed_share < 1)
        shares = {(each.user, each.job_name): each.compressed_share for each in packed}

        def expected_bytes(each: Inputs) -> int:
            share = shares.get((each.user, each.job_name), 1) if each.compressed_share == 1 else 1
            return round(each.size_bytes * share)

        ahead = [expected_bytes(each) for each in inputs if goes_first(each)]
        if len(ahead) < 2 or not link.sent_bytes or now - link.since < MEASURED_NS[0]:
            return None
        return (SHARING * sum(ahead) + expected_bytes(own)) * (now - link.since) // link.sent_bytes
