"""The usage ledger: a lasting record of the jobs that a daemon accepted, and of what they used.

The ledger watches a node from outside, and derives rows of its own from the node's effects. The
driver writes them in the same commit as the node's rows (as in the transactional outbox pattern),
so a crash never separates a job or a result from its entry. The node never sees these rows.

Only the daemon that accepted a job has an entry for it, whichever node coordinates the job later.
The ledgers of all daemons therefore add up without counting anything twice.
"""

import hashlib
from dataclasses import dataclass, field
from itertools import islice

import msgspec
from msgspec.structs import replace

from meshd.core import Effect, Event, JobRetried, JobSubmitted, Persist, ReportJob, Started
from meshd.core.rows import RowKind, RowPolicy
from meshd.orbits.sky.cities import CITIES
from meshd.orbits.sky.regions import RADIUS_KM, SUNLIT, kind_of
from meshd.scheduler.jobs.attempts import attempt_number
from meshd.scheduler.jobs.guardian.replicator import GUARD_ROW
from meshd.scheduler.jobs.identity import given_id
from meshd.scheduler.jobs.job_ids import is_child
from meshd.scheduler.jobs.replicated_rows import result_from
from meshd.scheduler.jobs.scheduler import Scheduler
from meshd.scheduler.jobs.states import JOB_ROW, JobStatus, JobView, Phase, ShardRow
from protocols.errors import UNREADABLE
from protocols.jobspec import PlacementSpec, RegionSpec
from protocols.receipt import read_receipt
from protocols.types import Duration, Instant, JobId

LEDGER_ENTRIES_MAX = 50_000
"""Maximum number of ended jobs in the usage ledger. The entry that ended first is dropped first."""

LEDGER_ROW = RowKind("usage/", bytes, RowPolicy.FACT)
"""All rows of the ledger."""

_HEAD_ROW = LEDGER_ROW.prefix + "head"
"""Storage key of the `LedgerHead`."""

_ENTRY_ROW = LEDGER_ROW.prefix + "entry/"
"""Prefix of the storage key of a `LedgerEntry`. The entry's number follows it."""

_COUNTED_ROW = LEDGER_ROW.prefix + "counted/"
"""Prefix of the rows with the fingerprints of what has been counted for a running job.

The entry's number and the row's number follow it. Each commit adds one row, which keeps the cost of
a commit independent of the size of the job.
"""

_FINGERPRINT_BYTES = 8
"""Length of the hash by which a receipt is recognised. One job has some 10,000 receipts at most."""

Rows = tuple[tuple[str, bytes], ...]


class Submitter(msgspec.Struct, frozen=True):
    """The party that submitted a job."""

    name: str = "local"
    """The peer id of a libp2p client, "api" for the API over TCP, or "local" for the owner."""
    capability: str = ""
    """The id of the capability that allowed the job, or "" if none was needed."""
    token_user: str = ""
    """The user of that capability, which is an earlier one's if it succeeds that."""

    @property
    def user(self) -> str:
        """The user whose fair share the job counts against, or "" for the daemon's owner."""
        return self.token_user or self.capability or ("" if self.name == "local" else self.name)


class LedgerEntry(msgspec.Struct, frozen=True, array_like=True):
    """One attempt at a job, with the sums of its receipts so far."""

    id: JobId
    """The id of the attempt, which for the first attempt is that of the job."""
    job: JobId
    attempt: int
    name: str
    kind: str
    is_worker: bool
    """Whether the job is a worker of an executor."""
    submitter: str
    capability: str
    region: str
    accepted_at: Instant
    shards: int
    status: JobStatus = JobStatus.RUNNING
    ended_at: Instant = 0
    receipts: int = 0
    wall_ns: Duration = 0
    energy_j: float | None = None
    battery_j: float | None = None
    byte_hops: int = 0
    is_complete: bool = True
    """False if the job may have receipts that never reached this daemon."""
    user: str = ""
    """The job's user. It is "" for the daemon's owner, and in the entries of release 0.5.0."""


class LedgerHead(msgspec.Struct, frozen=True, array_like=True):
    """The record of when the ledger began, and of what it has dropped since."""

    began_at: Instant
    dropped: int = 0
    dropped_until: Instant = 0
    """The latest time at which any of the dropped jobs was accepted."""


ledger_entries: msgspec.msgpack.Decoder[LedgerEntry] = msgspec.msgpack.Decoder(LedgerEntry)


