"""The daemon's event log: a ring buffer of recent notifications, formatted as JSON rows."""

from collections import deque
from collections.abc import AsyncIterator, Mapping
from functools import partial
from typing import Any

from meshd.base.bounded_counts import BoundedCounts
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
from meshd.daemon.api.schema import FollowRequest, JsonObject
from meshd.daemon.context import DaemonContext
from meshd.daemon.driver import Notification
from meshd.network.forwarding.handshake import DUPLICATE
from meshd.node.requests.job_lookup import visible_id
from meshd.orbits.sky.timescale import format_time
from meshd.queries.scene.schema import SceneEvent
from protocols.forward import CONGESTED
from protocols.types import SECOND, Instant, LinkId, NodeId

ROWS_MAX = 1_000
"""Maximum number of recent events that the daemon keeps in memory for `meshd events`."""

EVENTS_NAMED_MAX = 512
"""Maximum number of event names that are counted separately. Any error code can be one."""

MARKED = ("node-", "link-up", "link-down", "job", "sky-", "model-", "fault-")
"""Name prefixes of the events shown on the dashboard's timeline.

These events are kept in a separate buffer so that routine traffic does not evict them.
"""

NODE_FIELDS = ("node", "source", "author", "via")
"""Names of the `Note` fields that hold node ids, which the event log replaces with node names."""

LINKS_MAX = 4_096
"""Maximum number of links whose peer is remembered, so that "link-down" events can name it."""


def is_logged(notification: Notification) -> bool:
    """Return whether a notification belongs in `daemon.log`.

    Routine traffic and the steps of single shards do not, nor do the packets that a full link
    refuses, of which there can be hundreds a second. They appear only in `meshd events` and
    `/metrics`.
    """
    if isinstance(notification, PayloadLost):
        return notification.code != CONGESTED
    if isinstance(notification, Note) and notification.code == "packet-dropped":
        return notification.fields.get("code") != CONGESTED
    if isinstance(notification, ReportJob):
        return notification.shard is None
    return not isinstance(notification, _TRAFFIC)


_TRAFFIC = (PayloadArrived, BlobStored, LetterKept, LetterSettled, LetterArrived, PlanLoaded)
"""The notification types that count as routine traffic and are left out of `daemon.log`."""


class EventLog:
    """An observer that counts every notification of a driver and keeps the most recent ones."""

    def __init__(self, context: DaemonContext) -> None:
        self._clock = context.clock
        self._driver = context.driver
        self._names = context.names
        self._owners = context.owners
        self._visible = partial(visible_id, context)
        self._rows: deque[tuple[Instant, bool, JsonObject | Notification]] = deque(maxlen=ROWS_MAX)
        """The recent events, each as its time, whether it belongs in `daemon.log`, and its row.

        Shard steps and stored blobs are frequent, so they are formatted only when they are read.
        """
        self._marks: deque[SceneEvent] = deque(maxlen=ROWS_MAX)
        self._marked = 0
        self._ends: dict[LinkId, NodeId] = {}
        self.counts = BoundedCounts(EVENTS_NAMED_MAX)
        """Number of events since the daemon started, by event name."""
        self.duplicates: dict[NodeId, Instant] = {}
        """The last time at which two daemons were seen using a node's key, by node id."""

    def on_notification(self, notification: Notification) -> None:
        """Count a notification and add it to the buffer of recent events."""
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
        keys = ("job", "model", "node", "nodes", "fault", "code")
        text = " ".join(str(row[key]) for key in keys if row.get(key))
        self._marks.append(SceneEvent(self._clock.now() / SECOND, kind, text))
        self._marked += 1

    def marks_since(self, count: int) -> tuple[list[SceneEvent], int]:
        """Return the dashboard timeline's events after the first `count`, and their total so far.

        The caller passes that total as `count` in its next call.
        """
        return list(self._marks)[
            count - self._marked :
        ] if count < self._marked else [], self._marked

    async def read(
        self, request: FollowRequest, for_log: bool = False
    ) -> AsyncIterator[JsonObject]:
        """Yield the buffered events, oldest first, and with `follow` each new event as it occurs.

        If the reader falls behind, events are dropped and a "missed" row gives their number. With
        `for_log`, only events that belong in `daemon.log` are yielded.
        """
        follow = request.follow == "yes"

        def is_wanted(notification: Notification) -> bool:
            return follow and (not for_log or is_logged(notification))

        with self._driver.subscribe(is_wanted) as subscription:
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
        """Format a notification as a JSON row, with names for node ids and sizes for payloads."""
        name = self._names.name_of
        stamped = self._stamped
        match notification:
            case Note(code=code, fields=fields):
                return self._note(code, fields)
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
                shown = self._visible(job)
                return stamped(
                    "job", job=shown, what=what, shard=shard, node=holder, code=code or None
                )

    def _note(self, code: str, fields: Mapping[str, str | float]) -> JsonObject:
        row = self._stamped(code, **{key: self._shown(key, fields[key]) for key in fields})
        user_name = self._owners.name_of(row.get("user"))
        return row | {"user_name": user_name} if user_name else row

    def _shown(self, key: str, value: str | float) -> str | float:
        """Return a field of a note as users see it: a node by its name, and a job by its id."""
        if key in NODE_FIELDS:
            return self._names.name_of(NodeId(str(value)))
        return self._visible(str(value)) if key == "job" else value

    def _letter(self, notification: LetterKept | LetterSettled | LetterArrived) -> JsonObject:
        match notification:
            case LetterKept(letter=letter):
                return self._stamped("letter-kept", letter=letter)
            case LetterSettled(letter=letter, destination=to, code=code):
                receiver = self._names.name_of(to)
                return self._stamped("letter-settled", letter=letter, to=receiver, code=code)
            case LetterArrived(number=number, port=port):
                return self._stamped("letter-arrived", number=number, port=port)
