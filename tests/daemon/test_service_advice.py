"""Tests the explanation of a service's failed turn."""

import pytest

from meshd.scheduler.services.service import Service, ServiceRow
from meshd.scheduler.services.status import diagnosis
from protocols.jobspec import JobSpec, ShardSpec


@pytest.mark.parametrize("code", ["wall-limit", "command-failed"])
def test_a_program_that_never_exits_is_told_to_exit_after_each_turn(code: str) -> None:
    row = ServiceRow(JobSpec("web", "command", (ShardSpec(command=("httpd", "-f")),)), 1, 0)
    message = diagnosis(Service("web", row, 0, 0, code=code), None, None, 0)
    advice = "must exit after each turn, and this one still ran after 60 s"
    assert code in message and (advice in message) == (code == "wall-limit")
