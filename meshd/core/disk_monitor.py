"""Decides whether a node's disk is sick: full, locked, or no longer finishing its writes.

A daemon and the simulator each feed a `DiskMonitor` with their commits and probes, and pass its
verdicts to the node as `StoreChanged`. All times here are real time on a monotonic clock.
"""

from collections import deque
from typing import Literal, TypeAlias

from meshd.base.waits import Backoff
from meshd.core.events import StoreChanged
from meshd.core.storage import FREE_BYTES_MIN
from protocols.types import MINUTE, SECOND, Duration, Instant

DiskOperation: TypeAlias = Literal["commit", "probe"]
"""A write whose duration says something about the disk. At most one of each kind is in progress.

Writes of blobs are not timed, because a large one rightly takes long. A probe runs beside them.
"""

STALLED = "store-stalled"
"""The code of a disk that has neither finished nor refused a write in time."""

STALL_NS = 8 * SECOND
"""Time after which a write counts as stalled, unless the disk has recently proved to be slow."""

SLOW_WRITE_MAX_NS = 20 * SECOND
"""Longest write that counts as slow. After a slow write, others may take half as long again."""

SLOWNESS_KEPT_NS = 10 * MINUTE
"""Time for which a slow write raises the limit, and for which a recovery counts as recent."""

PROMPT_WRITE_NS = SECOND
"""Duration of a commit up to which the usual timeouts of leases and of Raft suffice."""

LOOK_NS = SECOND
"""Interval at which writes in progress are looked at.

Of the time between two looks, at most twice this counts, since the daemon may have been frozen.
"""

PROBE_NS = 2 * SECOND
"""Interval at which a driver probes the disk while the node has work or is sick."""

RECOVERY = Backoff(2 * SECOND, 32 * SECOND)
"""Time for which a sick disk must work before it is sound again. Each relapse doubles it."""


class DiskMonitor:
    """A failure detector for the local disk, with an adaptive timeout and flap damping.

    The disk is sick while a commit is refused, a write is stalled, or a probe finds it full. Call
    `review` after a refusal, after the end of a write, and at `next_deadline`.
    """

    def __init__(self) -> None:
        self.code = ""
        """The cause of the sickness that `review` has last reported, or "" for a sound disk."""
        self.symptom = ""
        """The fault that `review` has last found. Unlike `code`, it ends without any delay."""
        self._reported = StoreChanged("")
        self._recent_ns: deque[Duration] = deque((0, 0, 0), maxlen=3)
        """The durations of the latest writes, whose median ignores a single outlier."""
        self._commit_s = 0
        self._waited_ns: dict[DiskOperation, Duration] = {}
        self._looked_at: Instant = 0
        self._refusal = ""
        self._is_full = False
        self._slowest_ns: Duration = 0
        self._slow_until: Instant = 0
        self._recovers_at: Instant | None = None
        self._relapses = 0
        self._relapse_until: Instant | None = None

    def on_begun(self, operation: DiskOperation, now: Instant) -> None:
        """Record that a write, or another attempt at a refused commit, has begun."""
        self._look(now)
        self._waited_ns[operation] = 0

    def on_committed(self, now: Instant, flush_ns: Duration = 0) -> None:
        """Record that the commit in progress is on the disk.

        Args:
            flush_ns: The time for which the commit has waited for blobs before it began.
        """
        self._end("commit", now, flush_ns)
        self._refusal = ""

    def on_refused(self, code: str, now: Instant) -> None:
        """Record that a commit has failed for a cause that can pass, such as "store-locked"."""
        self._look(now)
        self._waited_ns.pop("commit", None)
        self._refusal = code

    def on_probed(self, free_bytes: int, now: Instant) -> None:
        """Record that the probe in progress has ended, and how much free space it has found."""
        self._end("probe", now)
        self._is_full = free_bytes < FREE_BYTES_MIN * (2 if self._is_full else 1)

    def review(self, now: Instant) -> StoreChanged | None:
        """Return the event that tells the node of a change of the disk's state, if there is one."""
        self._look(now)
        code = self.symptom = self._find_symptom(now)
        if code:
            self._recovers_at = None
            if not self.code:
                is_relapse = self._relapse_until is not None and now < self._relapse_until
                self._relapses = self._relapses + 1 if is_relapse else 0
        elif self.code:
            if self._recovers_at is None:
                self._recovers_at = now + RECOVERY.delay_ns(self._relapses)
            if now < self._recovers_at:
                return None
            self._recovers_at = None
            self._relapse_until = now + SLOWNESS_KEPT_NS
        self.code = code
        if (code, self._commit_s) == (self._reported.code, self._reported.commit_s):
            return None
        self._reported = StoreChanged(code, self._commit_s)
        return self._reported

    def next_deadline(self) -> Instant | None:
        """Return when `review` is next needed. A write that is known to be stalled needs none."""
        if self._waited_ns and self.code != STALLED:
            return self._looked_at + LOOK_NS
        return self._recovers_at

    def _find_symptom(self, now: Instant) -> str:
        """Return the code of what is wrong with the disk at present, or ""."""
        limit_ns = STALL_NS
        if now < self._slow_until:
            limit_ns = max(limit_ns, self._slowest_ns * 3 // 2)
        if any(waited_ns >= limit_ns for waited_ns in self._waited_ns.values()):
            return STALLED
        return self._refusal or ("disk-full" if self._is_full else "")

    def _look(self, now: Instant) -> None:
        elapsed_ns = now - self._looked_at
        if self.code != STALLED:
            elapsed_ns = min(elapsed_ns, 2 * LOOK_NS)
        for operation in self._waited_ns:
            self._waited_ns[operation] += elapsed_ns
        self._looked_at = now

    def _end(self, operation: DiskOperation, now: Instant, flush_ns: Duration = 0) -> None:
        """Forget a write that has ended, and learn from its duration if the disk is merely slow."""
        self._look(now)
        taken_ns = self._waited_ns.pop(operation, 0)
        if taken_ns > SLOW_WRITE_MAX_NS:
            return
        self._recent_ns.append(taken_ns)
        typical_ns = sorted(self._recent_ns)[1]
        if typical_ns > PROMPT_WRITE_NS:  # On a fast disk, a long flush only means many blobs.
            typical_ns += min(flush_ns, SLOW_WRITE_MAX_NS)
        self._commit_s = _announced_s(typical_ns, self._commit_s)
        if taken_ns * 3 // 2 > STALL_NS:
            earlier_ns = self._slowest_ns if now < self._slow_until else 0
            self._slowest_ns = max(earlier_ns, taken_ns)
            self._slow_until = now + SLOWNESS_KEPT_NS


def _announced_s(typical_ns: Duration, before_s: int) -> int:
    """Return the time to announce for commits: a power of two, which stays while it nearly fits."""
    if typical_ns <= (PROMPT_WRITE_NS // 2 if before_s else PROMPT_WRITE_NS):
        return 0
    seconds = max(2, 1 << ((typical_ns - 1) // SECOND).bit_length())
    return before_s if seconds < before_s <= 2 * seconds else seconds
