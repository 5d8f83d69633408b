"""The outputs of jobs that a node has published, and may have to withdraw.

This is the participant's side of a two-phase commit. A publication is *in doubt* until a guardian
says which run of its shard was delivered. All runs of a shard use the same names, so a node keeps
those that it cannot show as *staged* runs: their blobs are held, but they have no names.

A delivery is final only once its job has ended, because the shards of a lost sink run again. Until
then the node polls the guardians, with one question for all of the job's delivered outputs.
"""

from collections.abc import Callable
from typing import Literal

import msgspec
from msgspec.structs import replace

from meshd.base.waits import Backoff
from meshd.core import Effect, FileAdded, FileRemoved, Note, OwnerKind, Persist
from meshd.core.rows import RowKind, RowPolicy, packed
from meshd.network.context import NodeContext
from meshd.network.courier import Courier
from meshd.network.files.published import PublishedFiles
from meshd.network.retries import RetryQueue
from protocols.files import (
    ASKED_MAX,
    FIRST_COPY,
    SECOND_COPY,
    AskDelivered,
    FileMessage,
    OutputFile,
    OutputsSettled,
    PublishedFile,
    ShardOutputs,
)
from protocols.types import MINUTE, SECOND, Cid, Instant, JobId, NodeId

ASKING = Backoff(SECOND, 10 * MINUTE)
"""The delay between two questions about a publication that is not final."""

STAGED_RUNS_MAX = 8
"""Maximum number of staged runs of one shard and maker. A further run gets "files-full"."""

OutputPage = tuple[ShardOutputs, int]
"""The outputs of a run, and the number of a page of them. The maker has them all on page 0."""


class RunFiles(msgspec.Struct, frozen=True, array_like=True):
    """The files of one run, or a page of them, with all that is needed to publish them."""

    listing: Cid | None
    """The run's result, or None if release 0.5.0 stored the run."""
    files: tuple[OutputFile, ...]
    other: NodeId | None
    """The node that keeps their other copy, if they have two."""
    is_foreign: bool


class UnsettledOutputs(msgspec.Struct, frozen=True, array_like=True):
    """The stored record of files that this node has published, and may have to withdraw."""

    outputs: ShardOutputs
    page: int
    guardians: tuple[NodeId, ...]
    """The nodes that can say whose run was delivered, beginning with the coordinator."""
    kept_at: Instant
    """Time at which the doubt ends without an answer."""
    files: tuple[PublishedFile, ...]
    lost_sinks: int = 0
    """Number of sinks that the job is known to have lost. An answer with fewer is out of date."""
    listing: Cid | None = None
    """The result of the run that has made `files`, or None if that is unknown."""
    was_delivered: bool = False
    """Whether a guardian has confirmed `files`, so that standing jobs have been given them."""
    staged: tuple[RunFiles, ...] = ()

    @property
    def key(self) -> OutputPage:
        return self.outputs, self.page


PUBLICATION_ROW = RowKind("publication/", packed(UnsettledOutputs), RowPolicy.REPEATED)
"""The stored rows of the publications that are not final."""


