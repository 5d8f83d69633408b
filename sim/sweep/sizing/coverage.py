"""The times at which a node has a link, as the bound and the estimate of a search need them."""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from functools import cache
from math import inf
from operator import attrgetter
from typing import NamedTuple

from protocols.types import SECOND, Instant
from sim.scenario.hardware import Computer
from sim.scenario.schema import Scenario
from sim.scenario.topology import Topology

SLACK_S = 1e-6
"""Time that is added to every deadline, so that rounding cannot rule out a fleet that just fits."""


class LinkSpan(NamedTuple):
    """A period in which a link has one data rate, in seconds after the start of the run."""

    begin_s: float
    end_s: float
    rate_bps: float


class Coverage:
    """The union of some periods with a link. Where they overlap, the earlier one gives the rate."""

    def __init__(self, spans: Iterable[LinkSpan]) -> None:
        self._spans: list[LinkSpan] = []
        covered_s = -inf
        for begin_s, end_s, rate_bps in sorted(spans):
            if end_s > covered_s:
                self._spans.append(LinkSpan(max(begin_s, covered_s), end_s, rate_bps))
                covered_s = end_s

    def earliest_s(self, at_s: float, bits: float = 0) -> float:
        """Return the time at which a transfer that is ready at `at_s` ends, or infinity."""
        first = bisect_right(self._spans, at_s, key=attrgetter("end_s"))
        for index in range(first, len(self._spans)):
            begin_s, end_s, rate_bps = self._spans[index]
            at_s = max(at_s, begin_s)
            if at_s + bits / rate_bps <= end_s:
                return at_s + bits / rate_bps
            bits -= rate_bps * (end_s - at_s)
        return inf

    def latest_s(self, at_s: float) -> float:
        """Return the last time with a link up to `at_s`, or minus infinity."""
        count = bisect_left(self._spans, at_s, key=attrgetter("begin_s"))
        return min(at_s, self._spans[count - 1].end_s) if count else -inf


ALWAYS = Coverage([LinkSpan(0, inf, inf)])
"""The coverage of a node that needs no link, because it runs the work itself."""


def is_planned(scenario: Scenario, topology: Topology) -> bool:
    """Return whether all contacts and deadlines are known. Wrong clocks would move deadlines."""
    return not (topology.is_lazy or (scenario.truth and scenario.truth.clock_error != "0s"))


def links_of(
    scenario: Scenario, topology: Topology, computers: Mapping[str, Computer]
) -> Callable[..., Coverage]:
    """Return a function that gives the times in which a node reaches `computers`, or is reached."""

    @cache
    def link(name: str, *, sends: bool) -> Coverage:
        spans = _spans_of(topology, scenario.start, name, computers, sends=sends)
        return ALWAYS if name in computers and computers[name].slots else Coverage(spans)

    return link


def _spans_of(
    topology: Topology, start: Instant, name: str, peers: Container[str], *, sends: bool
) -> Iterator[LinkSpan]:
    """Yield the cables and the true contacts over which a node sends to or receives from peers.

    Args:
        topology: The result of `with_truth`. Its contacts already follow the bookings.
    """
    for (a, b), rates_bps in topology.cable_rates_bps.items():
        if (a == name and b in peers) or (b == name and a in peers):
            yield LinkSpan(0, inf, rates_bps[(a == name) != sends])
    if (plan := topology.truth or topology.plan) is not None:
        contacts = plan.contacts_of if sends else plan.contacts_to
        for peer, begin, finish, rate_bps in contacts(plan.index_of(name)):
            if plan.names[peer] in peers:
                yield LinkSpan((begin - start) / SECOND, (finish - start) / SECOND, rate_bps)
