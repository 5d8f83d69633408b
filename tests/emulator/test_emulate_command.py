"""`meshsim emulate` turns its options into a scenario, and shows what the programs print."""

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from meshd.orbits.sky.cities import CITIES
from sim.cli import app, emulate
from sim.emulator.support import missing_support
from sim.scenario.schema import Scenario
from tests import patience


@pytest.fixture
def built(monkeypatch: pytest.MonkeyPatch) -> list[Scenario]:
    """The scenarios that the command would have run."""
    scenarios: list[Scenario] = []
    monkeypatch.setattr(emulate, "run_document", lambda file, *_: scenarios.append(file.scenario))
    return scenarios


def invoke(*words: str, constellation: str = "iridium") -> Any:
    return CliRunner().invoke(app, ["emulate", "--constellation", constellation, *words])


def test_sites_and_the_cities_in_commands_become_stations(
    built: list[Scenario], tmp_path: Path
) -> None:
    dish = tmp_path / "dish"
    dish.write_text("1\n2\n")
    invoke(
        *("--on", "Cape=-33.9,18.4", "serve", "--on", "IRIDIUM-1-1", "serve"),
        *("--on", "nyc", "curl https://sao-paulo/limassol", "--on", "cape", "true"),
        *("--link", "acquisition=2s", "--access", "starlink", "--trace", "nyc", str(dish)),
    )
    (scenario,) = built
    assert scenario.stations[:2] == ("Cape=-33.9,18.4", "nyc")
    assert [name[-5:] for name in scenario.stations[2:]] == ["Paulo"]
    assert [(each.on, each.background) for each in scenario.programs or ()] == [
        ("Cape", True),
        ("iridium-1-1", True),
        ("New York", True),
        ("Cape", False),
    ]
    assert (scenario.link.acquisition_ns, scenario.link.dishes) == (2 * 10**9, ("Cape",))
    assert [each.site for each in scenario.traces or ()] == ["New York"]


@pytest.mark.long
def test_a_shell_comes_last_and_can_reach_every_city(built: list[Scenario]) -> None:
    invoke("--shell", "London", "--on", "Sydney", "serve")
    (scenario,) = built
    assert [each.interactive for each in scenario.programs or ()] == [False, True]
    assert len(scenario.stations) == len(CITIES)


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ((), "--on SITE COMMAND"),
        (("--on", "Sidney", "true"), "Sydney"),
        (("--on", "Sydney", " "), "empty"),
        (("--shell", "Sydney", "--json"), "--shell or --json"),
        (("--shell", "Sydney", "--catalog", "x.tle"), "one --catalog"),
    ],
)
def test_a_mistake_is_explained(
    words: tuple[str, ...], message: str, built: list[Scenario]
) -> None:
    result = invoke(*words)
    assert (result.exit_code, built) == (2, [])
    assert message in result.output


def start_emulation(words: list[str], folder: Path) -> subprocess.Popen[str]:
    if reason := missing_support():
        pytest.skip(reason)
    meshsim = Path(sys.executable).with_name("meshsim")
    return subprocess.Popen(
        [meshsim, "emulate", "--constellation", "iridium", *words, "--json", "--no-out"],
        cwd=folder,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


@pytest.mark.long
@pytest.mark.extended
def test_output_is_shown_by_site_and_a_failed_program_fails_the_command(tmp_path: Path) -> None:
    by_other_name = "getent hosts bombay >/dev/null && hostname"
    words = ["--on", "Mumbai", by_other_name, "--on", "Rome", r"printf 'a\nb'; exit 3"]
    command = start_emulation(words, tmp_path)
    output, shown = patience.communicate(command, 120)
    assert {"Mumbai | mumbai", "Rome   | a", "Rome   | b"} <= set(shown.splitlines())
    assert "program2 on Rome exited with 3" in json.loads(output)["broken"]
    assert command.returncode in (1, 2)  # 2 if the machine stalled as well


@pytest.mark.long
@pytest.mark.extended
def test_a_slow_dns_query_does_not_start_the_next_program(tmp_path: Path) -> None:
    query = "bash -c 'exec 3<>/dev/udp/_gateway/53; sleep 1; echo resolved >state'"
    words = ["--on", "Mumbai", query, "--on", "Rome", "cat state"]
    command = start_emulation(words, tmp_path)
    _, shown = patience.communicate(command, 120)
    assert "Rome   | resolved" in shown.splitlines()
