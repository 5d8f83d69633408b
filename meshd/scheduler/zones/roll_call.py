"""The state machine that takes part in roll calls and, when hashing says so, aggregates them.

A roll call passes along a **run**: the consecutive satellites of a segment that have links to each
other. A satellite without a link to the previous one starts it, and one without a link to the next
reports it to the aggregators. A dead satellite merely splits a run in two, so there are no detours,
timeouts or elections. The aggregator's answer carries liveness pages back along the run.
"""

from collections import Counter
from collections.abc import Callable
from random import Random

import protocols
from meshd.cluster.cluster import Cluster
from meshd.core import (
    Effect,
    Event,
    LinkLost,
    LinkReady,
    LivenessHinted,
    PayloadArrived,
    RollCallModelled,
    Started,
    TimerFired,
    ZonesWanted,
)
from meshd.core.refusals import refusal
from meshd.scheduler.placement.messenger import Messenger
from meshd.scheduler.zones.aggregator import Aggregator
from meshd.scheduler.zones.directory import ZoneDirectory
from meshd.scheduler.zones.layout import AGGREGATORS, ROUND_NS, ZoneLayout
from meshd.scheduler.zones.liveness import CLOCK_ERROR_NS, LivenessMap, oldest_versions
from protocols.errors import ProtocolError
from protocols.forward import site_address
from protocols.packet_labels import PacketLabel
from protocols.record import Beacon
from protocols.types import Instant, NodeId
from protocols.zones import (
    ZONE_PORT,
    Pages,
    PagesWanted,
    RollCall,
    RollReport,
    Tallies,
    TalliesWanted,
    Tally,
    ZoneMessage,
)

ZONE_MESSAGE_NS = ROUND_NS // 3
"""Time after which an undelivered zone message is dropped. None is ever retransmitted."""

PULLS = 3
"""Number of random other aggregators that an aggregator asks for liveness pages in each round."""

UNANSWERED_MAX = 3
"""Number of unanswered reports in a row after which an aggregator is presumed dead."""

RETRY_ROUNDS = 8
"""Number of rounds between reports to an aggregator that is presumed dead.

A packet to a dead site costs several searches, and a mesh of a few daemons has no aggregators.
"""

OUTAGE_ROUNDS = 6
"""Number of rounds before its planned outage from which a satellite is left out of roll calls.

The zone summaries and the liveness bitmap then tell far nodes to avoid it before it goes.
"""

_PHASE_STEP_NS = 7_919_000_001
"""The offset of a segment's rounds for each site before it, which spreads the reports over time."""


