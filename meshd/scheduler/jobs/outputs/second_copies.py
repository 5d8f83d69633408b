"""Replaces the lost copies of outputs that are to have two (re-replication).

Each holder records the node of a file's other copy, its *partner*. It compares their lists whenever
the partner announces itself, as it does after every restart. A partner that lacks a file fetches it
again, unless it has removed it on purpose. A partner that is lost, or refuses, is replaced. The new
partner is recorded before it is asked, so that a restart or a removal always finds it.

A node in a roster need never announce itself, and cannot tell a lost disk from its first start. Its
list is therefore also polled.
"""

from collections.abc import Callable, Collection, Container
from dataclasses import dataclass, field
from itertools import islice

from meshd.base.waits import Backoff
from meshd.cluster.cluster import Cluster
from meshd.core import (
    BlobFailed,
    BlobStored,
    BlobWanted,
    Effect,
    FilesWanted,
    OwnerKind,
    ProblemsFound,
)
from meshd.network.context import NodeContext
from meshd.network.courier import Courier
from meshd.network.files.published import PublishedFiles
from meshd.network.retries import RetryQueue
from meshd.routing.availability import AwaitedRole
from meshd.scheduler.jobs.outputs.census import OutputCensus, as_outputs
from meshd.scheduler.jobs.outputs.unsettled import UnsettledPublications
from protocols.files import (
    CHANGES_MAX,
    SECOND_COPY,
    CopiesKept,
    FileMessage,
    KeepCopies,
    OutputFile,
    PublishedFile,
)
from protocols.types import HOUR, MINUTE, SECOND, Cid, Instant, NodeId

COPY_MISSING = "copy-missing"
"""The code of the problem of a node that has the only copy of outputs which should have two."""

COPY_FETCH_NS = 60 * SECOND
"""Timeout for fetching the second copy of a file."""

REPAIRING = Backoff(10 * SECOND, 10 * MINUTE)
"""Delay before a partner is asked again, or another is looked for."""

REFUSAL_NS = HOUR
"""Time for which a node that has refused copies is not asked for any."""

ROSTER_POLL_NS = HOUR
"""Interval at which the list of a partner that is in the roster is compared."""


@dataclass(slots=True)
class _Partner:
    """A node that should have copies of some of this node's files. Times are steady ones."""

    lacking: dict[PublishedFile, bool] = field(default_factory=dict)
    """The files that it lacks, each with whether it has never had them."""
    unlisted: frozenset[PublishedFile] = frozenset()
    """The files that it lacks and cannot be asked for, because its presence is unknown."""
    is_compared: bool = True
    compared_at: Instant = 0
    lost_at: Instant | None = None
    refuses_until: Instant = 0
    asked: tuple[PublishedFile, ...] = ()
    nonce: Instant = 0
    """The number of the request for the files in `asked`."""


