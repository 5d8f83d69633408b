"""Tests of path traces: agreement with Hypatia's RTTs, the emulator exports, and readback."""

import os
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from meshd.host.offline import OfflineSource
from protocols.errors import InputError
from protocols.types import MILLISECOND, SECOND
from sim.research.emulators import export_trace
from sim.research.path_trace import PathModel, PathTrace, read_trace, trace_path
from sim.research.readback import read_back
from sim.research.study import Study, open_study
from tests.patience import HUNG_S
from tests.research.conftest import IRIDIUM

STEP = 100 * MILLISECOND
"""Time step of the traces in these tests, which is also the step that Hypatia uses."""


@pytest.fixture(scope="module")
def rio() -> Study:
    """Open a study of Rio to St Petersburg, which has no path from 155.4 to 165.1 s in Hypatia."""
    return open_study(OfflineSource("hypatia:kuiper_630"), ("Rio", "St Petersburg"), None, "200s")


@pytest.mark.long
def test_a_trace_has_the_round_trips_and_the_outage_of_hypatias_pair(rio: Study) -> None:
    trace, _ = trace_path(rio, PathModel(loss=0.01), STEP)
    rtt_ms = trace.rtt_ms(np.arange(2_000) * STEP)
    assert [np.nanmin(rtt_ms), np.nanmax(rtt_ms)] == pytest.approx([95.739, 136.622], abs=1e-3)
    assert np.flatnonzero(trace.loss == 1).tolist() == list(range(1_554, 1_651))
    assert set(trace.delay_ms[1_553:1_651]) == {trace.delay_ms[1_553]}
    assert trace.loss[0] == pytest.approx(0.01)


def test_each_handover_of_an_endpoint_loses_the_switch_time(iridium: Study) -> None:
    """London changes satellite at 491.984 s, and Sydney at 514.311 s."""
    trace, _ = trace_path(iridium, PathModel(switch_ns=50 * MILLISECOND), STEP)
    assert np.flatnonzero(trace.loss).tolist() == [4_919, 4_920, 5_143]
    assert trace.loss[[4_919, 4_920, 5_143]] == pytest.approx([0.16, 0.34, 0.5])


def test_mahimahi_gets_1504_bytes_a_line_and_none_in_an_outage() -> None:
    rates = np.array([12.032, 24.064, 9.0, 1.2032])
    loss = np.array([0, 0, 1, 0.06])
    trace = PathTrace(STEP, np.array([10.0, 20, 20, 30]), rates, loss)
    findings = export_trace(trace, 0, ["mahimahi"], 50)
    stamps = np.array(findings.files["mahimahi.trace"].split(), dtype=int)
    assert np.bincount((stamps - 1) // 100) == pytest.approx([100, 200, 0, 10], abs=1)
    assert (np.diff(stamps) >= 0).all() and stamps[-1] == 400
    assert "mm-delay 20 mm-loss uplink 0.020000" in findings.files["mahimahi.sh"]
    assert "10.0 to 30.0 ms becomes 20 ms" in findings.summary["mahimahi"]
    with pytest.raises(InputError, match="10,000,000 lines"):
        export_trace(PathTrace(STEP, trace.delay_ms, 1e6 * rates, loss), 0, ["mahimahi"], 50)


@pytest.mark.long
def test_nodes_over_a_trace_have_the_round_trips_of_nodes_over_its_sky(iridium: Study) -> None:
    study = Study(iridium.context, iridium.start + 485 * SECOND, iridium.start + 520 * SECOND)
    summary = read_back(study, trace_path(study, PathModel(), SECOND // 2)[0]).summary
    assert summary["answered_in_both"] == summary["pings"] == 70
    assert summary["correlation"] > 0.96 and summary["off_median_ms"] < 0.05


@pytest.mark.long
def test_pings_of_another_path_fail_the_readback(meshsim: Callable[..., Any]) -> None:
    meshsim("path", "London", "Sydney", *IRIDIUM, "--for", "20s", "--format", "ns3", "--out", "p")
    rtt_ms = 2 * read_trace(Path("p/trace.csv")).delay_ms
    assert "@" not in Path("p/sky-path.cc").read_text()
    for name, values in (("late", np.roll(rtt_ms, -12)), ("other", rtt_ms[::-1])):
        line = "[{:.6f}] 64 bytes from 10.77.0.2: icmp_seq={} ttl=64 time={:.3f} ms\n"
        lines = (line.format(1.8e9 + n / 10 + rtt / 1e3, n, rtt) for n, rtt in enumerate(values))
        Path(name).write_text("".join(lines))
    late = meshsim("readback", "p", "--pings", "late")
    assert late["lag_s"] == 1.2 and late["off_median_ms"] < 0.002
    assert "not above 0.96" in meshsim("readback", "p", "--pings", "other", code=1)
    Path("p/trace.csv").write_text("time_s,delay_ms,rate_mbps,loss\n0,1,1,0\n1,1,1,0\n3,1,1,0\n")
    assert "even steps [bad-path-trace]" in meshsim("readback", "p", code=2)


@pytest.mark.long
@pytest.mark.linux("network namespaces")
def test_the_script_joins_two_namespaces_and_gives_netem_each_step(
    meshsim: Callable[..., Any], tmp_path: Path
) -> None:
    """A fake `tc` records the commands that it receives, because not every kernel has netem."""
    programs = all(map(shutil.which, ("ip", "unshare", "nsenter")))
    if not programs or subprocess.run(["unshare", "--net", "--map-root-user", "true"]).returncode:
        pytest.skip("needs iproute2, util-linux and namespaces")
    meshsim("path", "London", "Sydney", *IRIDIUM, "--for", "200ms", "--loss", "0.01", "--out", "p")
    Path("tc").write_text('#!/bin/sh\n[ "$1" != -batch ] || exec cat >>told\n')
    Path("tc").chmod(0o755)
    wait = 'until [ -s far ] && [ "$(cat told | wc -l)" -ge 6 ]; do sleep 0.1; done'
    near = f"{wait}; ip -br address; exit 7"
    command = ["p/netem.sh", "--far", "ip -br address >far; sleep 999", "sh", "-c", near]
    environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
    # The pipes stay open while any child lives, so returning proves that the script killed all.
    run = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=HUNG_S)
    assert run.returncode == 7 and "10.77.0.1/24" in run.stdout
    assert "10.77.0.2/24" in Path("far").read_text()
    line = (
        "qdisc change dev sky root netem delay {:.0f}us rate 100000000bit loss 1.0000% limit 1684"
    )
    expected = {line.format(1e3 * ms) for ms in read_trace(Path("p/trace.csv")).delay_ms}
    assert set(Path("told").read_text().splitlines()) == expected
