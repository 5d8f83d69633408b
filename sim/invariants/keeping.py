"""The invariant that a node deletes a user's data only when asked to, or when it is due.

Ages are measured in true time, so a step of a node's clock makes nothing due.
"""

from collections import defaultdict
from dataclasses import dataclass, field

from meshd.cluster.clocks import CORRECTION_MAX_NS
from meshd.cluster.steady_clock import DOWNTIME_MAX_NS, PROBATION_NS, SAVE_NS
from meshd.core import (
    Event,
    FileRemoved,
    JobSubmitted,
    LetterPosted,
    LetterSettled,
    LetterTaken,
    Note,
    Persist,
    StandingJobRemoved,
    StandingResultsReleased,
    Started,
    TimerFired,
)
from meshd.core.blob_ledger import footprint
from meshd.core.clock import ClockStepped
from meshd.core.storage import Retention
from meshd.network.files.names import matches
from meshd.network.files.published import FILE_ROW, PUBLISHED_MAX
from meshd.network.letters.mailbox import MAIL_ROW
from meshd.network.letters.outbox import LETTER_ROW
from meshd.scheduler.jobs.states import RESULT_ROW
from meshd.scheduler.standing.duty import ORDER_ROW
from meshd.scheduler.standing.origin_rows import (
    COLLECTED_ROW,
    STANDING_JOB_ROW,
)
from meshd.scheduler.standing.removals import PROCESSED_ROW
from protocols.files import PublishedFile
from protocols.types import SECOND, Cid, Duration, Instant, JobId
from sim.engine.disk_loss import DiskLoss
from sim.engine.host import Host
from sim.invariants.invariant import Invariant, Step, require
from sim.invariants.waivers import Waiver, waive

KEPT_ROWS = (
    FILE_ROW.prefix,
    LETTER_ROW.prefix,
    MAIL_ROW.prefix,
    RESULT_ROW.prefix,
    ORDER_ROW.prefix,
    STANDING_JOB_ROW.prefix,
    COLLECTED_ROW.prefix,
)
"""The key prefixes of the rows that hold users' data."""

RESULT_ROWS = (RESULT_ROW.prefix, COLLECTED_ROW.prefix)
"""The key prefixes of the results of ordinary jobs and of standing jobs."""

ONLY_WHEN_DUE = "nothing is deleted without a request, or before it is due"
"""The name of the invariant."""

UNSAVED_STEP_NS = 5 * SECOND
"""Time after a step of the clock in which a crash may lose the node's record of that step."""

TIME_EVENTS = (TimerFired, Started, ClockStepped)
"""The events that bring a node no request and no message, but only the time."""


@dataclass(slots=True)
class AgeClock:
    """True time, plus the forward steps of a host's clock that a node may take for time passing.

    Those are the steps within the tolerance of clocks, and those that look like ordinary downtime.
    """

    offset_ns: Duration | None = None
    """How far the host's clock was ahead of the true time at the last event that was seen."""
    gained_ns: Duration = 0
    jumped_at: Instant = 0
    """The true time at which the clock was last seen to jump."""
    unsaved_ns: Duration = 0
    """The size of that jump, if a restart would take it for downtime."""

    def read(self, step: Step) -> Instant:
        """Take note of any change of the host's clock, and return the present time."""
        offset_ns = step.local_time - step.now
        by_ns = 0 if self.offset_ns is None else offset_ns - self.offset_ns
        self.offset_ns = offset_ns
        if abs(by_ns) > CORRECTION_MAX_NS:
            self.jumped_at = step.now
            self.unsaved_ns = 0
        is_downtime = 0 < by_ns <= DOWNTIME_MAX_NS
        if type(step.event) is Started:
            self.gained_ns += SAVE_NS + by_ns * is_downtime + self.unsaved_ns
            self.unsaved_ns = 0
        elif type(step.event) is ClockStepped and by_ns > CORRECTION_MAX_NS:
            self.unsaved_ns = by_ns * is_downtime
        else:
            self.gained_ns += max(0, by_ns)
            self.unsaved_ns *= step.now < self.jumped_at + UNSAVED_STEP_NS
        return step.now + self.gained_ns

    def is_believed(self, now: Instant) -> bool:
        """Return whether the clock has been ahead for so long that its node believes the date."""
        return (self.offset_ns or 0) > CORRECTION_MAX_NS and now >= self.jumped_at + PROBATION_NS


