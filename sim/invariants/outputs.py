"""The promise that the listings of a completed job are exactly the files that it has published."""

from collections import defaultdict
from collections.abc import Mapping

from meshd.core import FileRemoved, Note, Persist, ReportJob, ShardFinished
from meshd.network.files.names import matches
from meshd.network.files.published import FILE_ROW
from meshd.scheduler.jobs.attempts import first_id, next_attempt_id
from meshd.scheduler.jobs.outputs.second_copies import COPY_MISSING
from meshd.scheduler.jobs.outputs.unsettled import PUBLICATION_ROW, UnsettledOutputs
from meshd.scheduler.jobs.states import JobStatus, JobView
from protocols.files import FIRST_COPY, SECOND_COPY, OutputFile, PublishedFile
from protocols.types import MINUTE, Cid, Instant, JobId, NodeId
from sim.engine.disk_loss import DiskLoss
from sim.engine.host import Host
from sim.engine.simulator import Simulator
from sim.invariants.invariant import Invariant, Step, require
from sim.invariants.liveness import living_hosts
from sim.invariants.waivers import Waiver, waive
from sim.outcomes.recorder import OutcomeRecorder, job_view

REPLACED_WITHIN_NS = 7 * MINUTE
"""Time after which a copy that is reported as missing has been replaced, if a node can take it."""

_Content = tuple[str, Cid]
"""The name of a file, and the CID of its content."""


class PublishedOutputs(Invariant):
    """Checks that each listed output is published once, and that no other output is.

    A listed file may be missing only if each of its copies was removed by a user or a retention,
    was reported as lost, or was on a disk that is lost. A withdrawal is no such reason.
    """

    triggers = (ShardFinished, Persist)

    def __post_init__(self) -> None:
        self._rolled_back: set[JobId] = set()
        """The jobs of which a guardian has returned to an older state without knowing it."""
        self._listings: dict[Cid, tuple[OutputFile, ...]] = {}
        self._cids: dict[tuple[NodeId, str], Cid] = {}
        """The latest content that each node has given each name of an output."""
        self._removed: defaultdict[_Content, set[NodeId]] = defaultdict(set)
        """The nodes that have removed each output for a recorded reason."""
        self._lost: defaultdict[_Content, set[NodeId]] = defaultdict(set)
        """The nodes whose disks have lost each output."""
        self._vanished: set[_Content] = set()
        """The outputs that a disk has lost, and that no node has published since."""
        self._vanished_early: dict[JobId, frozenset[_Content]] = {}
        """The outputs that had vanished when the latest result of each job reached its sink."""

    def after_event(self, host: Host, step: Step) -> None:
        event = step.event
        if type(event) is ShardFinished and event.output and event.to_publish:
            self._listings[event.output] = event.to_publish
        for effect in step.effects if self._listings else ():
            if type(effect) is Note and effect.code == "file-lost":
                content = (str(effect.fields["name"]), Cid(str(effect.fields["cid"])))
                self._removed[content].add(host.id)
            elif type(effect) is Persist and effect.key.startswith(FILE_ROW.prefix):
                self._on_row(host, effect, step)
            elif type(effect) is ReportJob and effect.what == "stored" and self._vanished:
                self._vanished_early[effect.job] = frozenset(self._vanished)

    def _on_row(self, host: Host, row: Persist, step: Step) -> None:
        name = row.key.removeprefix(FILE_ROW.prefix)
        if row.value is not None:
            if (file := FILE_ROW.decode(row.value)).copy:
                self._cids[host.id, name] = file.cid
                self._vanished.discard((name, file.cid))
        elif (cid := self._cids.get((host.id, name))) and _is_removal(host, name, step):
            self._removed[name, cid].add(host.id)

    def on_disk_lost(self, host: Host, loss: DiskLoss) -> None:
        self._rolled_back |= loss.stale_jobs
        self._record_loss(host.id, loss.rows)

    def _record_loss(self, node: NodeId, rows: Mapping[str, bytes]) -> None:
        files: list[PublishedFile | OutputFile] = []
        for key, value in rows.items():
            if key.startswith(FILE_ROW.prefix):
                files.append(FILE_ROW.decode(value))
            elif key.startswith(PUBLICATION_ROW.prefix):
                files += [f for run in PUBLICATION_ROW.decode(value).staged for f in run.files]
        for file in files:
            self._lost[file.name, file.cid].add(node)
            self._vanished.add((file.name, file.cid))

    def check_recovery(self, simulator: Simulator, recorder: OutcomeRecorder) -> None:
        if not self._listings:
            return
        living = living_hosts(simulator)
        ids = {host.id for host in living}
        for host in (each for each in simulator.hosts.values() if each.id not in ids):
            self._record_loss(host.id, host.rows)
        for log in recorder.jobs.values():
            view = job_view(living, log.job, log.node)
            if view and view.row.spec.publish and view.row.status is JobStatus.COMPLETED:
                later = next_attempt_id(view)
                if later and job_view(living, later):
                    continue  # The files are now those of the later attempt.
                missing = self._check_job(view, living)
                self._check_copies(view, living, simulator)
                # A job cannot know the fate of a maker that is between two passes.
                if not view.row.spec.publish_copies and not any(h.config.site for h in living):
                    early = missing & self._vanished_early.get(view.job, frozenset())
                    is_true = not early or self._is_excused(view.job)
                    require(is_true, "a job does not complete with lost outputs", sorted(early))
                self.reached["the outputs of a job were published"] += 1

    def _check_job(self, view: JobView, living: list[Host]) -> set[_Content]:
        """Compare a job's listings with the files, and return those that are rightly missing."""
        outputs = filter(None, (view.rows[shard].output for shard in view.result_shards))
        listed = {(file.name, file.cid) for cid in outputs for file in self._listings.get(cid, ())}
        prefix = f"{view.row.spec.publish}/{first_id(view)}/"
        present: set[_Content] = set()
        originals: set[str] = set()
        contents: dict[str, Cid] = {}
        for host in living:
            unsettled = _unsettled(host, view.job, len(view.row.sinks))
            doubted = {file for each in unsettled for file in each.files}
            staged = (run for each in unsettled for run in each.staged)
            present.update((file.name, file.cid) for run in staged for file in run.files)
            files = [file for file in host.running.files.view() if file.name.startswith(prefix)]
            present.update((file.name, file.cid) for file in files)
            for file in (each for each in files if each not in doubted):
                is_listed = (file.name, file.cid) in listed or self._is_excused(view.job)
                require(is_listed, "a published output is in its job's listing", host.name, file)
                is_alone = contents.setdefault(file.name, file.cid) == file.cid
                require(is_alone, "the name of an output has one content", host.name, file)
                if file.copy == FIRST_COPY:
                    is_once = file.name not in originals or self._is_excused(view.job)
                    require(is_once, "a published output appears once", host.name, file)
                    originals.add(file.name)
        copies = view.row.spec.publish_copies or 1
        for content in sorted(listed - present):
            removed = self._removed[content]
            is_lost = len(removed | self._lost[content]) >= copies
            is_fair = (
                len(removed) >= copies
                or waive(self.reached, Waiver.LOST_RESULTS, is_lost)
                or self._is_excused(view.job)
            )
            require(is_fair, "a listed output is published", view.job, *content)
        return listed - present

    def _check_copies(self, view: JobView, living: list[Host], simulator: Simulator) -> None:
        """Check that an output which should have two copies has two, or that this is in hand."""
        prefix = f"{view.row.spec.publish}/{first_id(view)}/"
        holders: defaultdict[_Content, list[Host]] = defaultdict(list)
        for host in living if view.row.spec.publish_copies == 2 else ():
            for file in host.running.files.view():
                if file.name.startswith(prefix):
                    holders[file.name, file.cid].append(host)
        for content, (host, *others) in holders.items():
            node = host.running
            _check_surplus(content[0], [host, *others])
            if self._removed[content] or not self._lost[content]:
                continue
            self.reached["a lost copy was replaced"] += bool(others)
            if others or node.files.get(content[0]) in node.publications.unsettled.files():
                continue
            if not host.config.site:  # Otherwise the loss may show only at a later pass.
                _check_repair(host, living, host.local_time(simulator.now))

    def _is_excused(self, job: JobId) -> bool:
        return waive(self.reached, Waiver.RESTORED_JOB, job in self._rolled_back)


