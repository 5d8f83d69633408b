"""Compares the listings of jobs with the lists of published files, to find what is missing.

A listing is content-addressed, and a job's record has its CID. If the files that nodes list for a
shard hash to that CID, they are complete, so the listing itself is read only if a file is missing.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from hashlib import sha256
from typing import NamedTuple, TypeAlias

from meshd.cluster.tolerances import PLACEMENT
from meshd.core.files import listing_of, parse_listing
from meshd.network.files.outputs import OutputSet, OutputState, PublishedOutput, parse_output_name
from meshd.node.node import Node
from meshd.scheduler.jobs.source_names import output_source_name, source_name
from meshd.scheduler.jobs.states import JobView, Phase, ResultRow
from protocols.cid import cid_of
from protocols.files import OutputFile, PublishedFile
from protocols.types import Cid, Instant, JobId, NodeId

ReadBlob: TypeAlias = Callable[[Cid], bytes | None]
"""A function that returns the content of a stored blob, or None if it is not available."""


class NodeFiles(NamedTuple):
    """A snapshot of the list of one node's files."""

    files: Sequence[PublishedFile]
    as_of: Instant
    """The latest mission time at which the list was right, or 0 if none has arrived in full."""
    is_gone: bool


class JobEvidence(NamedTuple):
    """A snapshot of what a node knows of a job: its record, and its results if it is the sink."""

    job: JobId
    view: JobView | None
    deliveries: dict[int, ListingDelivery]
    """The listing of each delivered shard."""
    shards: int
    """Number of shards that publish outputs, or 0 if nothing is known of the job."""


class ListingDelivery(NamedTuple):
    """The result of a shard that has published its outputs."""

    listing: Cid
    maker: NodeId | None
    if_absent: OutputState
    """The state of those of its files that no node lists."""


class _Lineage(NamedTuple):
    """The input of a shard, as the fields of `PublishedOutput` with these names describe it."""

    source: str = ""
    role: str = ""
    input: Cid | None = None
    input_node: NodeId | None = None


def known_files(node: Node, me: NodeId, now: Instant) -> dict[NodeId, NodeFiles]:
    """Return a snapshot of a node's own files, and of its lists of other nodes' files."""
    cluster = node.cluster
    return {me: NodeFiles(node.files.view(), now, False)} | {
        other: NodeFiles(
            _outside(node.scheduler.removals.removed_folders(other), each.table.files),
            each.as_of and cluster.steady.mission_time(each.as_of),
            each.is_excluded or cluster.directory.is_gone(other),
        )
        for other, each in node.listings.view().items()
    }


def _outside(folders: list[str], files: Mapping[str, PublishedFile]) -> tuple[PublishedFile, ...]:
    """Return a node's files without the outputs that it has yet to remove at a user's request."""
    prefixes = tuple(f"{folder}/shard-" for folder in folders)
    return tuple(f for f in files.values() if not (f.copy and f.name.startswith(prefixes)))


def job_evidence(
    node: Node, job: JobId, lists: Mapping[NodeId, NodeFiles], now: Instant
) -> JobEvidence:
    """Return what a node knows of the job with this identity, for comparison with `lists`."""
    view = node.scheduler.catalogue.latest_attempt(job)
    results = node.scheduler.sink.results_of(job)
    made: dict[int, tuple[Cid | None, NodeId | None]]
    if view is None:
        made = {shard: (row.output, row.maker) for shard, row in sorted(results.items())}
        shards = max((row.shards for row in results.values()), default=0)
    else:
        rows = {shard: view.rows[shard] for shard in view.result_shards if view.row.spec.publish}
        delivered = {shard: row for shard, row in rows.items() if row.phase is Phase.DELIVERED}
        made = {shard: (row.output, row.maker or row.holder) for shard, row in delivered.items()}
        shards = len(rows)
    makers = dict.fromkeys(maker for _, maker in made.values() if maker)
    known = {maker: lists.get(maker) or _without_list(node, maker, now) for maker in makers}

    def if_absent(maker: NodeId | None, result: ResultRow | None) -> OutputState:
        if maker is None:
            return "unknown"
        delivered_by = view.row.ended_at if view else 0
        if result is not None and result.stored_at is not None:
            delivered_by = node.cluster.steady.mission_time(result.stored_at)
        if 0 < delivered_by <= known[maker].as_of:
            return "removed"
        return "lost" if known[maker].is_gone else "unknown"

    deliveries = {
        shard: ListingDelivery(listing, maker, if_absent(maker, results.get(shard)))
        for shard, (listing, maker) in made.items()
        if listing is not None
    }
    return JobEvidence(job, view, deliveries, shards)


