"""Runs one cell of the table on either testbed, and records its outcome without judging it."""

from dataclasses import dataclass, field

from tests.sick_disks.roles import (
    ROLES,
    TRIANGLE,
    RefusedError,
    Work,
    add_once,
    gated_job,
    is_completed,
    start_ledger,
)
from tests.sick_disks.testbeds import AHEAD_S, SCARCE, RealTestbed, SimulatedTestbed, Testbed

DISK_PROBLEMS = {"full": "disk-full", "locked": "store-locked", "hangs": "store-stalled"}
"""The faults of a disk, each with the problem that other nodes should show for it."""

PROBLEMS = {
    **DISK_PROBLEMS,
    "memory": "memory-shortage",
    "tasks": "task-shortage",
    **dict.fromkeys(AHEAD_S, "clock-wrong"),
}
"""The same for all faults of the victim."""

SLOW_ROWS = ("slow", "slowing")
"""The rows in which all disks are slow: since well before the work begins, or only just before.

A simulated disk is slow from the start in both.
"""

FSYNC_S = ("1", "3", "6")
"""The columns of the `SLOW_ROWS`, which are the seconds that an fsync takes."""

WAITING_S = 15
"""Time for which work that is promised to wait is watched."""

SLOW_SHARD_S = 30
"""Time for which shards run on slow disks, during which their leases must be renewed."""

SLOW_WITHIN_S = 300
"""Timeout of the work on slow disks, which needs dozens of fsyncs in a row."""


@dataclass(frozen=True)
class Outcome:
    """What a cell has shown. Two outcomes are equal if they differ only in times and errors."""

    work: str
    """Whether the work was "done", still "waits", or was "refused" with the cause."""
    problems: list[str] = field(default_factory=list)
    """The problems of the victim that other nodes showed."""
    has_recovered: bool = True
    """Whether the victim did its part again, and showed no problem, after it was mended."""
    repeated_shards: int = 0
    """The number of shards that were offered again. It is counted on slow disks only."""
    work_s: float = field(default=0, compare=False)
    recovery_s: float = field(default=0, compare=False)
    last_error: str = field(default="", compare=False)


def columns_of(row: str) -> tuple[str, ...]:
    """Return the cells of a row. A dead node is the yardstick only where the work goes on."""
    if row in SLOW_ROWS:
        return FSYNC_S
    return ("dead", *PROBLEMS) if ROLES[row].promise == "done" else tuple(PROBLEMS)


def promise_of(row: str, fault: str) -> str:
    """Return what becomes of a role's work. A sink needs its disk and its clock, but no worker."""
    is_needed = fault in DISK_PROBLEMS or (row == "sink" and fault in AHEAD_S)
    return ROLES[row].promise if is_needed else "done"


def promised_outcome(row: str, column: str) -> Outcome:
    """Return the outcome that the promises require of a cell."""
    if row in SLOW_ROWS or column == "dead":
        return Outcome("done")
    return Outcome(promise_of(row, column), [PROBLEMS[column]])


def run_cell(kind: type[RealTestbed | SimulatedTestbed], row: str, column: str) -> Outcome:
    """Run a role under a fault, which may be "dead", or a slow row with a time for fsync."""
    if row in SLOW_ROWS:
        with kind.start(TRIANGLE, fsync_s=int(column)) as testbed:
            if row == "slow":
                _use_all_disks(testbed, int(column))
            return _work_on_slow_disks(testbed)
    role = ROLES[row]
    with kind.start(role.links, fault=column) as testbed:
        testbed.victim = "v"
        work = role.begin(testbed)
        return _suffer(testbed, work, column, should_wait=promise_of(row, column) == "waits")


def _suffer(testbed: Testbed, work: Work, fault: str, should_wait: bool) -> Outcome:
    """Strike the victim and watch the work. Then mend it, and watch it recover."""
    testbed.strike(fault)
    testbed.open_gate()
    struck_s = testbed.now_s()
    try:
        result = "done" if _watch(testbed, work, should_wait) else "waits"
    except RefusedError:
        result = "refused"
    work_s = testbed.now_s() - struck_s
    if fault == "dead":
        return Outcome(result, work_s=work_s, last_error=testbed.last_error)

    # A node that does not write cannot notice its disk, so give it something to store.
    sender = testbed[min(set(testbed.names) - {testbed.victim})]
    sender.send(testbed.victim, b"store this", port="other", wait=False)
    if fault in SCARCE:  # Likewise, it notices a shortage only when it runs something.
        sender.submit(gated_job(testbed, testbed.victim))
    testbed.wait_until(lambda: _problems(testbed, testbed.victim))
    problems = _problems(testbed, testbed.victim)

    testbed.mend()
    mended_s = testbed.now_s()
    has_recovered = testbed.wait_until(
        lambda: not _problems(testbed, testbed.victim) and work.has_recovered()
    )
    recovery_s = testbed.now_s() - mended_s
    return Outcome(result, problems, has_recovered, 0, work_s, recovery_s, testbed.last_error)


def _watch(testbed: Testbed, work: Work, should_wait: bool) -> bool:
    """Return whether the work gets done. Work that should wait needs no patience with the CPU."""
    if not should_wait:
        return testbed.wait_until(work.is_done)
    testbed.sleep(WAITING_S)
    return bool(work.is_done())


def _problems(testbed: Testbed, name: str) -> list[str]:
    return [code for code in testbed.problems(name) if code in PROBLEMS.values()]


def _use_all_disks(testbed: Testbed, fsync_s: int) -> None:
    """Have each node write a few times, from which it learns and announces its disk's speed."""
    for sender, receiver in ("ab", "bv", "va"):
        testbed[sender].send(receiver, b"store this", wait=False)
    testbed.sleep(3 * fsync_s)


def _work_on_slow_disks(testbed: Testbed) -> Outcome:
    """Run a guarded job and two requests of a guarded service, and note who is called sick."""
    a = testbed["a"]
    began_s = testbed.now_s()
    problems: set[str] = set()

    def achieve(condition) -> bool:
        def look() -> bool:
            for name in testbed.names:
                problems.update(_problems(testbed, name))
            return condition()

        return testbed.wait_until(look, SLOW_WITHIN_S)

    job = a.submit(gated_job(testbed, "bv", shards=2, guardians=3, estimate_s=SLOW_SHARD_S))
    start_ledger(a, "abv", guardians=3)
    is_held = achieve(lambda: any(each["phase"] == "held" for each in a.job(job)["shard_list"]))
    end_s = testbed.now_s() + SLOW_SHARD_S
    achieve(lambda: testbed.now_s() >= end_s)
    testbed.open_gate()
    is_done = (
        is_held
        and achieve(lambda: add_once(a, 100) == 100)
        and achieve(lambda: add_once(testbed["b"], 20) == 120)
        and achieve(lambda: is_completed(a, job))
    )
    return Outcome(
        "done" if is_done else "waits",
        sorted(problems),
        repeated_shards=sum(shard["epoch"] > 1 for shard in a.job(job)["shard_list"]),
        work_s=testbed.now_s() - began_s,
        last_error=testbed.last_error,
    )
