"""A placement rule that is a class keeps state on each node, and hears how its shards fared."""

import json

import pytest
from click.testing import CliRunner

from meshd.base.intake.functions import UserFunction, functions_in
from meshd.orbits.sky import WALKER_EPOCH
from meshd.orbits.sunlight import SunlightProfile
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.placement.own_rule import PlacementNode, check_placement
from protocols.errors import InputError
from protocols.types import MILLISECOND, SECOND
from sim.cli import app
from sim.scenario.actions import Submit
from sim.world import World, submit_job
from sim.world_options import WorldOptions

IN_TURN = """
class Rule:
    def __init__(self):
        self.calls = 0

    def __call__(self, view, shard):
        self.calls += 1
        return sorted(view.nodes)[self.calls % len(view.nodes)]
"""

RANDOM = """
class Rule:
    def __init__(self, generator):
        self.generator = generator

    def __call__(self, view, shard):
        return self.generator.choice(sorted(view.nodes))
"""

LISTENING = (
    IN_TURN
    + """
    def on_result(self, result):
        print(result.shard.number, result.node.name, result.code, result.run_ns, result.elapsed_ns)
"""
)


def rule(source):
    return UserFunction("mine.py", "Rule", source)


def line_of_four(source, seed=1):
    world = World(seed, None, WALKER_EPOCH, WorldOptions(placement=rule(source)))
    for name in "abcd":
        world.add(name, work=WorkPolicy(1))
    world.start(*"abcd")
    for a, b in ("ab", "bc", "cd"):
        world.connect(a, b, MILLISECOND)
    world.run_for(5 * SECOND)
    return world


def submit(world, at="a", **keys):
    return submit_job(world, Submit(source=at, sink=at, **{"shards": 1, "estimate_s": 1.0, **keys}))


def holders(world, at="a", **keys):
    """Run a job to its end, and return the names of the nodes that ran its shards."""
    name = submit(world, at, **keys)
    world.run_for(20 * SECOND)
    shards = world.node(at).scheduler.find(name).shards
    return "".join(world.name_of(shard.row.holder) for shard in shards)


@pytest.mark.long
def test_each_node_has_its_own_instance_which_starts_empty_after_a_restart():
    world = line_of_four(IN_TURN)
    assert [holders(world, at) for at in "aada"] == ["b", "c", "b", "d"]
    world.kill("a")
    world.start("a")
    world.run_for(30 * SECOND)
    assert holders(world) == "b"


@pytest.mark.long
def test_an_explanation_does_not_call_the_rule():
    world = line_of_four(IN_TURN)
    assert holders(world, shards=2) == "bc"
    for shard in (0, 1, 1):
        assert world.node("a").scheduler.coordinator.placement_of("job-1", shard)
    assert holders(world) == "d"


@pytest.mark.long
@pytest.mark.extended
def test_the_generator_depends_on_the_seed_and_on_the_node():
    runs = [(1, "a"), (1, "a"), (2, "a"), (1, "d")]
    first, *others = (holders(line_of_four(RANDOM, seed), at, shards=10) for seed, at in runs)
    assert [each == first for each in others] == [True, False, False]


@pytest.mark.long
def test_the_rule_hears_once_of_each_choice(capsys):
    world = line_of_four(LISTENING)
    submit(world, shards=3, estimate_s=2.0)
    world.run_for(SECOND)
    world.kill("d")
    world.run_for(60 * SECOND)
    heard = [line.split() for line in capsys.readouterr().err.splitlines()]
    assert [line[:4] for line in heard] == [
        ["0", "b", "ok", "2000000000"],
        ["1", "c", "ok", "2000000000"],
        ["2", "d", "lease-expired", "0"],
        ["2", "b", "ok", "2000000000"],
    ]
    assert 2 * SECOND < int(heard[0][4]) < 2.1 * SECOND


@pytest.mark.long
def test_the_rule_hears_of_a_missed_deadline(capsys):
    holders(line_of_four(LISTENING), estimate_s=9.0, deadline_s=3.0)
    assert capsys.readouterr().err.split()[:-1] == ["0", "b", "deadline", "0"]


@pytest.mark.long
def test_an_error_in_on_result_ends_the_job_and_not_the_node():
    world = line_of_four(IN_TURN + "    def on_result(self, result):\n        1 / 0\n")
    holders(world)
    assert world.node("a").scheduler.find("job-1").row.code == "bad-function"
    assert world.recorder.failures[0].startswith("mine.py:10: ZeroDivisionError")


@pytest.mark.long
def test_the_deadline_and_the_priority_do_not_change_how_a_shard_unpacks(capsys):
    source = """
def Rule(view, shard):
    job, number, work_ns, input_bytes = shard
    name, delay_ns, start_ns, finish_ns, speed, slots, sunlit, charge = view.nodes[0]
    print(shard.deadline_ns, shard.priority, view.nodes[0].light_change_ns)
    return view.nodes[0]
"""
    holders(line_of_four(source), deadline_s=70.0)
    assert capsys.readouterr().err.split() == ["70000000000", "5", "None"]


