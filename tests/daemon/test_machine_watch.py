"""Tests of machine sleep, clock steps and address changes, simulated with injected clocks."""

import subprocess
import sys
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

import sim
from meshd.daemon import up
from meshd.daemon.api.schema import PingRequest
from meshd.host.adapters.clock import MissionClock, parse_instant
from meshd.host.adapters.interfaces import dialable, stand_in
from meshd.host.config import Config
from protocols.types import HOUR, MINUTE, SECOND
from tests import patience
from tests.cli.conftest import meshd
from tests.daemon.conftest import DaemonGroup, until

WITH_OFFSET = """
import pathlib, sys, time
offset, utc = pathlib.Path(sys.argv.pop()), time.time_ns
time.time_ns = lambda: utc() - 3_600 * 10**9 * offset.exists()
from meshd.cli import main
main()
"""
"""A script that runs `meshd` with its clock one hour behind while a given file exists."""

WITH_DATE = """
import pathlib, sys, time
days, utc = pathlib.Path(sys.argv.pop()), time.time_ns
time.time_ns = lambda: utc() + int(days.read_text()) * 86_400 * 10**9
from meshd.cli import main
main()
"""
"""A script that runs `meshd` with its clock off by the number of days in a given file."""


@pytest.mark.long
@pytest.mark.parametrize("counts_sleep", [True, False])
async def test_after_three_days_of_sleep_plans_and_presences_are_new(
    group: DaemonGroup, counts_sleep: bool
) -> None:
    slept_ns = 0
    group.shared.standalone = True
    group.shared.clock = clock = MissionClock(
        time_ns=lambda: time.time_ns() + slept_ns,
        monotonic_ns=lambda: time.monotonic_ns() + slept_ns * counts_sleep,
    )
    sky = {"constellation": "S:1400:86.4:24/3/1", "stations": ("London",)}
    a = await group.up("a", Config(city="London", **sky))
    b = await group.up("b")
    group.join(a, b)
    await until(lambda: len(b.node.cluster.directory.members) == 2)
    slept_ns = 72 * HOUR
    await until(lambda: a.api.events.counts["clock-jumped"] == 1)
    await until(lambda: a.node.router.plan.start <= clock.now() < a.node.router.plan.end)
    c = await group.up("c")
    group.join(c, b)
    await until(
        lambda: sum(node.reachable for end in (a, c) for node in end.api.nodes.nodes()) == 6
    )
    assert (await c.api.links.ping(PingRequest("London", 1, 0.0))).received == 1
    assert a.api.nodes.status().problems == []


@pytest.mark.long
@pytest.mark.parametrize(
    "date", ["1970-01-01T00:00:20Z", "2005-09-23T00:00:00Z", "2045-09-23T00:00:00Z"]
)
async def test_a_satellite_starts_at_a_date_decades_from_its_elements(
    group: DaemonGroup, date: str, tmp_path: Path
) -> None:
    lines = (
        (Path(sim.__file__).parent / "experiments/oneweb-2025-09-23.tle").read_text().splitlines()
    )
    (tmp_path / "sky.tle").write_text("\n".join(lines[:36]))
    error_ns = parse_instant(date) - time.time_ns()
    group.shared.standalone = True
    group.shared.clock = clock = MissionClock(time_ns=lambda: time.time_ns() + error_ns)
    sky = {"catalog": (str(tmp_path / "sky.tle"),), "stations": ("London",)}
    a = await group.up("a", Config(satellite=lines[0].strip(), **sky))
    router = a.node.router
    await until(lambda: router.plan is not None)
    assert a.api.nodes.status().mission_time[:10] == date[:10]
    error_ns = max(error_ns, parse_instant("2025-09-24T00:00:00Z") - time.time_ns())
    await until(lambda: router.plan.start <= clock.now() < router.plan.end)


@pytest.mark.long
async def test_a_small_step_back_is_one_event(group: DaemonGroup) -> None:
    step_ns = 0
    group.shared.standalone = True
    group.shared.clock = clock = MissionClock(time_ns=lambda: time.time_ns() - step_ns)
    a = await group.up("a")
    await a.api.links.ping(PingRequest("a", 1, 0.0))
    step_ns = 3 * SECOND // 2
    await until(lambda: clock.ahead_ns() == 0 and "clock-slowed" in a.api.events.counts)
    assert (a.api.events.counts["clock-slowed"], a.api.events.counts["clock-jumped"]) == (1, 0)