@dataclass(slots=True)
class Holdings:
    """The records that `DataKeeping` keeps of one host. They cover only the rows that exist."""

    clock: AgeClock = field(default_factory=AgeClock)
    born: dict[str, Instant] = field(default_factory=dict)
    """The time on `clock` at which each row was first written, by key."""
    lifetimes: dict[str, Duration] = field(default_factory=dict)
    """The lifetime of each outgoing letter, by the key of its row."""
    files: dict[str, PublishedFile] = field(default_factory=dict)
    files_bytes: int = 0
    """The disk space of `files`."""
    released: dict[str, int] = field(default_factory=dict)
    """The number of the last result of each standing job whose blobs have been released."""
    results: dict[str, dict[Cid, int]] = field(default_factory=dict)
    """The size of each blob of each stored result, by the key of its row."""
    undated: set[str] = field(default_factory=set)
    """The keys of the rows that a backup has brought back, whose ages are unknown."""
    processed: set[PublishedFile] = field(default_factory=set)
    """The files whose removal a standing job has asked for. That job may have gone since."""

    def note_processed(self, host: Host, step: Step) -> None:
        for row in step.effects:
            if (
                type(row) is Persist
                and row.value is not None
                and row.key.startswith(PROCESSED_ROW.prefix)
            ):
                file = self.files.get(FILE_ROW.prefix + row.key.removeprefix(PROCESSED_ROW.prefix))
                if file is not None and _is_to_be_removed(host, file):
                    self.processed.add(file)

    def set_result(self, host: Host, key: str, value: bytes) -> None:
        if key.startswith(RESULT_ROW.prefix):
            cids = RESULT_ROW.decode(value).cids
        else:
            cids = COLLECTED_ROW.decode(value).outcome.cids
        self.results[key] = {cid: host.blobs.size(cid) or 0 for cid in cids}

    def results_bytes(self, host: Host, key: str) -> int:
        """Return the size of the results that count against one limit with the result at `key`.

        Those are the results of all ordinary jobs, or of one standing job from this result on.
        """
        if key.startswith(RESULT_ROW.prefix):
            keys = [each for each in self.results if each.startswith(RESULT_ROW.prefix)]
        else:
            job, _, first = key.rpartition("/")
            own = (each for each in self.results if each.rpartition("/")[0] == job)
            keys = [each for each in own if int(each.rpartition("/")[2]) >= int(first)]
        blobs = (blob for each in keys for blob in self.results[each].items())
        return sum(size or host.blobs.size(cid) or 0 for cid, size in blobs)

    def set_file(self, key: str, value: bytes | None) -> None:
        before = self.files.pop(key, None)
        self.processed -= {before}
        self.files_bytes -= footprint(before.size) if before else 0
        if value is not None:
            file = self.files[key] = FILE_ROW.decode(value)
            self.files_bytes += footprint(file.size)
            if before is not None and before.cid != file.cid:
                self.born.pop(key, None)

    def has_aged(self, key: str, age_ns: Duration, now: Instant) -> bool:
        """Return whether a row has reached an age. That holds for a row of unknown age."""
        return age_ns > 0 and (key not in self.born or now - self.born[key] >= age_ns)


