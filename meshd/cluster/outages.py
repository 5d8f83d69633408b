"""The planned outages that a node knows of, and the times at which the mesh acts on them.

An outage is approached in steps, so that each step has time to complete before the next:

1. Model replicas move to other nodes (`REPLICA_LEAD_NS`).
2. Shards that are still unfinished are handed back (`WORK_LEAD_NS`).
3. Routes stop crossing the node, while its links stay up for packets in flight (`ROUTE_LEAD_NS`).
4. The links close. They reopen `ROUTE_LEAD_NS` after the outage.
5. The node may be suspected again (`RETURN_NS`).

The times of an outage are on the clock of its node. Neighbours translate them into their own,
so that both ends of a link take each step together. Nobody knows which clock is right, so steps 1,
2 and 5 also allow for the clock offsets that the node knows of.

The retirement of a site is an outage without an end. Steps 1 and 2 precede the end of the node's
last contact. Its contacts end at the instant itself, and no link is forbidden afterwards, because
only a link can bring a retired node the version of the sky that takes it back.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from meshd.base.waits import REAL_TIME, Pace
from meshd.cluster.clocks import ClockOffsets
from meshd.core import ClockMeasured, Effect, Event, OutagesChanged, StatementAccepted, TimerFired
from meshd.core.roster import Member
from meshd.orbits.contacts.interruptions import Interruption, interrupted
from meshd.orbits.contacts.plan import ContactPlan
from meshd.orbits.sky.timescale import format_time
from protocols.errors import InputError
from protocols.outage import (
    OUTAGE_HORIZON_NS,
    OUTAGES_MAX,
    REASON_BYTES_MAX,
    OutageSchedule,
    PlannedOutage,
)
from protocols.types import MINUTE, SECOND, Duration, Instant, NodeId

REPLICA_LEAD_NS = MINUTE
"""Time before an outage at which model replicas begin to move to other nodes."""

WORK_LEAD_NS = 7 * SECOND
"""Time before an outage by which shards must end, so that their results can still be fetched."""

ROUTE_LEAD_NS = 2 * SECOND
"""Time before and after an outage in which routes avoid the node. It allows for clock skew."""

RETURN_NS = 20 * SECOND
"""Time that a node has to reconnect after its outage, before it may be suspected."""

RUN_FACTOR = 1.5
"""Multiple of its expected run time that a shard must have before an outage in order to start."""

PACE_PER_LEAD = 4
"""Speed of the mission clock up to which the lead times suffice. Above it, they grow in step."""

SCHEDULES_MAX = 65_536
"""Maximum number of nodes whose outage schedules a node keeps."""

FOREVER = 1 << 62
"""The end of the outage of a site that is retired for good. It lies in the year 2116."""


class Departure(NamedTuple):
    """The retirement of the site that a node occupies, in the interval [begin, finish)."""

    site: str
    last_contact: Instant
    """The time, at most `begin`, after which the node cannot deliver anything any more."""
    begin: Instant
    finish: Instant


class Outages:
    """The state machine that keeps each node's newest outage schedule.

    It emits `OutagesChanged` when a schedule changes, and at each step before and after an outage.
    The node's other machines query it through `Router.outages`.

    Attributes:
        schedules: The newest schedule of each node that has published one.
        departures: The retirement of each node whose site is retired, or will be.
        changed_at: The time of the latest `OutagesChanged`. No step has been reached since.
    """

    def __init__(
        self, me: NodeId, pace: Pace = REAL_TIME, clocks: ClockOffsets | None = None
    ) -> None:
        self._me = me
        self._clocks = clocks or ClockOffsets()
        self._lead = Pace.from_speed(pace.factor / PACE_PER_LEAD)
        self._route_lead_ns = self._lead.stretch(ROUTE_LEAD_NS)
        self._allow_for(0, 0)
        self.schedules: dict[NodeId, OutageSchedule] = {}
        self.departures: Mapping[NodeId, Departure] = {}
        self.changed_at: Instant = 0
        self._steps: list[Instant] = []
        """The times of all future steps, in order."""
        self._neighbours = ClockOffsets()
        """The neighbours' clock offsets as last signalled, from which the steps were computed."""

    def _allow_for(self, behind_ns: Duration, ahead_ns: Duration) -> None:
        """Set the lead times, given how far this node's clock is behind and ahead of others."""
        self._errors_ns = behind_ns, ahead_ns
        self._replica_lead_ns = self._lead.stretch(REPLICA_LEAD_NS) + behind_ns
        self._work_lead_ns = self._lead.stretch(WORK_LEAD_NS) + behind_ns
        self._margin_ns = self._route_lead_ns + max(behind_ns, ahead_ns)
        self._return_ns = self._lead.stretch(RETURN_NS) + max(behind_ns, ahead_ns)

    # --- events ---------------------------------------------------------------------------------

    def handle(self, event: Event, now: Instant) -> list[Effect]:
        if isinstance(event, StatementAccepted) and isinstance(event.body, OutageSchedule):
            if not self._store(event.body, now):
                return []
        elif isinstance(event, ClockMeasured):
            had_steps = self._has_steps(now)  # The new offset may move them all into the past.
            self._neighbours.learn(event.node, event.ahead_ns)
            if not (had_steps or self._has_steps(now)):
                return []
            self._find_steps()
        elif not isinstance(event, TimerFired):
            return []
        elif self._clocks.extremes_ns() != self._errors_ns:
            self._find_steps()
        del self._steps[: bisect_right(self._steps, now)]
        self.changed_at = now
        return [OutagesChanged()]

    def next_deadline(self) -> Instant | None:
        return self._steps[0] if self._steps else None

    def set_departures(self, departures: Mapping[NodeId, Departure], now: Instant) -> list[Effect]:
        """Replace the known retirements, and return `OutagesChanged` if they differ."""
        if departures == self.departures:
            return []
        self.departures = departures
        self._find_steps()
        del self._steps[: bisect_right(self._steps, now)]
        self.changed_at = now
        return [OutagesChanged()]

    def _store(self, schedule: OutageSchedule, now: Instant) -> bool:
        """Keep a schedule if it is the node's newest, and return whether it is."""
        known = self.schedules.get(schedule.node)
        if known is None and len(self.schedules) >= SCHEDULES_MAX:
            self.schedules = {n: s for n, s in self.schedules.items() if self.pending(n, now)}
            if len(self.schedules) >= SCHEDULES_MAX:
                return False
        if known and (known.version, known.outages) >= (schedule.version, schedule.outages):
            return False
        self.schedules[schedule.node] = schedule
        self._find_steps()
        return True

    def _has_steps(self, now: Instant) -> bool:
        """Return whether any outage has a step that has not been signalled yet."""
        since = min(self.changed_at, now) - self._return_ns
        return any(self.pending(node, since) for node in self.schedules)

    def _find_steps(self) -> None:
        self._allow_for(*self._clocks.extremes_ns())
        outages = (outage for node in self.schedules for outage in self._outages_of(node))
        steps = {at for outage in outages for at in self._steps_of(outage)}
        for each in self.departures.values():
            steps.update(self._steps_of(PlannedOutage(each.last_contact, each.finish)))
            steps.update((each.begin, each.finish))
        self._steps = sorted(at for at in steps if at < FOREVER)

    def _steps_of(self, outage: PlannedOutage) -> tuple[Instant, ...]:
        leads = (self._replica_lead_ns, self._work_lead_ns, self._route_lead_ns, 0)
        after = (outage.finish + self._route_lead_ns, outage.finish + self._return_ns)
        return (*(outage.begin - lead_ns for lead_ns in leads), *after)

    # --- queries --------------------------------------------------------------------------------

    def ahead_ns(self, node: NodeId) -> Duration:
        """Return the clock offset by which a node's outages are translated."""
        return self._neighbours.ahead_ns(node)

    def pending(self, node: NodeId, now: Instant) -> list[PlannedOutage]:
        """Return a node's outages that have not ended, as announced and in order of time."""
        schedule = self.schedules.get(node)
        now -= self.ahead_ns(node)
        return sorted(each for each in (schedule.outages if schedule else ()) if now < each.finish)

    def _outages_of(self, node: NodeId) -> Sequence[PlannedOutage]:
        """Return a node's outages with their times on this node's clock."""
        schedule = self.schedules.get(node)
        outages = schedule.outages if schedule else ()
        if not outages or not (ahead_ns := self.ahead_ns(node)):
            return outages
        return [
            replace(each, begin=each.begin + ahead_ns, finish=each.finish + ahead_ns)
            for each in outages
        ]

    def _within(
        self, node: NodeId, now: Instant, before_ns: Duration, after_ns: Duration
    ) -> list[PlannedOutage]:
        """Return a node's outages that include `now` if they are extended at both ends."""
        outages = self._outages_of(node)
        return [each for each in outages if each.begin - before_ns <= now < each.finish + after_ns]

    def _stops_of(self, node: NodeId) -> Sequence[PlannedOutage]:
        """Return the periods in which a node can do no work: its outages and its retirement."""
        departure = self.departures.get(node)
        if departure is None:
            return self._outages_of(node)
        return (*self._outages_of(node), PlannedOutage(departure.last_contact, departure.finish))

    def _stops_within(
        self, node: NodeId, now: Instant, before_ns: Duration, after_ns: Duration
    ) -> list[PlannedOutage]:
        """Return the same as `_within`, but including the node's retirement."""
        stops = self._stops_of(node)
        return [each for each in stops if each.begin - before_ns <= now < each.finish + after_ns]

    def may_stop(self, node: NodeId | None) -> bool:
        """Return whether a node has a schedule of outages or a retirement."""
        return node in self.schedules or node in self.departures

    def is_retired(self, node: NodeId, now: Instant) -> bool:
        """Return whether a version of the sky that is in effect has removed a node's site."""
        departure = self.departures.get(node)
        return departure is not None and departure.begin <= now < departure.finish

    def is_retiring(self, node: NodeId, now: Instant) -> bool:
        """Return whether a node is retired, or so near its last contact that its roles move."""
        departure = self.departures.get(node)
        if departure is None:
            return False
        return departure.last_contact - self._replica_lead_ns <= now < departure.finish

    def begins_within(self, node: NodeId, now: Instant, lead_ns: Duration) -> bool:
        """Return whether a node is out now, or will be within `lead_ns`."""
        return bool(self._within(node, now, lead_ns, 0))

    def is_leaving(self, node: NodeId | None) -> bool:
        """Return whether a node is out, or will be so soon that it should host no model replica."""
        leads = self._replica_lead_ns, self._route_lead_ns
        return node is not None and bool(self._stops_within(node, self.changed_at, *leads))

    def work_ends_at(self, node: NodeId, now: Instant) -> Instant | None:
        """Return when a node must end its shards for its next outage, or None if it has none.

        The time is in the past while the node is out.
        """
        if not self.may_stop(node):
            return None
        outages = self._stops_within(node, now, 1 << 62, self._margin_ns)
        return min((each.begin - self._work_lead_ns for each in outages), default=None)

    def obstacle(self, node: NodeId, start: Instant, run_ns: Duration) -> PlannedOutage | None:
        """Return the first outage that a shard with this start and expected run time could meet."""
        if not self.may_stop(node):
            return None
        before_ns = round(RUN_FACTOR * run_ns) + self._work_lead_ns
        return min(self._stops_within(node, start, before_ns, self._margin_ns), default=None)

    def blocked_starts(self, node: NodeId, run_ns: Duration) -> tuple[tuple[Instant, Instant], ...]:
        """Return the intervals in which `obstacle` keeps a shard from starting, in order."""
        before_ns = round(RUN_FACTOR * run_ns) + self._work_lead_ns
        outages = sorted(self._stops_of(node))
        return tuple((each.begin - before_ns, each.finish + self._margin_ns) for each in outages)

    def is_avoided(self, node: NodeId, now: Instant, *, by_laser: bool = False) -> bool:
        """Return whether routes must not use a node's laser links, or else its other links.

        A node uses its own links until its outage begins, to pass on the packets that it holds.
        """
        before_ns = 0 if node == self._me else self._route_lead_ns
        outages = self._within(node, now, before_ns, self._route_lead_ns)
        return any(by_laser or not each.lasers_only for each in outages)

    def is_closing(self, node: NodeId, now: Instant) -> bool:
        """Return whether routes avoid a node already, although its outage has not begun."""
        if not self.schedules:
            return False
        return any(now < each.begin for each in self._within(node, now, self._route_lead_ns, 0))

    def forbids_link(self, peer: NodeId, now: Instant) -> bool:
        """Return whether an outage of this node or of `peer` rules out all links between them."""
        if not self.schedules:
            return False
        outages = (self._within(node, now, 0, self._route_lead_ns) for node in (self._me, peer))
        return any(not each.lasers_only for found in outages for each in found)

    def is_away(self, node: NodeId, now: Instant) -> bool:
        """Return whether an outage of a node explains why others have lost their links to it."""
        return bool(self._within(node, now, self._margin_ns, self._return_ns))

    def excused_until(self, peer: NodeId, now: Instant) -> Instant:
        """Return until when an outage of this node or of `peer` explains its silence, or 0."""
        if not self.schedules:
            return 0
        leads = self._margin_ns, self._return_ns
        outages = (*self._within(self._me, now, *leads), *self._within(peer, now, *leads))
        return max((each.finish + self._return_ns for each in outages), default=0)

    def interruptions(self, plan: ContactPlan) -> tuple[Interruption, ...]:
        """Return the intervals within a plan's window in which routes avoid a site."""
        found = self.all_interruptions(plan.site_of)
        return tuple(each for each in found if each.begin < plan.end and plan.start < each.finish)

    def all_interruptions(self, site_of: Callable[[str], int | None]) -> tuple[Interruption, ...]:
        """Return the intervals in which routes avoid a site, given the number of each site name."""
        found = []
        for node, schedule in list(self.schedules.items()):  # a query's thread may call this
            site = site_of(schedule.site)
            before_ns = 0 if node == self._me else self._route_lead_ns
            for outage in self._outages_of(node):
                begin = outage.begin - before_ns
                finish = outage.finish + self._route_lead_ns
                if site is not None:
                    found.append(Interruption(site, begin, finish, outage.lasers_only))
        for departure in self.departures.values():
            if (site := site_of(departure.site)) is not None:
                found.append(Interruption(site, departure.begin, departure.finish, False))
        return tuple(sorted(found))

    def applied_to(self, plan: ContactPlan) -> ContactPlan:
        """Return a contact plan without the contacts that the known outages rule out."""
        return interrupted(plan, self.interruptions(plan))

    # --- new schedules --------------------------------------------------------------------------

    def revised(
        self, member: Member, outages: Iterable[PlannedOutage], now: Instant
    ) -> OutageSchedule:
        """Return the schedule that replaces a node's pending outages with `outages`.

        Outages that ended a moment ago stay in it, because the node may not be back yet.

        Raises:
            InputError: "bad-outage" if one is invalid, or "outages-full" if there are too many.
        """
        wanted = set(outages)
        for outage in sorted(wanted):
            _check(outage, now)
        if len(wanted) > OUTAGES_MAX:
            message = f"{member.presence.name} has {OUTAGES_MAX} planned outages; cancel one first"
            raise InputError("outages-full", message)
        recent = self.pending(member.node, now - self._return_ns)
        listed = sorted(wanted.union(set(recent) - set(self.pending(member.node, now))))
        known = self.schedules.get(member.node)
        presence = member.presence
        schedule = OutageSchedule(
            member.node, presence.site, now, tuple(listed[-OUTAGES_MAX:]), presence.certificate
        )
        return replace(schedule, version=max(now, known.version + 1)) if known else schedule


def _check(outage: PlannedOutage, now: Instant) -> None:
    fault = ""
    if outage.finish <= outage.begin:
        fault = "an outage must last longer than 0s"
    elif outage.finish > now + OUTAGE_HORIZON_NS:
        fault = f"an outage must end within 30 days, by {format_time(now + OUTAGE_HORIZON_NS)}"
    elif outage.finish <= now or outage.begin < 0:
        fault = f"that outage is in the past: the mission clock shows {format_time(now)}"
    elif len(outage.reason.encode()) > REASON_BYTES_MAX:
        fault = f"the reason for an outage may have at most {REASON_BYTES_MAX} bytes"
    if fault:
        raise InputError("bad-outage", fault)


def first_unblocked(blocked: Iterable[tuple[Instant, Instant]], at: Instant) -> Instant:
    """Return the first time from `at` on that lies in none of some ordered intervals."""
    for begin, finish in blocked:
        if begin <= at < finish:
            at = finish
    return at
