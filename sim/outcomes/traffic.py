"""Measurements of the traffic on a simulator's links: throughput, utilisation and totals."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from heapq import heappop, heappush
from itertools import pairwise
from typing import NamedTuple

from protocols.types import SECOND, Duration, Instant, LinkId
from sim.engine.host import Host
from sim.engine.medium import Link
from sim.outcomes.outcome import DIRECTION_UTILISATION, Sample

WINDOW_MIN_NS = SECOND
"""Shortest time over which utilisation is measured, unless the sampling interval is shorter.

A link that opens just before a sample would otherwise seem saturated by its handshake.
"""

RECORDED_SHARE_MIN = 0.1
"""Utilisation from which one direction of a link gets a sample of its own.

The links of a mesh without load stay below it, so that they add nothing to a run's results.
"""


class _Totals(NamedTuple):
    """The bytes that a link has sent, and `Link.busy_bytes` of each of its sides."""

    sent: float = 0.0
    busy_out: float = 0.0
    busy_back: float = 0.0


_IDLE = _Totals()
"""The totals of a link that has sent nothing."""


class TrafficSampler:
    """Measures throughput and link utilisation from the bytes sent since the previous sample.

    A sample reads only the links that have changed, so idle links cost nothing.

    Args:
        links: The growing list of all links, in the order of their ids, which start at 1.
        hosts: The hosts by index.
        changed: The set to which the simulator adds each link that sends, comes up or goes down.
            The sampler removes the links that it has no need to read again.
    """

    def __init__(
        self,
        links: Sequence[Link],
        hosts: Sequence[Host],
        changed: set[LinkId],
        start: Instant,
        interval_ns: Duration,
    ) -> None:
        self._links = links
        self._hosts = hosts
        self._changed = changed
        self._at = start
        self._window_min_ns = min(WINDOW_MIN_NS, interval_ns)
        self._totals: dict[LinkId, _Totals] = {}
        self._up: set[LinkId] = set()
        """The links that are up at their dialler and whose contact has not ended."""
        self._finishes: list[tuple[Instant, LinkId]] = []
        """A min-heap of the times at which the contacts of the links in `_up` end."""

    def sample(self, now: Instant) -> Iterator[Sample]:
        """Yield the mesh's throughput and link utilisation since the previous sample.

        The samples are `traffic_bytes_s`, `link_utilisation_mean` and `link_utilisation_worst`. A
        link's utilisation is the fraction of the time for which its busier direction has
        transmitted while the link existed. The mean is over the links that are up or have sent
        something. Frames still in a send buffer do not count as sent.

        Each direction that reaches `RECORDED_SHARE_MIN` also gets a `link_utilisation` sample.
        """
        since = self._at
        self._at = now
        if now <= since:
            return
        bytes_sent = 0.0
        shares = []
        busy: dict[str, float] = {}
        hosts = self._hosts
        changed = self._take_changed(now)
        idle_count = len(self._up)
        for link in changed:
            added = self._added(link, now)
            if added == _IDLE:
                continue
            idle_count -= link.id in self._up
            bytes_sent += added.sent
            both = self._utilisation(link, added, since, now)
            shares.append(max(both))
            for side in (0, 1):
                if both[side] >= RECORDED_SHARE_MIN:
                    # A pair of nodes has several links in one interval if it has reconnected.
                    name = f"{hosts[link.ends[side]].name}>{hosts[link.ends[1 - side]].name}"
                    busy[name] = max(both[side], busy.get(name, 0.0))
        mean = sum(shares) / max(1, len(shares) + idle_count)
        yield Sample(now, "traffic_bytes_s", "", bytes_sent * SECOND / (now - since))
        yield Sample(now, "link_utilisation_mean", "", mean)
        yield Sample(now, "link_utilisation_worst", "", max([0.0, *shares]))
        yield from (Sample(now, DIRECTION_UTILISATION, name, busy[name]) for name in sorted(busy))

    def _take_changed(self, now: Instant) -> list[Link]:
        """Return the changed links in the order of their ids, and bring `_up` up to date."""
        while self._finishes and self._finishes[0][0] <= now:
            self._up.discard(heappop(self._finishes)[1])
        links = [self._links[number - 1] for number in sorted(self._changed)]
        self._changed.clear()
        for link in links:
            out, back = link.transmitters
            if out.free_at >= now or back.free_at >= now:
                self._changed.add(link.id)  # It goes on sending after this sample.
            if not (link.id in self._hosts[link.ends[0]].links and link.channel.open_at(now)):
                self._up.discard(link.id)
            elif link.id not in self._up:
                self._up.add(link.id)
                if link.channel.finish is not None:
                    heappush(self._finishes, (link.channel.finish, link.id))
        return links

    def _added(self, link: Link, now: Instant) -> _Totals:
        """Return how much a link's totals have grown since the previous sample."""
        before = self._totals.get(link.id, _IDLE)
        sent = link.sent_bytes(0, now) + link.sent_bytes(1, now)
        out = link.busy_bytes(0, now)
        back = link.busy_bytes(1, now)
        self._totals[link.id] = _Totals(sent, out, back)
        return _Totals(sent - before.sent, out - before.busy_out, back - before.busy_back)

    def _utilisation(
        self, link: Link, added: _Totals, since: Instant, now: Instant
    ) -> tuple[float, float]:
        """Return the utilisation of each side of a link, from 0 to 1."""
        channel = link.channel
        finish = now if channel.finish is None else min(now, channel.finish)
        begin = min(max(since, link.up_at), finish - self._window_min_ns)
        changes = [at for at, _ in channel.later_rates if begin < at < finish]
        out_bits = back_bits = 0.0
        for a, b in pairwise((begin, *changes, finish)):
            out_bits += channel.rate_at(a, 0) * (b - a)
            back_bits += channel.rate_at(a, 1) * (b - a)
        out_bits /= SECOND
        back_bits /= SECOND
        # The last frame of a contact may end a little after it.
        return min(1.0, 8 * added.busy_out / out_bits), min(1.0, 8 * added.busy_back / back_bits)


def link_totals(
    links: Iterable[Link], name: Callable[[int], str], now: Instant
) -> Iterator[Sample]:
    """Yield a `link_bytes` sample for each pair of nodes that ever had a link, the busiest first.

    The value is the total of both directions. `name` maps a host index to its node name.
    """
    total: dict[tuple[str, str], float] = {}
    for link in links:
        a, b = sorted(map(name, link.ends))
        total[a, b] = total.get((a, b), 0.0) + link.sent_bytes(0, now) + link.sent_bytes(1, now)
    for a, b in sorted(total, key=lambda pair: (-total[pair], pair)):
        yield Sample(now, "link_bytes", f"{a}|{b}", round(total[a, b]))