def _without_list(node: Node, other: NodeId, now: Instant) -> NodeFiles:
    """Describe a node of which no list is kept. If it is in contact, that means it has no files."""
    is_gone = node.cluster.directory.is_gone(other)
    is_empty = not is_gone and node.router.is_reachable(other, now, PLACEMENT)
    as_of = node.listings.empty_as_of.get(other, 0)
    last_seen_empty = as_of and node.cluster.steady.mission_time(as_of)
    return NodeFiles((), now if is_empty else last_seen_empty, is_gone)


class OutputSurvey:
    """An index of the outputs in some lists of files. It reads no node, so a thread may use it."""

    def __init__(self, lists: Mapping[NodeId, NodeFiles]) -> None:
        self.lists = lists
        self._holders: dict[str, list[NodeId]] = defaultdict(list)
        """The nodes that list each name."""
        self._by_shard: dict[tuple[str, int], dict[str, PublishedFile]] = defaultdict(dict)
        """The listed files of each job and shard by name, in the order of their publication."""

    @classmethod
    def from_lists(cls, lists: Mapping[NodeId, NodeFiles]) -> OutputSurvey:
        """Index the outputs of all jobs, in one pass over the lists."""
        survey = cls(lists)
        for node, each in lists.items():
            for file in each.files:
                if "/shard-" in file.name and (parts := parse_output_name(file.name)):
                    survey._holders[file.name].append(node)
                    survey._by_shard[parts.job, parts.shard].setdefault(file.name, file)
        return survey

    def outputs_of(self, evidence: JobEvidence, read: ReadBlob) -> OutputSet:
        """Return the outputs of a job, each with its state."""
        view = evidence.view
        lineages = dict(_lineages(view)) if view else {}
        outputs: list[PublishedOutput] = []
        unread: dict[int, str] = {}
        for shard, delivery in evidence.deliveries.items():
            files = self._listing(evidence.job, shard, delivery.listing, read)
            if files is None:
                unread[shard] = delivery.listing
            lineage = lineages.get(shard, _Lineage())
            outputs += [self._output(file, shard, delivery, lineage) for file in files or ()]
        undelivered = evidence.shards - len(evidence.deliveries)
        guessed = "completed" if evidence.shards and not undelivered else "unknown"
        return OutputSet(
            job=evidence.job,
            status=view.row.status.value if view else guessed,
            submitted_at_ns=view.row.submitted_at if view else 0,
            has_inputs=bool(view and view.row.input_names),
            shards=evidence.shards,
            undelivered=undelivered,
            unread=unread,
            outputs=tuple(outputs),
        )

    def _listing(
        self, job: JobId, shard: int, cid: Cid, read: ReadBlob
    ) -> Sequence[OutputFile] | None:
        listed = self._by_shard.get((job, shard), {}).values()
        files = [OutputFile(file.name, file.cid, file.size) for file in listed]
        return files if cid_of(listing_of(files)) == cid else parse_listing(read(cid) or b"")

    def _output(
        self, file: OutputFile, shard: int, delivery: ListingDelivery, lineage: _Lineage
    ) -> PublishedOutput:
        listers = self._holders.get(file.name, ())
        holders = tuple(node for node in listers if not self.lists[node].is_gone)
        path = file.name.partition(f"/shard-{shard:04d}/")[2]
        return PublishedOutput(
            name=file.name,
            cid=file.cid,
            bytes=file.size,
            shard=shard,
            state="present" if holders else "lost" if listers else delivery.if_absent,
            holders=holders,
            maker=delivery.maker,
            source=lineage.source and output_source_name(lineage.source, path),
            role=lineage.role and f"{lineage.role}/{path}",
            input=lineage.input,
            input_node=lineage.input_node,
        )


def _lineages(view: JobView) -> Iterator[tuple[int, _Lineage]]:
    """Yield each result shard of a job with its lineage.

    A shard's role is its source. Without one, it is all the sources of the job or, if there are
    none, the job's name and the shard's command. Shards that agree in that are numbered.
    """
    spec = view.row.spec
    sources = [source_name(view.row, shard) for shard in range(view.size)]
    named = sorted({*sources} - {""}) or view.row.input_names
    of_job = _digest(named) if named else ""
    seen: Counter[str] = Counter()
    for shard in view.result_shards:
        each = spec.shards[shard]
        role = _digest(sources[shard] or of_job or (spec.name, each.command))
        seen[role] += 1
        numbered = f"{role}.{seen[role]}"
        yield shard, _Lineage(sources[shard], numbered, each.input, each.held_by or None)


def _digest(value: object) -> str:
    return sha256(ascii(value).encode()).hexdigest()[:16]