@dataclass(slots=True)
class _Account:
    """The entry of a running job, with what is needed to count each of its receipts once."""

    number: int
    entry: LedgerEntry
    counted: set[bytes] = field(default_factory=set)
    unwritten: list[bytes] = field(default_factory=list)
    """The fingerprints in `counted` that are in no stored row yet."""
    keys: list[str] = field(default_factory=list)
    """The keys of the stored rows of fingerprints."""

    def count(self, row: ShardRow, shard: int, sink: int) -> None:
        """Add a shard's receipt and the transfer of its result, unless they are counted already.

        Args:
            sink: The number of the job's sink, since a new sink fetches each result again.
        """
        if row.receipt is None:
            return
        receipt = read_receipt(row.receipt)
        if receipt.job != self.entry.id and not is_child(receipt.job):
            return  # A retry inherits the receipts of earlier attempts.
        # The epoch is left out, because a node signs its receipt again for a new coordinator.
        number = shard if is_child(receipt.job) else receipt.shard
        if self._is_new(f"run {receipt.node} {number} {receipt.ended_at}"):
            entry = self.entry
            self.entry = replace(
                entry,
                receipts=entry.receipts + 1,
                wall_ns=_bounded(entry.wall_ns + receipt.wall_ns),
                energy_j=add_measured(entry.energy_j, receipt.energy_j),
                battery_j=add_measured(entry.battery_j, receipt.battery_j),
                byte_hops=_bounded(entry.byte_hops + receipt.input_byte_hops),
            )
        if row.phase is Phase.DELIVERED and row.byte_hops and self._is_new(f"to {sink} {shard}"):
            byte_hops = _bounded(self.entry.byte_hops + row.byte_hops)
            self.entry = replace(self.entry, byte_hops=byte_hops)

    def skip_inherited(self, view: JobView) -> None:
        """Take a retry's inherited receipts as counted. Those of child jobs name no attempt."""
        entry = self.entry
        for shard, row in enumerate(view.rows):
            self.count(row, shard, len(view.row.sinks))
        self.entry = entry

    def _is_new(self, identity: str) -> bool:
        fingerprint = hashlib.blake2b(identity.encode(), digest_size=_FINGERPRINT_BYTES).digest()
        if fingerprint in self.counted:
            return False
        self.counted.add(fingerprint)
        self.unwritten.append(fingerprint)
        return True


