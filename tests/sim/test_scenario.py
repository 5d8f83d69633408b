"""Tests that invalid scenarios are rejected with a line number, and valid ones run as written."""

import json
from pathlib import Path

import pytest
from click.testing import CliRunner

from protocols.errors import InputError
from protocols.types import SECOND
from sim.cli import app
from sim.experiment import open_scenario, run_experiment
from sim.scenario.errors import ScenarioError
from sim.scenario.files import bundled_scenarios, find_scenario, parse_scenario, read_scenario
from sim.scenario.overrides import with_overrides
from sim.scenario.schedule import schedule_of
from sim.scenario.topology import build_topology
from sim.world import World

SMALL = """
name = "small"
question = "Do packets arrive?"
method = '''Two satellites' worth
of time.'''
expectation = "They do."
constellation = "iridium"
stations = ["London", "Sydney"]
duration = "8s"
[link]
min_elevation_deg = 8.2
[[packets]]
count = 5
at = "5s"
[expect]
packets_delivered_min = 5
"""
"""A small valid scenario, into which the tests substitute mistakes."""

TIMELINE = """
[[timeline]]
at = "1s"
do = "partition"
nodes = ["iridium-1-*", "london"]
for = "3s"
[[timeline]]
at = "2s"
do = "kill"
nodes = "iridium-2-2"
[expect]
"""
"""Two timeline entries, which the tests substitute for the `[expect]` header of `SMALL`."""

cli = CliRunner()


def refusal(text: str) -> str:
    with pytest.raises(InputError) as caught:
        parse_scenario(text)
    assert caught.value.code == "bad-scenario"
    return caught.value.message


def staged(text: str) -> tuple[str, ...]:
    """Return the schedule of a scenario's TOML as "<seconds> <action type>" strings."""
    scenario = parse_scenario(text)
    steps = schedule_of(scenario, build_topology(scenario, Path()), 1)
    return tuple(
        f"{(step.at - scenario.start) / SECOND:g} {type(step.action).__name__}" for step in steps
    )


@pytest.mark.long
@pytest.mark.extended
def test_every_bundled_scenario_can_be_set_up_and_opens_with_its_question():
    assert "quickstart" in bundled_scenarios()
    for path in bundled_scenarios().values():
        document = open_scenario(str(path))
        scenario = document.scenario
        assert path.read_text(encoding="utf-8").startswith(("# Question:", '"""Question:'))
        assert scenario.question and scenario.method and scenario.expectation
        steps = schedule_of(scenario, build_topology(scenario, document.folder), 1)
        assert steps or scenario.script or scenario.programs


@pytest.mark.parametrize(
    ("was", "becomes", "says"),
    [
        ("min_elevation_deg", "min_elevaton_deg", "line 11: unknown key 'link.min_elevaton_deg'"),
        ("min_elevation_deg", "min_elevaton_deg", "did you mean min_elevation_deg"),
        ("min_elevation_deg", "min_elevaton_deg", "link.min_elevaton_deg"),
        ("stations", "staions", "line 8: unknown key 'staions'; did you mean stations"),
        ("count = 5", 'count = "5"', "line 13: packets[0].count: expected `int`, got `str`"),
        ("count = 5", "count = -5", "packets[0].count: "),
        ("[[packets]]", "[packets]", "line 12: packets: write [[packets]]"),
        ("[[packets]]", "[[packts]]", "line 12: unknown key 'packts'; did you mean packets"),
        ("min = 5", 'min = "5"', "line 16: expect.packets_delivered_min: expected `float`"),
        ("[link]", '[link]\nisl = "plusgrid"', "line 11: 'plusgrid' is not a valid value; did you"),
        ('at = "5s"', 'at = "5 parsecs"', "line 14: not a duration"),
        ('at = "5s"', 'at = "9s"', "line 14: 9s is after the end"),
        ('constellation = "iridium"', "", "one of constellation, catalog and members"),
        ('name = "small"', "name = 1", "name: expected `str`"),
        ("[link]", "[link", "not TOML"),
        ('duration = "8s"', 'duration = "8s"\nepoch = "yesterday"', "line 10: not a time"),
        ('["London", "Sydney"]', '["London"]', "two stations"),
        ("[expect]", TIMELINE.replace('"kill"', '"kil"'), "line 23: timeline[1].do: 'kil' is not"),
        ("[expect]", TIMELINE.replace('"kill"', '"kil"'), "did you mean kill"),
        (
            "[expect]",
            TIMELINE.replace("for =", "four ="),
            "line 20: unknown key 'timeline[0].four'",
        ),
        ("[expect]", TIMELINE.replace('at = "2s"', 'at = "20s"'), "line 22: 20s is after the end"),
        (
            "[expect]",
            TIMELINE.replace('do = "kill"', ""),
            "line 21: timeline[1]: it lacks the key `do`",
        ),
    ],
)
def test_a_bad_scenario_is_refused_with_what_and_where(was: str, becomes: str, says: str):
    assert says in refusal(SMALL.replace(was, becomes))


