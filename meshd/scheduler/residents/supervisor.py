"""Keeps the process of a resident program running, and rolls back a version that keeps failing."""

from collections.abc import Callable
from dataclasses import dataclass, field
from hashlib import blake2b

from msgspec.structs import replace

from meshd.base.pauses import PauseAwareTimer
from meshd.base.waits import Backoff
from meshd.core import DeleteResidentFolder, Effect, EndResident, Note
from meshd.core.folder_quota import SPACE_CODES
from meshd.core.gpus import GPU_SHORTAGE, GpuGrant, GpusClaimed, GpusReleased
from meshd.core.shortage import SHORTAGES, TASK_LIMIT
from meshd.scheduler.placement.gpu_pool import GpuLoan, GpuPool
from meshd.scheduler.residents.bad_letters import suspects_after_failure
from meshd.scheduler.residents.copy_rows import CopyRow, Version
from meshd.scheduler.residents.rollback_reason import last_failed_run
from meshd.scheduler.residents.secrets import (
    mask_output,
    mask_piece,
    remember,
)
from protocols.errors import InputError
from protocols.resident import ERROR_CHARS_MAX, LOG_CHARS_MAX, Goal, ResidentOrder, ResidentState
from protocols.resident_metrics import merge_metrics
from protocols.types import MINUTE, SECOND, Duration, Instant, PacketId

RESTART_BACKOFF = Backoff(SECOND, 5 * MINUTE)
"""Delay between a program's failure and its restart. Restarts never cease."""

SHORTAGE_BACKOFF = Backoff(SECOND, MINUTE)
"""Delay before a program is started again that its node's lack of memory or tasks has ended."""

FAILURES_MAX = 3
"""Number of failures after which a version that is not proven is rolled back."""

CRASH_LOOP_FAILURES = 3
"""Number of consecutive failures from which a program is reported as a problem of its node."""

STABLE_NS = 10 * MINUTE
"""Time for which a proven version must run before its earlier failures are forgotten."""

WATCHDOG_CHECK = 0.6
"""Share of a watchdog's time after which it checks for a pause of the daemon.

A program that sends two heartbeats within that time, as is usual, thus costs no timer events.
"""

_STATES_AFTER_END: dict[Goal, ResidentState] = {
    "run": ResidentState.STOPPED_LOCALLY,
    "stop": ResidentState.STOPPED,
    "remove": ResidentState.REMOVED,
}
"""The state of an inactive program whose process has ended, by the goal of its origin's order."""


@dataclass(slots=True)
class Process:
    """A process that the driver has been asked to start, and whose end it has not reported."""

    run: str
    version: Version
    started_at: Instant | None = None
    """The time at which it began to run, or None while its files are being prepared."""
    is_ending: bool = False
    is_folder_deleted: bool = False
    """Whether a removal has deleted the folder while the start was still waiting."""
    proof: PauseAwareTimer | None = None
    """The time for which it must run to prove its version or clear its failures, if it must."""
    watchdog: PauseAwareTimer | None = None
    """The time within which it must send its next heartbeat, if it has a watchdog."""
    metrics: dict[str, float] = field(default_factory=dict)
    """The numbers that it has set. They are never stored, so no later run inherits them."""
    letters: dict[int, PacketId] = field(default_factory=dict)
    """The ids of the letters that it has read and that are still in the mailbox, by number."""

    @property
    def timers(self) -> list[PauseAwareTimer]:
        return [timer for timer in (self.proof, self.watchdog) if timer is not None]


