"""Tests that a daemon's usage report agrees with its jobs' receipts, and says what it covers."""

import csv
import io

import msgspec
import pytest
import trio
from msgspec.structs import replace

from meshd.cli.usage import as_csv
from meshd.daemon.api.auth import Capability, CapabilityBounds, grant
from meshd.daemon.api.schema.jobs import SubmitJobRequest
from meshd.daemon.api.schema.usage import UsageRequest
from meshd.daemon.daemon import Daemon
from meshd.host.config import Config
from meshd.orbits.sky.regions import find_region
from meshd.scheduler.jobs import ledger
from protocols.client import Permit, Submit
from protocols.errors import InputError
from protocols.jobspec import JobSpec, PlacementSpec, ShardSpec
from tests import patience
from tests.daemon import operator_meshes
from tests.daemon.client_streams import ask
from tests.daemon.conftest import DaemonGroup, until
from tests.daemon.operator_meshes import member, operator

fast_group = operator_meshes.fast_group

pytestmark = pytest.mark.long

NAME = '=HYPERLINK("x"),;\r=1 é'
"""A job name that a spreadsheet would evaluate or split if it were not escaped."""


async def run_job(daemon: Daemon, job: str) -> None:
    spec = {"name": NAME, "kind": "command", "shards": [{"command": ["echo", job]}] * 2}
    await daemon.api.jobs.submit(SubmitJobRequest(spec, job))
    await until(lambda: daemon.api.jobs.get(job).status == "completed")
    with patience.fail_after(10):  # The ledger closes an entry a moment after the job has ended.
        while not await is_in_ledger(daemon, job):  # noqa: ASYNC110
            await trio.sleep(0.02)


async def is_in_ledger(daemon: Daemon, job: str) -> bool:
    report = await daemon.api.usage.usage(UsageRequest())
    return any((each.job, each.status) == (job, "completed") for each in report.jobs)


async def test_the_report_survives_a_crash_and_admits_dropped_entries(
    group: DaemonGroup, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ledger, "LEDGER_ENTRIES_MAX", 2)
    config = Config(name="a", allow_command=True)
    a = await group.up("a", config)
    await run_job(a, "one")
    await run_job(a, "two")
    receipt = a.api.jobs.receipt("two")
    await group.kill("a")
    a = await group.up("a", config)
    await run_job(a, "three")
    with patience.fail_after(10):  # The oldest entry is dropped only when the newest is closed.
        while not (report := await a.api.usage.usage(UsageRequest())).dropped:  # noqa: ASYNC110
            await trio.sleep(0.02)
    two, three = report.jobs
    assert (two.job, two.submitter, two.receipts, three.job) == ("two", "local", 2, "three")
    assert two.slot_seconds == pytest.approx(receipt.wall_ms / 1e3, abs=1e-5)
    assert (report.daemon_name, report.dropped, report.totals.receipts) == ("a", 1, 4)
    assert ["has dropped 1" in warning for warning in report.warnings] == [True]

    later = await a.api.usage.usage(UsageRequest(three.accepted_at))
    assert (later.jobs, later.warnings) == ([three], [])
    earlier = await a.api.usage.usage(UsageRequest("99999d", three.accepted_at))
    assert earlier.jobs == [two]
    assert "the ledger began at" in earlier.warnings[0]
    for since in ("", "yesterday", "+1h", "9999-01-01", "2026-02-30", "5"):
        with pytest.raises(InputError, match=r"is not a time|period is empty"):
            await a.api.usage.usage(UsageRequest(since))

    text = as_csv(msgspec.to_builtins(report)).decode()
    rows = list(csv.DictReader(io.StringIO(text, newline="")))
    assert [(row["daemon"], row["name"]) for row in rows] == [(report.daemon, f"'{NAME}")] * 2
    assert float(rows[0]["slot_seconds"]) == two.slot_seconds


async def test_a_client_is_held_to_its_regions_and_entered_with_its_capability(
    fast_group: DaemonGroup,
) -> None:
    acme = operator(fast_group, "acme")
    a = await member(fast_group, "a", acme, accept_jobs="yes", allow_command=True)
    spec = JobSpec("j", "command", (ShardSpec(command=("true",)),))
    regional = grant(acme.seed(), CapabilityBounds(regions=(("europe", find_region("europe")),)))
    assert (await ask(a, Permit(regional), Submit("one", spec))).code == "capability-refused"
    in_europe = replace(spec, placement=PlacementSpec(region=find_region("europe")))
    # The capability allows this job, but a daemon without orbits cannot keep it in its region.
    assert (await ask(a, Permit(regional), Submit("one", in_europe))).code == "no-candidates"
    token = grant(acme.seed(), CapabilityBounds())
    await ask(a, Permit(token), Submit("one", spec))
    await run_job(a, "two")
    one, two = (await a.api.usage.usage(UsageRequest())).jobs
    assert one.submitter.startswith("12D3KooW")
    assert one.capability == Capability.read(token, (acme.id,)).id
    assert (two.submitter, two.capability) == ("local", None)