class RollCalls:
    """Reports a satellite's load, keeps its liveness bitmap, and answers as an aggregator.

    Args:
        load: Returns the node's current load.
        is_active: Whether the node starts roll calls and pulls pages. A simulator that models the
            node's segment turns this off.
    """

    def __init__(
        self,
        me: NodeId,
        cluster: Cluster,
        layout: ZoneLayout,
        load: Callable[[Instant], Beacon],
        rng: Random,
        *,
        is_active: bool = True,
    ) -> None:
        self._me = me
        self._cluster = cluster
        self._layout = layout
        self._load = load
        self._rng = rng
        self._is_active = is_active
        self._round_ns = cluster.pace.stretch(ROUND_NS)
        lifetime_ns = cluster.pace.stretch(ZONE_MESSAGE_NS)
        self._messenger = Messenger(
            me, PacketLabel.ROLL_CALLS, ZONE_PORT, protocols.ZONE, lifetime_ns
        )
        self.directory = ZoneDirectory(layout, self._messenger, cluster.pace)
        self.liveness = LivenessMap(layout)
        self.aggregator: Aggregator | None = None
        self._linked: dict[NodeId, None] = {}
        self._unanswered: Counter[int] = Counter()
        """Number of reports that each aggregator's site has not answered since its last answer."""
        self._round_at: Instant | None = None

    def next_deadline(self) -> Instant | None:
        return self._round_at

    def handle(self, event: Event, now: Instant) -> list[Effect]:
        site = self._satellite_of(self._me)
        match event:
            case PayloadArrived(port=port) if port == ZONE_PORT:
                try:
                    message = protocols.ZONE.decode(event.payload)
                except ProtocolError as error:
                    return [refusal(event.source, error)]
                return self._on_message(site, event.source, message, now)
            case LinkReady(node=node):
                self._linked[node] = None
            case LinkLost(node=node):
                self._linked.pop(node, None)
            case ZonesWanted(districts=districts):
                return self.directory.fetch(districts, now)
            case RollCallModelled() if site is not None:
                if aggregator := self._own_aggregator(site, now):
                    aggregator.add(event.tallies, now)
            case Started() if site is not None and self._is_active:
                self._schedule_round(site, now)
            case TimerFired() if site is not None:
                self._schedule_round(site, now)
                is_first = self._neighbour(site, -1, now) is None
                started = self._call(site, (), self.liveness.versions(), now) if is_first else []
                return [*started, *self._aggregate(site, now)]
        return []

    def _on_message(
        self, site: int | None, source: NodeId, message: ZoneMessage, now: Instant
    ) -> list[Effect]:
        sender = self._satellite_of(source)
        if isinstance(message, Tallies) and sender is not None:
            self.directory.on_tallies(sender, message, now)
        if site is None:
            return []
        match message:
            case RollCall(tallies=tallies) if source == self._neighbour(site, -1, now):
                if tallies[-1].first + tallies[-1].satellites != site:
                    return []
                versions = oldest_versions(self.liveness.versions(), message.versions)
                return self._call(site, tallies, versions, now)
            case Pages() if sender is not None:
                return self._on_pages(site, sender, message, now)
            case RollReport() | PagesWanted() | TalliesWanted():
                return self._answer(site, source, message, now)
        return []

    def _satellite_of(self, node: NodeId) -> int | None:
        site = self._cluster.directory.site(node)
        return site if site is not None and site < self._layout.n_satellites else None

    def _schedule_round(self, site: int, now: Instant) -> None:
        phase_ns = self._layout.segment_of(site).start * _PHASE_STEP_NS
        self._round_at = now + self._round_ns - (now - phase_ns) % self._round_ns

    # --- as one satellite of a run ----------------------------------------------------------------

    def _neighbour(self, site: int, step: int, now: Instant) -> NodeId | None:
        """Return the next (1) or previous (-1) satellite of the run, or None at its end."""
        node = self._cluster.directory.node_at(site + step)
        is_in_run = node in self._linked and site + step in self._layout.segment_of(site)
        return node if is_in_run and not self._is_signing_off(node, now) else None

    def _is_signing_off(self, node: NodeId | None, now: Instant) -> bool:
        """Return whether a satellite stays out of roll calls, because its outage is near."""
        lead_ns = OUTAGE_ROUNDS * self._round_ns
        return node is not None and self._cluster.outages.begins_within(node, now, lead_ns)

    def _call(
        self, site: int, tallies: tuple[Tally, ...], versions: tuple[int, ...], now: Instant
    ) -> list[Effect]:
        """Add this satellite to a roll call, and pass that on or report it."""
        if not tallies and self._is_signing_off(self._me, now):
            return []
        tallies = with_satellite(self._layout, tallies, site, self._load(now))
        if (successor := self._neighbour(site, 1, now)) is not None:
            return [self._messenger.send(successor, RollCall(tallies, versions), now)]
        sites = self._layout.aggregators(self._layout.district_of(site), now)
        self._unanswered = Counter({each: self._unanswered[each] for each in sites})
        number = now // self._round_ns
        is_retry = number % RETRY_ROUNDS == 0
        live = [each for each in sites if is_retry or self._unanswered[each] < UNANSWERED_MAX]
        effects: list[Effect] = []
        for rank, aggregator in enumerate(live):
            self._unanswered[aggregator] += 1
            is_asked = rank == (number + site) % len(live)
            report = RollReport(tallies, versions if is_asked else None)
            effects.append(self._messenger.send(site_address(aggregator), report, now))
        return effects

    def _on_pages(self, site: int, sender: int, answer: Pages, now: Instant) -> list[Effect]:
        if sender != site + 1 and not self._is_aggregator(sender, now):
            return []
        self._unanswered.pop(sender, None)
        effects = self._hint() if self.liveness.merge(answer.pages, now) else []
        previous = self._neighbour(site, -1, now)
        if answer.pass_back and answer.pages and previous is not None:
            effects.append(self._messenger.send(previous, answer, now))
        return effects

    def _hint(self) -> list[Effect]:
        return [LivenessHinted(self.liveness.bitmap())]

    # --- as an aggregator -------------------------------------------------------------------------

    def _is_aggregator(self, site: int, now: Instant) -> bool:
        """Return whether a satellite is an aggregator by this node's clock or one close to it."""
        district = self._layout.district_of(site)
        times = (now - CLOCK_ERROR_NS, now + CLOCK_ERROR_NS)
        return any(site in self._layout.aggregators(district, at) for at in times)

    def _own_aggregator(self, site: int, now: Instant) -> Aggregator | None:
        """Return this node's table of tallies, which exists only during its term."""
        if not self._is_aggregator(site, now):
            self.aggregator = None
        elif self.aggregator is None:
            district = self._layout.district_of(site)
            self.aggregator = Aggregator(self._layout, district, self._cluster.pace)
        return self.aggregator

    def _answer(
        self,
        site: int,
        source: NodeId,
        request: RollReport | PagesWanted | TalliesWanted,
        now: Instant,
    ) -> list[Effect]:
        aggregator = self._own_aggregator(site, now)
        if aggregator is None:
            return []
        if isinstance(request, TalliesWanted):
            return [self._messenger.send(source, aggregator.tallies(now), now)]
        is_report = isinstance(request, RollReport)
        if isinstance(request, RollReport):
            sender = self._satellite_of(source)
            own = range(0) if sender is None else self._layout.segment_of(sender)
            aggregator.add((tally for tally in request.tallies if tally.first in own), now)
        pages = () if request.versions is None else self.liveness.newer_than(request.versions)
        answer = Pages(pages, pass_back=is_report)
        return [self._messenger.send(source, answer, now)] if pages or is_report else []

    def _aggregate(self, site: int, now: Instant) -> list[Effect]:
        """Update the page of this node's district, and pull pages from other aggregators."""
        layout = self._layout
        district = layout.district_of(site)
        aggregator = self._own_aggregator(site, now)
        if aggregator is None or site not in layout.aggregators(district, now):
            return []
        tallies = aggregator.tallies(now).tallies
        is_new = aggregator.is_complete(now) and self.liveness.publish(district, tallies, now)
        effects = self._hint() if is_new else []
        count = layout.n_districts * AGGREGATORS
        request = PagesWanted(self.liveness.versions())
        for number in self._rng.sample(range(count), min(PULLS, count)):
            sites = layout.aggregators(number // AGGREGATORS, now)
            if (other := sites[number % len(sites)]) != site:
                effects.append(self._messenger.send(site_address(other), request, now))
        return effects


def with_satellite(
    layout: ZoneLayout, tallies: tuple[Tally, ...], site: int, load: Beacon
) -> tuple[Tally, ...]:
    """Return the tallies of a run with the load of its next satellite added."""
    slots = load.slots if load.kinds else 0
    own = Tally(site, 1, slots, max(0, slots - load.running), load.queued if slots else 0)
    if not tallies or tallies[-1].first not in layout.zone_of(site):
        return (*tallies, own)
    last = tallies[-1]
    sums = last.slots + own.slots, last.free + own.free, last.queued + own.queued
    return (*tallies[:-1], Tally(last.first, last.satellites + 1, *sums))
