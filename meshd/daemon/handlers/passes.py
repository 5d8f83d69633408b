"""The API handler that lists a node's recent passes, and puts their outcomes into words."""

from collections import Counter
from collections.abc import Sequence
from statistics import median
from typing import Literal

from meshd.base.units import parse_duration
from meshd.daemon.api.schema.passes import PassesRequest, PassRow, PassSummary, RecentPasses
from meshd.daemon.context import DaemonContext
from meshd.daemon.pass_log import PassView
from meshd.daemon.pass_watch import PassWatch
from meshd.orbits.sky.timescale import format_time
from protocols.errors import NotFound
from protocols.types import SECOND, Duration

LISTED = 20
"""Number of past passes that are listed by default, and from which the medians are taken."""

TREND_MIN = 3
"""Minimum number of measured passes from which a trend is reported."""

_EXCUSES = {
    "no-node": "no node at the site",
    "outage": "announced outage",
    "not-running": "this daemon was not running",
}
"""The words for each known reason why a pass had no link."""

_TRENDS = {
    "late": "passes are systematically late: the elements may be old, or this clock ahead",
    "early": "passes are systematically early: the elements may be old, or this clock behind",
    "short": "passes are systematically short: links may be slow to acquire, or the elevation "
    "mask too low",
}
"""The likely causes of each trend."""


class PassesApi:
    """The handler for `/v1/passes`."""

    def __init__(self, context: DaemonContext) -> None:
        self._context = context
        self.watch = PassWatch(context)

    def recent(self, request: PassesRequest) -> RecentPasses:
        """List this node's recent passes, each with its predicted and its actual times.

        Raises:
            NotFound: "no-site" if this node or the peer has no site, or "unknown-node".
            InputError: "bad-duration" if the period is malformed.
        """
        context = self._context
        if not context.site or context.plan_source is None:
            message = "this node has no passes: start it with --satellite or --city"
            raise NotFound("no-site", message)
        log = self.watch.log
        now = context.clock.now()
        peer = None if request.peer is None else self._peer_site(request.peer)
        start = 0 if request.span is None else now - parse_duration(request.span)
        self.watch.update(now)
        views = [
            view
            for view in log.view(now)
            if peer in (None, view.record.site) and (view.is_up or view.record.finish > start)
        ]
        listed = views
        if request.all == "no":
            listed = [view for view in views if view.record.node or peer]
            listed = listed[-LISTED - sum(view.outcome == "in-progress" for view in listed) :]
        return RecentPasses(
            site=context.site,
            since=format_time(max(start, log.since)),
            now=format_time(now),
            passes=[pass_row(view, log.slack_ns) for view in listed],
            unlisted=len(views) - len(listed),
            summary=summarize(views, log.slack_ns),
            warnings=list(self.watch.warnings.values()),
        )

    def _peer_site(self, text: str) -> str | None:
        """Return the site that a name stands for, or None for this node's own."""
        names = self._context.names
        geometry = self._context.node.cluster.geometry
        try:
            site = geometry.names[geometry.index_of(text)]
        except NotFound:
            site = names.site_of(names.find(text))
        if not site:
            raise NotFound("no-site", f"{text} has no orbit and no city, so it has no passes")
        return None if site == self._context.site else site


def pass_row(view: PassView, slack_ns: Duration) -> PassRow:
    """Return a pass as the API shows it."""
    record = view.record
    first, last = map(format_time, record.linked) if record.linked else (None, None)
    start_s, end_s = map(_seconds, record.offsets_ns) if record.linked else (None, None)
    return PassRow(
        peer=record.site,
        node=record.node or None,
        predicted_start=format_time(record.begin) if record.is_begin_known else None,
        predicted_end=format_time(record.finish) if record.is_finish_known else None,
        actual_start=first,
        actual_end=None if view.is_up else last,
        start_offset_s=start_s if record.is_begin_known else None,
        end_offset_s=end_s if record.is_finish_known and not view.is_up else None,
        interruptions=record.interruptions,
        interrupted_s=_seconds(record.interrupted_ns),
        standing=record.is_standing,
        outcome=view.outcome,
        message=_message(view, slack_ns),
    )


def _message(view: PassView, slack_ns: Duration) -> str:
    """Describe all that went wrong with a pass, beginning with its outcome."""
    record = view.record
    if record.linked is None:
        waiting = "missed" if view.outcome == "missed" else "in progress, no link yet"
        return _EXCUSES.get(view.outcome, waiting)
    start_ns, end_ns = record.offsets_ns
    parts = []
    if view.outcome == "in-progress":
        parts.append("in progress" if view.is_up else "in progress, link down")
    if view.outcome in _EXCUSES:
        parts.append(f"{_EXCUSES[view.outcome]} for part of it")
    if record.interruptions:
        times = "once" if record.interruptions == 1 else f"{record.interruptions} times"
        parts.append(f"interrupted {times} for {_length(record.interrupted_ns)}")
    if start_ns > slack_ns and not record.excuse:
        parts.append(f"late by {_length(start_ns)}")
    if end_ns < -slack_ns and not record.excuse and view.outcome != "in-progress":
        parts.append(f"ended early by {_length(-end_ns)}")
    return ", ".join(parts or ["as predicted"]) + (" (standing link)" if record.is_standing else "")


def summarize(views: Sequence[PassView], slack_ns: Duration) -> PassSummary:
    """Count passes by outcome, and look for a systematic error in the latest ones.

    Old elements and a wrong clock move both ends of a pass in the same direction, whereas slow
    acquisition moves only its start. A standing link that covers a pass says nothing about either.
    """
    outcomes = dict(Counter(view.outcome for view in views))
    offsets = [
        record.offsets_ns
        for record, outcome, _ in views
        if record.linked and record.is_begin_known and not record.excuse
        if outcome != "in-progress"
        if not (record.is_standing and outcome == "as-predicted")
    ][-LISTED:]
    if not offsets:
        return PassSummary(outcomes, 0, None, None, None, "")
    start_ns, end_ns = (round(median(column)) for column in zip(*offsets, strict=True))
    trend = _trend(start_ns, end_ns, slack_ns) if len(offsets) >= TREND_MIN else None
    passes = "the last pass" if len(offsets) == 1 else f"a median of {len(offsets)} passes"
    message = f"in {passes}, the link came up {_offset(start_ns)} and went down {_offset(end_ns)}"
    message += f"; {_TRENDS[trend]}" if trend else ""
    return PassSummary(outcomes, len(offsets), _seconds(start_ns), _seconds(end_ns), trend, message)


def _trend(
    start_ns: Duration, end_ns: Duration, slack_ns: Duration
) -> Literal["late", "early", "short"] | None:
    if start_ns > slack_ns:
        return "late" if end_ns > slack_ns else "short"
    if end_ns < -slack_ns:
        return "early" if start_ns < -slack_ns else "short"
    return None


def _offset(offset_ns: Duration) -> str:
    if round(offset_ns / SECOND) == 0:
        return "on time"
    return f"{_length(abs(offset_ns))} {'late' if offset_ns > 0 else 'early'}"


def _length(duration_ns: Duration) -> str:
    seconds = duration_ns / SECOND
    return f"{seconds:,.0f} s" if seconds >= 1 else f"{seconds:.1f} s"


def _seconds(duration_ns: Duration) -> float:
    return round(duration_ns / SECOND, 3)
