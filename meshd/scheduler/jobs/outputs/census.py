"""Finds the nodes that hold a job's published outputs, from this node's lists of their files.

A shard's result is the hash of the listing of its files. Whether a node has exactly those files
can therefore be checked without the listing, which lies at the sink.
"""

import re
from collections.abc import Iterable, Mapping, Sequence

from meshd.core.files import LISTING_HEAD, listing_of
from meshd.network.context import NodeContext
from meshd.network.files.listings import FileListings
from meshd.network.files.outputs import parse_output_name
from meshd.network.files.published import PublishedFiles
from protocols.cid import cid_of
from protocols.files import OutputFile, PublishedFile
from protocols.types import MILLISECOND, Cid, Duration, Instant, JobId, NodeId

EMPTY_LISTING = cid_of(LISTING_HEAD)
"""The result of a shard that has published no file."""

_SHARD = re.compile(r"/shard-([0-9]{4,6})(?:\.out$|\.npz$|/)")
"""Pattern of the part of an output's name that follows its job's folder."""

FilesByNode = dict[NodeId, list[PublishedFile]]
"""The files of one shard on each node that has any, oldest first."""


class OutputCensus:
    """Answers questions about the holders of outputs. The answers are as old as the lists."""

    def __init__(self, context: NodeContext, files: PublishedFiles, listings: FileListings) -> None:
        self._me = context.me
        self._cluster = context.cluster
        self._absences = context.absences
        self._files = files
        self._listings = listings.view()

    def files_of(self, node: NodeId) -> Mapping[str, PublishedFile]:
        """Return the listed files of another node by name."""
        listing = self._listings.get(node)
        return listing.table.files if listing else {}

    def is_complete(self, node: NodeId) -> bool:
        """Return whether every request for a node's list has been answered in full."""
        listing = self._listings.get(node)
        return listing is None or not (listing.asked_at or listing.is_wrong)

    def is_refreshing(self) -> bool:
        """Return whether the list of a node that is in contact is on its way."""
        return any(listing.is_awaited for listing in self._listings.values())

    def has_lists_within(self, age_ns: Duration, now: Instant) -> bool:
        """Return whether the list of every node that is not lost is at most `age_ns` old."""
        since = self._cluster.steady.read(now) - age_ns
        outdated = (node for node, listing in self._listings.items() if listing.as_of < since)
        return all(self._absences.is_presumed_lost(node, now) for node in outdated)

    def own(self, folder: str) -> list[PublishedFile]:
        """Return this node's outputs in a job's folder."""
        return [file for file in self._files.view() if shard_of(file, folder) is not None]

    def by_shard(self, folder: str) -> dict[int, FilesByNode]:
        """Return the outputs in a job's folder on all nodes, including lost ones."""
        found: dict[int, FilesByNode] = {}
        for node in (self._me, *self._listings):
            for file in self._files.view() if node == self._me else self.files_of(node).values():
                if (shard := shard_of(file, folder)) is not None:
                    found.setdefault(shard, {}).setdefault(node, []).append(file)
        return found

    def folders_of(self, job: JobId) -> dict[str, set[NodeId]]:
        """Return the folders in which outputs of a job are listed, each with their holders."""
        found: dict[str, set[NodeId]] = {}
        for node in (self._me, *self._listings):
            for file in self._files.view() if node == self._me else self.files_of(node).values():
                prefix, mark, _ = file.name.partition(f"/{job}/shard-")
                parts = parse_output_name(file.name) if mark and file.copy else None
                if parts and parts.job == job:
                    found.setdefault(f"{prefix}/{job}", set()).add(node)
        return found

    def survives(self, listing: Cid | None, holders: FilesByNode, now: Instant) -> bool:
        """Return whether every file of a shard's listing is on some node that is not lost."""
        copies = [
            files
            for node, files in holders.items()
            if not self._absences.is_presumed_lost(node, now)
        ]
        joined = {file.name: file for files in copies for file in files}
        copies.append(list(joined.values()))
        return listing == EMPTY_LISTING or any(listed_among(files, listing) for files in copies)


def shard_of(file: PublishedFile, folder: str) -> int | None:
    """Return the shard that has made a file, or None if it is no output in this job's folder."""
    return shard_named(file.name, folder) if file.copy else None


def shard_named(name: str, folder: str) -> int | None:
    """Return the shard in an output's name, or None if the name is not in this job's folder."""
    match = _SHARD.match(name, len(folder)) if name.startswith(folder) else None
    return int(match[1]) if match else None


def listed_among(files: Sequence[PublishedFile], listing: Cid | None) -> Sequence[PublishedFile]:
    """Return the files of a listing if they are all among a shard's files on a node, or else ().

    A maker publishes a run's files at one instant, in the order of their listing. Files that an
    earlier run has left come before them.
    """
    times = [file.published_at for file in files]
    gaps = (i for i in range(1, len(times)) if times[i] - times[i - 1] > MILLISECOND)
    latest = files[max(gaps, default=0) :]
    choices = (files, latest, sorted(files, key=lambda file: file.name))
    return next((each for each in choices if cid_of(listing_of(as_outputs(each))) == listing), ())


def as_outputs(files: Iterable[PublishedFile]) -> tuple[OutputFile, ...]:
    """Return files without the properties that differ between their copies."""
    return tuple(OutputFile(file.name, file.cid, file.size) for file in files)
