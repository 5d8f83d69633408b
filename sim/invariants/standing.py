"""Invariants of standing jobs: each matching file gets exactly one result at the job's origin."""

from meshd.core import Effect, Note, Persist, Started
from meshd.network.files.names import matches
from meshd.scheduler.standing.duty import TASK_ROW, Duty
from meshd.scheduler.standing.origin_rows import COLLECTED_ROW, STANDING_JOB_ROW
from protocols.files import SECOND_COPY, PublishedFile
from protocols.types import Instant, JobId, NodeId
from sim.engine.disk_loss import DiskLoss
from sim.engine.host import Host
from sim.invariants.invariant import Invariant, Step, require


class StandingResults(Invariant):
    """Checks that a standing job skips no file, loses no result and collects none twice.

    A file is followed from its publication to its task, and from there to its origin's disk.
    """

    triggers = (Started, Persist)
    effect_triggers = (Note,)

    def __post_init__(self) -> None:
        self._checked: dict[tuple[int, NodeId, JobId], Instant] = {}
        """The time of the latest file that was checked, for each member and standing job."""
        self._in_doubt: dict[tuple[int, NodeId, JobId], list[PublishedFile]] = {}
        """The outputs of jobs that are checked once they are settled, by the same key."""
        self._written: dict[JobId, tuple[Host, str]] = {}
        """The origin and the key of the row that was last written for each task's result."""
        self._reported: dict[tuple[int, str], set[JobId]] = {}
        """The tasks whose results have been reported, for each origin and name of a job."""
        self._forgetful: set[NodeId] = set()
        self._identities: dict[tuple[int, str], JobId] = {}
        """The identity of the job in each row of each origin, as it was last written."""
        self._removed: set[JobId] = set()

    def after_event(self, host: Host, step: Step) -> None:
        node = host.running
        duties = node.standing_member.view()
        if not duties and not node.standing.jobs and not self._identities:
            return
        rows = [effect for effect in step.effects if isinstance(effect, Persist)]
        self._check_removals(host, step, rows)
        if not duties and not node.standing.jobs:
            return
        if isinstance(step.event, Started):
            self._check_restored(host, step.event, duties)
        for duty in duties if rows else ():
            self._check_new_files(host, duty)
        is_discarded = any(
            isinstance(effect, Note) and effect.fields.get("reason") in ("revoked", "removed")
            for effect in step.effects
        )
        for row in rows:
            if row.key.startswith(COLLECTED_ROW.prefix) and row.value is not None:
                result = COLLECTED_ROW.decode(row.value)
                self._written[result.outcome.task] = (host, row.key)
            elif row.key.startswith(TASK_ROW.prefix) and row.value is None and not is_discarded:
                self._check_collected(host, JobId(row.key.removeprefix(TASK_ROW.prefix)))

    def _check_removals(self, host: Host, step: Step, rows: list[Persist]) -> None:
        """Check that a member discards a job only after its origin has deleted that job's row."""
        if isinstance(step.event, Started):
            for name, job in host.running.standing.jobs.items():
                self._identities[host.index, STANDING_JOB_ROW.prefix + name] = job.row.order.job
        for row in (each for each in rows if each.key.startswith(STANDING_JOB_ROW.prefix)):
            if row.value is None:
                self._removed.add(self._identities[host.index, row.key])
            else:
                self._identities[host.index, row.key] = STANDING_JOB_ROW.decode(row.value).order.job
        for note in (each for each in step.effects if isinstance(each, Note)):
            if note.code == "standing-ended" and note.fields["reason"] == "removed":
                is_removed = note.fields["job"] in self._removed
                require(is_removed, "only a removal discards a standing job", host.name, note)
            elif note.code == "standing-recovered":
                self.reached["an origin took a standing job back"] += 1

    def _check_restored(self, host: Host, started: Started, duties: tuple[Duty, ...]) -> None:
        """Check that a member has taken up all tasks on its disk after a restart."""
        known = {task.task for duty in duties for task in duty.tasks}
        keys = {duty.key for duty in duties}
        for key, value in started.rows:
            if key.startswith(TASK_ROW.prefix):
                row = TASK_ROW.decode(value)
                self.reached["a standing job's task survived a restart"] += 1
                is_kept = row.outcome.task in known or (row.origin, row.job) not in keys
                require(is_kept, "a standing job's files survive a restart", host.name, row)
        latest = max((file.published_at for file in host.running.files.view()), default=0)
        self._checked |= {(host.index, *key): latest for key in keys}

    def _check_new_files(self, host: Host, duty: Duty) -> None:
        order = duty.row.order
        key = (host.index, *duty.key)
        files = host.running.files
        steady = host.running.cluster.steady
        is_first = key not in self._checked
        new = files.after(self._checked.get(key, -1))
        self._checked[key] = new[-1].published_at if new else self._checked.get(key, -1)
        if is_first:  # Only the files that were there before the order are chosen by their dates.
            new = [file for file in new if steady.latest(file.published_at) >= order.since]
        kept = [file for file in self._in_doubt.pop(key, ()) if files.get(file.name) == file]
        for file in (*kept, *new):
            if not matches(order.pattern, file.name) or duty.row.stopped:
                continue
            has_task = duty.task_id(host.id, file) in duty.published
            if file in files.in_doubt or file.copy == SECOND_COPY:
                require(not has_task, "a standing job takes only settled outputs", host.name, file)
                if file.copy != SECOND_COPY:
                    self._in_doubt.setdefault(key, []).append(file)
            else:
                require(has_task, "a standing job skips no file", host.name, file)

    def _check_collected(self, host: Host, task: JobId) -> None:
        invariant = "a member deletes only results that are on the origin's disk"
        require(task in self._written, invariant, host.name, task)
        origin, key = self._written[task]
        is_removed = origin.node is not None and key.split("/")[1] not in origin.node.standing.jobs
        is_kept = key in origin.rows or is_removed or origin.id in self._forgetful
        require(is_kept, invariant, host.name, task)

    def on_effect(self, host: Host, effect: Effect) -> None:
        if not isinstance(effect, Note) or effect.code != "standing-result":
            return
        name = str(effect.fields["job"])
        row = host.rows.get(f"{COLLECTED_ROW.prefix}{name}/{effect.fields['number']}")
        require(row is not None, "a reported result of a standing job is on disk", effect)
        outcome = COLLECTED_ROW.decode(row or b"").outcome
        is_whole = all(host.blobs.size(cid) is not None for cid in outcome.cids)
        require(is_whole, "a reported result of a standing job is on disk", effect)
        reported = self._reported.setdefault((host.index, name), set())
        require(outcome.task not in reported, "a file has one result of a standing job", effect)
        reported.add(outcome.task)
        self.reached["a standing job's result was collected"] += 1

    def on_disk_lost(self, host: Host, loss: DiskLoss) -> None:
        """Forget what a node has reported, since it may collect the same results again."""
        self._forgetful.add(host.id)
        self._reported = {key: each for key, each in self._reported.items() if key[0] != host.index}
        self._checked = {key: at for key, at in self._checked.items() if key[0] != host.index}