def test_the_forecast_of_sunlight_counts_from_the_time_of_the_view():
    eclipse = SunlightProfile((1_010, 1_040), (1.0, 0.0, 1.0))
    node = PlacementNode("a", 0, 0, 0, 1.0, 1, True, 100)._with_light(eclipse, 1_000)
    assert (node.light_change_ns, node.sunlight(9), node.sunlight(10)) == (10, 1, 0)
    assert (node.sunlight(0, 40), node.sunlight(20, 100), node.sunlight(15, 25)) == (0.25, 0.75, 0)


@pytest.mark.parametrize("source", [IN_TURN, RANDOM, LISTENING])
def test_the_check_accepts_a_class_that_learns_or_draws(source, capsys):
    check_placement(rule(source))
    assert "warning" not in capsys.readouterr().err


@pytest.mark.parametrize(
    ("source", "cause"),
    [
        ("class Rule:\n    pass", r"needs a method __call__\(self, view, shard\)"),
        ("class Rule:\n    def __call__(self, view): pass", "needs a method __call__"),
        (RANDOM.replace("self, generator", "self, generator, rate"), "needs a constructor"),
        (RANDOM.replace("= generator", "= 1 / 0"), "mine.py:4: ZeroDivisionError"),
        ("import random" + RANDOM.replace("= generator", "= random"), "its calls and its rng"),
        (IN_TURN + "    def on_result(self): pass", "in on_result"),
        (IN_TURN + "    def on_results(self, result): pass", "never called: use on_result"),
        (
            "n = [0]\ndef Rule(v, s):\n    n[0] += 1\n    return v.nodes[n[0] % len(v.nodes)]",
            "keeps state in n. .* write the rule as a class",
        ),
    ],
)
def test_the_check_refuses_a_faulty_class_with_the_cause(source, cause):
    with pytest.raises(InputError, match=cause):
        check_placement(rule(source))


def test_an_optional_parameter_of_a_constructor_keeps_its_default():
    source = IN_TURN.replace("(self):", "(self, start=7):").replace("= 0", "= start")
    assert rule(source).load_factory("view", "shard")(None).calls == 7


def test_only_loading_executes_a_file_again(capsys):
    asked_first, loaded_first = (rule(f"print('run {n}')\n{IN_TURN}") for n in (1, 2))
    loaded_first.load_factory("view", "shard")
    for function in (asked_first, loaded_first):
        assert (function.is_class, function.is_helper_class) == (True, False)
    assert capsys.readouterr().err == "run 2\nrun 1\n"
    kinds = {type(asked_first.load_factory("view", "shard")(None)) for _ in range(2)}
    assert len(kinds) == 2


def test_a_class_is_listed_with_the_parameters_of_its_call():
    source = IN_TURN.replace("Rule", "_Base") + "class Rule(_Base): pass\nclass Other: pass"
    assert functions_in("mine.py", source) == {"Rule": ("view", "shard")}


KEEPER = "class Kept:\n    calls = 0\n    def add(self): self.calls += 1\n"


@pytest.mark.parametrize(
    ("setup", "step", "name"),
    [
        ("SEEN = {}", "SEEN[shard.number] = 1", "SEEN"),
        ("calls = 0", "global calls; calls += 1", "calls"),
        ("TABLE = {'a': [0.5]}", "TABLE['a'][0] *= 2", "TABLE"),
        ("import numpy\nQ = numpy.zeros(3)", "Q[1] += 1", "Q"),
        ("import random\nRNG = random.Random(1)", "RNG.random()", "RNG"),
        ("import itertools\nNEXT = itertools.count()", "next(NEXT)", "NEXT"),
        (KEEPER, "Kept.calls += 1", "Kept.calls"),
        (KEEPER + "kept = Kept()", "kept.add()", "kept"),
        ("def note(seen=[]): seen.append(1)", "note()", "note"),
        ("LATE = []", "shard.number > 4 and LATE.append(1)", "LATE"),
        ("import functools\nsquare = functools.cache(lambda x: x * x)", "square(shard.number)", ""),
        ("import logging\nlog = logging.getLogger('mine')", "log.debug('placed')", ""),
        ("WEIGHTS = {'a': [float('nan')]}\nWEIGHTS['b'] = WEIGHTS", "len(WEIGHTS)", ""),
    ],
)
def test_state_in_the_module_gets_one_warning_and_the_rule_still_runs(setup, step, name, capsys):
    source = f"{setup}\ndef Rule(view, shard):\n    {step}\n    return view.nodes[0]"
    check_placement(rule(source))
    warnings = [line.partition(". Simulated")[0] for line in capsys.readouterr().err.splitlines()]
    assert warnings == [f"warning: mine.py:Rule keeps state in its module: {name}"] * bool(name)


@pytest.mark.long
@pytest.mark.extended
def test_grade_gives_a_class_its_results_and_compares_it_with_the_built_in_placement(tmp_path):
    (tmp_path / "mine.py").write_text(LISTENING)
    words = ["grade", f"{tmp_path}/mine.py", "--constellation", "iridium", "--json"]
    graded = CliRunner().invoke(app, words)
    rows = json.loads(graded.stdout)["placement"]
    mean_s = {row["policy"].rpartition(":")[2]: row["mean_s"] for row in rows}
    assert mean_s["meshd"] < mean_s["Rule"] and " ok " in graded.stderr
    refused = CliRunner().invoke(app, [*words, "--pairs", "3"])
    assert (refused.exit_code, "--pairs" in refused.stderr) == (2, True)