@pytest.mark.long
@pytest.mark.extended
def test_an_hour_back_the_node_starts_anew_from_its_store(tmp_path: Path) -> None:
    home = tmp_path / "a"
    offset = tmp_path / "offset"
    command = [sys.executable, "-c", WITH_OFFSET, "up", "--name", "a", "--home", home, offset]
    daemon = subprocess.Popen(command)
    try:
        patience.until(lambda: meshd("letter", "send", "a", "before", home=home).code == 0, 30)
        before = meshd("id", "--json", home=home).json
        offset.touch()
        patience.until(lambda: "clock-reset     seconds=3600" in meshd("events", home=home).out, 20)
        now = parse_instant(meshd("status", "--json", home=home).json["mission_time"])
        assert abs(time.time_ns() - HOUR - now) < 5 * MINUTE
        assert meshd("id", "--json", home=home).json == before
        assert meshd("letter", "recv", "--count", "1", "--raw", home=home).out == "before"
    finally:
        daemon.terminate()
        patience.communicate(daemon, 30)
    assert daemon.returncode == 0


@pytest.mark.long
@pytest.mark.extended
def test_a_waiting_letter_outlasts_steps_of_twenty_years_in_both_directions(tmp_path: Path) -> None:
    home = tmp_path / "a"
    days = tmp_path / "days"

    def set_date(offset: int) -> None:
        (tmp_path / "new").write_text(str(offset))
        (tmp_path / "new").replace(days)

    def days_left() -> list[int] | None:
        """Return the time left for each waiting letter, once the daemon shows the date."""
        status = meshd("status", "--json", home=home)
        letters = meshd("letter", "ls", "--json", home=home)
        now = time.time_ns() + int(days.read_text()) * 24 * HOUR
        if (
            status.code
            or letters.code
            or abs(parse_instant(status.json["mission_time"]) - now) > HOUR
        ):
            return None
        return [
            round((parse_instant(each["expires_at"]) - now) / HOUR / 24) for each in letters.json
        ]

    set_date(0)
    command = [sys.executable, "-c", WITH_DATE, "up", "--name", "a", "--home", home, days]
    daemon = subprocess.Popen(command)
    other = tmp_path / "b"
    peer = subprocess.Popen([sys.executable, "-m", "meshd.cli", "up", "--name=b", "--home", other])
    try:
        patience.until(lambda: days_left() == [] and meshd("status", home=other).code == 0, 30)
        meshd("connect", meshd("id", "--address", home=other).out.strip(), home=home)
        patience.until(lambda: meshd("letter", "send", "b", "first", home=home).code == 0, 30)
        peer.kill()
        peer.wait()
        sent = meshd("letter", "send", "b", "hello", "--no-wait", "--lifetime=2d", home=home)
        assert sent.code == 0, sent.err
        for offset in (7_305, -7_305, 0):
            set_date(offset)
            patience.until(lambda: days_left() == [2], 30)
    finally:
        peer.kill()
        peer.wait()
        daemon.terminate()
        patience.communicate(daemon, 30)
    assert daemon.returncode == 0


@pytest.mark.parametrize(
    ("after_s", "waited_s", "last"), [(0, 0, ""), (7, 7, "the clock is"), (999, 60, "warning:")]
)
def test_the_clock_is_awaited_for_a_minute_at_most(
    after_s: int, waited_s: int, last: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    sleeps = []
    lines = [""]
    monkeypatch.setattr(up, "time", SimpleNamespace(sleep=sleeps.append))
    monkeypatch.setattr(up, "is_synchronised", lambda: sum(sleeps) >= after_s)
    up.await_synchronised_clock(lines.append)
    assert sum(sleeps) == waited_s and lines[-1].startswith(last)


def test_an_address_is_followed_on_its_own_interface_alone() -> None:
    machine = {"2001:db8::7": "wlan0", "192.0.2.7": "wlan0", "198.51.100.7": "eth0"}
    assert stand_in("/ip4/203.0.113.7/tcp/1", "wlan0", machine) == "192.0.2.7"
    assert stand_in("/ip4/203.0.113.7/tcp/1", "vpn0", machine) == "127.0.0.1"
    assert dialable(["/ip6/::/tcp/1"], machine) == ["/ip6/2001:db8::7/tcp/1"]
    assert dialable(["/ip4/0.0.0.0/tcp/1"], {}) == ["/ip4/127.0.0.1/tcp/1"]
