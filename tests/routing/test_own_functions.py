"""Tests of users' link policies and routing rules, including the errors for faulty ones.

Results are compared with the built-in policies and routing, and with networkx.
"""

import json
from dataclasses import replace
from itertools import pairwise
from pathlib import Path

import networkx
import numpy as np
import pytest
from click.testing import CliRunner

import protocols
from meshd.base.intake.functions import UserFunction
from meshd.cli.route import _print_path
from meshd.host.adapters.user_files import read_user_function
from meshd.network.forwarding.handshake import check_functions
from meshd.orbits.contacts import policy_with
from meshd.queries.answer import route_json
from meshd.queries.rule_answers import route_by_rule
from meshd.routing.earliest_arrival import earliest_arrival
from meshd.routing.own_rule import OwnRule
from protocols.errors import InputError, ProtocolError
from protocols.forward import ExtendedPacket, Packet, path_of, with_path
from protocols.link import VERSION, Hello
from protocols.types import MINUTE, SECOND
from sim.cli import app
from sim.experiment import open_scenario, run_experiment
from sim.report.run_folder import digest_of, read_run, topology_of
from tests.docs.blocks import BLOCKS
from tests.routing.own_rule_plans import LONDON, NOON, SKY, TOKYO, plan_by

PAGE = {b.file: b.text for b in BLOCKS if b.page.endswith("own-algorithms.md") and b.file}
"""The example files in the manual's page own-algorithms.md, keyed by file name."""


def links(body: str) -> UserFunction:
    return UserFunction("mine.py", "links", f"import random\nN = []\ndef links(sky, at):\n {body}")


def rule(body: str) -> UserFunction:
    return UserFunction("mine.py", "rule", f"import random\ndef rule(view, here, to):\n {body}")


def test_a_policy_that_names_the_pairs_of_the_grid_has_its_contacts() -> None:
    grid = plan_by((0, 30), isl="plus-grid", cross_plane_latitude_max_deg=90.0)
    pairs = sorted({(a, b) for a, b, *_ in grid.all_contacts() if b < LONDON})
    own = plan_by((0, 30), isl=links(f"return {pairs}"))
    assert list(own.all_contacts()) == list(grid.all_contacts())


