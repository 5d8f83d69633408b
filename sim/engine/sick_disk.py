"""A simulated disk that is full, locked, hanging or slow, while its node keeps running.

`SickDisk` does for a simulated node what `meshd.daemon.driver.Driver` does for a real one: it
commits in groups and in order, retries refused commits, probes the disk, and passes the verdicts of
a `DiskMonitor` to the node. A host has none until its disk needs it, so sound disks cost nothing.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Literal, TypeAlias

from meshd.cluster.disk_faults import DISK_FAULTS
from meshd.core import FlushBlobs, ReadBlob, StoreChanged, WriteBlob
from meshd.core.disk_monitor import PROBE_NS, STALLED, DiskMonitor
from meshd.core.ports import StoreBlocked
from meshd.network.blobs.disk_effects import DiskEffect
from protocols.types import MILLISECOND, SECOND, Duration, Instant

Sickness: TypeAlias = Literal["full", "locked", "hangs"]
"""A fault of a disk that keeps rows from being committed."""

Step: TypeAlias = Callable[[], None]

LOCK_TIMEOUT_NS = 5 * SECOND
"""Time for which SQLite waits for another program's lock before it refuses a commit."""

RETRY_COMMIT_NS = 500 * MILLISECOND
"""Delay before a refused commit is retried, as in a daemon."""

STORE_TIMEOUT_NS = 15 * SECOND
"""Interval at which a waiting request fails with "not-stored" if the disk is sick."""

SLOW_COMMIT_NS = SECOND
"""Duration of a commit from which on a disk is monitored even without a fault."""

AMPLE_BYTES = 1 << 40
"""The free space that a probe finds on a disk that is not full."""


@dataclass(slots=True)
class _Process:
    """The writes in progress and the monitor of one life of a node, which a crash discards."""

    monitor: DiskMonitor = field(default_factory=DiskMonitor)
    commits: list[Step] = field(default_factory=list)
    """The steps that complete the waiting commits, oldest first."""
    group: int = 0
    """The number of commits in the transaction in progress, or 0 between two attempts."""
    attempts: int = 0
    refusal: str = ""
    """The code with which the latest attempt at a commit was refused, or "" if it succeeded."""
    is_committing: bool = False
    is_probing: bool = False
    is_ticking: bool = False
    review_at: Instant | None = None
    after_attempt: list[Step] = field(default_factory=list)
    """The reads of rows, which wait for the transaction in progress."""
    blocked: list[Step] = field(default_factory=list)
    """The steps that continue when a fault ends."""
    blob_queue: list[Step] = field(default_factory=list)
    """A hanging write of a blob, and the blob effects that wait for the same thread."""
    hanging_writes: int = 0
    was_used: bool = False
    """Whether the disk has been used since a probe was last due."""
    after_stall: list[Step] = field(default_factory=list)
    """The steps that are taken if the disk is called stalled before it stops hanging."""


