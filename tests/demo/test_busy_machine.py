"""Tests that the demo finishes on a machine that has other work."""

import json
import subprocess
import sys
from contextlib import ExitStack

import pytest

from meshd.host.adapters.processes import usable_cores

LIMIT_S = 600
"""Time after which the busy loops end by themselves, and the demo has failed."""

BUSY_LOOP = f"import signal\nsignal.alarm({LIMIT_S})\nwhile True: pass"


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.alone
def test_the_demo_finishes_beside_two_busy_loops_for_each_core():
    with ExitStack() as stack:
        for _ in range(2 * usable_cores()):
            loop = stack.enter_context(subprocess.Popen([sys.executable, "-c", BUSY_LOOP]))
            stack.callback(loop.kill)
        command = [sys.executable, "-m", "meshd.cli", "demo", "--json"]
        run = subprocess.run(command, stdout=subprocess.PIPE, check=True, timeout=LIMIT_S)
    facts = json.loads(run.stdout)
    assert facts["links"]["up"] == facts["links"]["planned"]
    assert facts["job"]["matches_local"]
