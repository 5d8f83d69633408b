"""The `meshd resident` commands and their API, on real daemons and in simulated rollouts."""

import pytest

from meshd.cli.resident_report import print_listing, print_logs, print_rollout, print_summary
from meshd.client import Mesh
from sim import Simulation
from tests.cli.conftest import WITHIN_S, CommandRun, Homes, meshd, up
from tests.cli.openapi_responses import check
from tests.patience import until

pytestmark = pytest.mark.long

FIRE = """
import trio

async def watch(client):
    await trio.sleep_forever()

async def fail(client):
    raise ValueError("no such band")

async def leak(client):
    await trio.sleep(8)
    raise MemoryError

async def old_schema(client):
    assert not (client.folder / "migrated").exists(), "no such column"
    await trio.sleep_forever()

async def migrate(client):
    (client.folder / "migrated").touch()
    raise ValueError("no such band")
"""

STAR = {
    "members": ["ground", "s-1", "s-2"],
    "cables": [{"between": ["ground", "s-1"]}, {"between": ["ground", "s-2"]}],
    "duration": "1h",
}


def resident(home, verb: str, *arguments: str) -> CommandRun:
    return meshd("resident", verb, "--home", str(home), *arguments)


@pytest.fixture
def options(tmp_path):
    (tmp_path / "fire.py").write_text(FIRE)
    return {"files": ["fire.py"], "folder": tmp_path, "healthy_after_s": 10}


def test_a_command_is_started_shown_stopped_and_removed(mesh: Homes) -> None:
    home = mesh["alice"]
    alice = Mesh(home)
    level = Mesh(mesh["carol"]).status()["sandbox"]["commands"]
    program = ("--healthy-after", "1s", "--", "sh", "-c", "echo ready; exec sleep 600")
    assert f"sandbox: {level}" in resident(home, "run", "idle", "--on", "car*", *program).err
    until(lambda: alice.resident("idle")["status"] == "running", WITHIN_S)
    assert f"carol running 1 0 {level}" in " ".join(resident(home, "show", "idle").out.split())
    check("/v1/residents", resident(home, "ls", "--json").json)
    check("/v1/residents/{name}/logs", alice.resident_logs("idle"))
    assert "[not-finished]" in resident(home, "rm", "idle").err

    assert "on this node only" in resident(mesh["carol"], "stop", "idle").err
    until(lambda: alice.resident("idle")["nodes"][0]["state"] == "stopped-locally", WITHIN_S)
    assert "carol | ready" in resident(home, "logs", "idle").out
    assert resident(home, "stop", "idle").code == resident(home, "rm", "idle").code == 0
    until(lambda: not alice.residents(), WITHIN_S)


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["--", "absent:watch"], "neither --file nor --with"),
        (["--", "fire:watch", "--port", "orders"], "put options before the double dash"),
    ],
)
def test_a_mistake_is_explained_in_terms_of_options(tmp_path, words, message) -> None:
    assert message in resident(tmp_path, "run", "fire", "--on", "s-*", *words).err


@pytest.mark.extended
def test_a_fast_mission_clock_gets_a_warning(tmp_path) -> None:
    up(tmp_path, "--name", "sat", "--allow-command", "--speed", "10")
    try:
        run = resident(tmp_path, "run", "idle", "--on", "sat", "--", "sleep", "600")
        assert "the mission clock runs at 10 times real time" in run.err
    finally:
        meshd("down", home=tmp_path)


def test_every_report_explains_a_rejected_update(options, capsys) -> None:
    with Simulation(STAR, allow_commands=True) as mesh:
        mesh.run_for("20s")
        ground = mesh.client("ground")
        ground.start_resident("fire", "fire:watch", on="s-*", ports=["orders"], **options)
        mesh.run_for("30s")
        update = ground.update_resident("fire", "fire:fail", canary="s-2", **options)
        mesh.run_for("1m")
        summary = ground.resident("fire")
        logs = ground.resident_logs("fire", on="s-2")
    assert "drops the port orders" in update["warnings"][-1]
    assert (update["status"], summary["status"]) == ("updating", "rolled-back")
    print_rollout(update, json=False)
    said = capsys.readouterr().err
    assert "on its way to s-2; no file has to cross a link\n1 more node will get it" in said
    print_summary(summary)
    print_listing([summary])
    print_logs(logs, [])
    text = capsys.readouterr().out
    assert "s-1: will not get version 2" in text
    errors = [line for line in text.splitlines() if "s-2: last error" in line]
    assert ["no such band" in line for line in errors] == [True] * 3


def test_a_canary_whose_old_version_fails_too_has_still_rejected_the_update(options, capsys):
    with Simulation(STAR, allow_commands=True) as mesh:
        mesh.run_for("20s")
        ground = mesh.client("ground")
        ground.start_resident("fire", "fire:old_schema", on="s-*", **options)
        mesh.run_for("30s")
        ground.update_resident("fire", "fire:migrate", canary="s-2", **options)
        mesh.run_for("1m")
        summary = ground.resident("fire")
        repeated = ground.update_resident("fire", "fire:migrate", **options)
    assert summary["status"] == "degraded"
    print_summary(summary)
    text = capsys.readouterr().out
    assert "s-1: will not get version 2" in text and "another --canary" not in text
    assert "s-2: version 2 kept failing, and the last proven version is down too" in text
    assert "  | ValueError: no such band" in text and "in migrate" in text
    assert repeated["version"] == 3
    assert [node["canary"] for node in repeated["nodes"]] == [False, True]


def test_a_failing_first_version_shows_its_error_and_has_no_rollback(options, capsys) -> None:
    with Simulation(STAR, allow_commands=True) as mesh:
        mesh.run_for("20s")
        ground = mesh.client("ground")
        ground.start_resident("fire", "fire:leak", on="s-1", **options)
        mesh.run_for("13s")
        print_listing(ground.residents())
        (warning,) = ground.update_resident("fire", "fire:watch", **options)["warnings"]
        mesh.run_for("15s")
        assert not ground.update_resident("fire", "fire:leak", **options)["warnings"]
    assert warning.endswith("has proven no version yet: s-1")
    text = capsys.readouterr().out
    assert "1 proving" in text and "s-1: last error: version 1 failed: MemoryError" in text


def test_a_later_node_is_named_until_an_update_includes_it(options, capsys) -> None:
    with Simulation(STAR, allow_commands=True) as mesh:
        mesh.kill("s-2", lasting="30s")
        mesh.run_for("20s")
        ground = mesh.client("ground")
        ground.start_resident("fire", "fire:watch", on="s-*", **options)
        mesh.run_for("2m")
        before = ground.resident("fire")
        ground.update_resident("fire", "fire:watch", **options)
        mesh.run_for("1m")
        after = ground.resident("fire")
    print_summary(before)
    assert "s-2: not installed" in capsys.readouterr().out
    assert (after["status"], after["missing"], len(after["nodes"])) == ("running", [], 2)
