"""Tests of routing rules that are classes, in checks, queries, grades, simulations and replays."""

import json
import re
from pathlib import Path

import pytest
import trio
from click.testing import CliRunner

from meshd.base.intake.functions import UserFunction
from meshd.demo.fleet import open_fleet
from meshd.host.adapters.identity import verify
from meshd.host.config import Config
from meshd.orbits.contacts import build_plan, policy_with
from meshd.orbits.sky import sky_from_preset
from meshd.queries.plan_predictor import PlanPredictor
from meshd.queries.query import RouteQuery
from meshd.routing.own_rule import OwnRule, rule_of
from protocols.errors import InputError
from protocols.types import MINUTE, SECOND
from sim.cli import app
from sim.drivers.clocks import SimClock
from sim.drivers.daemons.environment import SimulatedEnvironment
from sim.experiment import open_scenario, run_experiment
from sim.outcomes.metrics import compute_metrics
from sim.replay import replay_recording
from sim.scenario.files import EXPERIMENTS
from sim.scenario.overrides import with_overrides
from tests.docs.blocks import BLOCKS
from tests.emulator.sample_planners import IRIDIUM, planner_of
from tests.routing.own_rule_plans import LONDON, NOON, TOKYO, plan_by
from tests.sim.recorded_mesh import ping_all

Q_ROUTING = (EXPERIMENTS / "rules" / "q_routing.py").read_text(encoding="utf-8")
"""Source of the bundled Q-routing."""

PAGE = {b.file: b.text for b in BLOCKS if b.page.endswith("adaptive-routing.md") and b.file}
"""The example files in the manual's page adaptive-routing.md, keyed by file name."""

HEAD = """import random
class Rule:
    def __init__(self, rng): self.rng = rng
    def __call__(self, view, here, to): return view.shortest_path(here, to)
"""
"""Source of a class to which tests add members."""

HEARS = "def on_hop(self, view, here, hop): pass"
HEEDS = "def on_announcement(self, view, here, neighbour, value): pass"
WALKS = "def __call__(self, view, here, to): return {}.choice([*view.neighbours(here)] or [None])"


def class_with(*members: str) -> UserFunction:
    return UserFunction("mine.py", "Rule", HEAD + "".join(f"    {each}\n" for each in members))


@pytest.mark.parametrize(
    ("members", "message"),
    [
        ((HEARS, "def reply(self, *_): return bytes(65)"), "returned 65 bytes.*at most 64 bytes"),
        ((HEEDS, "def announce(self, *_): return 1.5"), "type float .in announce at Tokyo"),
        (("def on_hop(self, *_): 1 / 0",), "mine.py:5: ZeroDivisionError.*in on_hop"),
        (("def on_hop(self, hop): pass",), r"def on_hop\(self, view, here, hop\)"),
        ((f"async {HEARS}",), "not a plain method"),
        (("def on_hops(self, *_): pass",), "never call.*on_hop"),
        (("def reply(self, *_): pass",), "no method on_hop"),
        (("announce_ns = 1",), "announce_ns = 1; expected .* from 10,000,000"),
        ((WALKS.format("random"),), "asked again.*its rng"),
    ],
)
def test_a_wrong_class_is_refused_before_it_runs(members: tuple[str, ...], message: str) -> None:
    with pytest.raises(InputError, match=message):
        plan_by(routing=class_with(*members))


def test_state_in_a_module_is_refused_or_warned_of_with_a_pointer_to_classes(capsys) -> None:
    def counting(result: str) -> UserFunction:
        source = f"N = []\ndef rule(view, here, to):\n N.append(0)\n return {result}"
        return UserFunction("mine.py", "rule", source)

    with pytest.raises(InputError, match=r"keeps state in N.*as a class"):
        plan_by(routing=counting("view.shortest_path(here, to) if len(N) < 3 else None"))
    capsys.readouterr()
    plan_by(routing=counting("view.shortest_path(here, to) or None"))
    assert re.search(r"keeps state in its module: N.*as a class", capsys.readouterr().err)