class DataKeeping(Invariant):
    """Checks that every deletion of a letter, a file, a result or a standing job has a reason.

    The reasons are a request, a lifetime or retention that has really run out, and damage.
    """

    triggers = (Started, ClockStepped, Persist)

    def __post_init__(self) -> None:
        self._holdings: defaultdict[int, Holdings] = defaultdict(Holdings)
        self._user_jobs: set[JobId] = set()
        """The jobs that clients have submitted and that nodes cannot withdraw by themselves."""

    def after_event(self, host: Host, step: Step) -> None:
        held = self._holdings[host.index]
        now = held.clock.read(step)
        match step.event:
            case Started(rows=rows):
                _restore(host, held, dict(rows))
            case LetterPosted(letter=letter, lifetime_ns=lifetime_ns):
                held.lifetimes[LETTER_ROW.prefix + letter] = lifetime_ns
        submitted = (each for each in _orders(host, step) if type(each) is JobSubmitted)
        self._user_jobs.update(each.job for each in submitted if not each.strict_ns)
        held.note_processed(host, step)
        kept = [r for r in step.effects if type(r) is Persist and r.key.startswith(KEPT_ROWS)]
        results = {row.key: row.value for row in kept if row.key.startswith(RESULT_ROWS)}
        for key, value in results.items():
            if value is not None:
                held.set_result(host, key, value)
        for row in kept:
            if row.value is None:
                self._check_deletion(host, row.key, step, now)
                held.born.pop(row.key, None)
                held.lifetimes.pop(row.key, None)
            if row.key.startswith(FILE_ROW.prefix):
                held.set_file(row.key, row.value)
            elif row.key.startswith(STANDING_JOB_ROW.prefix):
                self._check_release(host, row, step, now)
            if row.value is not None and (row.key not in host.rows or row.key in held.files):
                held.born.setdefault(row.key, now)
        for key in (key for key, value in results.items() if value is None):
            held.results.pop(key, None)  # A job's results go together, so they count until here.
            held.undated.discard(key)

    def on_disk_lost(self, host: Host, loss: DiskLoss) -> None:
        """Forget all ages. A backup has an older clock, and files whose blobs may be gone."""
        self._holdings[host.index] = Holdings(undated=set(host.rows))

    def _check_deletion(self, host: Host, key: str, step: Step, now: Instant) -> None:
        held = self._holdings[host.index]
        event = step.event
        if key.startswith(FILE_ROW.prefix):
            is_due = self._may_drop_file(host, key, step, now)
        elif key.startswith(LETTER_ROW.prefix):
            is_due = _may_drop_letter(held, key, step, now)
        elif key.startswith(MAIL_ROW.prefix):
            is_due = type(event) is LetterTaken
        elif key.startswith(RESULT_ROW.prefix):
            is_due = self._may_drop_result(host, key, step, now)
        elif key.startswith(ORDER_ROW.prefix):
            reasons = (each.fields.get("reason") for each in step.effects if type(each) is Note)
            is_due = not {"removed", "revoked", "stopped"}.isdisjoint(reasons)
        elif key.startswith(STANDING_JOB_ROW.prefix):
            is_due = any(type(each) is StandingJobRemoved for each in _orders(host, step))
        else:
            name, _, number = key.removeprefix(COLLECTED_ROW.prefix).rpartition("/")
            job = host.running.standing.jobs.get(name)
            is_removed = StandingJobRemoved(name) in _orders(host, step)
            is_due = int(number) <= job.row.released if job else is_removed
        require(is_due, ONLY_WHEN_DUE, host.name, key, type(event).__name__)

    def _may_drop_file(self, host: Host, key: str, step: Step, now: Instant) -> bool:
        held = self._holdings[host.index]
        file = held.files.get(key)
        if file is None or step.event == FileRemoved(file.name):
            return True
        if file.copy or host.blobs.size(file.cid) is None or file.cid in host.blobs.flipped:
            return True  # `JobSurvival` checks the outputs of jobs, and `StoreLimits` the blobs.
        if file in held.processed or _is_to_be_removed(host, file):
            self.reached["a standing job removed a file"] += 1
            return True
        retention = host.config.file_retention
        new_bytes = footprint(getattr(step.event, "size", 0))
        files = host.running.files
        is_over = held.files_bytes + new_bytes > files.bytes_max or len(held.files) >= PUBLISHED_MAX
        is_displaced = is_over and retention.size_bytes > 0
        is_due = is_displaced or held.has_aged(key, retention.age_ns, now)
        self.reached["a retention removed a file"] += is_due
        return is_due

    def _may_drop_result(self, host: Host, key: str, step: Step, now: Instant) -> bool:
        """Judge the result of a client's job. With a message, its coordinator may have asked."""
        job = JobId(key.removeprefix(RESULT_ROW.prefix).rpartition("/")[0])
        if job not in self._user_jobs or not isinstance(step.event, TIME_EVENTS):
            return True
        return self._is_beyond(host, host.config.result_retention, key, now)

    def _check_release(self, host: Host, row: Persist, step: Step, now: Instant) -> None:
        """Check the results whose blobs a change of a standing job's row releases."""
        released = self._holdings[host.index].released
        name = row.key.removeprefix(STANDING_JOB_ROW.prefix)
        before = released.pop(name, 0)
        if row.value is None:
            return
        released[name] = STANDING_JOB_ROW.decode(row.value).released
        event = step.event
        releases = (each for each in _orders(host, step) if type(each) is StandingResultsReleased)
        asked = max((each.through for each in releases), default=0)
        for number in range(max(before, asked) + 1, released[name] + 1):
            key = f"{COLLECTED_ROW.prefix}{name}/{number}"
            is_due = self._is_beyond(host, host.config.result_retention, key, now)
            require(is_due, ONLY_WHEN_DUE, host.name, key, type(event).__name__)

    def _is_beyond(self, host: Host, retention: Retention, key: str, now: Instant) -> bool:
        """Return whether a result is older than a retention allows, or the results are larger."""
        held = self._holdings[host.index]
        is_old = held.has_aged(key, retention.age_ns, now)
        is_due = (
            (is_old and key not in held.undated)
            or (retention.size_bytes > 0 and held.results_bytes(host, key) > retention.size_bytes)
            or waive(self.reached, Waiver.LOST_RESULTS, is_old)
        )
        self.reached["a retention deleted a result"] += is_due
        return is_due


