"""A real daemon says why a job has missed its deadline."""

import json

import pytest
import trio

from protocols.jobspec import JobSpec, ShardSpec
from tests.cli.conftest import meshd
from tests.daemon.conftest import DaemonGroup, until
from tests.daemon.daemon_jobs import (
    commands,
    job_of,
    submit,
)

pytestmark = pytest.mark.long


async def test_job_show_names_the_lack_of_slots(group: DaemonGroup) -> None:
    a = await group.up("a", commands("a"))
    sleep = ShardSpec(command=("sleep", "60"))
    submit(a, "hog", JobSpec("hog", "command", (sleep,) * (a.node.config.work.slots + 1)))
    submit(a, "x", JobSpec("x", "command", (sleep,), estimate_s=0.1, deadline_s=2.0, priority=0))
    await until(lambda: (view := job_of(a, "x")) is not None and view.row.code == "deadline")
    shown = await trio.to_thread.run_sync(lambda: meshd("job", "show", "x", home=a.home))
    assert "it waited for a free slot [slots]" in shown.out
    shown = await trio.to_thread.run_sync(lambda: meshd("job", "show", "x", "--json", home=a.home))
    assert json.loads(shown.out)["late_cause"] == "slots"
