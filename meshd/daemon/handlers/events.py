"""The event log: what happens to a daemon, as rows for people and programs; the newest are kept."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import AsyncIterator
from typing import Any

from meshd.api.schema import FollowRequest, JsonObject
from meshd.core import (
    BlobFailed,
    BlobStored,
    ElementsReceived,
    LetterArrived,
    LetterKept,
    LetterSettled,
    LinkDown,
    LinkUp,
    Note,
    PayloadArrived,
    PayloadLost,
    PlanLoaded,
    ReportJob,
)
from meshd.daemon.context import DaemonContext
from meshd.daemon.driver import Notification
from meshd.forwarding.neighbours import DUPLICATE
from meshd.scene.schema import SceneEvent
from meshd.sky.timescale import format_time
from protocols.types import SECOND, Instant, LinkId, NodeId

ROWS_MAX = 1_000

MARKED = ("node-", "link-up", "link-down", "job", "sky-", "model-")
"""Kept apart for the dashboard, so that traffic does not push them out."""

NODE_FIELDS = ("node", "source", "author", "via")
"""Fields of notes that are nodes."""

LINKS_MAX = 4_096
"""Of so many links it is remembered where they led."""


def is_logged(notification: Notification) -> bool:
    """Whether it is for the log file. The rest is traffic, for `meshd events` and `/metrics`."""
    if isinstance(notification, ReportJob):
        return notification.shard is None
    return not isinstance(notification, _TRAFFIC)


_TRAFFIC = (PayloadArrived, BlobStored, LetterKept, LetterSettled, LetterArrived, PlanLoaded)


class EventLog:
    """Sees every notification of a driver: counts it, and keeps the newest as rows."""

    def __init__(self, context: DaemonContext) -> None:
        self._clock = context.clock
        self._driver = context.driver
        self._names = context.names
        self._rows: deque[tuple[Instant, bool, JsonObject | Notification]] = deque(maxlen=ROWS_MAX)
        """When, and whether it is logged. Steps of shards become rows only when they are read."""
        self._marks: deque[SceneEvent] = deque(maxlen=ROWS_MAX)
        self._marked = 0
        self._ends: dict[LinkId, NodeId] = {}
        self.counts: Counter[str] = Counter()
        """By event, since the start."""
        self.duplicates: dict[NodeId, Instant] = {}
        """When two daemons were last seen with the key of a node."""

    def on_notification(self, notification: Notification) -> None:
        now = self._clock.now()
        logged = is_logged(notification)
        if not logged and isinstance(notification, (ReportJob, BlobStored)):
            self.counts["job" if isinstance(notification, ReportJob) else "blob-stored"] += 1
            self._rows.append((now, logged, notification))
            return
        if isinstance(notification, Note) and notification.code == DUPLICATE:
            self.duplicates[NodeId(str(notification.fields["node"]))] = now
            if len(self.duplicates) > ROWS_MAX:
                del self.duplicates[next(iter(self.duplicates))]
        row = self._row(notification)
        self.counts[row["event"]] += 1
        self._rows.append((now, logged, row))
        if row["event"].startswith(MARKED) and row.get("shard") is None:
            self._mark(row)

    def _mark(self, row: JsonObject) -> None:
        kind = f"job-{row['what']}" if row["event"] == "job" else row["event"]
        text = " ".join(str(row[key]) for key in ("job", "model", "node", "code") if row.get(key))
        self._marks.append(SceneEvent(self._clock.now() / SECOND, kind, text))
        self._marked += 1

    def marks_since(self, count: int) -> tuple[list[SceneEvent], int]:
        """The events for a time axis after the first `count`, and how many there have been."""
        return list(self._marks)[
            count - self._marked :
        ] if count < self._marked else [], self._marked

    async def read(
        self, request: FollowRequest, for_log: bool = False
    ) -> AsyncIterator[JsonObject]:
        """The rows that are kept, oldest first; with `follow` then each new one.

        A reader that is too slow misses some: a row "missed" says how many.
        """
        follow = request.follow == "yes"
        with self._driver.subscribe(is_logged if for_log else lambda _: follow) as subscription:
            for at, logged, row in tuple(self._rows):
                if logged or not for_log:
                    yield row if isinstance(row, dict) else self._row(row) | {"at": format_time(at)}
            missed = 0
            while follow:
                yield self._row(await subscription.next())
                if subscription.missed > missed:
                    yield self._stamped("missed", count=subscription.missed - missed)
                    missed = subscription.missed

    def _stamped(self, event: str, **fields: Any) -> JsonObject:
        return {"at": format_time(self._clock.now()), "event": event, **fields}

    def _remember(self, link: LinkId, node: NodeId) -> None:
        self._ends[link] = node
        if len(self._ends) > LINKS_MAX:
            del self._ends[next(iter(self._ends))]

    def _row(self, notification: Notification) -> JsonObject:
        """Nodes go by name; payloads by their size."""
        name = self._names.name_of
        stamped = self._stamped
        match notification:
            case Note(code=code, fields=fields):
                named = {k: name(v) if k in NODE_FIELDS else v for k, v in fields.items()}  # type: ignore[arg-type]
                return stamped(code, **named)
            case LinkUp(link=link, node=node, dialled=dialled, address=address):
                self._remember(link, node)
                return stamped("link-up", node=name(node), dialled=dialled, address=address)
            case LinkDown(link=link, code=code):
                end = self._ends.get(link)
                return stamped("link-down", node=None if end is None else name(end), code=code)
            case PlanLoaded(plan=plan):
                return stamped("plan", contacts=plan.n_contacts, until=format_time(plan.end))
            case PayloadArrived(packet=packet, source=source, port=port, payload=payload):
                return stamped(
                    "packet-arrived",
                    packet=packet,
                    node=name(source),
                    port=port,
                    bytes=len(payload),
                )
            case PayloadLost(packet=packet, port=port, destination=to, code=code, node=node):
                return stamped(
                    "packet-lost", packet=packet, port=port, to=name(to), code=code, node=name(node)
                )
            case BlobStored(cid=cid, size=size):
                return stamped("blob-stored", cid=cid, bytes=size)
            case BlobFailed(cid=cid, code=code):
                return stamped("blob-failed", cid=cid, code=code)
            case LetterKept() | LetterSettled() | LetterArrived():
                return self._letter(notification)
            case ElementsReceived(orbit=orbit):
                return stamped("elements", satellite=orbit.name, count_from=format_time(orbit.at))
            case ReportJob(job=job, what=what, shard=shard, node=node, code=code):
                holder = name(node) if node else None
                return stamped(
                    "job", job=job, what=what, shard=shard, node=holder, code=code or None
                )

    def _letter(self, notification: LetterKept | LetterSettled | LetterArrived) -> JsonObject:
        match notification:
            case LetterKept(letter=letter):
                return self._stamped("letter-kept", letter=letter)
            case LetterSettled(letter=letter, destination=to, code=code):
                receiver = self._names.name_of(to)
                return self._stamped("letter-settled", letter=letter, to=receiver, code=code)
            case LetterArrived(number=number, port=port):
                return self._stamped("letter-arrived", number=number, port=port)