@pytest.mark.parametrize(
    ("was", "becomes", "says"),
    [
        ('"London"', '"Londno"', "did you mean London"),
        ('"iridium"', '"iridum"', "did you mean iridium"),
        ("[expect]", TIMELINE.replace("iridium-2-2", "iridium-9-9"), "at timeline[1].nodes"),
        ("[expect]", TIMELINE.replace("iridium-1-*", "iridium-9*"), "at timeline[0].nodes"),
        ("count = 5", 'count = 5\npairs = [["London", "Paris"]]', "at packets[0].pairs"),
    ],
)
def test_unknown_names_are_refused(was: str, becomes: str, says: str):
    with pytest.raises(ScenarioError) as caught:
        staged(SMALL.replace(was, becomes))
    assert says in caught.value.message


def test_an_unknown_name_is_reported_with_file_and_line(tmp_path: Path):
    path = tmp_path / "lost.toml"
    path.write_text(SMALL.replace("[expect]", TIMELINE.replace("2-2", "22-2")), encoding="utf-8")
    result = cli.invoke(app, ["run", "--no-out", str(path)])
    assert result.exit_code == 2
    assert f"{path}:24: no node is called 'iridium-22-2'" in result.stderr


SOUND = '''"""Question: ? Method: ! Expectation: ."""
SCENARIO = {
    "members": ["a", "b"],
    "cables": [{"between": ["a", "b"]}],
    "duration": "10s",
    "node": {"slots": 2},
}

async def experiment(mesh):
    await mesh.run_for("1s")
    await mesh.kill("a")
    await mesh.submit("b", "b", shards=2)
'''
"""A valid Python experiment, into which the tests substitute mistakes."""


@pytest.mark.long
@pytest.mark.parametrize(
    ("was", "becomes", "says"),
    [
        ('"slots"', '"slts"', "6: unknown key 'node.slts'; did you mean slots?"),
        ('"duration": "10s"', '"duration": "10 parsecs"', "5: not a duration"),
        ('[{"between": ["a", "b"]}]', '[{"between": ["a", "z"]}]', "4: no member is called 'z'"),
        ('kill("a")', 'kill("z")', "11: no node is called 'z'"),
        ('"1s"', '"1 parsec"', "10: not a duration"),
        ("shards=2", "shrads=2", "12: a job has no 'shrads'; did you mean shards?"),
    ],
)
def test_a_mistake_in_a_python_experiment_is_reported_with_its_line(
    tmp_path: Path, was: str, becomes: str, says: str
):
    path = tmp_path / "script.py"
    path.write_text(SOUND.replace(was, becomes), encoding="utf-8")
    result = cli.invoke(app, ["run", "--no-out", str(path), "--no-out"])
    assert result.exit_code == 2
    assert f"{path}:{says}" in result.stderr