class SecondCopies:
    """Watches the partners of this node's outputs, and has missing copies made again.

    Args:
        choose: Returns the best node for a copy that is not among the given ones, or None.
    """

    def __init__(
        self,
        context: NodeContext,
        files: PublishedFiles,
        census: OutputCensus,
        unsettled: UnsettledPublications,
        courier: Courier[FileMessage],
        choose: Callable[[Container[NodeId], Instant], NodeId | None],
    ) -> None:
        self._cluster = courier.cluster
        self._files = files
        self._census = census
        self._absences = context.absences
        self._unsettled = unsettled
        self._choose = choose
        self._partners: dict[NodeId, _Partner] = {}
        self._reported = 0
        self.retries: RetryQueue[NodeId, FileMessage] = context.retry_queues.new(courier, REPAIRING)

    @property
    def partners(self) -> Collection[NodeId]:
        """The nodes that have, or have had, the other copy of an output of this node."""
        return self._partners.keys()

    def is_kept(self, file: PublishedFile, node: NodeId, now: Instant) -> bool:
        """Return whether a file's partner has its copy, and nothing has put that in doubt."""
        partner = self._partners.get(node)
        if partner is None or self._absences.is_presumed_lost(node, now):
            return False
        return partner.is_compared and file not in partner.lacking and file not in partner.unlisted

    def restore(self, now: Instant) -> None:
        for file in self._files.view():
            if (node := self._files.other_holder(file.name)) and node not in self._partners:
                self._partners[node] = _Partner(is_compared=False)
                self.retries.add(node, now + self._cluster.pace.stretch(REPAIRING.first_ns))

    def on_paired(self, node: NodeId, now: Instant) -> None:
        """Watch a node that has the other copy of a new output."""
        self._partners.setdefault(node, _Partner())
        if self._absences.is_presumed_lost(node, now):
            self.on_news(node, now)
        elif self._is_polled(node) and node not in self.retries:
            self.retries.add(node, now + ROSTER_POLL_NS)

    def _is_polled(self, node: NodeId) -> bool:
        return node in self._cluster.directory.roster.members

    def _needs_list(self, node: NodeId, steady: Instant) -> bool:
        """Return whether a partner's list has to be compared, because of news or of its age."""
        partner = self._partners[node]
        is_old = partner.compared_at + ROSTER_POLL_NS <= steady and not partner.lacking
        return (is_old and self._is_polled(node)) or not partner.is_compared

    def on_news(self, node: NodeId, now: Instant) -> None:
        """Look at a partner again, because it may have been lost or restarted."""
        if partner := self._partners.get(node):
            partner.is_compared = False
            self.retries.add(node, now + self._cluster.pace.stretch(SECOND))

    def on_listed(self, node: NodeId, now: Instant) -> None:
        """Find the files that a partner lacks. An unknown partner is not asked for them."""
        partner = self._partners.get(node)
        steady = self._cluster.steady.read(now)
        if partner is None or not self._needs_list(node, steady):
            return
        there = self._census.files_of(node)
        is_known = self._cluster.directory.knows(node)
        shared = self.shared_with(node)
        lacking = [f for f in shared if f.name not in there or there[f.name].cid != f.cid]
        partner.lacking = {file: partner.lacking.get(file, False) for file in lacking if is_known}
        partner.unlisted = frozenset(() if is_known else lacking)
        partner.is_compared = True
        partner.compared_at = steady
        self.retries.add(node, now)

    def on_reply(self, source: NodeId, reply: CopiesKept, now: Instant) -> list[Effect]:
        partner = self._partners.get(source)
        if partner is None or not partner.asked or reply.nonce != partner.nonce:
            return []
        effects: list[Effect] = []
        if reply.code != "ok":
            partner.refuses_until = self._cluster.steady.read(now) + REFUSAL_NS
        for file in partner.asked:
            if file.name in reply.removed and self.is_shared(file, source):
                effects += self._files.set_other_holder(file.name, None)
            if reply.code == "ok":
                partner.lacking.pop(file, None)
        partner.asked = ()
        self.retries.add(source, now)
        return effects

    def wake(self, now: Instant) -> list[Effect]:
        effects = [each for node in self.retries.due(now) for each in self._review(node, now)]
        lacking = (partner.lacking.keys() for partner in self._partners.values())
        count = sum(len(files - self._files.in_doubt) for files in lacking if files)
        if count == self._reported:
            return effects
        self._reported = count
        problem = (COPY_MISSING, f"the second copy of {count:,} of its outputs is missing")
        return [*effects, ProblemsFound("copies", (problem,) if count else ())]

    def is_shared(self, file: PublishedFile, node: NodeId) -> bool:
        """Return whether this version of a file is here, and has `node` as its partner."""
        return self._files.other_holder(file.name) == node and self._files.get(file.name) == file

    def shared_with(self, node: NodeId) -> list[PublishedFile]:
        """Return the files whose partner is `node`."""
        return [file for file in self._files.view() if self._files.other_holder(file.name) == node]

    def _review(self, node: NodeId, now: Instant) -> list[Effect]:
        """Take the next step towards a second copy of each file that is shared with a node."""
        partner = self._partners[node]
        steady = self._cluster.steady.read(now)
        is_lost = self._absences.is_presumed_lost(node, now)
        partner.lost_at = (partner.lost_at or steady) if is_lost else None
        if is_lost:
            partner.is_compared = False
            partner.lacking = dict.fromkeys(self.shared_with(node), False) | partner.lacking
        elif self._needs_list(node, steady) and self.shared_with(node):
            return [*self.retries.send(node, [node], None, now), FilesWanted((node,), follow=False)]
        partner.lacking = {f: new for f, new in partner.lacking.items() if self.is_shared(f, node)}
        if not partner.lacking:
            self.retries.remove(node)
            if is_lost:
                del self._partners[node]
            elif self._is_polled(node) and self.shared_with(node):
                self.retries.add(node, now + ROSTER_POLL_NS)
            return []
        patience_ns = self._absences.patience_ns(AwaitedRole.OUTPUT_HOLDER, node, now)
        if partner.lost_at and steady < partner.lost_at + patience_ns:
            self.retries.add(node, now + partner.lost_at + patience_ns - steady)
            return []
        # A further copy of a file that may yet be withdrawn would stay behind.
        unsettled = self._unsettled.files()
        files = [file for file in partner.lacking if file not in unsettled]
        if not files:
            partner.is_compared = False
            return self.retries.send(node, (), None, now)
        if is_lost or steady < partner.refuses_until:
            return self._replace(node, files, now)
        return self._ask(node, files, now)

    def _replace(self, node: NodeId, files: list[PublishedFile], now: Instant) -> list[Effect]:
        """Give files another partner than `node`, or try again later if there is none."""
        steady = self._cluster.steady.read(now)
        unfit = {
            node,
            *(n for n, each in self._partners.items() if steady < each.refuses_until),
            *(
                n
                for n in self._cluster.directory.members
                if self._absences.is_presumed_lost(n, now)
            ),
        }
        effects = self.retries.send(node, (), None, now)
        if successor := self._choose(unfit, now):
            partner = self._partners.setdefault(successor, _Partner())
            self.retries.add(successor, now)
            for file in files:
                del self._partners[node].lacking[file]
                partner.lacking[file] = True
                effects += self._files.set_other_holder(file.name, successor)
        return effects

    def _ask(self, node: NodeId, files: list[PublishedFile], now: Instant) -> list[Effect]:
        """Ask a partner to fetch a page of the files that it lacks."""
        partner = self._partners[node]

        def flags(file: PublishedFile) -> tuple[bool, bool]:
            return partner.lacking[file], not self._files.is_own(file.name)

        page = tuple(islice((f for f in files if flags(f) == flags(files[0])), CHANGES_MAX))
        if page != partner.asked:
            partner.asked = page
            partner.nonce = max(partner.nonce + 1, self._cluster.steady.read(now))
        request = KeepCopies(partner.nonce, as_outputs(page), *flags(files[0]))
        return self.retries.send(node, [node], request, now)