def test_a_callable_object_that_is_empty_still_runs_as_a_function() -> None:
    source = HEAD.replace("Rule:", "Rule(dict):") + "rule = Rule(None)"
    plan = plan_by(routing=UserFunction("mine.py", "rule", source))
    assert rule_of(plan).follow((LONDON, TOKYO), NOON).hops[-1].node == TOKYO


@pytest.mark.long
def test_each_site_has_its_own_module_and_a_generator_that_follows_the_seed() -> None:
    plan = plan_by(routing=class_with(WALKS.format("self.rng")))
    one, same, other = (OwnRule(plan, plan.routing, seed) for seed in (1, 1, 2))
    rules = [own.instance(site).choose for own, site in ((one, 0), (same, 0), (one, 1), (other, 0))]
    draws = [each.rng.random() for each in rules]
    assert draws[0] == draws[1] and len(set(draws)) == 3
    assert type(rules[0]) is not type(rules[2])


def test_queries_show_the_built_in_route_and_say_so_and_studies_refuse() -> None:
    asked = (LONDON, TOKYO), (NOON, NOON + SECOND), RouteQuery()
    plan = plan_by(routing=class_with("def __call__(self, *_): return None"))
    answer = PlanPredictor(plan).route(*asked).answer
    assert "built-in routing" in answer.pop("note")
    assert answer == PlanPredictor(plan_by()).route(*asked).answer
    with pytest.raises(InputError, match=r"mine.py:Rule is a class.*meshsim grade"):
        rule_of(plan)


def test_the_manual_shows_the_bundled_q_routing_which_has_under_60_lines() -> None:
    assert PAGE["q_routing.py"].strip() == Q_ROUTING.strip()
    assert len(Q_ROUTING.splitlines()) < 60


@pytest.mark.long
@pytest.mark.extended
def test_q_routing_carries_more_than_one_bridge_can() -> None:
    document = open_scenario("q-routing")
    loaded = with_overrides(document.scenario, [("packets[0].rate_hz", "60")])
    outcome = run_experiment(document.with_scenario(loaded), "heap", 1)
    one_bridge = 1e6 / (8 * 2_500) * (20 + 2)  # in 20 s of sending and one lifetime
    assert compute_metrics(outcome)["packets_delivered"] > one_bridge


DISTANCE_VECTOR = """
class Vector:
    def __init__(self): self.hops = {}
    def __call__(self, view, here, to): return min(self.hops, key=self.hops.get, default=None)
    def announce(self, view, here, neighbour):
        if view.names[here] == "Tokyo":
            return bytes([0])
        if self.hops and not view.is_station(here):
            return bytes([min(self.hops.values()) + 1])
    def on_announcement(self, view, here, neighbour, value): self.hops[neighbour] = value[0]
"""
"""Source of a class that learns its distance from Tokyo from announcements alone."""


@pytest.mark.long
def test_a_graded_class_keeps_what_it_has_learned(tmp_path: Path) -> None:
    helper = "class Helper:\n def __init__(s, weights): ...\n def __call__(s, view, a, b): ...\n"
    (tmp_path / "vector.py").write_text(DISTANCE_VECTOR + helper)  # The helper is not graded.
    options = "--constellation iridium --stations London,Tokyo --link min_elevation_deg=8.2 --json"
    arguments = ["grade", str(tmp_path / "vector.py"), "--for", "30s", *options.split()]
    _, _, vector = json.loads(CliRunner().invoke(app, arguments).stdout)["grades"]
    assert (vector["packets"], vector["delivered"]) == (2, 0.5)  # It knows nothing at first.


TURNS = """
class Turns:
    def __init__(self): self.count = 0
    def __call__(self, view, here, to):
        if (here, to) != (0, 3):
            return view.shortest_path(here, to)
        self.count += 1
        return 2 - self.count % 2
"""
"""Source of a class that sends the packets from site 0 to site 3 through sites 1 and 2 in turn."""

