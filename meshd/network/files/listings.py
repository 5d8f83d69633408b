"""The state machine that copies the lists of other nodes' files, and serves this node's list.

This is log shipping by polling. Gossip only says which nodes have files, by a feature in their
presences. A follower asks each of them for the changes since its last reply. A request to a node
that is out of contact waits in custody, so a gap costs one packet and the list is fetched as the
pass begins. A checksum in the last reply shows whether the copy is right. If it is not, as after
the publisher has lost its disk, the follower asks for the whole list.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from itertools import takewhile

from meshd.base.waits import Backoff
from meshd.cluster.tolerances import PLACEMENT
from meshd.core import (
    Effect,
    Event,
    FilesWanted,
    NodeForgotten,
    Note,
    PayloadArrived,
    Persist,
    RosterLoaded,
    Started,
    StatementAccepted,
    TimerFired,
    TrustRevoked,
)
from meshd.core.refusals import refusal
from meshd.core.rows import RowKind, RowPolicy, decode_time, packed
from meshd.network.context import NodeContext
from meshd.network.courier import Courier
from meshd.network.files.published import PUBLISHED_MAX, PublishedFiles
from meshd.network.files.table import FileTable
from meshd.network.retries import RetryQueue
from protocols.codecs import FILE
from protocols.errors import ProtocolError
from protocols.features import FILES
from protocols.files import FILE_PORT, FileChanges, FileMessage, ListFiles, PublishedFile
from protocols.packet_labels import PacketLabel
from protocols.priority import Priority
from protocols.record import Presence
from protocols.types import HOUR, SECOND, Instant, NodeId

LISTED_ROW = RowKind("listed/", packed(PublishedFile), RowPolicy.SOFT_STATE)
"""The stored rows of other nodes' files. The node's id and the name follow."""

LISTING_ROW = RowKind("listing/", decode_time, RowPolicy.SOFT_STATE)
"""The stored rows that say, for each other node, as of when its files are known."""

EMPTY_ROW = RowKind("listing-empty/", decode_time, RowPolicy.SOFT_STATE)
"""The stored rows that say when each node whose list was dropped as empty last had no files."""

EXCLUDED_ROW = RowKind("listing-excluded/", bytes.decode, RowPolicy.SOFT_STATE)
"""The empty rows that mark the lists of nodes without a valid certificate."""

POLL_NS = 60 * SECOND
"""Interval at which a follower asks a node that is in contact for changes to its files."""

SILENT_NS = 30 * 24 * HOUR
"""Time without a reply after which the files of a node that cannot be reached are forgotten."""

LISTED_MAX = 1_000_000
"""Maximum number of other nodes' files that a node lists. Beyond it, its lists grow old."""


@dataclass(slots=True)
class FileListing:
    """This node's copy of the list of another node's files."""

    table: FileTable
    as_of: Instant = 0
    """The latest time at which the copy is known to have been right, or 0 if there is none.

    It is on this node's steady clock, whereas `cursor` is on the publisher's.
    """
    cursor: Instant = 0
    """The time up to which changes have been applied, and after which the next are asked for."""
    asked_at: Instant = 0
    """The steady time of the first request since the last complete reply, or 0 if there is none."""
    is_awaited: bool = False
    """Whether a node that is in contact has been asked, and has not replied in full yet."""
    unconfirmed: set[str] = field(default_factory=set)
    """The names that have not been listed again since the whole list was asked for."""
    is_wrong: bool = False
    """Whether the latest checksum differed from that of the copy."""
    is_excluded: bool = False
    """Whether the node's certificate has expired or was revoked, which puts its files out of reach.

    The list stays like that of a dead node, so that a job does not leave them out silently.
    """