def copy_requests(cluster: Cluster, cids: list[Cid], source: NodeId) -> list[Effect]:
    """Return the requests for copies of published files, which all users may read."""
    tenant = cluster.tenant_of("every user", source)
    kind = OwnerKind.OUTPUTS
    return [BlobWanted(cid, source, COPY_FETCH_NS, owner=kind, tenant=tenant) for cid in cids]


class CopyReceiver:
    """Fetches the copies that other holders ask for, one page for each of them at a time.

    Args:
        refusal: Returns the code with which this node refuses a node's copies, or "".
        is_removed: Returns whether a name belongs to a job whose outputs have been removed.
    """

    def __init__(
        self,
        context: NodeContext,
        files: PublishedFiles,
        copies: SecondCopies,
        courier: Courier[FileMessage],
        refusal: Callable[[NodeId], str],
        is_removed: Callable[[str], bool],
    ) -> None:
        self._blob_holders = context.blob_holders
        self._files = files
        self._copies = copies
        self._courier = courier
        self._refusal_of = refusal
        self._is_removed = is_removed
        self.fetching: dict[NodeId, tuple[KeepCopies, set[Cid]]] = {}
        """The request of each node that is being served, with the blobs that it still lacks."""

    def on_request(self, source: NodeId, request: KeepCopies, now: Instant) -> list[Effect]:
        if source in self.fetching:
            return []
        cids = sorted({file.cid for file in self._wanted(request)})
        if (code := self._refusal(source, request)) or not cids:
            return self._finish(source, request, code, now)
        self.fetching[source] = (request, set(cids))
        self._files.holds.declare(OwnerKind.OUTPUTS, source, cids)
        return copy_requests(self._courier.cluster, cids, source)

    def on_fetched(self, event: BlobStored | BlobFailed, now: Instant) -> list[Effect]:
        effects: list[Effect] = []
        for source, (request, lacking) in list(self.fetching.items()):
            lacking.discard(event.cid)
            if not lacking:
                del self.fetching[source]
                is_whole = all(map(self._files.has_blob, self._wanted(request)))
                code = self._refusal(source, request) if is_whole else "blob-missing"
                effects += self._finish(source, request, code, now)
                self._files.holds.release(OwnerKind.OUTPUTS, source)
        return effects

    def _wanted(self, request: KeepCopies) -> list[OutputFile]:
        """Return the requested files, but for those that were removed or replaced on purpose."""

        def was_given_up(file: OutputFile) -> bool:
            here = self._files.get(file.name)
            return here.cid != file.cid if here else self._files.was_removed(file.name)

        files = (file for file in request.files if not self._is_removed(file.name))
        return [file for file in files if request.is_new or not was_given_up(file)]

    def _refusal(self, source: NodeId, request: KeepCopies) -> str:
        """Return why the copies cannot be kept, or "". They never replace or displace a file."""
        if code := self._refusal_of(source):
            return code
        files = self._files
        wanted = self._wanted(request)
        for file in wanted:
            here = files.get(file.name)
            if here and (here.cid != file.cid or not here.copy or here in files.in_doubt):
                return "name-taken"
        return "" if files.fits(wanted) else "files-full"

    def _finish(self, source: NodeId, request: KeepCopies, code: str, now: Instant) -> list[Effect]:
        """Publish the copies unless `code` refuses them, and reply once they are on disk."""
        cluster = self._courier.cluster
        wanted = self._wanted(request)
        effects: list[Effect] = []
        for file in () if code else wanted:
            if self._files.get(file.name):
                effects += self._files.set_other_holder(file.name, source)
            else:
                effects += self._files.put_output(
                    file, SECOND_COPY, now, source, is_foreign=request.is_foreign
                )
            self._blob_holders.add(file.cid, cluster.directory.me)
            self._copies.on_paired(source, now)
        removed = tuple(file.name for file in request.files if file not in wanted)
        reply = CopiesKept(request.nonce, code or "ok", removed)
        return [*effects, self._courier.send(source, reply, now)]