DIAMOND = """
name = "diamond"
question = "Does a rule take turns, and begin anew after a restart?"
method = "Three packets, a restart, and one more packet."
expectation = "It does."
duration = "12s"
members = ["a", "b", "c", "d"]
contacts = [{between = ["a", "b"]}, {between = ["a", "c"]}, {between = ["b", "d"]},
    {between = ["c", "d"]}]
packets = [{count = 3, at = "3s", pairs = [["a", "d"]]},
    {count = 1, at = "11s", pairs = [["a", "d"]]}]
timeline = [{do = "kill", at = "5s", nodes = "a"}, {do = "restart", at = "6s", nodes = "a"}]
link = {routing = "turns.py:Turns"}
"""
"""A scenario with two equal paths, whose source restarts after an odd number of packets."""


@pytest.mark.long
@pytest.mark.parametrize(
    ("driver", "mode"), [("heap", "packets"), ("heap", "full"), ("full", "full")]
)
def test_a_node_keeps_its_state_until_it_restarts(tmp_path: Path, driver: str, mode: str) -> None:
    (tmp_path / "turns.py").write_text(TURNS)
    (tmp_path / "diamond.toml").write_text(f'mode = "{mode}"{DIAMOND}')
    outcome = run_experiment(open_scenario(str(tmp_path / "diamond.toml")), driver, 1)
    assert [packet.path[1] for packet in outcome.packets] == ["b", "c", "b", "b"]
    assert not outcome.broken


def test_the_emulator_refuses_a_class_before_it_starts(tmp_path: Path) -> None:
    (tmp_path / "mine.py").write_text(HEAD)
    with pytest.raises(InputError, match="is a class, which learns from packets"):
        planner_of(IRIDIUM, tmp_path, link={"routing": "mine.py:Rule"})


@pytest.mark.long
def test_the_generator_of_a_node_follows_the_seed_of_the_run(tmp_path: Path) -> None:
    source = TURNS.replace("(self): self.count = 0", "(self, rng): self.rng, self.count = rng, 0")
    (tmp_path / "turns.py").write_text(source.replace("+= 1", "= self.rng.randrange(2)"))
    (tmp_path / "diamond.toml").write_text(DIAMOND.replace("count = 3", "count = 16"))
    document = open_scenario(str(tmp_path / "diamond.toml"))
    runs = (run_experiment(document, "heap", seed) for seed in (1, 1, 2))
    one, same, other = ([packet.path for packet in run.packets] for run in runs)
    assert one == same != other


NOISY = """
class Noisy(QRouting):
    heard = 0
    def announce(self, view, here, neighbour): return self.rng.randbytes(8) + bytes([self.heard])
    def on_announcement(self, view, here, neighbour, value): self.heard += 1
"""
"""Source of a Q-routing whose announcements reveal its generator and its state."""


async def record_ring(clock: SimClock, folder: Path, noisy: UserFunction) -> None:
    """Record a ring of six daemons that ping each other, with a query between the pings."""
    sky = sky_from_preset("D:8000:53:6/1/0", [])
    plan = build_plan(sky, policy_with(sky, {"routing": noisy}), NOON, NOON + 10 * MINUTE)
    laboratory = SimulatedEnvironment(5, clock, NOON, plan)
    async with open_fleet(laboratory) as fleet:
        for name in plan.names:
            await fleet.start(name, Config(record=str(folder / f"{name}.rec"), satellite=name))
        fleet.load_presences()
        first = fleet.daemons[plan.names[0]]
        for label in "pq":
            await trio.sleep(3)
            assert first.node.router.table_request().table(NOON + 3 * SECOND).entries
            ping_all(first, fleet, label)
        await trio.sleep(2)
        assert first.node.forwarder.learning._rule.instance(0).choose.heard


@pytest.mark.long
def test_daemons_that_learn_replay_the_same(tmp_path: Path) -> None:
    noisy = UserFunction("noisy.py", "Noisy", Q_ROUTING + NOISY)
    clock = SimClock(5)
    trio.run(record_ring, clock, tmp_path, noisy, clock=clock)
    replays = [
        replay_recording(each.read_bytes(), verify, noisy) for each in tmp_path.glob("*.rec")
    ]
    assert [each.difference for each in replays] == [None] * 6
