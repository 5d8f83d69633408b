"""The state machine that keeps the files that this node has published."""

from collections import OrderedDict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from itertools import islice, takewhile
from typing import Literal, NamedTuple

import msgspec
from msgspec.structs import replace

from meshd.cluster.cluster import Cluster
from meshd.core import (
    BlobDamaged,
    BlobStored,
    Effect,
    Event,
    FileAdded,
    FilePublished,
    FileRemoved,
    Note,
    OwnerKind,
    Persist,
    Started,
    TimerFired,
)
from meshd.core.files import FileExpected, Original, OriginalsChanged
from meshd.core.rows import RowKind, RowPolicy, decode_time, packed
from meshd.core.storage import KEEP_ALL, Retention
from meshd.network.blobs.blobs import Blobs
from meshd.network.files.names import name_fault
from meshd.network.files.table import FileTable
from meshd.network.files.usage import AnyFile, FileUsage, NewFile
from protocols.bounds import BLOB_BYTES_MAX
from protocols.files import CHANGES_MAX, SECOND_COPY, FileChanges, OutputFile, PublishedFile
from protocols.types import HOUR, SECOND, Cid, Instant, NodeId

FILE_ROW = RowKind("file/", packed(PublishedFile), RowPolicy.DATA)
"""The stored rows of this node's published files."""

ORIGINAL_ROW = RowKind("original/", packed(Original), RowPolicy.DATA)
"""The stored row of an `Original`. The name of its published file follows."""

HOLDER_ROW = RowKind("other-holder/", bytes.decode, RowPolicy.DATA)
"""The row that names the node with an output's other copy. The name follows."""

FOREIGN_ROW = RowKind("foreign-file/", packed(PublishedFile), RowPolicy.DATA)
"""The row that marks a file as another operator's output. It repeats the file's."""

REMOVED_OUTPUT_ROW = RowKind("removed-output/", decode_time, RowPolicy.DATA)
"""The row with the steady time at which an output was removed. Its name follows."""


PUBLISHED_MAX = 50_000
"""Maximum number of files that one node publishes at a time. More fail with "files-full"."""

STORE_SHARE_MAX = 0.9
"""Share of the blob store that published files may fill.

The rest is left for the programs and results of the jobs that process them.
"""

REMOVALS_MAX = 4_096
"""Number of removals that a node remembers, in memory, in order to report them to its followers.

A follower that has missed a removal finds that the checksum differs, and asks for all files. That
does not happen while files are removed oldest first, or before any follower has been told of them.
"""

REMOVED_OUTPUTS_MAX = 10_000
"""Number of removed outputs of jobs that a node remembers on disk. It forgets the oldest first."""

REPAIR_WAIT_NS = 30 * SECOND
"""Time for which a file whose blob is damaged stays listed, so that it can be stored again."""

ADVERTISE_EMPTY_NS = HOUR
"""Time after the removal of its last file for which a node still advertises that it has files.

This hysteresis spares the mesh two presences for each file that a node keeps only briefly.
"""


class _Removal(NamedTuple):
    """A tombstone: the record of a file that followers may still list."""

    at: Instant
    published_at: Instant