def _is_to_be_removed(host: Host, file: PublishedFile) -> bool:
    """Return whether a standing job that removes its files matches this one."""
    return any(
        matches(duty.row.order.pattern, file.name)
        for duty in host.running.standing_member.view()
        if duty.row.order.removes_files or duty.latest_order.removes_files
    )


def _orders(host: Host, step: Step) -> list[Event]:
    """Return a step's event, and the events that users' requests have performed within it."""
    return [step.event, *(each.event for each in host.running.requests.performed)]


def _may_drop_letter(held: Holdings, key: str, step: Step, now: Instant) -> bool:
    letter = key.removeprefix(LETTER_ROW.prefix)
    codes = [e.code for e in step.effects if type(e) is LetterSettled and e.letter == letter]
    if codes and codes != ["expired"]:
        return True
    has_expired = key not in held.lifetimes or held.has_aged(key, held.lifetimes[key] or 1, now)
    return bool(codes) and (has_expired or held.clock.is_believed(step.now))


def _restore(host: Host, held: Holdings, rows: dict[str, bytes]) -> None:
    """Bring a host's records in line with its disk, which may lack the last commits."""
    for key in [key for key in held.files if key not in rows]:
        held.set_file(key, None)
    held.results = {}
    for key, value in rows.items():
        if key.startswith(RESULT_ROWS):
            held.set_result(host, key, value)
        elif key.startswith(FILE_ROW.prefix):
            held.set_file(key, value)
        elif key.startswith(STANDING_JOB_ROW.prefix):
            name = key.removeprefix(STANDING_JOB_ROW.prefix)
            held.released[name] = STANDING_JOB_ROW.decode(value).released
    held.born = {key: at for key, at in held.born.items() if key in rows}
    held.lifetimes = {key: span for key, span in held.lifetimes.items() if key in rows}