@pytest.mark.parametrize(
    ("driver", "does", "says"),
    [
        ("full", 'do = "swallow"', "cannot 'swallow': its daemons are honest"),
        ("real", 'do = "disturb"\nloss = 0.1', "cannot 'disturb': loopback TCP has no loss"),
        (
            "full",
            'do = "disturb"\nreorder = 0.1',
            "reorder: a TCP stream supports only loss, burst, delay and rate",
        ),
        ("full", 'do = "kill"\ntorn = true', "`torn` commits need a modelled disk"),
        ("real", 'do = "partition"\none_way = true', "carries nothing either way"),
    ],
)
def test_what_a_driver_cannot_do_is_refused_with_its_line_before_the_run(
    tmp_path: Path, driver: str, does: str, says: str
):
    path = tmp_path / "harm.toml"
    harm = f'[[timeline]]\nat = "1s"\nnodes = "iridium-1-1"\n{does}\n\n[expect]'
    path.write_text(SMALL.replace("[expect]", harm), encoding="utf-8")
    result = cli.invoke(app, ["run", "--no-out", str(path), "--driver", driver])
    assert result.exit_code == 2
    line = path.read_text().splitlines().index("[[timeline]]") + 1
    assert f"{path}:{line}: the {driver} driver cannot" in result.stderr
    assert says in result.stderr


def test_an_unknown_metric_is_refused_before_the_run(tmp_path: Path):
    path = tmp_path / "odd.toml"
    path.write_text(SMALL.replace("packets_delivered_min", "packets_delivred_min"))
    result = cli.invoke(app, ["run", "--no-out", str(path)])
    assert result.exit_code == 2
    assert f"{path}:16: no metric is called 'packets_delivred_min'" in result.stderr
    assert "did you mean packets_delivered_min" in result.stderr


def test_steps_come_in_order_and_temporary_faults_end():
    assert staged(SMALL.replace("[expect]", TIMELINE)) == (
        *("1 Partition", "2 Kill", "4 Heal"),
        *("5 Send", "5.1 Send", "5.2 Send", "5.3 Send", "5.4 Send"),
    )


def test_members_are_joined_by_contacts_and_cables():
    scenario = parse_scenario(LABORATORY)
    setting = build_topology(scenario, Path())
    assert setting.names == ("a", "b", "c")
    assert setting.plan is not None and setting.plan.n_contacts == 1
    assert setting.cables == (("b", "c", 7_000_000),)
    with pytest.raises(ScenarioError, match="no member is called 'z'"):
        build_topology(parse_scenario(LABORATORY.replace('["b", "c"]', '["b", "z"]')), Path())


LABORATORY = """
name = "laboratory"
question = "?"
method = "!"
expectation = "."
duration = "60s"
members = ["a", "b", "c"]
[[contacts]]
between = ["a", "b"]
from = "20s"
to = "50s"
[[cables]]
between = ["b", "c"]
light = "7ms"
[[packets]]
count = 3
pairs = [["a", "b"]]
"""
"""A scenario without orbits: three members, joined by one contact and one cable."""


def test_a_laboratory_runs_and_its_packets_wait_for_the_contact(tmp_path: Path):
    path = tmp_path / "laboratory.toml"
    path.write_text(LABORATORY + "[expect]\npackets_delivered = 3\nlatency_ms_p50_min = 14900")
    result = cli.invoke(app, ["run", "--no-out", str(path)])
    assert result.exit_code == 0, result.stdout


SCRIPT = '''"""Question: does a packet outlive a partition?

Method: a partition between two nodes, a packet, heal.

Expectation: it arrives after the heal.
"""
SCENARIO = {
    "members": ["a", "b"],
    "cables": [{"between": ["a", "b"]}],
    "duration": "60s",
    "expect": {"waited_s_min": 10, "packets_delivered": 1},
}


async def experiment(mesh):
    await mesh.run_for("5s")
    await mesh.partition("a")
    name = await mesh.send("a", "b")
    await mesh.run_for(10)
    mesh.claim((await mesh.packet(name)).arrived_at is None, "nothing passes a partition")
    await mesh.heal()
    await mesh.run_for("20s")
    packet = await mesh.packet(name)
    mesh.measure("waited_s", packet.latency_ns / 1e9)
'''
"""A Python experiment that sends a packet during a partition, with a claim and a custom metric."""


