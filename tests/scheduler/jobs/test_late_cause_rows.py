"""The cause of a missed deadline reaches a job's guardians, and suits earlier releases."""

import msgspec

from meshd.scheduler.jobs.lateness import LateCause, main_cause
from meshd.scheduler.jobs.replicated_rows import END_KEY, end_of, end_row
from meshd.scheduler.jobs.states import JobRow, JobStatus, encode_job_row, read_job_row
from protocols.jobspec import JobSpec, ShardSpec

SPEC = JobSpec("job", "command", (ShardSpec(command=("true",)),))
RUNNING = JobRow(SPEC, 1)
FAILED = JobRow(SPEC, 1, JobStatus.FAILED, "deadline", 2)
LATE = msgspec.structs.replace(FAILED, late_cause="slots")


def test_the_cause_is_stored_and_replicated() -> None:
    assert read_job_row(encode_job_row(LATE)) == LATE
    assert end_of(RUNNING, end_row(LATE)) == LATE


def test_the_cause_only_follows_the_items_that_earlier_releases_read_and_write() -> None:
    for plain, late in (
        (encode_job_row(FAILED), encode_job_row(LATE)),
        (end_row(FAILED)[END_KEY], end_row(LATE)[END_KEY]),
    ):
        earlier = msgspec.msgpack.decode(plain)
        *items, cause = msgspec.msgpack.decode(late)
        assert (items[: len(earlier)], cause) == (earlier, "slots")
        assert set(items[len(earlier) :]) == {None}
    assert end_of(RUNNING, end_row(FAILED)).late_cause is None


def test_the_longest_delay_is_the_cause_unless_it_is_slight_or_the_work_is_too_long() -> None:
    delays = {LateCause.SLOTS: 10, LateCause.UPLINK: 20}
    assert main_cause(100, 50, delays) is LateCause.UPLINK
    assert main_cause(100, 10, delays) is LateCause.OTHER
    assert main_cause(100, 99, delays) is LateCause.TOO_LONG
