"""Tests the explanation of a service's failed turn."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from meshd.node.requests import services
from meshd.scheduler.jobs.services import Service, ServiceRow
from protocols.jobspec import JobSpec, ShardSpec


@pytest.mark.parametrize("code", ["wall-limit", "command-failed"])
def test_a_program_that_never_exits_is_told_to_exit_after_each_turn(code: str) -> None:
    row = ServiceRow(JobSpec("web", "command", (ShardSpec(command=("httpd", "-f")),)), 1, 0)
    context = SimpleNamespace(clock=SimpleNamespace(now=int))
    message = services.diagnosis(context, Service("web", row, 0, 0, code=code))
    advice = "must exit after each turn, and this one still ran after 60 s"
    assert code in message and (advice in message) == (code == "wall-limit")