@pytest.mark.long
def test_a_fault_that_a_script_starts_ends_after_its_for(tmp_path: Path):
    script = SCRIPT.replace('partition("a")', 'do(Partition(nodes="a", lasting="12s"))')
    path = tmp_path / "lasting.py"
    imports = "from sim.scenario.actions import Partition\n"
    path.write_text(
        script.replace("await mesh.heal()", "print('not JSON')") + imports, encoding="utf-8"
    )
    result = cli.invoke(app, ["run", "--no-out", str(path), "--json"])
    assert result.exit_code == 0, result.stdout + result.stderr
    assert json.loads(result.stdout)["metrics"]["waited_s"] >= 12


def test_the_link_table_sets_the_range_of_ground_links(tmp_path: Path):
    def ground_contacts(range_km: int) -> int:
        text = SMALL.replace("min_elevation_deg = 8.2", f"ground_range_max_km = {range_km}")
        (tmp_path / "small.toml").write_text(text, encoding="utf-8")
        plan = build_topology(read_scenario(tmp_path / "small.toml").scenario, tmp_path).plan
        return int((plan.b >= 66).sum())

    assert ground_contacts(700) == 0 < ground_contacts(4_000)


@pytest.mark.long
def test_a_python_experiment_runs_by_itself(tmp_path: Path):
    path = tmp_path / "outlive.py"
    path.write_text(SCRIPT, encoding="utf-8")
    result = cli.invoke(app, ["run", "--no-out", str(path), "--json"])
    assert result.exit_code == 0, result.stdout + result.stderr
    assert json.loads(result.stdout)["metrics"]["waited_s"] >= 10
    path.write_text(SCRIPT.replace("is None, ", "is not None, "), encoding="utf-8")
    result = cli.invoke(app, ["run", "--no-out", str(path)])
    assert result.exit_code == 1
    assert "broken  nothing passes a partition" in result.stdout


@pytest.mark.long
def test_a_plain_function_gets_the_world(tmp_path: Path):
    path = tmp_path / "plain.py"
    text = SCRIPT[: SCRIPT.index("async def")].replace('"waited_s_min": 10, ', "")
    path.write_text(
        f"{text}\ndef experiment(world):\n    world.run_for(5 * 10**9)\n    world.send('a', 'b')\n",
        encoding="utf-8",
    )
    result = cli.invoke(app, ["run", "--no-out", str(path)])
    assert result.exit_code == 0, result.stdout + result.stderr


def test_progress_advances_while_a_plain_function_runs_the_world(tmp_path: Path):
    path = tmp_path / "plain.py"
    text = SCRIPT[: SCRIPT.index("async def")].replace('"waited_s_min": 10, ', "")
    path.write_text(f"{text}\ndef experiment(world):\n    world.run_for({5 * SECOND})\n")
    document = open_scenario(str(path))
    reported: list[int] = []
    run_experiment(document, "heap", 1, reported.append)
    seconds = [(at - document.scenario.start) // SECOND for at in reported]
    assert seconds == sorted(seconds) and set(range(6)) <= set(seconds)


@pytest.mark.long
@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("x = ", "invalid syntax"),
        ("x = 1", "give exactly one of constellation, catalog and members"),
        (SCRIPT.replace("async def experiment", "async def experimnt"), "defines no `experiment`"),
        (
            SCRIPT.replace(
                "await mesh.heal()", "import types; await types.coroutine(lambda: (yield))()"
            ),
            "may only await calls on its mesh",
        ),
        (SCRIPT.replace('"duration": "60s"', '"duraton": "60s"'), "did you mean duration"),
    ],
)
def test_a_bad_script_is_refused_with_the_reason(tmp_path: Path, text: str, says: str):
    path = tmp_path / "bad.py"
    path.write_text(text, encoding="utf-8")
    result = cli.invoke(app, ["run", "--no-out", str(path)])
    assert (result.exit_code, result.stdout) == (2, "")
    assert says in result.stderr


