"""The record of a node's recent passes: when each was predicted, and when its link was up.

`PassLog` is pure: time is an argument. `pass_watch.py` feeds it from a running node. No decision of
the node depends on it.
"""

from collections import Counter, deque
from collections.abc import Iterable, Iterator
from itertools import zip_longest
from typing import Literal, NamedTuple, TypeAlias

import msgspec
from msgspec.structs import replace

from meshd.cluster.tolerances import PASS_TOLERANCE_NS
from meshd.daemon.api.schema.passes import PassOutcome
from meshd.network.forwarding.passes import EVIDENCE_NS
from protocols.bounds import Count, Nanoseconds
from protocols.types import SECOND, Duration, Instant

PASSES_MAX = 500
"""Maximum number of finished passes of known nodes in the record. The oldest is dropped first.

As many passes of sites without a node are kept apart, so that they cannot displace the others.
"""

SLACK_NS = 3 * SECOND
"""Time that a link may lack at either end of a pass, for its handshake, and still be on time."""

STALL_NS = 10 * SECOND
"""Time without an update after which the daemon is taken not to have been running."""

Excuse: TypeAlias = Literal["", "no-node", "outage", "not-running"]
"""A known reason why a pass cannot have its link, or "" if there is none."""


class RecordedPass(msgspec.Struct, frozen=True, array_like=True):
    """One predicted contact [begin, finish) with a site, and what is known of its link."""

    site: str
    begin: Nanoseconds
    finish: Nanoseconds
    node: str = ""
    """The id of the node at the site, or "" if none is known."""
    excuse: Excuse = ""
    is_begin_known: bool = True
    """Whether `begin` is the contact's own start, and not merely that of the prediction."""
    is_finish_known: bool = True
    """Whether `finish` is the contact's own end, and not merely that of the prediction."""
    due_ns: Nanoseconds = 0
    """The part of the predicted time that has passed without any excuse."""
    not_before: Nanoseconds = 0
    """The time before which a link belongs to the previous pass of the same site."""
    linked: tuple[Nanoseconds, Nanoseconds] | None = None
    """The times at which the link first came up and was last up, or None if it never was."""
    interruptions: Count = 0
    """Number of gaps in the link that overlap the predicted time."""
    interrupted_ns: Nanoseconds = 0
    is_standing: bool = False
    """Whether the latest link was a standing link, which is dialled regardless of the plan."""

    @property
    def offsets_ns(self) -> tuple[Duration, Duration]:
        """How much later than predicted the link came up, and went down. It must have been up."""
        assert self.linked is not None
        return self.linked[0] - self.begin, self.linked[1] - self.finish


class PassView(NamedTuple):
    """A pass with its outcome so far."""

    record: RecordedPass
    outcome: PassOutcome
    is_up: bool = False
    """Whether its link is still up."""


class SavedPasses(msgspec.Struct, frozen=True):
    """The part of a `PassLog` that outlasts a restart."""

    site: str
    """The site of the node that kept the record."""
    since: Nanoseconds
    saved_at: Nanoseconds
    predicted_until: Nanoseconds
    """The time up to which `pending` has the passes to come."""
    finished: list[RecordedPass]
    pending: list[RecordedPass]
    """The passes in progress and to come, which the daemon misses for as long as it is stopped."""


class _Link(NamedTuple):
    since: Instant
    is_standing: bool