def _check_surplus(name: str, holders: list[Host]) -> None:
    """Check that a second holder whose maker has replaced it is at least still asking."""
    nodes = {host.id: host.running for host in holders}
    copies = {key: file.copy for key, node in nodes.items() if (file := node.files.get(name))}
    for host in (each for each in holders if copies[each.id] == SECOND_COPY):
        node = host.running
        maker = node.files.other_holder(name)
        if maker is None or copies.get(maker) != FIRST_COPY:
            continue
        is_replaced = nodes[maker].files.other_holder(name) in nodes.keys() - {host.id}
        if is_replaced and node.cluster.directory.knows(maker):
            is_asking = maker in node.publications.surplus.retries
            require(is_asking, "a surplus copy of an output is removed", host.name, name)


def _check_repair(host: Host, living: list[Host], now: Instant) -> None:
    """Check that a node reports a missing copy, and has not done so for longer than it must."""
    problems = host.running.health.problems_of(host.id, now)
    since = [each.since for each in problems if each.code == COPY_MISSING]
    require(bool(since), "a missing second copy is a health problem", host.name)
    others = (each for each in living if each is not host and not each.config.file_retention)
    is_possible = any(not each.running.scheduler.runner.child_refusal(host.id) for each in others)
    is_late = is_possible and now - since[0] > REPLACED_WITHIN_NS
    require(not is_late, "two copies are two again after a loss", host.name)


def _unsettled(host: Host, job: JobId, lost_sinks: int) -> list[UnsettledOutputs]:
    """Return the publications that are in doubt, or will be once the node hears of a new sink."""
    unsettled = host.running.publications.unsettled
    outdated = (each for each in unsettled.delivered(job) if each.lost_sinks < lost_sinks)
    return [*unsettled.in_doubt(), *outdated]


def _is_removal(host: Host, name: str, step: Step) -> bool:
    """Return whether a user, a retention or a standing job may have removed a file in this step."""
    if any(type(each) is Note and each.code == "outputs-withdrawn" for each in step.effects):
        return False
    if any(type(each) is Note and each.code == "outputs-removed" for each in step.effects):
        return True
    orders = (duty.row.order for duty in host.running.standing_member.view())
    is_consumed = any(order.removes_files and matches(order.pattern, name) for order in orders)
    return step.event == FileRemoved(name) or bool(host.config.file_retention) or is_consumed