def test_an_unknown_scenario_offers_the_nearest():
    with pytest.raises(InputError, match="did you mean quickstart"):
        find_scenario("quikstart")
    with pytest.raises(InputError, match="cannot read"):
        read_scenario(find_scenario("no/such.toml"))


@pytest.fixture
def small(tmp_path: Path) -> Path:
    path = tmp_path / "small.toml"
    path.write_text(SMALL, encoding="utf-8")
    return path


@pytest.mark.long
def test_run_prints_one_json_object_and_the_same_for_the_same_seed(small: Path):
    results = [
        cli.invoke(app, ["run", "--no-out", str(small), "--seed", "3", "--json"]) for _ in range(2)
    ]
    first, second = (json.loads(result.stdout) for result in results)
    assert [result.exit_code for result in results] == [0, 0]
    assert (first["metrics"]["packets_sent"], first["metrics"]["packets_delivered"]) == (5, 5)
    assert (first["metrics"]["packets_held"], first["lost"]) == (0, {})
    assert first["expectations"][0]["met"]
    assert first["sim_seconds"] == 8
    assert first["trace_hash"] == second["trace_hash"] != ""
    assert first["metrics"]["events"] == second["metrics"]["events"]


@pytest.mark.long
def test_exit_codes_tell_unmet_unusable_and_interrupted(
    small: Path, monkeypatch: pytest.MonkeyPatch
):
    unmet = small.with_name("unmet.toml")
    unmet.write_text(SMALL.replace("delivered_min = 5", "delivered_min = 6"), encoding="utf-8")
    result = cli.invoke(app, ["run", "--no-out", str(unmet)])
    assert result.exit_code == 1
    assert "not met" in result.stdout
    result = cli.invoke(app, ["run", "nonesuch"])
    assert (result.exit_code, result.stdout) == (2, "")
    assert "bad-scenario" in result.stderr
    assert cli.invoke(app, ["run"]).exit_code == 2

    def interrupt(world: World, instant: int) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(World, "run_until", interrupt)
    assert cli.invoke(app, ["run", "--no-out", str(small)]).exit_code == 130


@pytest.mark.long
def test_list_metrics_and_version():
    assert "quickstart" in cli.invoke(app, ["ls"]).stdout
    assert "packets_delivered" in cli.invoke(app, ["metrics"]).stdout
    assert cli.invoke(app, ["--version"]).stdout.startswith("meshsim ")


@pytest.mark.long
@pytest.mark.parametrize(("columns", "widest"), [(60, 60), (200, 100)])
@pytest.mark.parametrize("command", ["ls", "metrics"])
def test_listings_wrap_and_keep_all_their_text(command: str, columns: int, widest: int) -> None:
    wide = cli.invoke(app, [command], env={"COLUMNS": "100"}).stdout
    text = cli.invoke(app, [command], env={"COLUMNS": str(columns)}).stdout
    assert max(map(len, text.splitlines())) <= widest
    assert text.split() == wide.split()


@pytest.mark.long
@pytest.mark.extended
def test_quickstart_does_as_it_says():
    result = cli.invoke(app, ["run", "--no-out", "quickstart", "--json"])
    summary = json.loads(result.stdout)
    assert result.exit_code == 0, summary["expectations"]
    assert summary["metrics"]["jobs_completed"] == 1
    assert summary["metrics"]["shards_replaced"] >= 1
    assert summary["timeline"][0][1] == "kill"
    assert summary["lost"] == {}


def test_long_runs_are_sampled_less_often_unless_the_scenario_says_otherwise():
    short = parse_scenario(SMALL)
    day = with_overrides(short, [("duration", "24h")])
    week = parse_scenario(SMALL.replace('"8s"', '"7d"'))
    assert [each.sample_every for each in (short, day, week)] == ["1s", "1m", "7m"]
    assert with_overrides(day, [("sample_every", "1s")]).sample_every == "1s"
    chosen = parse_scenario(f'sample_every = "5s"\n{SMALL}')
    assert with_overrides(chosen, [("duration", "24h")]).sample_every == "5s"
