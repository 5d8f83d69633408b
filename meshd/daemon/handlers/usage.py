"""The API handler that reports what the jobs in a daemon's usage ledger have used."""

from functools import reduce

import trio

from meshd.base.units import is_duration, parse_duration
from meshd.daemon.access.decision import is_visible
from meshd.daemon.access.owners import Owners
from meshd.daemon.api.schema.usage import JobUsage, UsageReport, UsageRequest, UsageTotals
from meshd.daemon.context import DaemonContext
from meshd.daemon.handlers.power import J_PER_WH
from meshd.orbits.sky.timescale import format_time, parse_time
from meshd.scheduler.jobs.ledger import (
    LEDGER_ENTRIES_MAX,
    LedgerEntry,
    add_measured,
    ledger_entries,
)
from protocols.errors import InputError
from protocols.types import SECOND, Instant

COVERS = ("jobs", "retries of jobs", "workers of executors")
"""The kinds of work that the ledger counts, if this daemon accepted them."""

EXCLUDES = (
    "runs that failed or were stopped (they have no receipt)",
    "jobs that other daemons accepted",
    "standing jobs",
    "services",
    "served models",
    "letters, blobs and tunnels",
)
"""The kinds of work that the ledger does not count."""

_LATEST = (1 << 63) - 1
"""The latest instant that a ledger can store, which is in the year 2262."""


class UsageApi:
    """The handler for `/v1/usage`."""

    def __init__(self, context: DaemonContext) -> None:
        self._context = context
        self._ledger = context.driver.accounting.ledger

    async def usage(self, request: UsageRequest) -> UsageReport:
        """Return the entries of the jobs that were accepted in a period, and their totals.

        Raises:
            InputError: "bad-time" if the period is malformed, or ends before it starts.
        """
        context = self._context
        now = context.clock.now()
        since = None if request.since is None else _instant("since", request.since, now)
        until = None if request.until is None else _instant("until", request.until, now)
        end = now if until is None else until
        if since is not None and since > end:
            period = f"it starts at {format_time(since)} and ends at {format_time(end)}"
            raise InputError("bad-time", f"the period is empty on the daemon's clock: {period}")
        head = self._ledger.head
        period_ns = range(since or 0, _LATEST if until is None else until)
        jobs = await trio.to_thread.run_sync(
            _jobs_in, self._ledger.entries(), period_ns, context.owners
        )
        # A mission clock may have been set back, so entries can lie outside the ledger's lifetime.
        times = [format_time(min(head.began_at, end)), format_time(end)]
        times += [job.accepted_at for job in (*jobs[:1], *jobs[-1:])]
        return UsageReport(
            daemon=context.me,
            daemon_name=context.names.name_of(context.me),
            since=min(times) if since is None else format_time(since),
            until=max(times),
            ledger_began_at=format_time(head.began_at),
            covers=list(COVERS),
            excludes=list(EXCLUDES),
            dropped=head.dropped,
            dropped_until=format_time(head.dropped_until) if head.dropped else None,
            warnings=self._warnings(since, jobs),
            totals=_totals(jobs),
            jobs=jobs,
        )

    def _warnings(self, since: Instant | None, jobs: list[JobUsage]) -> list[str]:
        """Return the reasons why the totals of a period may be too low."""
        head = self._ledger.head
        warnings = []
        if since is not None and since < head.began_at:
            warnings.append(
                f"the ledger began at {format_time(head.began_at)}, and has no earlier jobs"
            )
        if head.dropped and (since or 0) <= head.dropped_until:
            warnings.append(
                f"the ledger keeps {LEDGER_ENTRIES_MAX:,} ended jobs, and has dropped "
                f"{head.dropped:,} that were accepted up to {format_time(head.dropped_until)}"
            )
        if unreadable := self._ledger.unreadable:
            warnings.append(f"damaged rows of the ledger are left out: {unreadable:,}")
        if running := sum(job.status == "running" for job in jobs):
            warnings.append(f"jobs that are still running, and may use more: {running:,}")
        if incomplete := sum(not job.complete for job in jobs):
            warnings.append(f"jobs whose receipts may not all have arrived here: {incomplete:,}")
        return warnings


def _instant(key: str, text: str, now: Instant) -> Instant:
    """Parse one end of a period: a date, a time, or a duration before now."""
    word = text.strip()
    try:
        if word == "now":
            return now
        is_ago = is_duration(word) and ":" not in word  # Here 12:00:00 would be a time of day.
        at = now - parse_duration(word) if is_ago else parse_time(word, now)
    except (InputError, ValueError) as error:
        if isinstance(error, InputError) and is_duration(word.lstrip("+-")) and ":" not in word:
            raise InputError("bad-time", f"{key}: {error.message}") from None
        forms = "write a duration such as 24h or 30d, a date, or a time as 2026-06-28T12:00:00Z"
        raise InputError("bad-time", f"{key}: {text!r} is not a time; {forms}") from None
    return min(max(at, 0), _LATEST)


def _jobs_in(encoded: list[bytes], period_ns: range, owners: Owners) -> list[JobUsage]:
    entries = (
        each
        for each in map(ledger_entries.decode, encoded)
        if each.accepted_at in period_ns and is_visible(each.user)
    )
    return [
        _job(each, owners) for each in sorted(entries, key=lambda each: (each.accepted_at, each.id))
    ]


def _job(entry: LedgerEntry, owners: Owners) -> JobUsage:
    return JobUsage(
        job=entry.job,
        attempt=entry.attempt,
        name=entry.name,
        work="executor-worker" if entry.is_worker else "job",
        kind=entry.kind,
        submitter=entry.submitter,
        capability=entry.capability or None,
        capability_name=owners.name_of(entry.capability),
        region=entry.region or None,
        accepted_at=format_time(entry.accepted_at),
        ended_at=format_time(entry.ended_at) if entry.ended_at else None,
        status=entry.status.value,
        shards=entry.shards,
        complete=entry.is_complete,
        receipts=entry.receipts,
        slot_seconds=entry.wall_ns / SECOND,
        energy_j=entry.energy_j,
        battery_wh=None if entry.battery_j is None else entry.battery_j / J_PER_WH,
        byte_hops=entry.byte_hops,
    )


def _totals(jobs: list[JobUsage]) -> UsageTotals:
    return UsageTotals(
        jobs=len(jobs),
        receipts=sum(job.receipts for job in jobs),
        slot_seconds=round(sum((job.slot_seconds for job in jobs), 0.0), 9),
        energy_j=reduce(add_measured, (job.energy_j for job in jobs), None),
        battery_wh=reduce(add_measured, (job.battery_wh for job in jobs), None),
        byte_hops=sum(job.byte_hops for job in jobs),
    )