class SickDisk:
    """The faults of one host's disk, and the writes that wait because of them.

    Args:
        now: Returns the true time.
        call_after: Schedules a call after a delay.
        needs_disk: Returns whether the node has work that depends on its disk.
        report: Delivers an event to the node.
        write_ns: The time that each transaction and each probe takes.
    """

    def __init__(
        self,
        now: Callable[[], Instant],
        call_after: Callable[..., None],
        needs_disk: Callable[[], bool],
        report: Callable[[StoreChanged], None],
        write_ns: Duration = 0,
    ) -> None:
        self._now = now
        self._call_after = call_after
        self._needs_disk = needs_disk
        self._report = report
        self._write_ns = write_ns
        self.faults: set[Sickness] = set()
        self.is_on_reserve = False
        """Whether programs have filled the disk, so that rows are committed to their reserve."""
        self.start_node: Step | None = None
        """The start of a node that waits for the faults to end, since it could not commit."""
        self._process = _Process()

    @property
    def code(self) -> str:
        """The cause for which the monitor calls the disk sick, or "" if it does not."""
        return self._process.monitor.code

    def blockage(self, name: str) -> StoreBlocked | None:
        """Return the error that a daemon with this name would give as the cause, if it has one."""
        code = STALLED if self._is_stalled else self._process.refusal
        return StoreBlocked(code, f"on {name}, {DISK_FAULTS[code].symptom}") if code else None

    @property
    def _is_stalled(self) -> bool:
        return self._process.monitor.symptom == STALLED

    @property
    def is_slow(self) -> bool:
        return self._write_ns > 0

    @property
    def hangs(self) -> bool:
        return "hangs" in self.faults

    @property
    def refuses_commits(self) -> bool:
        return "full" in self.faults or "locked" in self.faults

    def add(self, fault: Sickness) -> None:
        """Begin a fault, in addition to those in force."""
        self.faults.add(fault)
        self.keep_probing()

    def remove(self, *faults: Sickness) -> None:
        """End these faults. What has waited goes on, unless a fault begins at the same instant."""
        self.faults.difference_update(faults)
        self._call_after(0, self._unblock)

    def on_crash(self) -> None:
        """Discard the monitor and all that waits. The faults remain."""
        lost = self._process.commits
        self._process = _Process()
        for complete in lost:  # Each sees that its node has crashed, and only records the loss.
            complete()

    def _unblock(self) -> None:
        process = self._process
        if not self.hangs:
            process.after_stall.clear()
        blocked = process.blocked
        process.blocked = []
        self._run(blocked)
        if self.start_node and not self.faults:
            start = self.start_node
            self.start_node = None
            start()

    def _run(self, steps: list[Step]) -> None:
        process = self._process
        for step in steps:
            self._if_alive(process, step)

    def _later(self, delay_ns: Duration, call: Callable[..., None], *arguments: Any) -> None:
        """Schedule a call that a crash cancels."""
        self._call_after(delay_ns, self._if_alive, self._process, partial(call, *arguments))

    def _if_alive(self, process: _Process, step: Step) -> None:
        if process is self._process:
            step()

    # --- rows -----------------------------------------------------------------------------------

    def commit(self, complete: Step) -> None:
        """Queue a commit, and call `complete` when it is on the disk or a crash has lost it."""
        process = self._process
        process.was_used = True
        if not (self.faults or self._write_ns or process.is_committing):
            complete()
            return
        process.commits.append(complete)
        if not process.is_committing:
            process.is_committing = True
            self._begin_attempt(1)
            self.keep_probing()

    def after_commits(self, step: Step) -> None:
        """Call `step` when the commits that wait now are on the disk or lost."""
        commits = self._process.commits
        if not commits:
            step()
            return
        complete = commits[-1]

        def complete_both() -> None:
            complete()
            self._call_after(0, step)

        commits[-1] = complete_both

    def read_rows(self, read: Step) -> None:
        """Call `read` when no transaction is in progress, since both use one connection."""
        if self._process.group:
            self._process.after_attempt.append(read)
        else:
            read()

    def _begin_attempt(self, group: int) -> None:
        process = self._process
        process.group = group
        process.monitor.on_begun("commit", self._now())
        self._later(self._write_ns, self._try_commit, process.attempts, False)
        self._review()

    def _try_commit(self, attempt: int, has_waited: bool) -> None:
        """End an attempt at a transaction, unless it still has to wait for the disk or the lock."""
        process = self._process
        if attempt != process.attempts:
            return
        is_locked = "locked" in self.faults
        if self.hangs or (is_locked and not has_waited):
            process.blocked.append(partial(self._try_commit, attempt, has_waited))
            if not self.hangs:
                self._later(LOCK_TIMEOUT_NS, self._try_commit, attempt, True)
            return
        group = process.group
        process.group = 0
        process.attempts += 1
        if self.refuses_commits:
            process.refusal = "store-locked" if is_locked else "disk-full"
            process.monitor.on_refused(process.refusal, self._now())
            self._later(RETRY_COMMIT_NS, self._begin_attempt, group)
        else:
            self._complete(group)
        if process is self._process:
            reads = process.after_attempt
            process.after_attempt = []
            for read in reads:
                self._if_alive(process, read)
            self._review()

    def _complete(self, group: int) -> None:
        process = self._process
        process.refusal = ""
        process.monitor.on_committed(self._now())
        for _ in range(group):
            process.commits.pop(0)()
            if process is not self._process:  # A `fail-commit` has stopped the node.
                return
        process.is_committing = bool(process.commits)
        if process.commits:
            self._begin_attempt(len(process.commits))

    # --- blobs ----------------------------------------------------------------------------------

    def write_blob(self, write: Step) -> None:
        """Call `write`, which stores a blob in a thread of its own, once the disk does not hang."""
        if self.hangs:
            self._process.hanging_writes += 1
            self._process.blocked.append(partial(self._retry_write, write))
        else:
            write()

    def _retry_write(self, write: Step) -> None:
        self._process.hanging_writes -= 1
        self.write_blob(write)

    def when_stalled(self, step: Step) -> None:
        """Take a step once the monitor has noticed the present hang, unless that ends first."""
        if self._is_stalled:
            step()
        else:
            self._process.after_stall.append(step)

    def access_blobs(self, access: Step, effect: DiskEffect) -> None:
        """Perform a blob effect in order, as the one thread of a daemon does.

        Reads of pieces pass a hanging write, but only when the monitor has noticed it.
        """
        self._process.was_used = True
        queue = self._process.blob_queue
        if queue:
            queue.append(access)
            if isinstance(effect, ReadBlob):
                self.when_stalled(partial(self._overtake, access))
        elif isinstance(effect, WriteBlob | FlushBlobs) and self.hangs:
            queue.append(access)
            self.write_blob(self._empty_blob_queue)
        else:
            access()

    def _overtake(self, read: Step) -> None:
        if read in self._process.blob_queue:
            self._process.blob_queue.remove(read)
            read()

    def _empty_blob_queue(self) -> None:
        queue = self._process.blob_queue
        self._process.blob_queue = []
        self._run(queue)

    # --- the monitor ----------------------------------------------------------------------------

    def keep_probing(self) -> None:
        """Have the disk probed whenever a daemon would, for as long as that can show anything."""
        can_show = self.faults or self.is_on_reserve or self._write_ns or self.code
        if can_show and not self._process.is_ticking:
            self._process.is_ticking = True
            self._later(PROBE_NS, self._tick)

    def _tick(self) -> None:
        process = self._process
        process.is_ticking = False
        is_in_use = process.was_used or process.commits or process.hanging_writes
        process.was_used = False
        if not process.is_probing and (is_in_use or self.code or self._needs_disk()):
            process.is_probing = True
            process.monitor.on_begun("probe", self._now())
            self._later(self._write_ns, self._end_probe)
            self._review()
        self.keep_probing()

    def _end_probe(self) -> None:
        process = self._process
        if self.hangs:
            process.blocked.append(self._end_probe)
            return
        process.is_probing = False
        is_full = "full" in self.faults or self.is_on_reserve
        process.monitor.on_probed(0 if is_full else AMPLE_BYTES, self._now())
        self._review()

    def _review(self) -> None:
        process = self._process
        now = self._now()
        if change := process.monitor.review(now):
            self._report(change)
            self.keep_probing()
        if self._is_stalled:
            steps = process.after_stall
            process.after_stall = []
            self._run(steps)
        at = process.monitor.next_deadline()
        if at is not None and (process.review_at is None or at < process.review_at):
            process.review_at = at
            self._later(at - now, self._review_if_due, at)

    def _review_if_due(self, at: Instant) -> None:
        if self._process.review_at == at:
            self._process.review_at = None
            self._review()


def is_sick(sickness: SickDisk | None) -> bool:
    """Return whether a fault holds up commits, or the node has yet to learn that it has ended."""
    return sickness is not None and bool(sickness.faults or sickness.code)