class UsageLedger:
    """Keeps an entry for each job that is submitted to a node or retried there.

    The turns of services are not entered, because the node submits those to itself.
    """

    def __init__(self, scheduler: Scheduler) -> None:
        self.head = LedgerHead(0)
        self.unreadable = 0
        """Number of the ledger's stored rows that could not be decoded at startup."""
        self._scheduler = scheduler
        self._ended: dict[int, bytes] = {}
        """The entries of ended jobs by number. They stay encoded, which takes far less memory."""
        self._accounts: dict[JobId, _Account] = {}
        self._changed: dict[JobId, _Account] = {}
        self._next_number = 0
        self._writes: list[Persist] = []

    def entries(self) -> list[bytes]:
        """Return a snapshot of all entries in no particular order, encoded for `ledger_entries`."""
        running = (msgspec.msgpack.encode(each.entry) for each in self._accounts.values())
        return [*self._ended.values(), *running]

    def running_under(self, capability: str) -> list[JobId]:
        """Return the running attempts that were started with the capability of this id."""
        return [job for job, each in self._accounts.items() if each.entry.capability == capability]

    def token_of(self, job: JobId, client: str) -> str | None:
        """Return the token with which a libp2p client submitted a job, or None if it did not."""
        if job in self._accounts:
            entry: LedgerEntry | None = self._accounts[job].entry
        else:
            key = msgspec.msgpack.encode(job)  # Searching the bytes is far quicker than decoding.
            found = (data for data in reversed(self._ended.values()) if key in data)
            entry = next((e for e in map(ledger_entries.decode, found) if e.id == job), None)
        return entry.capability if entry and entry.submitter == client else None

    def restore(self, rows: Rows, now: Instant) -> Rows:
        """Load the ledger from the rows of the store, and return the rows that are the node's."""
        self.head = LedgerHead(now)
        accounts: dict[int, _Account] = {}
        own = {key: value for key, value in rows if key.startswith(LEDGER_ROW.prefix)}
        for key in sorted(own, key=lambda key: (key.startswith(_COUNTED_ROW), key)):
            try:
                self._restore_row(key, own[key], accounts)
            except UNREADABLE:
                self.unreadable += 1
        self._accounts = {account.entry.id: account for account in accounts.values()}
        if _HEAD_ROW not in own:
            self._writes.append(Persist(_HEAD_ROW, msgspec.msgpack.encode(self.head)))
        return tuple(row for row in rows if row[0] not in own)

    def _restore_row(self, key: str, value: bytes, accounts: dict[int, _Account]) -> None:
        if key == _HEAD_ROW:
            self.head = msgspec.msgpack.decode(value, type=LedgerHead)
        elif key.startswith(_ENTRY_ROW):
            number = int(key.removeprefix(_ENTRY_ROW))
            self._next_number = max(self._next_number, number + 1)
            entry = ledger_entries.decode(value)
            if entry.status is JobStatus.RUNNING:
                accounts[number] = _Account(number, entry)
            else:
                self._ended[number] = value
        elif key.startswith(_COUNTED_ROW) and (account := accounts.get(int(key.split("/")[2]))):
            starts = range(0, len(value), _FINGERPRINT_BYTES)
            account.counted.update(value[at : at + _FINGERPRINT_BYTES] for at in starts)
            account.keys.append(key)

    def observe(self, event: Event, effects: list[Effect], submitter: Submitter) -> list[Persist]:
        """Account for an event that the node has just handled, and return the rows to write.

        The rows must be committed together with those among `effects`. A new receipt waits for the
        node's next commit, so that it costs no write to the disk of its own.

        Args:
            submitter: The party that caused the event. It matters only if that starts a job.
        """
        if isinstance(event, (JobSubmitted, JobRetried)):  # A union would be built for each event.
            self.open_entry(effects, submitter)
        elif isinstance(event, Started):
            for account in list(self._accounts.values()):
                self._review(account)
        for effect in effects if self._accounts else ():
            if isinstance(effect, ReportJob) and effect.job in self._accounts:
                self._on_report(self._accounts[effect.job], effect)
            elif isinstance(effect, Persist) and effect.key.startswith(GUARD_ROW.prefix):
                self._on_replicated(effect)
        if self._writes or (self._changed and any(isinstance(each, Persist) for each in effects)):
            return self._take_writes()
        return []

    def open_entry(self, effects: list[Effect], submitter: Submitter) -> None:
        """Start an entry for the job whose row is among `effects`. A refused job has no row."""
        keys = (each.key for each in effects if isinstance(each, Persist) and each.value)
        key = next((key for key in keys if key.startswith(JOB_ROW.prefix)), None)
        view = (
            self._scheduler.catalogue.find(JobId(key.removeprefix(JOB_ROW.prefix))) if key else None
        )
        if view is None:
            return
        if view.job in self._accounts:  # The node has forgotten an earlier job with this id.
            self._close(self._accounts[view.job], JobStatus.UNKNOWN, 0)
        account = _Account(self._next_number, _new_entry(view, submitter))
        if view.row.retry_of is not None:
            account.skip_inherited(view)
        self._next_number += 1
        self._accounts[view.job] = self._changed[view.job] = account

    def _on_report(self, account: _Account, report: ReportJob) -> None:
        job = self._scheduler.catalogue.led.get(report.job)
        if report.shard is None and report.what != "starved":  # A review reads every receipt.
            self._review(account)
        elif job and report.shard is not None and report.what in ("finished", "delivered"):
            account.count(job.shards[report.shard], report.shard, len(job.row.sinks))
            self._changed[report.job] = account

    def _on_replicated(self, row: Persist) -> None:
        """Follow a job that another node has taken over, through the rows of its Raft group."""
        name, _, key = row.key.removeprefix(GUARD_ROW.prefix).partition("/")
        job = JobId(name)
        account = self._accounts.get(job)
        if account is None or job in self._scheduler.coordinator.names():
            return
        if row.value and (result := result_from(key, row.value)):
            account.count(*result)
            self._changed[job] = account
        replicator = self._scheduler.replicator
        if replicator.knows_ended(job) or not replicator.is_replicated(job):
            self._review(account)

    def _review(self, account: _Account) -> None:
        """Count all receipts that the node has for a job, and close the entry if it has ended."""
        scheduler = self._scheduler
        job = account.entry.id
        view = scheduler.catalogue.find(job)
        if view is None:
            if not scheduler.replicator.is_replicated(job):
                self._close(account, JobStatus.UNKNOWN, 0)
            return
        for shard, row in enumerate(view.rows):
            account.count(row, shard, len(view.row.sinks))
        self._changed[job] = account
        is_led = job in scheduler.coordinator.names()
        if _lacks_receipts(view, is_led):
            account.entry = replace(account.entry, is_complete=False)
        status = view.row.status
        is_final = is_led or status is JobStatus.UNKNOWN or scheduler.replicator.knows_ended(job)
        if status is not JobStatus.RUNNING and is_final:
            self._close(account, status, view.row.ended_at)

    def _close(self, account: _Account, status: JobStatus, ended_at: Instant) -> None:
        """Make an entry final, and drop the oldest entries if there are too many."""
        is_complete = account.entry.is_complete and status is not JobStatus.UNKNOWN
        entry = replace(account.entry, status=status, ended_at=ended_at, is_complete=is_complete)
        del self._accounts[entry.id]
        self._changed.pop(entry.id, None)
        self._ended[account.number] = data = msgspec.msgpack.encode(entry)
        self._writes.append(Persist(_entry_key(account.number), data))
        self._writes += [Persist(key, None) for key in account.keys]
        for number in list(islice(self._ended, max(0, len(self._ended) - LEDGER_ENTRIES_MAX))):
            accepted_at = ledger_entries.decode(self._ended.pop(number)).accepted_at
            until = max(self.head.dropped_until, accepted_at)
            self.head = replace(self.head, dropped=self.head.dropped + 1, dropped_until=until)
            self._writes.append(Persist(_entry_key(number), None))
            self._writes.append(Persist(_HEAD_ROW, msgspec.msgpack.encode(self.head)))

    def _take_writes(self) -> list[Persist]:
        writes = self._writes
        for account in self._changed.values():
            data = msgspec.msgpack.encode(account.entry)
            writes.append(Persist(_entry_key(account.number), data))
            if account.unwritten:
                account.keys.append(f"{_COUNTED_ROW}{account.number}/{len(account.keys)}")
                writes.append(Persist(account.keys[-1], b"".join(account.unwritten)))
                account.unwritten = []
        self._writes = []
        self._changed = {}
        return writes