class FileListings:
    """Keeps copies of the lists of other nodes' files, and answers requests for this node's."""

    def __init__(self, context: NodeContext, own: PublishedFiles) -> None:
        self._blob_holders = context.blob_holders
        me = self._me = context.me
        self._cluster = context.cluster
        router = self._router = context.router
        self._own = own
        self._courier = Courier(
            me,
            PacketLabel.FILE_LISTINGS,
            FILE_PORT,
            FILE,
            router,
            context.cluster,
            Priority.INTERACTIVE,
        )
        real_ns = max(context.cluster.pace.real_ns(POLL_NS), SECOND)
        self._poll_ns = context.cluster.pace.stretch(real_ns)
        """The interval between requests, which is a real second at a high speed."""
        self.retries: RetryQueue[NodeId, FileMessage] = context.retry_queues.new(
            self._courier, Backoff(real_ns, real_ns)
        )
        self._listings: dict[NodeId, FileListing] = {}
        self._is_following = False
        self.empty_as_of: dict[NodeId, Instant] = {}
        """The steady time at which a node had no files, for each list that was dropped as empty."""

    def view(self) -> Mapping[NodeId, FileListing]:
        """Return a live view of the list of each other node. The caller must not modify it."""
        return self._listings

    def handle(self, event: Event, now: Instant) -> list[Effect]:
        match event:
            case PayloadArrived():
                return self._on_payload(event, now)
            case StatementAccepted(author=author, body=body):
                return self._on_presence(author, body) if isinstance(body, Presence) else []
            case NodeForgotten(node=node):
                if self.empty_as_of.pop(node, None) is None:
                    return self._forget(node)
                return [*self._forget(node), Persist(EMPTY_ROW.prefix + node, None)]
            case TrustRevoked(node=node):
                return self._exclude(node)
            case FilesWanted():
                return self._refresh(event, now)
            case RosterLoaded():
                return self._refresh(FilesWanted(), now) if self._is_following else []
            case Started(rows=rows):
                self._restore(rows)
                return []
            case _:
                assert isinstance(event, TimerFired)
                return [each for node in self.retries.due(now) for each in self._ask(node, now)]

    def next_deadline(self) -> Instant | None:
        return self.retries.next_deadline() if self._is_following else None

    def _restore(self, rows: tuple[tuple[str, bytes], ...]) -> None:
        self.empty_as_of = {NodeId(node): as_of for node, as_of in EMPTY_ROW.read(rows)}
        files: dict[NodeId, list[PublishedFile]] = defaultdict(list)
        for key, value in rows:
            if key.startswith(LISTED_ROW.prefix):
                files[NodeId(key.split("/")[1])].append(LISTED_ROW.decode(value))
            elif key.startswith(LISTING_ROW.prefix):
                listing = self._listing(NodeId(key.removeprefix(LISTING_ROW.prefix)))
                listing.as_of = LISTING_ROW.decode(value)
        for node, values in files.items():
            listing = self._listing(node)
            listing.table.restore(values)
            listing.cursor = max(file.published_at for file in listing.table.files.values())
            self._note_outputs(node, listing.table.files.values())
        for key, _ in rows:
            if key.startswith(EXCLUDED_ROW.prefix):
                self._listing(NodeId(key.removeprefix(EXCLUDED_ROW.prefix))).is_excluded = True

    # --- the nodes that have files ----------------------------------------------------------------

    def _listing(self, node: NodeId) -> FileListing:
        if node not in self._listings:
            self._listings[node] = FileListing(FileTable(f"{LISTED_ROW.prefix}{node}/"))
            self.retries.add(node, 0)
        return self._listings[node]

    def _on_presence(self, node: NodeId, presence: Presence) -> list[Effect]:
        """Follow a node that has files. Only a reply empties a list, as a presence may be old."""
        if self._is_following and FILES in presence.features and node != self._me:
            self._listing(node)
        return self._readmit(node)

    def _exclude(self, node: NodeId) -> list[Effect]:
        listing = self._listings.get(node)
        if listing is None or not (listing.as_of and listing.table.files):
            return self._forget(node)
        listing.is_excluded = True
        listing.is_awaited = False
        return [Persist(EXCLUDED_ROW.prefix + node, b"")]

    def _readmit(self, node: NodeId) -> list[Effect]:
        listing = self._listings.get(node)
        if listing is None or not listing.is_excluded:
            return []
        listing.is_excluded = False
        return [Persist(EXCLUDED_ROW.prefix + node, None)]

    def _says_it_has_files(self, node: NodeId) -> bool:
        member = self._cluster.directory.members.get(node)
        return member is not None and FILES in member.presence.features

    def _forget(self, node: NodeId) -> list[Effect]:
        unmarked = self._readmit(node)
        listing = self._listings.pop(node, None)
        if listing is None:
            return []
        listing.is_awaited = False
        self.retries.remove(node)
        removals = map(listing.table.remove, list(listing.table.files))
        return [*removals, *unmarked, Persist(LISTING_ROW.prefix + node, None)]

    # --- requests ---------------------------------------------------------------------------------

    def _refresh(self, wanted: FilesWanted, now: Instant) -> list[Effect]:
        """Ask the nodes that are in contact, and those to which no request is on its way.

        A node that the event names is asked even if its presence lists no files, because the
        presence of a far node in a lattice may be old.
        """
        self._is_following |= wanted.follow
        members = self._cluster.directory.members
        if wanted.nodes:
            nodes = {node for node in wanted.nodes if node in members}
        else:
            nodes = {*filter(self._says_it_has_files, members), *self._listings}
        effects: list[Effect] = []
        for node in sorted(nodes - {self._me}):
            self._listing(node)
            is_due = (self.retries.due_at(node) or now) <= now
            if is_due or self._router.is_reachable(node, now, PLACEMENT):
                effects += self._ask(node, now)
        return effects

    def _ask(self, node: NodeId, now: Instant) -> list[Effect]:
        """Send a request that waits for the next contact, and schedule the one after it."""
        listing = self._listings[node]
        steady = self._cluster.steady.read(now)
        trip = None if listing.is_excluded else self._router.round_trip(node, now)
        listing.is_awaited = trip is not None and self._router.is_reachable(node, now, PLACEMENT)
        if trip is None:
            self.retries.send(node, [node], None, now)
            return self._forget(node) if 0 < listing.as_of < steady - SILENT_NS else []
        listing.asked_at = listing.asked_at or steady
        return self.retries.send(node, [node], ListFiles(listing.cursor), now)

    # --- replies ----------------------------------------------------------------------------------

    def _on_payload(self, event: PayloadArrived, now: Instant) -> list[Effect]:
        node = event.source
        try:
            message = FILE.decode(event.payload)
        except ProtocolError as error:
            return [refusal(node, error)]
        if isinstance(message, ListFiles):
            return [self._courier.send(node, self._own.changes(message.after, now), now)]
        listing = self._listings.get(node)
        if listing is None or listing.is_excluded or not isinstance(message, FileChanges):
            return []
        # The reply to a request that overtook an earlier reply repeats some changes, harmlessly.
        is_later = message.checksum is not None and message.after < listing.cursor < message.until
        if message.after != listing.cursor and not is_later:
            return []
        self.retries.add(node, now + self._poll_ns)
        if not self._has_room(listing, message):
            listing.is_awaited = False
            return [Note("listings-full", {"node": node, "max": LISTED_MAX})]
        return self._on_changes(node, message, now)

    def _note_outputs(self, node: NodeId, files: Iterable[PublishedFile]) -> None:
        """Tell placement who holds the outputs of jobs, so that one copy can stand for another."""
        for file in files:
            if file.copy is not None:
                self._blob_holders.add(file.cid, node)

    def _has_room(self, listing: FileListing, changes: FileChanges) -> bool:
        files = listing.table.files
        growth = sum(file.name not in files for file in changes.added)
        growth -= len(_removed_by(changes, listing.table))
        total = sum(len(each.table.files) for each in self._listings.values())
        # Until a copy is complete, it may hold all files that were removed beside all new ones.
        return total + growth <= LISTED_MAX and len(files) + growth <= 2 * PUBLISHED_MAX

    def _on_changes(self, node: NodeId, changes: FileChanges, now: Instant) -> list[Effect]:
        listing = self._listings[node]
        table = listing.table
        listing.cursor = changes.until
        self._note_outputs(node, changes.added)
        listing.unconfirmed -= {file.name for file in changes.added}
        removed = _removed_by(changes, table)
        if changes.checksum is not None:
            removed += sorted(listing.unconfirmed)
            listing.unconfirmed.clear()
        effects: list[Effect] = [table.remove(name) for name in removed if name in table.files]
        effects += [table.put(file) for file in changes.added if table.files.get(file.name) != file]
        if changes.checksum is None:
            return [*self._ask(node, now), *effects] if changes.until > changes.after else effects
        was_wrong = listing.is_wrong
        listing.is_wrong = changes.checksum != table.checksum
        listing.is_awaited = False
        if listing.is_wrong:
            listing.cursor = 0
            listing.unconfirmed = set(table.files)
            # If even the whole list was wrong, the next attempt waits for the next poll.
            return effects if was_wrong else [*self._ask(node, now), *effects]
        # The publisher's clock may be wrong, but it replied between the request and now.
        steady = self._cluster.steady.read(now)
        listing.as_of = min(steady, max(changes.until, listing.asked_at, listing.as_of))
        listing.asked_at = 0
        if not table.files and not self._says_it_has_files(node):
            self.empty_as_of[node] = listing.as_of
            row = Persist(EMPTY_ROW.prefix + node, b"%d" % listing.as_of)
            return [*effects, *self._forget(node), row]
        if effects or changes.added:  # A reply without news is not worth a commit.
            effects.append(Persist(LISTING_ROW.prefix + node, b"%d" % listing.as_of))
        return effects


def _removed_by(changes: FileChanges, table: FileTable) -> list[str]:
    """Return the names of the files in a copy that a reply removes, by their age or by name."""
    oldest = changes.oldest or 0
    old = (file.name for file in takewhile(lambda f: f.published_at < oldest, table.after(-1)))
    return list(dict.fromkeys([*old, *(name for name in changes.removed if name in table.files)]))
