"""Tests of the `real` driver: parity, faults, errors, and cleanup of processes and folders."""

import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from shutil import rmtree
from typing import Any

import psutil
import pytest
import trio

from meshd.base.mesh_tables import Cable
from protocols.errors import InputError, MeshError
from protocols.types import MILLISECOND, SECOND
from sim.drivers.daemons import real_time
from sim.drivers.daemons.commands import GetSnapshots
from sim.drivers.daemons.real_options import RealTimeOptions
from sim.drivers.daemons.real_time import RealMesh
from sim.drivers.scripts.scenario_runner import ScenarioRunner
from sim.experiment import DriverName, open_scenario, run_experiment
from sim.outcomes.outcome import Outcome
from sim.outcomes.parity import compare_outcomes
from sim.scenario.actions import (
    Action,
    Cut,
    Drain,
    Heal,
    Kill,
    Outage,
    Partition,
    Pause,
    Recover,
    Restart,
    Restore,
    Send,
    Serve,
    Skew,
    Tell,
    Undrain,
)
from sim.scenario.schema import ContactWindow, LinkRules, Scenario
from sim.scenario.topology import build_topology
from tests import patience

WITHIN_S = 60.0
"""Timeout for waits in these tests, generous enough for a heavily loaded computer."""


@pytest.fixture(autouse=True)
def homes(monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """Give runs a private temporary folder, so that a test can check that they leave it empty."""
    short = Path(tempfile.mkdtemp(prefix="mr-"))  # socket paths are limited to 107 bytes
    monkeypatch.setattr(tempfile, "tempdir", str(short))
    monkeypatch.setenv("TMPDIR", str(short))
    yield short
    rmtree(short)


def scenario(duration: str, *timeline: Action, **changes: Any) -> Scenario:
    """Return a scenario of three nodes in a line: a and b have a contact, b and c a cable."""
    given: dict[str, Any] = {
        "members": ("a", "b", "c"),
        "contacts": (ContactWindow(("a", "b")),),
        "cables": (Cable(("b", "c"), "20ms"),),
        "contact_light": "20ms",
    }
    fields = dict.fromkeys(("name", "question", "method", "expectation"), "row")
    return Scenario(duration=duration, timeline=timeline, **{**given, **changes}, **fields)


def run_real(
    asked: Scenario, do: Callable[[RealMesh, ScenarioRunner], Awaitable[Any]], **how: Any
) -> Outcome:
    """Run a scenario under the `real` driver, calling `do` first, and return the outcome."""
    setting = build_topology(asked, Path())

    async def body(mesh: Any) -> Outcome:
        runner = ScenarioRunner(asked, setting, mesh)
        await do(mesh, runner)
        return await runner.run_to_end()

    return real_time.run_mesh(asked, setting, 1, body, RealTimeOptions(**how))


async def nothing(mesh: RealMesh, runner: ScenarioRunner) -> None:
    """Do nothing, so that only the scenario's timeline runs."""


def codes(outcome: Outcome) -> list[str]:
    return ["" if packet.arrived_at else packet.lost or "held" for packet in outcome.packets]


@pytest.mark.extended
@pytest.mark.long
def test_three_drivers_decide_alike(homes: Path) -> None:
    document = open_scenario("three-drivers")
    drivers: tuple[DriverName, ...] = ("heap", "full", "real")
    outcomes = {driver: run_experiment(document, driver, 1) for driver in drivers}
    for driver in drivers[1:]:
        found = compare_outcomes(outcomes["heap"], outcomes[driver])
        assert found.differences == []
        assert found.decisions == 90
        assert found.hop_apart_ns < (50 * MILLISECOND if driver == "real" else 1_000_000)
    # Nothing is faster than light. Latencies cannot show that: a packet that a busy machine sends
    # late waits less for its contact.
    for simulated, real in zip(outcomes["heap"].packets, outcomes["real"].packets, strict=True):
        assert real.arrived_at > simulated.arrived_at - 20 * MILLISECOND
    assert list(homes.iterdir()) == []


@pytest.mark.extended
@pytest.mark.long
def test_partition_outage_and_restart_at_five_times_the_speed(homes: Path) -> None:
    def sends(at: int) -> tuple[Action, ...]:
        return tuple(
            Send(source="a", destination=to, at=f"{at}s", lifetime="3s") for to in ("b", "c")
        )

    asked = scenario(
        "140s",
        *sends(8),
        Partition(nodes="a", at="10s"),
        *sends(18),  # these packets expire at 21 s, long before the partition heals
        Heal(at="40s"),
        *sends(70),
        Outage(nodes="c", at="72s"),
        *sends(80),
        Restore(nodes="c", at="86s"),
        *sends(110),
        Kill(nodes="b", at="112s"),
        Restart(nodes="b", at="113s"),
        *sends(138),
    )
    outcome = run_real(asked, nothing, processes=2, speed=5.0)
    arrived = [code == "" for code in codes(outcome)]
    assert arrived == [True, True, False, False, True, True, True, False, True, True, True, True]
    assert all(code for code, there in zip(codes(outcome), arrived, strict=True) if not there)
    assert outcome.finish - outcome.start >= 140 * SECOND
    links = {s.at: s.value for s in outcome.samples if s.metric == "links_up"}
    up = [links[at] for at in sorted(links)]
    assert up[12:14] == [2, 2]  # nodes are not notified of a partition
    assert up[30:40] == [1] * 10  # two 5 s heartbeats, doubled to allow for a busy computer
    assert up[70] == 2
    assert list(homes.iterdir()) == []


@pytest.mark.long
@pytest.mark.extended
def test_a_process_that_dies_is_named_and_nothing_is_left(homes: Path) -> None:
    found: list[int] = []

    async def strike(mesh: RealMesh, runner: ScenarioRunner) -> None:
        await runner.run_until(mesh.start + SECOND)
        found.extend(host.process.pid for host in mesh.groups)  # type: ignore[attr-defined]
        os.kill(found[1], signal.SIGKILL)
        await mesh.groups[1].execute(GetSnapshots())
        raise AssertionError("a dead process has answered")

    with pytest.raises(MeshError, match=r"process 2 of 2 ended with code -9") as caught:
        run_real(scenario("600s"), strike)
    assert caught.value.code == "yard-died"
    assert not any(map(_lives, found))
    assert list(homes.iterdir()) == []


@pytest.mark.long
@pytest.mark.extended
def test_what_a_daemon_refuses_reaches_whoever_asked() -> None:
    async def lie(mesh: RealMesh, runner: ScenarioRunner) -> None:
        await mesh.act(Tell(nodes="a", lie="forged"))

    with pytest.raises(InputError, match="real driver cannot 'tell': its daemons are honest"):
        run_real(scenario("1s"), lie, processes=1)


@pytest.mark.long
@pytest.mark.extended
def test_a_cut_a_pause_and_a_skew_reach_the_daemons_of_other_processes() -> None:
    async def harm(mesh: RealMesh, runner: ScenarioRunner) -> None:
        await runner.run_until(mesh.start + 3 * SECOND)
        await mesh.act(Cut(between=("b", "c")))
        await runner.run_until(mesh.start + 7 * SECOND)
        for action in (Pause(nodes=("a",)), Skew(nodes=("c",), by="3s")):
            await mesh.act(action)
        # The cut link breaks at 8 s. b last heard from a after 3 s, and waits two heartbeats more.
        await runner.run_until(mesh.start + 19 * SECOND // 2)
        seen = {
            one.name: one.linked
            for host in mesh.groups
            for one in await host.execute(GetSnapshots())
        }
        assert seen["b"] == {"a"}  # the link to the paused a is still up; c is cut off
        await mesh.act(Recover())

    sends = Send(source="a", destination="c", at="40s")
    outcome = run_real(scenario("60s", sends), harm, speed=4.0)
    assert [packet.path for packet in outcome.packets if packet.arrived_at] == [("a", "b", "c")]


@pytest.mark.long
@pytest.mark.extended
def test_an_error_in_an_experiment_ends_its_processes(homes: Path) -> None:
    async def stumble(mesh: RealMesh, runner: ScenarioRunner) -> None:
        raise InputError("stumbled", "here")

    with pytest.raises(InputError, match="here"):
        run_real(scenario("600s"), stumble)
    assert list(homes.iterdir()) == []


@pytest.mark.parametrize(
    ("changes", "how", "code"),
    [
        ({}, {"processes": 0}, "bad-processes"),
        ({}, {"speed": 11.0}, "bad-speed"),
        ({}, {"speed": 0.0}, "bad-speed"),
        ({"link": {"loss": 0.1}}, {}, "bad-scenario"),
    ],
)
def test_what_it_cannot_do_is_refused(
    changes: dict[str, Any], how: dict[str, Any], code: str
) -> None:
    fields = {name: LinkRules(**value) for name, value in changes.items()}
    with pytest.raises(InputError) as caught:
        run_real(scenario("1s", **fields), nothing, **how)
    assert caught.value.code == code


@pytest.mark.long
@pytest.mark.extended
def test_who_falls_behind_is_told_by_how_much_and_what_to_do(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(real_time, "LATENESS_MAX_NS", 0)
    with pytest.raises(MeshError, match=r"s late: 3 daemons in 2 processes .* --speed 0\.5"):
        run_real(scenario("60s"), nothing, speed=2.0)


# --- signals --------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "number",
    [
        signal.SIGINT,
        pytest.param(signal.SIGKILL, marks=pytest.mark.extended),
        pytest.param(signal.SIGTERM, marks=pytest.mark.extended),
    ],
)
@pytest.mark.long
@pytest.mark.extended
def test_interrupted_it_leaves_no_process_and_no_home(homes: Path, number: signal.Signals) -> None:
    run = [sys.executable, "-m", "sim.cli", "run", "three-drivers", "--driver", "real", "--no-out"]
    with subprocess.Popen(run, stderr=subprocess.PIPE, text=True) as controller:
        trio.run(_until, lambda: len(list(homes.glob("*/*/store.db"))) == 9)
        processes = [child.pid for child in psutil.Process(controller.pid).children()]
        assert len(processes) == 2
        controller.send_signal(number)
        _, stderr = patience.communicate(controller, WITHIN_S)
    assert controller.returncode == (130 if number is signal.SIGINT else -number)
    assert "Traceback" not in stderr
    trio.run(_until, lambda: not any(map(_lives, processes)) and not list(homes.iterdir()))


def _lives(process: int) -> bool:
    try:
        return psutil.Process(process).status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


async def _until(holds: Callable[[], bool]) -> None:
    with patience.fail_after(WITHIN_S):
        while not holds():  # noqa: ASYNC110 - other processes can only be polled
            await trio.sleep(0.05)


@pytest.mark.extended
@pytest.mark.long
def test_only_the_service_whose_node_is_undrained_takes_turns() -> None:
    keys = {"source": "b", "at": "6s", "every": "0.2s", "estimate_s": 0.1, "guardians": 1}
    asked = scenario(
        "20s",
        Drain(nodes=("a", "c"), at="2s"),
        Outage(nodes="a", at="19s", warning="15s", lasting="1s"),
        Serve(name="waits", on="a", turns=5, **keys),
        Serve(name="runs", on="c", turns=2, **keys),
        Undrain(nodes="c", at="8s"),
    )
    outcome = run_real(asked, nothing, processes=1)
    assert outcome.counters["service_turns"] == 2
    assert any("begins in less than a minute" in each for each in outcome.warnings)