def _lacks_receipts(view: JobView, is_led: bool) -> bool:
    """Return whether some runs of a job have receipts that do not reach this node.

    Guardians get the receipts of final results, but not those of verification copies or of earlier
    stages. The hosts of child jobs pass on receipts only for a wide job.
    """
    if view.row.copies or view.results < view.size:
        return not is_led
    rows = (each.row for each in view.shards if not view.rows[each.shard].reused)
    return any(row.phase is Phase.DELIVERED and row.receipt is None for row in rows)


def add_measured(total: float | None, amount: float | None) -> float | None:
    """Add two amounts of which either may be unmeasured (None). The sum is None if both are."""
    return total if amount is None else (total or 0.0) + amount


def _bounded(total: int) -> int:
    """Limit a sum of other nodes' claims to the 64 bits in which it is stored."""
    return max(0, min(total, (1 << 63) - 1))


def _entry_key(number: int) -> str:
    """Return the storage key of an entry. Keys sort in the order of the numbers."""
    return f"{_ENTRY_ROW}{number:012d}"


def _new_entry(view: JobView, submitter: Submitter) -> LedgerEntry:
    spec = view.row.spec
    return LedgerEntry(
        id=view.job,
        job=given_id(view),
        attempt=attempt_number(view),
        name=spec.name,
        kind="+".join(dict.fromkeys([spec.kind, *(stage.kind for stage in spec.stages)])),
        is_worker=bool(spec.piped),
        submitter=submitter.name,
        capability=submitter.capability,
        region=_requested_region(spec.placement),
        accepted_at=view.row.submitted_at,
        shards=view.size,
        user=view.row.user or "",
    )


def _requested_region(placement: PlacementSpec) -> str:
    """Describe the region that a job asked for, or return "" if it may run anywhere."""
    parts = [] if placement.region is None else [_region_name(placement.region)]
    if placement.sunlit and SUNLIT not in parts:
        parts.append(SUNLIT)
    return " and ".join(parts)


def _region_name(region: RegionSpec) -> str:
    """Name a region by its shape, so that a job's own outline cannot pass for a built-in one."""
    point = (region.latitude_deg, region.longitude_deg)
    name = f"{region.latitude_deg:g},{region.longitude_deg:g}"
    if region.area:
        name = region.area.name
        name = {"sunlit": SUNLIT, "geojson": f"{name} (own outline)"}.get(
            kind_of(name, region), name
        )
    elif region.sky or region.speed_km_h:
        name += " (in the sky)" if region.sky else " (moving)"
    else:
        name = next((city[0] for city in CITIES if tuple(city[-2:]) == point), name)
    return name if region.radius_km == RADIUS_KM else f"{name} within {region.radius_km:g} km"