def test_pairs_hold_for_their_steps_and_only_in_sight() -> None:
    body = "return [(0, 1), (0, 5)] if at // (20 * 10**9) % 3 else [(2, 1), (1, 2)]"
    plan = plan_by((0, 2), isl=links(body), step_ns=20 * SECOND, acquisition_ns=SECOND)
    seconds = {
        pair: [((begin - NOON) // SECOND, (end - NOON) // SECOND) for begin, end in spans]
        for pair, spans in plan.intervals_by_pair().items()
        if pair[1] < LONDON
    }
    assert seconds == {(1, 2): [(1, 20), (61, 80)], (0, 1): [(21, 60), (81, 120)]}  # 5 is hidden


@pytest.mark.long
def test_daemons_that_start_at_other_times_have_the_same_links() -> None:
    nearest = UserFunction("mine.py", "four_nearest", PAGE["mine.py"])
    early, late = (plan_by((m, 9), isl=nearest, acquisition_ns=4 * SECOND) for m in (0, 4))
    for at in range(late.start, late.end, 7 * SECOND):
        assert early.open_at(at) == late.open_at(at) != []


@pytest.mark.parametrize(
    ("rules", "message"),
    [
        ({"isl": links("pass")}, "returned None, where pairs"),
        ({"isl": links("return [(0, 66)]")}, r"gave \(0, 66\); a pair is .* 0 to 65"),
        ({"isl": links("return [(3, 3)]")}, r"gave \(3, 3\)"),
        ({"isl": links("return [(0, 1.0)]")}, r"gave \(0, 1.0\)"),
        ({"isl": links("return [(0, 1), (0, 1, 2)]")}, r"gave \(0, 1, 2\)"),
        ({"isl": links("return [(0, n) for n in range(1, 6)]")}, "iridium-1-1 5 links"),
        ({"isl": links("return [(random.randrange(60), 65) for _ in 'abc']")}, "asked again"),
        ({"isl": links("N.append(0); return [(0, len(N))]")}, "asked again"),
        ({"isl": links("yield 1 / 0")}, "mine.py:4: ZeroDivisionError.*at 2026"),
        ({"isl": links("raise SystemExit")}, "mine.py:4: SystemExit"),
        ({"isl": replace(links("pass"), name="link")}, "no function 'link'.*links"),
        ({"isl": rule("pass")}, r"must take \(sky, at\)"),
        ({"routing": rule("return 'London'")}, "returned 'London'"),
        ({"routing": rule("return to")}, "from Tokyo to London, which have no link"),
        (
            {"routing": rule("return random.choice([*view.neighbours(here)] or [None])")},
            "asked again",
        ),
        ({"routing": rule("return view.neighbors(here)")}, "mine.py:3: AttributeError"),
    ],
)
def test_a_wrong_function_is_refused_before_it_runs(rules: dict, message: str) -> None:
    with pytest.raises(InputError, match=message):
        plan_by(**rules)


@pytest.mark.parametrize("answer", ["path", "path[1:]", "path[1]"])
def test_a_rule_by_networkx_finds_the_built_in_path(answer: str) -> None:
    plan = plan_by()
    at = NOON + MINUTE  # at the epoch of a shell, paths tie
    search = "path = __import__('networkx').shortest_path(view.graph, here, to, 'delay_ns')"
    journey = OwnRule(plan, rule(f"{search}; return {answer}")).follow((LONDON, TOKYO), at)
    assert journey == (earliest_arrival(plan, LONDON, at).path(TOKYO), "", 68)


def test_a_path_around_sites_is_that_of_networkx_without_them() -> None:
    plan = plan_by()
    direct = [hop.node for hop in earliest_arrival(plan, LONDON, NOON).path(TOKYO)]
    graph = plan.snapshot(NOON)
    graph.remove_node(plan.names[direct[2]])
    expected = networkx.shortest_path(graph, "London", "Tokyo", "delay_ns")
    for avoid in ([direct[2]], (np.arange(68) == direct[2]).tolist()):
        own = OwnRule(plan, rule(f"return view.shortest_path(here, to, {avoid})"))
        assert [plan.names[h.node] for h in own.follow((LONDON, TOKYO), NOON).hops] == expected[1:]


def test_neighbours_compare_text_and_name_but_not_place_or_line_ends(tmp_path: Path) -> None:
    text = PAGE["mine.py"]
    files = {"a.py": text, "b.py": "\ufeff" + text.replace("\n", "\r\n"), "c.py": text + "#"}
    for name, content in files.items():
        (tmp_path / name).write_bytes(content.encode())

    def handshake(theirs: str) -> None:
        ours, other = (
            policy_with(SKY, {"routing": read_user_function(each, tmp_path) if each else None}).code
            for each in ("a.py:greedy", theirs)
        )
        check_functions(Hello(VERSION, "B", "bob", SKY.digest, other, False, 0), ours)

    handshake("b.py:greedy")
    for theirs in ("c.py:greedy", "a.py:avoid_poles", ""):
        with pytest.raises(ProtocolError, match="bob uses a different routing rule"):
            handshake(theirs)


def test_a_path_travels_in_the_packet_and_anything_else_there_is_none() -> None:
    packet = Packet("p", "A", "B", "app", b"", 0, 1, 64)
    sent = protocols.LINK.decode(protocols.LINK.encode(with_path(packet, (3, 70_000))))
    assert isinstance(sent, ExtendedPacket) and path_of(sent) == (3, 70_000)
    odd = protocols.LINK.encode(sent).replace(b"\x92\x03", b"\x92\xc0")
    assert path_of(protocols.LINK.decode(odd)) == path_of(packet) == ()


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    for name, text in PAGE.items():
        (tmp_path / name).write_text(text.replace("count = 20", "count = 4").replace("= 20", "= 4"))
    monkeypatch.chdir(tmp_path)
    return tmp_path


DETOUR = '''
def avoid_poles(view, here, to):
    """Route via site 30. A relay that called this again would turn back to it forever."""
    return view.shortest_path(here, 30) + view.shortest_path(30, to)[1:]
'''
"""Source of a rule that returns a whole path through site 30, which relays must follow."""


@pytest.mark.long
def test_packets_go_the_way_of_the_rule(folder: Path) -> None:
    (folder / "mine.py").write_text(PAGE["mine.py"] + DETOUR)
    toml = (folder / "mine.toml").read_text().replace("ping = true\n", "").replace("20s", "6s")
    (folder / "mine.toml").write_text(toml)
    outcome = run_experiment(open_scenario("mine.toml"), "heap", 1)
    own = {key: read_user_function(f"mine.py:{name}") for key, name in FUNCTIONS.items()}
    plan = plan_by(**own)
    assert len(outcome.packets) == 4
    for packet in outcome.packets:
        hops = OwnRule(plan, own["routing"]).follow((LONDON, TOKYO), packet.sent_at).hops
        assert 30 in [hop.node for hop in hops]
        assert packet.path == ("London", *(plan.names[hop.node] for hop in hops))


RING = """
name = "ring"
question = "Does it go the long way round?"
method = "One packet."
expectation = "It does."
duration = "4s"
members = ["a", "b", "c", "d"]
contacts = [{between = ["a", "b"]}, {between = ["b", "c"]}, {between = ["c", "d"]},
    {between = ["d", "a"]}]
packets = [{count = 1, at = "3s", pairs = [["a", "d"]]}]
link = {routing = "ring.py:onward"}
"""
"""A scenario of four nodes in a ring, with one packet that a user's rule routes."""


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.parametrize("driver", ["heap", "full", pytest.param("real", marks=pytest.mark.long)])
def test_every_driver_routes_by_the_rule(folder: Path, driver: str) -> None:
    (folder / "ring.py").write_text("def onward(view, here, to): return (here + 1) % 4")
    (folder / "ring.toml").write_text(RING.replace("4s", "15s" if driver == "real" else "4s"))
    (packet,) = run_experiment(open_scenario("ring.toml"), driver, 1).packets
    assert packet.path == ("a", "b", "c", "d")


FUNCTIONS = {"isl": "four_nearest", "routing": "avoid_poles"}
"""Names of the example functions in `PAGE`, keyed by the link setting that selects them."""

BY_LOAD = """
def avoid_poles(view, here, to):
    if view.is_station(here) or to in view.neighbours(here):
        return view.shortest_path(here, to)[1]
    full = [peer for peer in view.neighbours(here) if view.queued_bytes(peer)]
    return view.shortest_path(here, to, full if len(full) == 1 else ())[1]
"""
"""Source of a rule that routes around a neighbour for which packets are queued."""


@pytest.mark.long
def test_a_rule_sees_the_load_of_its_links(folder: Path) -> None:
    (folder / "mine.py").write_text(PAGE["mine.py"] + BY_LOAD)
    toml = (folder / "mine.toml").read_text().replace("ping = true", "rate_hz = RATE")
    paths = []
    for rate in ("2", "1000"):
        (folder / "mine.toml").write_text(toml.replace("RATE", rate).replace("20s", "9s"))
        outcome = run_experiment(open_scenario("mine.toml"), "heap", 1)
        paths.append([packet.path for packet in outcome.packets])
    assert len(set(paths[0])) == 1 and paths[1][0] == paths[0][0]
    assert any(a != b for a, b in pairwise(paths[1]))


@pytest.mark.long
def test_a_rule_that_fails_late_fails_the_run_by_its_line_and_is_kept_with_it(folder: Path) -> None:
    (folder / "ring.toml").write_text(RING)
    source = f"def onward(view, here, to):\n assert view.at != {NOON + 3 * SECOND}\n return None"
    digests = set()
    for text in ("", source):
        (folder / "ring.py").write_text(text)
        digests.add(digest_of(open_scenario("ring.toml").scenario, "full", ""))
    assert len(digests) == 2
    result = CliRunner().invoke(app, ["run", "ring.toml", "--out", "run", "--json"])
    assert result.exit_code == 1
    assert json.loads(result.stdout)["broken"][0].startswith("ring.py:2: AssertionError")
    assert (folder / "run" / "ring.py").read_text() == source
    with pytest.raises(InputError, match="--run-code"):
        topology_of(read_run(folder / "run"))


def test_grades_count_undelivered_packets(folder: Path) -> None:
    (folder / "two.py").write_text(
        "def same(view, here, to): return view.shortest_path(here, to)\n"
        "def half(view, here, to): return same(view, here, to) if view.at % 3e10 < 15e9 else None"
    )
    options = "--constellation iridium --stations London,Tokyo --link min_elevation_deg=8.2 --json"
    result = CliRunner().invoke(app, ["grade", "two.py", "--for", "1m", *options.split()])
    delay, _, same, half = json.loads(result.stdout)["grades"]
    figures = ("delivered", "stretch_median", "stretch_p95", "hops_median")
    assert [same[name] for name in figures] == [delay[name] for name in figures]
    assert (delay["delivered"], half["delivered"], half["stretch_p95"]) == (1, 0.5, None)
    assert half["route_changes_per_pair_hour"] == 240


def test_a_route_by_a_rule_does_not_claim_to_end_at_once(folder: Path, capsys) -> None:
    (folder / "own.py").write_text("def rule(view, here, to): return view.shortest_path(here, to)")
    plan = plan_by(routing=read_user_function("own.py:rule"))
    route = route_by_rule(plan, OwnRule(plan, plan.routing), (LONDON, TOKYO), NOON)
    _print_path(route_json(route))
    assert "not predicted" in capsys.readouterr().out