class UnsettledPublications:
    """Publishes runs provisionally, and keeps or withdraws them as the guardians decide.

    Args:
        is_refused: Returns whether this node must drop a staged run although it was delivered.
    """

    def __init__(
        self,
        context: NodeContext,
        files: PublishedFiles,
        courier: Courier[FileMessage],
        is_refused: Callable[[OutputPage, RunFiles], bool],
    ) -> None:
        self._blob_holders = context.blob_holders
        self._me = context.me
        self._cluster = context.cluster
        self._files = files
        self._is_refused = is_refused
        self._doubts: dict[OutputPage, UnsettledOutputs] = {}
        self._delivered: dict[JobId, dict[OutputPage, UnsettledOutputs]] = {}
        """The delivered publications of each running job."""
        self.retries: RetryQueue[OutputPage | JobId, FileMessage] = context.retry_queues.new(
            courier, ASKING
        )
        """The questions about each publication in doubt, and about the end of each such job."""

    def in_doubt(self) -> tuple[UnsettledOutputs, ...]:
        return tuple(self._doubts.values())

    def delivered(self, job: JobId) -> tuple[UnsettledOutputs, ...]:
        """Return the publications that only wait for the end of a job."""
        return tuple(self._delivered.get(job, {}).values())

    def get(self, key: OutputPage) -> UnsettledOutputs | None:
        return self._doubts.get(key) or self._delivered.get(key[0].job, {}).get(key)

    def files(self) -> set[PublishedFile]:
        """Return the files that may yet be withdrawn."""
        tables = (self._doubts, *self._delivered.values())
        return {file for table in tables for each in table.values() for file in each.files}

    def names(self) -> set[str]:
        """Return the names that an answer may yet withdraw, or give to a staged run's files."""
        staged = (file for each in self.in_doubt() for run in each.staged for file in run.files)
        return {file.name for file in staged} | {file.name for file in self.files()}

    def unstage(self, is_removed: Callable[[str], bool]) -> list[Effect]:
        """Drop the staged runs whose files have such names, so that no answer publishes them."""
        effects: list[Effect] = []
        for key, publication in self._doubts.items():
            if any(is_removed(file.name) for run in publication.staged for file in run.files):
                self._doubts[key] = replace(publication, staged=())
                effects.append(self._persist(self._doubts[key]))
        return effects

    def is_full(self, key: OutputPage) -> bool:
        """Return whether no further run of this shard and maker can be kept."""
        publication = self.get(key)
        return publication is not None and len(publication.staged) >= STAGED_RUNS_MAX

    def restore(self, rows: tuple[tuple[str, bytes], ...], now: Instant) -> None:
        """Load the publications after a restart, and hold the blobs of their staged runs."""
        for key, value in rows:
            if key.startswith(PUBLICATION_ROW.prefix):
                publication = PUBLICATION_ROW.decode(value)
                self._doubt(publication, now + ASKING.first_ns)
                self._hold(publication)

    def _hold(self, publication: UnsettledOutputs) -> None:
        cids = (file.cid for run in publication.staged for file in run.files)
        self._files.holds.declare(OwnerKind.STAGED, owner_key(publication.key), cids)

    def _persist(self, publication: UnsettledOutputs) -> Persist:
        """Return the write of a publication's row, and hold the blobs of its staged runs."""
        self._hold(publication)
        return Persist(_row_key(publication), msgspec.msgpack.encode(publication))

    def _delete(self, publication: UnsettledOutputs) -> Persist:
        self._files.holds.release(OwnerKind.STAGED, owner_key(publication.key))
        return Persist(_row_key(publication), None)

    # --- the first phase ------------------------------------------------------------------------

    def publish(self, new: UnsettledOutputs, run: RunFiles, now: Instant) -> list[Effect]:
        """Publish a run in place of others that are in doubt, or stage it behind a delivered one.

        The request may come from a deposed coordinator, so it destroys nothing.

        Args:
            new: The record of the publication, as yet without files.
        """
        earlier = self.get(new.key)
        taken = {file for each in run.files if (file := self._files.get(each.name)) and file.copy}
        is_staged = not taken <= self._files.in_doubt or bool(earlier and earlier.was_delivered)
        effects = [] if is_staged else self._displace(new, run, taken)
        publication = self._take(new.key) if earlier else new
        staged = tuple(each for each in publication.staged if not _is_same(each, run))
        publication = replace(
            publication,
            guardians=tuple(dict.fromkeys((*new.guardians, *publication.guardians)))[:ASKED_MAX],
            lost_sinks=max(new.lost_sinks, publication.lost_sinks),
            staged=(*staged, run) if is_staged else staged,
        )
        if not is_staged:
            publication, shown = self._show(publication, run, now)
            effects += shown
        # The maker asks when its lease ends. The other node does not learn of that.
        is_maker = new.outputs.maker == self._me
        self._doubt(publication, publication.kept_at if is_maker else now + ASKING.first_ns)
        return [self._persist(publication), *effects]

    def _displace(
        self, new: UnsettledOutputs, run: RunFiles, taken: set[PublishedFile]
    ) -> list[Effect]:
        """Stage the runs in doubt whose place `run` takes, since any of them may yet win."""
        names = {file.name for file in run.files}
        effects: list[Effect] = []
        for old in self._doubts.values() if taken or new.key in self._doubts else ():
            if old.key != new.key and taken.isdisjoint(old.files):
                continue
            self._files.in_doubt.difference_update(old.files)
            shown = self._shown(old)
            files = tuple(OutputFile(file.name, file.cid, file.size) for file in shown)
            other = self._files.other_holder(files[0].name) if files else None
            staged = (*old.staged, RunFiles(old.listing, files, other, run.is_foreign))
            self._doubts[old.key] = replace(old, files=(), listing=None, staged=staged)
            effects += [] if old.key == new.key else [self._persist(self._doubts[old.key])]
            effects += [FileRemoved(file.name) for file in shown if file.name not in names]
        return effects

    def _show(
        self, publication: UnsettledOutputs, run: RunFiles, now: Instant
    ) -> tuple[UnsettledOutputs, list[Effect]]:
        """Give a run's files their names, and return the record that has them, with the effects."""
        copy: Literal[1, 2] = FIRST_COPY if publication.outputs.maker == self._me else SECOND_COPY
        effects: list[Effect] = []
        for file in run.files:
            effects += self._files.put_output(file, copy, now, run.other, is_foreign=run.is_foreign)
            self._blob_holders.add(file.cid, self._me)
        files = tuple(filter(None, (self._files.get(file.name) for file in run.files)))
        return replace(publication, files=files, listing=run.listing), effects

    def _shown(self, publication: UnsettledOutputs) -> list[PublishedFile]:
        """Return the files of a publication that have not been removed or replaced."""
        return [file for file in publication.files if self._files.get(file.name) == file]

    def _doubt(self, publication: UnsettledOutputs, ask_at: Instant) -> None:
        self._doubts[publication.key] = publication
        if not publication.was_delivered:
            self._files.in_doubt.update(publication.files)
        self.retries.add(publication.key, ask_at)

    def _take(self, key: OutputPage) -> UnsettledOutputs:
        """Remove a publication from memory, and return it."""
        if key in self._doubts:
            publication = self._doubts.pop(key)
            self.retries.remove(key)
            self._files.in_doubt.difference_update(publication.files)
            return publication
        pages = self._delivered[key[0].job]
        if len(pages) == 1:
            del self._delivered[key[0].job]
            self.retries.remove(key[0].job)
        return pages.pop(key)

    # --- questions ------------------------------------------------------------------------------

    def ask_now(self, key: OutputPage, now: Instant) -> list[Effect]:
        """Begin to ask about a publication, if it is in doubt."""
        if key not in self._doubts:
            return []
        self.retries.add(key, now)
        return self._ask(key, now)

    def wake(self, now: Instant) -> list[Effect]:
        return [effect for key in self.retries.due(now) for effect in self._ask(key, now)]

    def _ask(self, key: OutputPage | JobId, now: Instant) -> list[Effect]:
        """Ask the coordinator first, and then all guardians.

        A job's latest publication stands for all, since it has the newest list of guardians.
        """
        publication = self._doubts[key] if isinstance(key, tuple) else self.delivered(key)[-1]
        is_retry = self.retries.timeouts(key) > 0
        if is_retry and publication.kept_at <= self._cluster.steady.earliest(now):
            is_shown = bool(publication.files)  # A staged run wins only by an answer.
            return self._apply(OutputsSettled(*publication.key, is_shown), now)
        asked = publication.guardians if is_retry else publication.guardians[:1]
        return self.retries.send(key, asked, AskDelivered(*publication.key), now)

    # --- the second phase -----------------------------------------------------------------------

    def on_answer(self, source: NodeId, answer: OutputsSettled, now: Instant) -> list[Effect]:
        """Act on a guardian's answer, unless it is about a sink that has been replaced since."""
        publication = self.get((answer.outputs, answer.page))
        if publication is None or source not in publication.guardians:
            return []
        is_stale = (answer.lost_sinks or 0) < publication.lost_sinks
        return [] if is_stale else self._apply(answer, now)

    def _apply(self, answer: OutputsSettled, now: Instant) -> list[Effect]:
        if (answer.outputs, answer.page) in self._doubts:
            return self._settle(answer, now)
        lost_sinks = answer.lost_sinks or 0
        effects: list[Effect] = []
        for publication in self.delivered(answer.outputs.job):
            if publication.lost_sinks < lost_sinks:
                self._doubt(replace(self._take(publication.key), lost_sinks=lost_sinks), now)
            elif not answer.is_running:
                effects.append(self._delete(self._take(publication.key)))
        return effects

    def _settle(self, answer: OutputsSettled, now: Instant) -> list[Effect]:
        """End a doubt: give the delivered run's files to standing jobs, and withdraw any others."""
        publication = self._take((answer.outputs, answer.page))
        outputs = publication.outputs
        shown = self._shown(publication)
        winner = _staged_winner(publication, answer.listing)
        is_other = answer.listing is not None and publication.listing not in (None, answer.listing)
        effects: list[Effect]
        if answer.is_kept and winner:
            publication, effects = self._promote(publication, winner, now)
        elif answer.is_kept and not is_other:
            is_new = outputs.maker == self._me and not publication.was_delivered
            effects = [FileAdded(file) for file in shown if is_new]
        else:
            note = Note("outputs-withdrawn", {"job": outputs.job, "shard": outputs.shard})
            removed = (FileRemoved(file.name) for file in shown)
            return [self._delete(publication), *removed, note]
        if not answer.is_running:
            return [self._delete(publication), *effects]
        lost_sinks = answer.lost_sinks or 0
        publication = replace(publication, lost_sinks=lost_sinks, was_delivered=True, staged=())
        if outputs.job not in self._delivered:
            ask_at = now + self._cluster.pace.stretch(ASKING.first_ns)
            self.retries.add(outputs.job, ask_at, timeouts=1)
        self._delivered.setdefault(outputs.job, {})[publication.key] = publication
        return [self._persist(publication), *effects]

    def _promote(
        self, publication: UnsettledOutputs, run: RunFiles, now: Instant
    ) -> tuple[UnsettledOutputs, list[Effect]]:
        """Publish a staged run that has been delivered, as far as its files can still be kept."""
        is_refused = self._is_refused(publication.key, run)
        files = tuple(each for each in run.files if self._files.has_blob(each) and not is_refused)
        names = {file.name for file in files}
        before = {file for each in files if (file := self._files.get(each.name))}
        unconfirmed = () if publication.was_delivered else publication.files
        final = filter(self._files.is_final, before.difference(unconfirmed))
        known = {(file.name, file.cid) for file in final}
        effects = self._displace(
            publication, replace(run, files=files), before & self._files.in_doubt
        )
        effects += [FileRemoved(f.name) for f in self._shown(publication) if f.name not in names]
        lost = (file for file in run.files if file.name not in names)
        effects += [Note("file-lost", {"name": file.name, "cid": file.cid}) for file in lost]
        publication, shown = self._show(publication, replace(run, files=files), now)
        added = (file for file in publication.files if (file.name, file.cid) not in known)
        return publication, [*effects, *shown, *map(FileAdded, filter(self._files.is_final, added))]


def _staged_winner(publication: UnsettledOutputs, listing: Cid | None) -> RunFiles | None:
    """Return the staged run that has made a listing, or None if there is none.

    Release 0.5.0 stored no listings. The maker's latest run is then taken for the delivered one.
    """
    staged = publication.staged
    if listing is not None and (exact := [run for run in staged if run.listing == listing]):
        return exact[-1]
    possible = [run for run in staged if run.files and None in (listing, run.listing)]
    return possible[-1] if possible and not publication.files else None


def _is_same(run: RunFiles, other: RunFiles) -> bool:
    """Return whether two runs have made the same files."""
    return run.listing == other.listing and (run.listing is not None or run.files == other.files)


def owner_key(key: OutputPage) -> tuple[JobId, int, NodeId, int]:
    """Return the key under which the blobs of a page of outputs are held."""
    outputs, page = key
    return outputs.job, outputs.shard, outputs.maker, page


def _row_key(publication: UnsettledOutputs) -> str:
    outputs = publication.outputs
    return (
        f"{PUBLICATION_ROW.prefix}{outputs.job}/{outputs.shard}/{outputs.maker}/{publication.page}"
    )