class PassLog:
    """Matches a node's links with its predicted contacts, and keeps the recent results.

    A link belongs to a pass while it is within `tolerance_ns` of it. Two passes of one site
    that are closer than that divide the gap between them. A pass is finished, and is counted, once
    no link can belong to it any more.

    Args:
        now: The time at which the record begins.
        speed: The speed of the mission clock, which does not make the software any faster.
        tolerance_ns: The time before and after a pass in which a link belongs to it.

    Attributes:
        since: The time at which the record of known nodes begins.
        counts: The number of passes that have finished in this run, by outcome.
        slack_ns: `SLACK_NS`, or half a second of real time if that is longer.
    """

    def __init__(
        self, now: Instant, speed: float = 1.0, tolerance_ns: Duration = PASS_TOLERANCE_NS
    ) -> None:
        self.tolerance_ns = tolerance_ns
        self.since = now
        self.counts: Counter[PassOutcome] = Counter()
        self.slack_ns = max(SLACK_NS, round(speed * SECOND / 2))
        self._stall_ns = round(STALL_NS * max(1.0, speed))
        self._updated_at = now
        self._is_running = False
        self._links: dict[str, _Link] = {}
        self._open: dict[str, list[RecordedPass]] = {}
        """The unfinished passes of each site, in order. The prediction bounds their number."""
        self._finished: deque[RecordedPass] = deque(maxlen=PASSES_MAX)
        self._vacant: deque[RecordedPass] = deque(maxlen=PASSES_MAX)

    # --- links ----------------------------------------------------------------------------------

    def on_link_up(self, node: str, now: Instant, *, is_standing: bool = False) -> None:
        """Note that a link to a node is ready. A link that replaces another one continues it."""
        since = self._links[node].since if node in self._links else now
        self._links[node] = _Link(since, is_standing)

    def on_link_down(self, node: str, at: Instant) -> None:
        """Note that the link to a node stopped working at a time, which may be in the past."""
        for site, passes in self._open.items():
            if any(each.node == node for each in passes):
                self._open[site] = [
                    self._with_link(each, closes, at) if each.node == node else each
                    for each, closes in self._with_closes(passes)
                ]
        self._links.pop(node, None)

    def _with_closes(self, passes: list[RecordedPass]) -> Iterator[tuple[RecordedPass, Instant]]:
        """Yield each of a site's passes with the time from which no link belongs to it."""
        for each, following in zip_longest(passes, passes[1:]):
            closes = each.finish + self.tolerance_ns
            yield each, closes if following is None else min(closes, following.not_before)

    def _with_link(self, each: RecordedPass, closes: Instant, until: Instant) -> RecordedPass:
        """Return a pass with the part of its node's present link that belongs to it."""
        link = self._links.get(each.node)
        opens = max(each.begin - self.tolerance_ns, each.not_before)
        if link is None or link.since >= closes or max(until, link.since) < opens:
            return each
        up = max(link.since, opens)
        down = max(up, min(until, closes))
        first, last = each.linked or (up, up)
        # A bootstrap link is closed to be replaced by a planned one, which is no interruption.
        is_gap = up - last > (self.slack_ns if each.is_standing else 0)
        is_gap = is_gap and last < each.finish and each.begin < up
        return replace(
            each,
            linked=(first, down),
            interruptions=each.interruptions + is_gap,
            interrupted_ns=each.interrupted_ns + (up - last if is_gap else 0),
            is_standing=link.is_standing,
        )

    # --- predictions ----------------------------------------------------------------------------

    @property
    def updated_at(self) -> Instant:
        """The time of the latest update, before which no contact is of interest any more."""
        return self._updated_at

    def update(self, predicted: Iterable[RecordedPass], now: Instant) -> None:
        """Take in the present prediction, and finish the passes that are over.

        Args:
            predicted: The contacts that end after `updated_at` and begin within the tolerance of
                `now`, in order of their start. Each has its present node and excuse.
        """
        was_absent = not self._is_running or now - self._updated_at > self._stall_ns
        by_site: dict[str, list[RecordedPass]] = {site: [] for site in self._open}
        for each in predicted:
            by_site.setdefault(each.site, []).append(each)
        for site, contacts in by_site.items():
            passes = self._revised(self._open.pop(site, []), contacts, now, was_absent)
            for each, closes in self._with_closes(passes):
                if now < closes:
                    self._open.setdefault(site, []).append(each)
                else:
                    self._finish(self._with_link(each, closes, now))
        self._updated_at = now
        self._is_running = True

    def _revised(
        self, known: list[RecordedPass], contacts: list[RecordedPass], now: Instant, absent: bool
    ) -> list[RecordedPass]:
        """Return the unfinished passes of one site as they are predicted now.

        A pass that has begun keeps its start, which a renewed plan no longer has. It ends now if
        the prediction is withdrawn.
        """
        last = self._updated_at
        passes = [each for each in known if each.finish <= last]
        unmatched = known[len(passes) :]
        for new in contacts:
            overlapping = (p for p in unmatched if p.begin < new.finish and new.begin < p.finish)
            old = next(overlapping, None)
            if old is not None:
                unmatched.remove(old)
            elif absent:
                old = new
            else:  # New elements can bring a contact that no earlier plan had.
                old = new if new.begin >= last else replace(new, begin=last, is_begin_known=False)
            start = old if old.begin <= last or not new.is_begin_known else new
            elapsed_ns = min(now, new.finish) - max(last, start.begin)
            passes.append(
                replace(
                    old,
                    begin=start.begin,
                    is_begin_known=start.is_begin_known,
                    finish=new.finish,
                    is_finish_known=new.is_finish_known,
                    node=new.node or old.node,
                    excuse=old.excuse or new.excuse,
                    due_ns=old.due_ns + (0 if absent or new.excuse else max(0, elapsed_ns)),
                )
            )
        for old in unmatched:
            if old.begin <= now:
                ended = replace(old, finish=now, is_finish_known=True)
                passes.append(old if old.finish <= now else ended)
        if absent:
            passes = [_not_running(each, last, now) for each in passes]
        return _divided(sorted(passes, key=lambda each: each.begin))

    def _finish(self, each: RecordedPass) -> None:
        self.counts[self._outcome(each)] += 1
        kept = self._finished if each.node else self._vacant
        if each.node and len(kept) == PASSES_MAX:
            self.since = max(self.since, kept[0].finish)
        kept.append(each)

    # --- results --------------------------------------------------------------------------------

    def view(self, now: Instant) -> list[PassView]:
        """Return the passes that have begun or have had a link: the finished ones first."""
        done = (*self._finished, *self._vacant)
        views = [PassView(each, self._outcome(each)) for each in done if each.finish <= now]
        for each in self._unfinished(now):
            is_up = each.linked is not None and each.linked[1] == now and each.node in self._links
            is_over = each.finish <= now if each.linked else self._outcome(each) != "missed"
            if each.linked or each.begin <= now:
                outcome = self._outcome(each) if is_over and not is_up else "in-progress"
                views.append(PassView(each, outcome, is_up))
        return sorted(views, key=lambda v: (v.outcome == "in-progress", v.record.begin))

    def _unfinished(self, now: Instant) -> Iterator[RecordedPass]:
        for passes in self._open.values():
            for each, closes in self._with_closes(passes):
                yield self._with_link(each, closes, now)

    def _outcome(self, each: RecordedPass) -> PassOutcome:
        """Judge a pass that is over. A link that covers the predicted time is as predicted."""
        if each.linked is None:
            was_due = each.due_ns * SLACK_NS > EVIDENCE_NS * self.slack_ns  # Both are stretched.
            return "no-node" if not each.node else "missed" if was_due else each.excuse or "missed"
        start_ns, end_ns = each.offsets_ns
        if each.interruptions:
            return each.excuse or "interrupted"
        if start_ns > self.slack_ns:
            return each.excuse or "late"
        if end_ns < -self.slack_ns:
            return each.excuse or "early"
        return "as-predicted"

    # --- restarts -------------------------------------------------------------------------------

    def saved(self, site: str, upcoming: Iterable[RecordedPass], until: Instant) -> SavedPasses:
        """Return what to keep of known nodes, as of the latest update.

        Args:
            site: This node's own site.
            upcoming: The later contacts of the plan, which no update has had yet.
            until: The end of the plan.
        """
        now = self._updated_at
        pending = [each for each in (*self._unfinished(now), *upcoming) if each.node]
        until = min([until, *(each.begin for each in pending[PASSES_MAX:])])
        return SavedPasses(site, self.since, now, until, list(self._finished), pending[:PASSES_MAX])

    def restore(self, saved: SavedPasses, *, follows_utc: bool = False) -> None:
        """Continue a saved record, before the first update.

        If the mission clock has been set back, only the passes that are in its past are shown. The
        others are kept if the clock `follows_utc`, since it may be wrong. Otherwise they recur.
        """
        now = self._updated_at
        self.since = min(saved.since, now)
        self._finished.extend(each for each in saved.finished if follows_utc or each.finish <= now)
        if saved.saved_at <= now:
            self._updated_at = saved.saved_at
            for each in saved.pending:
                self._open.setdefault(each.site, []).append(each)


def _not_running(each: RecordedPass, since: Instant, until: Instant) -> RecordedPass:
    """Excuse a pass if it overlaps a time in which the daemon was not running."""
    overlaps = each.begin <= until and since < each.finish
    return replace(each, excuse="not-running") if overlaps else each


def _divided(passes: list[RecordedPass]) -> list[RecordedPass]:
    """Give each of a site's passes the links from the middle of the gap before it."""
    for index in range(1, len(passes)):
        middle = (passes[index - 1].finish + passes[index].begin) // 2
        passes[index] = replace(passes[index], not_before=middle)
    return passes