class Supervisor:
    """Decides when the one process of a program starts and ends, and which version it runs.

    Its owner calls `review` after any other method, and stores `row` before a process starts.

    Args:
        can_run: Returns whether a version's files are here, and the node's settings allow it.
        stall_ns: The lateness of a timer which shows that the daemon did not run. Such time neither
            proves a version nor fails it.
        gpus: The node's GPUs, which it only reads. It keeps its claim on them between two runs.
        operator: Returns the id of this node's operator, or "" if it has none.
    """

    def __init__(
        self,
        row: CopyRow,
        can_run: Callable[[Version], bool],
        stall_ns: Duration,
        gpus: GpuPool,
        operator: Callable[[], str],
    ) -> None:
        self.row = row
        self.process: Process | None = None
        self._can_run = can_run
        self._stall_ns = stall_ns
        self._gpus = gpus
        self._operator = operator
        self._restart_at: Instant | None = None
        self._is_leaving = False
        self.shortage = ""
        """The code of the shortage for whose end the program waits, or "" if it does not."""
        self._shortages = 0
        """Number of consecutive runs that a shortage has ended early."""
        self._has_leaked_tasks = False
        self._effects: list[Effect] = []
        """The effects that the next `review` returns."""
        self._unfinished = ""
        """The end of the output, which is withheld because it may be the start of a secret."""
        self._mask_secrets()  # Release 0.9.0 may have written the row.

    @property
    def state(self) -> ResidentState:
        row = self.row
        if not row.is_active:
            return ResidentState.STOPPING if self.process else _STATES_AFTER_END[row.goal]
        if row.current != row.target:
            return ResidentState.ORDERED
        if self.awaited_claim:
            return ResidentState.WAITING
        if self.process is None or self.process.is_ending:
            return ResidentState.BACKOFF
        if self.process.started_at is None and (
            row.failures or self.shortage or row.current == row.proven
        ):
            return ResidentState.BACKOFF  # Its start may wait for the disk, for any length of time.
        if row.is_rejected:
            return ResidentState.ROLLED_BACK
        return ResidentState.RUNNING if row.current == row.proven else ResidentState.PROVING

    @property
    def awaited_claim(self) -> GpuLoan | None:
        """The program's claim on GPUs if it has not been granted yet, or else None."""
        claim = self._gpus.claims.get(self.row.gpu_claim)
        return None if claim is None or claim.is_granted else claim

    @property
    def is_crash_looping(self) -> bool:
        return self.row.is_active and self.row.failures >= CRASH_LOOP_FAILURES

    def next_deadline(self) -> Instant | None:
        process = self.process
        if process is None:
            return self._restart_at
        if process.is_ending:
            return None
        times = (timer.next_deadline() for timer in process.timers)
        return min((at for at in times if at is not None), default=None)

    # --- what happens to the program --------------------------------------------------------------

    def on_order(self, order: ResidentOrder, version: Version | None) -> None:
        """Follow a later order. One that repeats the version does not disturb its process."""
        row = self.row
        row.stamp = order.stamp
        row.goal = order.goal
        row.ordered = order.version
        row.project = (order.project or "") if order.spec else row.project
        row.is_discarded |= order.goal == "remove"
        if version is not None and version != row.wanted:
            row.wanted = version
            row.is_rejected = False
            row.rollback = ""
            self._mask_secrets()
        if row.found and order.stamp >= row.found.stamp:
            self._settle_found_folder(row.found.program, order)
        if version is not None and not row.program:
            tag = blake2b(f"{row.key} {order.stamp}".encode(), digest_size=8).hexdigest()
            row.program = f"{row.name}-{tag}"

    def _mask_secrets(self) -> None:
        """Learn the secrets of the row's versions, and mask them in its texts."""
        row = self.row
        versions = (row.proven, row.current, row.wanted)
        row.secrets = remember(row.secrets, *(each.spec for each in versions if each))
        row.log = mask_output(row.log, row.secrets)[-LOG_CHARS_MAX:]
        row.error = mask_output(row.error, row.secrets)[:ERROR_CHARS_MAX]

    def _settle_found_folder(self, program: str, order: ResidentOrder) -> None:
        """Give the program the folder that a restore has found, or delete that at its removal."""
        if order.goal == "remove":
            self._effects.append(DeleteResidentFolder(program))
            self.row.found = None
        elif order.spec is not None and not self.row.program:
            self.row.program = program
            self.row.found = None

    def on_boot(self, now: Instant, *, is_crash: bool) -> None:
        """Count a crash of the node as a failure, because the program may have caused it."""
        if self.row.is_running and is_crash:
            self._fail("its node crashed or lost power", now)
        self.row.is_running = False

    def on_started(self, process: Process, now: Instant) -> None:
        """Start the timers of a process that has begun to run."""
        process.started_at = now
        self.shortage = ""
        if process.version != self.row.proven:
            needed_ns = round(process.version.settings.healthy_after_s * SECOND)
            process.proof = PauseAwareTimer(needed_ns - self.row.ran_ns, now, self._stall_ns)
        elif self.row.failures:
            process.proof = PauseAwareTimer(STABLE_NS, now, self._stall_ns)
        self._reset_watchdog(process, now)

    def on_heartbeat(self, process: Process, now: Instant) -> None:
        """Reset the watchdog. Under one, only a heartbeat shows that the program still works."""
        if process.watchdog and not process.is_ending:
            self._reset_watchdog(process, now)
            self._check_proof(process, now)

    def set_metrics(self, process: Process, values: dict[str, float]) -> bool:
        """Set some of a process's metrics, and return whether that is worth a report."""
        if values.items() <= process.metrics.items():
            return False
        try:
            process.metrics = merge_metrics(process.metrics, values)
        except InputError as error:  # Simultaneous heartbeats have each passed the API's check.
            self.log(f"[{error.message}]\n")
        return True

    def _reset_watchdog(self, process: Process, now: Instant) -> None:
        if limit_ns := round(process.version.settings.watchdog_s * SECOND):
            interval_ns = round(limit_ns * WATCHDOG_CHECK)
            process.watchdog = PauseAwareTimer(limit_ns + 1, now, self._stall_ns, interval_ns)

    def on_letter_taken(self, number: int, now: Instant) -> bool:
        """Forget a letter that has left the mailbox, and return whether it was a suspect.

        Without that letter the program may work, so it does not wait for the end of its backoff.
        """
        if self.process:
            self.process.letters.pop(number, None)
        others = tuple(suspect for suspect in self.row.suspects if suspect.number != number)
        if others == self.row.suspects:
            return False
        self.row.suspects = others
        if self._restart_at is not None:
            self._restart_at = now
        return True

    def on_leaving(self, now: Instant) -> None:
        """Prepare for an orderly shutdown, which is no failure and keeps the time run."""
        self._is_leaving = True
        process = self.process
        if process and process.proof and not process.is_ending:
            process.proof.advance(now)
            self.row.ran_ns += process.proof.elapsed_ns

    def on_clock_step(self, by_ns: Duration) -> None:
        """Leave out a step of the clock, which must neither prove a version nor fail it."""
        for timer in self.process.timers if self.process else ():
            timer.on_clock_step(by_ns)

    def on_ended(self, message: str, now: Instant, code: str = "") -> None:
        """Record the end of the process, which is a failure unless it was asked for or harmed."""
        self._append(mask_output(self._unfinished, self.row.secrets))
        self._unfinished = ""
        self.shortage = ""
        if self.process and not self.process.is_ending and code in SHORTAGES:
            self._on_shortage(self.process, code, now)
        elif self.process and not self.process.is_ending:
            self._has_leaked_tasks = code == TASK_LIMIT
            self._fail(message or "it returned, but a resident program must keep running", now)
            self.row.is_out_of_space |= code in SPACE_CODES
            if code == "disk-full":
                self.row.account = replace(self.row.account, has_filled_disk=True)
        self.process = None

    def _on_shortage(self, process: Process, code: str, now: Instant) -> None:
        """Restart a program with backoff. Its trial begins anew, but it has not failed."""
        if process.started_at is not None and now - process.started_at >= STABLE_NS:
            self._shortages = 0
        self.shortage = code
        self._restart_at = now + SHORTAGE_BACKOFF.delay_ns(self._shortages)
        self._shortages += 1
        self.row.is_running = False
        self.row.ran_ns = 0
        line = f"[{SHORTAGES[code]}, so the program will start again]\n"
        if not self.row.log.endswith(line):
            self._append(line)

    def log(self, text: str) -> None:
        """Add a program's output to its log, without its secrets."""
        ready, self._unfinished = mask_piece(self._unfinished, _encodable(text), self.row.secrets)
        self._append(ready)

    def _append(self, text: str) -> None:
        self.row.log = (self.row.log + text)[-LOG_CHARS_MAX:]

    def _fail(self, reason: str, now: Instant) -> None:
        row = self.row
        number = row.current.number if row.current else 0
        self._restart_at = now + RESTART_BACKOFF.delay_ns(row.failures)
        row.is_running = False
        row.ran_ns = 0
        row.failures += 1
        row.restarts += 1
        if self.process:  # After a crash of the node, nobody knows what it had read.
            row.suspects = suspects_after_failure(row.suspects, self.process.letters)
        reason = mask_output(_encodable(reason), row.secrets)
        row.error = f"version {number} failed: {reason}"[:ERROR_CHARS_MAX]
        self._append(f"[{row.error}]\n")
        self._effects.append(
            Note("resident-failed", {"program": row.name, "version": number, "message": row.error})
        )

    # --- decisions --------------------------------------------------------------------------------

    def review(self, now: Instant) -> list[Effect]:
        """Return the effects that bring the process into line with the row."""
        row = self.row
        if self.process is not None:
            self._watch(self.process, now)
        elif row.is_active and not self._is_leaving:
            self._choose_version()
            self._start_if_due(now)
        else:
            self._restart_at = None
            self._claim_gpus(None)
            if row.is_discarded:
                self._effects += [DeleteResidentFolder(row.program)] if row.program else []
                self.row = row.tombstone()
        effects = self._effects
        self._effects = []
        return effects

    def _watch(self, process: Process, now: Instant) -> None:
        if self.row.is_discarded and process.started_at is None and not process.is_folder_deleted:
            process.is_folder_deleted = True  # Its start may wait for the space in that folder.
            self._effects.append(DeleteResidentFolder(self.row.program))
        if process.is_ending:
            return
        if self._is_leaving or not self.row.is_active or self._has_successor():
            self._end(process)
            return
        if (claim := self._gpus.claims.get(self.row.gpu_claim)) and claim.is_withdrawn:
            self._on_shortage(process, GPU_SHORTAGE, now)
            self._end(process)
            return
        if process.watchdog is None:
            self._check_proof(process, now)
            return
        for timer in process.timers:
            timer.advance(now)
        if process.watchdog.has_expired:
            limit_s = process.version.settings.watchdog_s
            self._fail(f"its watchdog got no heartbeat for {limit_s:g} s", now)
            self._end(process)

    def _check_proof(self, process: Process, now: Instant) -> None:
        """Accept the version of a process that works now, if it has run for long enough."""
        if process.proof is None:
            return
        process.proof.advance(now)
        if process.proof.has_expired:
            process.proof = None
            self.row.proven = process.version
            self.row.failures = 0
            self.row.account = self.row.account.after_proof()

    def _end(self, process: Process) -> None:
        process.is_ending = True
        self.row.is_running = False
        self._effects.append(EndResident(process.run))

    def _has_successor(self) -> bool:
        target = self.row.target
        return target is not None and target != self.row.current and self._can_run(target)

    def _should_roll_back(self) -> bool:
        row = self.row
        if row.proven is None or not row.is_trial:
            return False
        # Another try would find the space taken, so it might write nothing and be proven.
        is_final = row.is_out_of_space or self._has_leaked_tasks
        return (row.failures >= FAILURES_MAX or is_final) and self._can_run(row.proven)

    def _choose_version(self) -> None:
        row = self.row
        if self._has_successor():
            self._switch_to(row.target)
        elif row.current and self._should_roll_back():
            number = row.current.number
            why = "for lack of space" if row.is_out_of_space else f"after {row.failures} failures"
            why = "for its number of tasks" if self._has_leaked_tasks else why
            self._append(f"[version {number} was rolled back {why}]\n")
            note = Note("resident-rolled-back", {"program": row.name, "version": number})
            self._effects.append(note)
            row.is_rejected = row.current == row.wanted
            row.rollback = last_failed_run(row.log, row.error) if row.is_rejected else ""
            self._switch_to(row.proven)

    def _switch_to(self, version: Version | None) -> None:
        """Make a version the current one. It inherits neither failures nor their backoff."""
        self.row.current = version
        self.row.failures = 0
        self.row.ran_ns = 0
        self.row.is_out_of_space = False
        self._has_leaked_tasks = False
        self.row.account = replace(self.row.account, has_filled_disk=False)
        self._restart_at = None

    def _start_if_due(self, now: Instant) -> None:
        row = self.row
        version = row.current if row.current and self._can_run(row.current) else None
        grant = self._claim_gpus(version)
        if self._restart_at is not None and now < self._restart_at:
            return
        self._restart_at = None
        if version and (grant or not version.spec.limits.gpu_demand.gpus):
            row.starts += 1
            row.is_running = True
            self.process = Process(f"resident.{row.program}/0/{row.starts}", version)
            self._effects.append(version.run_order(row, self.process.run, grant))

    def _claim_gpus(self, version: Version | None) -> GpuGrant | None:
        """Claim the GPUs of the next version to run, and no others. Return them once granted.

        No process runs at this point, so an update never waits for the GPUs of its predecessor.
        """
        name = self.row.gpu_claim
        claim = self._gpus.claims.get(name)
        if version is None or not (demand := version.spec.limits.gpu_demand).gpus:
            self._effects += [GpusReleased(name)] if claim else []
        elif not self._gpus.has_claim(name, demand):
            self._effects.append(GpusClaimed(name, demand, self._operator()))
        elif claim and claim.is_granted:
            return claim.grant
        return None


def _encodable(text: str) -> str:
    """Return a text without lone surrogates, which a row or a report could not hold."""
    return text.encode(errors="backslashreplace").decode()
