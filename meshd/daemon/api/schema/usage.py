"""The request and response records of `/v1/usage`, which reads a daemon's usage ledger."""

from typing import Literal

import msgspec

from meshd.daemon.api.schema.base import Request


class UsageRequest(Request, frozen=True):
    """Query for the jobs that a daemon accepted in a period."""

    since: str | None = None
    """Start of the period: a UTC date or time, or a duration before now such as `24h`. If null, the
    period starts with the ledger.
    """
    until: str | None = None
    """End of the period, which is not part of it, in the same forms. If null, it has no end."""


class UsageSums(msgspec.Struct):
    """The sums of a set of signed receipts."""

    receipts: int
    """Number of receipts. Each run of a shard that ends with an output has one."""
    slot_seconds: float
    """Total run time. A running shard occupies one slot."""
    energy_j: float | None
    """Total energy in joules, or null if every run was on mains power, which is not measured."""
    battery_wh: float | None
    """The part of the energy that came from batteries, in watt-hours, or null if not measured."""
    byte_hops: int
    """Bytes of inputs and results that were carried, multiplied by the links that they crossed."""


class UsageTotals(UsageSums):
    """The sums over all entries of a period."""

    jobs: int
    """Number of entries. Each retry of a job has its own."""


class JobUsage(UsageSums):
    """The ledger's entry for one attempt at a job."""

    job: str
    """Id of the job."""
    attempt: int
    """Number of the attempt, from 1. A retry counts only the shards that it ran itself."""
    name: str
    """Name of the job."""
    work: Literal["job", "executor-worker"]
    """Whether this is an ordinary job or one worker of an executor."""
    kind: str
    """Kind of program: `onnx`, `wasm` or `command`. The kinds of stages are joined with `+`."""
    submitter: str
    """`local` for the control socket and the dashboard, `api` for the API over TCP, or the peer id
    of a libp2p client.
    """
    capability: str | None
    """Id of the capability (access token) that allowed the job, or null if none was needed."""
    region: str | None
    """The region that the job asked for, or null if it could run anywhere."""
    accepted_at: str
    """Time at which the daemon accepted the job."""
    ended_at: str | None
    """Time at which the job ended, or null if it is running or its end is unknown."""
    status: str
    """`running`, `completed`, `failed`, `cancelled` or `unknown`."""
    shards: int
    """Number of shards in the job."""
    complete: bool
    """False if the job may have receipts that never reached this daemon."""
    capability_name: str | None = None
    """The name that the capability carries; null if it has none."""


class UsageReport(msgspec.Struct):
    """The jobs that one daemon accepted in a period, and what they used."""

    daemon: str
    """Id of the daemon whose ledger this is."""
    daemon_name: str
    """Name of that daemon."""
    since: str
    """Start of the period. A job belongs to the period in which it was accepted."""
    until: str
    """End of the period."""
    ledger_began_at: str
    """Time at which the daemon began its ledger. Earlier jobs are not in it."""
    covers: list[str]
    """The kinds of work that the ledger counts."""
    excludes: list[str]
    """The kinds of work that the ledger does not count."""
    dropped: int
    """Number of old entries that the ledger has dropped to stay within its limit, in any period."""
    dropped_until: str | None
    """Latest time at which a dropped job was accepted, or null if none was dropped."""
    warnings: list[str]
    """The reasons why the totals may be too low for this period, if there are any."""
    totals: UsageTotals
    """The sums over `jobs`."""
    jobs: list[JobUsage]
    """The entries of the period, oldest first."""