class PublishedFiles:
    """Keeps this node's published files on disk, and pins the blob of each until it is removed.

    All of its times are on the steady clock, so a step of the mission clock removes no file.
    The outputs of other operators' jobs are foreign: they never displace a file of this node's
    operator, and the retention removes them first when it needs room.

    Args:
        blobs: The node's blobs, which also count the references to those that are gone.
        store_bytes: The capacity of the node's blob store, or 0 if it has no limit.
        retention: The limits beyond which the oldest files are removed. Only a retention with a
            size makes room for a new file.
    """

    def __init__(
        self,
        me: NodeId,
        cluster: Cluster,
        blobs: Blobs,
        store_bytes: int = 0,
        retention: Retention = KEEP_ALL,
    ) -> None:
        limits = (int(STORE_SHARE_MAX * store_bytes), retention.size_bytes)
        self.bytes_max = min(filter(None, limits), default=0)
        """The disk space that the files may take, or 0 if there is no limit."""
        self.store_bytes = store_bytes
        self.retention = retention
        self.backlog_fault: Callable[[str, int], str] = lambda name, size: ""
        """Returns why a standing job cannot take a new file of some name and size, or ""."""
        self.in_doubt: set[PublishedFile] = set()
        """The outputs of jobs that may yet be withdrawn. `UnsettledPublications` maintains it."""
        self.is_advertised = False
        """Whether the node's presence must say that it has files, which makes others poll it."""
        self._withdraw_at: Instant | None = None
        """The time at which the advertisement ends, or None while there are files."""
        self._me = me
        self._cluster = cluster
        self._blobs = blobs
        self.holds = blobs.holds
        self._table = FileTable(FILE_ROW.prefix)
        self._foreign = FileTable(FOREIGN_ROW.prefix)
        """The foreign files, which are in `_table` too."""
        self._usage = FileUsage()
        self._own_usage = FileUsage()
        """The usage of the files that are not foreign."""
        self._originals: dict[str, Original] = {}
        self._removals: OrderedDict[str, _Removal] = OrderedDict()
        """The removed and replaced files that have been reported to a follower, oldest first."""
        self._removed_outputs: OrderedDict[str, None] = OrderedDict()
        """The names of the outputs that were removed on purpose, oldest first."""
        self._stamp: Instant = 0
        """The latest time that a change or a reply has used. The next change gets a later one."""
        self._reported: Instant = 0
        """The time up to which a follower may know this node's files."""
        self._damaged: OrderedDict[Cid, Instant] = OrderedDict()
        """The time until which each damaged blob may be stored again, earliest first."""
        self._other_holders: dict[str, NodeId] = {}
        """The node with the other copy of each output that has two, by the file's name."""
        self.holds.sources[OwnerKind.FILE] = lambda name: [self.other_holder(name)]
        self._review_at: Instant | None = None
        """The time of the node's start, until the retention has been applied after it."""

    @property
    def count(self) -> int:
        return len(self._table.files)

    @property
    def size_bytes(self) -> int:
        """The total size of the files."""
        return self._table.size_bytes

    @property
    def disk_bytes(self) -> int:
        """The disk space that the files take, which `bytes_max` limits."""
        return self._usage.disk_bytes

    @property
    def originals(self) -> Mapping[str, Original]:
        """The files that were taken from watched folders, by the name that each was given."""
        return self._originals

    @property
    def damaged(self) -> Collection[Cid]:
        """The damaged blobs whose files, if there are any, are waiting for a repair."""
        return self._damaged.keys()

    def get(self, name: str) -> PublishedFile | None:
        return self._table.files.get(name)

    def view(self) -> tuple[PublishedFile, ...]:
        """Return all files, oldest first."""
        return tuple(self._table.files.values())

    def after(self, at: Instant) -> list[PublishedFile]:
        """Return the files that were published later than `at`, oldest first."""
        return list(self._table.after(at))

    def is_own(self, name: str) -> bool:
        """Return whether a file has this name, and belongs to this node's operator."""
        return name in self._table.files and name not in self._foreign.files

    def other_holder(self, name: str) -> NodeId | None:
        """Return the node with the other copy of an output, or None if it has only one."""
        return self._other_holders.get(name)

    def was_removed(self, name: str) -> bool:
        """Return whether a request or the retention has removed this output, rather than damage."""
        return name in self._removed_outputs and self.get(name) is None

    def has_blob(self, file: OutputFile) -> bool:
        return file.cid in self._blobs.pins

    def is_final(self, file: PublishedFile) -> bool:
        """Return whether a file is one for standing jobs: neither in doubt nor a second copy."""
        return file.copy != SECOND_COPY and file not in self.in_doubt

    def handle(self, event: Event, now: Instant) -> list[Effect]:
        steady = self._cluster.steady.read(now)
        match event:
            case BlobStored(cid=cid):
                self._damaged.pop(cid, None)
                return []
            case FilePublished():
                return self._publish(event, now)
            case FileRemoved(name=name):
                return self._discard(name, steady)
            case FileExpected(name=name, size=size):
                new = NewFile(name, None, size)
                return [] if self.refusal(name, size) else self._make_room(steady, new)
            case OriginalsChanged(by_name=changes):
                return [self._record(name, original) for name, original in changes]
            case BlobDamaged(cid=cid):
                if self.count or self._originals:
                    self._await_repair(cid, steady)
                return []
            case Started():
                return self._restore(event, steady)
            case _:
                assert isinstance(event, TimerFired)
                self._review_at = None
                if self._withdraw_at is not None and self._withdraw_at <= steady:
                    self._withdraw_at = None
                    self.is_advertised = False
                effects = [*self._drop_unrepaired(steady), *self._remove_expired(steady)]
                return effects + self._make_room(steady)

    def next_deadline(self) -> Instant | None:
        if self._review_at is not None:
            return self._cluster.steady.mission_time(self._review_at)
        oldest = self._table.oldest()
        expiry = None if oldest is None else self.retention.expiry(oldest.published_at)
        repair_by = next(iter(self._damaged.values()), None)
        times = [at for at in (expiry, repair_by, self._withdraw_at) if at is not None]
        return self._cluster.steady.mission_time(min(times)) if times else None

    def _restore(self, started: Started, steady: Instant) -> list[Effect]:
        """Hold the stored files again, and await the repair of those whose blobs are gone."""
        self._table.restore(file for _, file in FILE_ROW.read(started.rows))
        removed = []
        for key, value in started.rows:
            if key.startswith(ORIGINAL_ROW.prefix):
                self._originals[key.removeprefix(ORIGINAL_ROW.prefix)] = ORIGINAL_ROW.decode(value)
            elif key.startswith(HOLDER_ROW.prefix):
                self._other_holders[key.removeprefix(HOLDER_ROW.prefix)] = NodeId(
                    HOLDER_ROW.decode(value)
                )
            elif key.startswith(REMOVED_OUTPUT_ROW.prefix):
                removed.append(
                    (REMOVED_OUTPUT_ROW.decode(value), key.removeprefix(REMOVED_OUTPUT_ROW.prefix))
                )
        self._removed_outputs = OrderedDict.fromkeys(name for _, name in sorted(removed))
        effects: list[Effect] = []
        for name in [name for name in self._other_holders if self.get(name) is None]:
            effects += self.set_other_holder(name, None)  # Release 0.4.0 left such rows behind.
        self._foreign.restore(file for _, file in FOREIGN_ROW.read(started.rows))
        for file in [file for file in self._foreign.after(-1) if self.get(file.name) != file]:
            effects += self._unmark(file.name)  # Release 0.5.0 left such rows behind.
        for file in self.view():
            self._charge(file)
            self._stamp = self._reported = file.published_at
            self.holds.declare(OwnerKind.FILE, file.name, [file.cid])
            if file.cid not in self._blobs.pins:
                self._await_repair(file.cid, steady)
        # The retention waits for a timer, by which the other machines have been restored.
        self._review_at = steady if self.retention and self.count else None
        return effects

    # --- limits -----------------------------------------------------------------------------------

    def refusal(self, name: str, size: int, cid: Cid | None = None) -> str:
        """Return the code with which a new file would be refused, or "".

        Args:
            cid: The content, if it is known. Content that is published already needs no space.
        """
        if name_fault(name):
            return "bad-file-name"
        if size > BLOB_BYTES_MAX:
            return "blob-too-large"
        if not self.has_room([NewFile(name, cid, size)]):
            return "files-full"
        return "standing-full" if self.standing_fault(name, size, cid) else ""

    def standing_fault(self, name: str, size: int, cid: Cid | None) -> str:
        """Return why a file must wait for a standing job, or "" if it need not.

        A file that is published again needs no task. Without a CID, `size` is that of its start.
        """
        earlier = self.get(name) if self.is_own(name) else None
        may_be_same = earlier and (earlier.cid == cid if cid else size <= earlier.size)
        return "" if may_be_same else self.backlog_fault(name, size)

    def has_room(self, files: Iterable[AnyFile]) -> bool:
        """Return whether these files can be added, once the retention has made room for them."""
        return self.fits_alone(files) if self.retention.size_bytes else self.fits(files)

    def fits(self, files: Iterable[AnyFile]) -> bool:
        """Return whether these files fit beside all that they do not replace."""
        return self._is_within(self._usage_with(files))

    def fits_alone(self, files: Iterable[AnyFile]) -> bool:
        """Return whether these files would fit if the node had no others."""
        return self._fits_beside(None, files)

    def fits_beside_own(self, files: Iterable[AnyFile]) -> bool:
        """Return whether foreign files fit in the room that this operator's files leave."""
        return self._fits_beside(self._own_usage, files)

    def _fits_beside(self, others: FileUsage | None, files: Iterable[AnyFile]) -> bool:
        usage = FileUsage(others)
        for file in files:
            usage.add(file)
        return self._is_within(usage)

    def _victims(self) -> Iterator[PublishedFile]:
        """Yield the files in the order in which they make room: foreign ones, then the others."""
        yield from self._foreign.after(-1)
        yield from (file for file in self._table.after(-1) if self.is_own(file.name))

    def displaces_from(self, folder: str, files: Collection[OutputFile]) -> bool:
        """Return whether the retention would remove a file under `folder` to fit these files."""
        if not self.retention.size_bytes:
            return False
        names = {file.name for file in files}
        usage = self._usage_with(files)
        for victim in (file for file in self._victims() if file.name not in names):
            if self._is_within(usage):
                break
            if victim.name.startswith(f"{folder}/"):
                return True
            usage.remove(victim)
        return False

    def displaces(self, name: str, size: int, cid: Cid | None = None) -> bool:
        """Return whether the retention would remove other files to make room for this one."""
        return bool(self.retention.size_bytes) and not self.fits([NewFile(name, cid, size)])

    def _usage_with(self, files: Iterable[AnyFile]) -> FileUsage:
        """Return the usage once these files have been added, in place of any with their names."""
        usage = FileUsage(self._usage)
        for name, file in {file.name: file for file in files}.items():
            usage.add(file)
            if replaced := self.get(name):
                usage.remove(replaced)
        return usage

    def _is_within(self, usage: FileUsage) -> bool:
        return usage.count <= PUBLISHED_MAX and not 0 < self.bytes_max < usage.disk_bytes

    def _charge(self, file: PublishedFile) -> None:
        """Count a file that has just been put in the tables."""
        self.is_advertised = True
        self._withdraw_at = None
        self._usage.add(file)
        if self.is_own(file.name):
            self._own_usage.add(file)

    def _refund(self, file: PublishedFile) -> None:
        """Stop counting a file that is about to leave the tables."""
        self._usage.remove(file)
        if self.is_own(file.name):
            self._own_usage.remove(file)

    def _make_room(self, steady: Instant, new: AnyFile | None = None) -> list[Effect]:
        """Remove the oldest files until the rest fit, together with a new one if it is given."""
        name = new.name if new else ""
        effects: list[Effect] = []
        while self.retention.size_bytes and not self.fits([new] if new else []):
            # The file that is about to be replaced stays until its successor is stored.
            victim = next((file for file in self._victims() if file.name != name), None)
            if victim is None:
                break
            effects += self._expire(victim, "files-max-mb", steady)
        return effects

    def _remove_expired(self, steady: Instant) -> list[Effect]:
        effects: list[Effect] = []
        while (file := self._table.oldest()) and self.retention.is_exceeded(
            file.published_at, 0, steady
        ):
            effects += self._expire(file, "files-max-age", steady)
        return effects

    def _expire(self, file: PublishedFile, setting: str, steady: Instant) -> list[Effect]:
        """Remove a file for the retention, and log the setting that demands it."""
        note = Note("file-expired", {"name": file.name, "cid": file.cid, "retention": setting})
        return [*self._discard(file.name, steady), note]

    # --- changes ----------------------------------------------------------------------------------

    def _publish(self, event: FilePublished, now: Instant) -> list[Effect]:
        name = event.name
        earlier = self.get(name)
        is_new = earlier is None or earlier.cid != event.cid or not self.is_own(name)
        code = self.refusal(name, event.size, event.cid) if is_new else ""
        if not code and event.cid not in self._blobs.pins:
            code = "blob-missing"
        if code:
            return self._refuse(event, code)
        effects: list[Effect] = []
        if event.original is not msgspec.UNSET:
            effects.append(self._record(name, event.original))
        if not is_new:
            self._damaged.pop(event.cid, None)
            return effects
        file = self._stamped(event, None, now)
        return [*effects, *self._put(file, now), FileAdded(file)]

    def _refuse(self, event: FilePublished, code: str) -> list[Effect]:
        """Report a refusal, and free the file's blob at once if nothing else needs it."""
        self.holds.review(event.cid)
        return [Note("file-refused", {"name": ascii(event.name), "code": code})]

    def put_output(
        self,
        file: OutputFile,
        copy: Literal[1, 2],
        now: Instant,
        other: NodeId | None = None,
        *,
        is_foreign: bool = False,
    ) -> list[Effect]:
        """Publish a stored output of a job. The caller signals `FileAdded` once it is final.

        Args:
            other: The node that keeps the file's other copy, from which this one can be repaired.
            is_foreign: Whether the job is another operator's. The caller must then have checked
                `fits_beside_own`, and that the name is not one that `is_own`.
        """
        return self._put(self._stamped(file, copy, now), now, other, is_foreign=is_foreign)

    def _stamped(
        self, file: FilePublished | OutputFile, copy: Literal[1, 2] | None, now: Instant
    ) -> PublishedFile:
        stamp = self._next_stamp(self._cluster.steady.read(now))
        dated_at = now if abs(now - stamp) >= SECOND else None
        return PublishedFile(file.name, file.cid, file.size, stamp, copy, dated_at)

    def _put(
        self,
        file: PublishedFile,
        now: Instant,
        other: NodeId | None = None,
        *,
        is_foreign: bool = False,
    ) -> list[Effect]:
        """Add a file, in place of any with the same name."""
        steady = self._cluster.steady.read(now)
        earlier = self.get(file.name)
        self.holds.declare(OwnerKind.FILE, file.name, [file.cid])
        effects: list[Effect] = [self._table.put(file)]
        if earlier is not None:
            self._refund(earlier)
            self._bury(earlier, steady)
        if file.name in self._removed_outputs:
            effects.append(self._forget_removal(file.name))
        effects += self.set_other_holder(file.name, other)
        effects += [self._foreign.put(file)] if is_foreign else self._unmark(file.name)
        self._charge(file)
        return effects + self._make_room(steady, file)

    def _discard(self, name: str, steady: Instant) -> list[Effect]:
        """Remove a file on purpose, and store a record of that if it is the output of a job."""
        file = self.get(name)
        effects = self._remove(name, steady)
        if file is not None and file.copy is not None:
            self._removed_outputs[name] = None
            effects.append(Persist(REMOVED_OUTPUT_ROW.prefix + name, b"%d" % steady))
            if len(self._removed_outputs) > REMOVED_OUTPUTS_MAX:
                effects.append(self._forget_removal(next(iter(self._removed_outputs))))
        return effects

    def remove_surplus(self, name: str, now: Instant) -> list[Effect]:
        """Remove a needless copy of an output without a record, so that it may come back later."""
        return self._remove(name, self._cluster.steady.read(now))

    def _forget_removal(self, name: str) -> Persist:
        del self._removed_outputs[name]
        return Persist(REMOVED_OUTPUT_ROW.prefix + name, None)

    def _remove(self, name: str, steady: Instant) -> list[Effect]:
        file = self.get(name)
        if file is None:
            return []
        self._refund(file)
        self._bury(file, steady)
        forgotten = [*self.set_other_holder(name, None), *self._unmark(name)]
        self.holds.release(OwnerKind.FILE, name)
        if self.count == 1:
            self._withdraw_at = steady + ADVERTISE_EMPTY_NS
        return [self._table.remove(name), *forgotten]

    def _unmark(self, name: str) -> list[Effect]:
        return [self._foreign.remove(name)] if name in self._foreign.files else []

    def set_other_holder(self, name: str, node: NodeId | None) -> list[Effect]:
        """Record the node with the other copy of an output, or with None that there is none."""
        if node is not None:
            self._other_holders[name] = node
            return [Persist(HOLDER_ROW.prefix + name, node.encode())]
        return (
            [Persist(HOLDER_ROW.prefix + name, None)] if self._other_holders.pop(name, None) else []
        )

    def _record(self, name: str, original: Original | None) -> Persist:
        if original is None:
            self._originals.pop(name, None)
            return Persist(ORIGINAL_ROW.prefix + name, None)
        self._originals[name] = original
        return Persist(ORIGINAL_ROW.prefix + name, msgspec.msgpack.encode(original))

    def _next_stamp(self, steady: Instant) -> Instant:
        self._stamp = max(steady, self._stamp + 1)
        return self._stamp

    # --- damage -----------------------------------------------------------------------------------

    def _await_repair(self, cid: Cid, steady: Instant) -> None:
        self._damaged[cid] = steady + self._cluster.pace.stretch(REPAIR_WAIT_NS)
        self._damaged.move_to_end(cid)

    def _drop_unrepaired(self, steady: Instant) -> list[Effect]:
        """Drop the files whose blobs have not come back in time, and are not being fetched."""
        effects: list[Effect] = []
        lost: set[Cid] = set()
        for cid, _ in list(takewhile(lambda each: each[1] <= steady, self._damaged.items())):
            if cid in self._blobs.pins:
                del self._damaged[cid]
            elif self._blobs.progress(cid) is not None:
                self._await_repair(cid, steady)
            else:
                lost.add(cid)
        for file in [file for file in self.view() if file.cid in lost] if lost else ():
            effects += self._drop(file, steady)
        for cid in sorted(lost):
            del self._damaged[cid]
        return effects

    def _drop(self, file: PublishedFile, steady: Instant) -> list[Effect]:
        effects = self._remove(file.name, steady)
        original = self._originals.get(file.name)
        if original is not None and original.cid == file.cid:
            effects.append(self._record(file.name, replace(original, is_lost=True)))
        return [*effects, Note("file-lost", {"name": file.name, "cid": file.cid})]

    # --- followers --------------------------------------------------------------------------------

    def _bury(self, file: PublishedFile, steady: Instant) -> None:
        """Leave a tombstone, unless no follower has been told of any file of this name."""
        if self._removals.pop(file.name, None) or file.published_at <= self._reported:
            self._removals[file.name] = _Removal(self._next_stamp(steady), file.published_at)
            if len(self._removals) > REMOVALS_MAX:
                self._removals.popitem(last=False)

    def changes(self, after: Instant, now: Instant) -> FileChanges:
        """Return the oldest changes later than `after`, as many as fit in one reply."""
        self._stamp = max(self._stamp, self._cluster.steady.read(now))
        first = self._table.oldest()
        oldest = self._stamp + 1 if first is None else first.published_at
        files = list(islice(self._table.after(after), CHANGES_MAX + 1))
        removals = [
            (name, removal.at)
            for name, removal in takewhile(
                lambda each: each[1].at > after, reversed(self._removals.items())
            )
            if self.get(name) is None and removal.published_at >= oldest
        ]
        times = sorted([file.published_at for file in files] + [at for _, at in removals])
        is_complete = len(times) <= CHANGES_MAX
        until = self._stamp if is_complete else times[CHANGES_MAX - 1]
        self._reported = max(self._reported, until)
        return FileChanges(
            after=after,
            until=until,
            added=tuple(file for file in files if file.published_at <= until),
            removed=tuple(name for name, at in removals if at <= until),
            checksum=self._table.checksum if is_complete else None,
            oldest=oldest,
        )
