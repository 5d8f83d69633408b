"""Tests of the simulated clients of services with guardians, and of the swarm's seeds with them."""

import pytest

from sim.fuzz.generator import generate_scenario
from sim.fuzz.ledgers import LEDGER_SEEDS
from sim.fuzz.seed_run import run_seed
from sim.scenario.actions import Serve
from sim.scenario.errors import ScenarioError
from tests.sim.script_bodies import run

TRIANGLE = {
    "members": ["a", "b", "c"],
    "contacts": [],
    "cables": [{"between": list(pair)} for pair in ("ab", "bc", "ca")],
    "duration": "10s",
    "timeline": [{"do": "serve", "at": "2s", "from": "a", "guardians": 3, "estimate_s": 0.1}],
}


@pytest.mark.long
def test_any_node_asks_shows_and_stops_a_ledger(tmp_path):
    body = """
        async def call(verb, source, **keys):
            name = await mesh.do(f"{verb}-service", source=source, **keys)
            assert (await mesh.answer(name)).code == "pending"
            await mesh.run_for(1)
            return await mesh.answer(name)

        await mesh.run_until(4)
        assert (await call("ask", "b", id="x")).entries == ("x",)
        assert (await call("ask", "a")).entries == ("x", "call-2")
        assert (await call("ask", "c", id="x")).entries == ("x",)
        shown = await call("show", "c")
        assert (shown.entries, shown.leader) == (("x", "call-2"), "a")
        assert shown.is_current and 5 < shown.stored_s < 6
        assert (await call("stop", "b")).is_stopped
        assert (await call("ask", "c")).code == "not-running"
        await mesh.do("destroy", nodes="*")
    """
    assert run(tmp_path, body, **TRIANGLE).counters["service_turns"] == 3


@pytest.mark.long
def test_a_request_whose_program_is_killed_is_applied_once(tmp_path):
    body = """
        await mesh.run_until(4)
        call = await mesh.do("ask-service", source="b", id="x", causes="kill")
        await mesh.run_for(1)
        answer = await mesh.answer(call)
        assert (answer.code, answer.entries) == ("ok", ("x",))
        assert answer.answered_s > 4.3  # The killed turn, its trial and the retry take 0.1 s each.
    """
    run(tmp_path, body, **TRIANGLE)


@pytest.mark.long
@pytest.mark.parametrize("guardians", [1, 3])
def test_modelled_programs_answer_fail_and_are_updated(tmp_path, guardians):
    body = """
        async def call(verb, **keys):
            name = await mesh.do(f"{verb}-service", source="a", **keys)
            await mesh.run_for(2)
            return await mesh.answer(name)

        await mesh.run_until(4)
        assert (await call("ask", count=3)).answer == "3"
        codes = {"error": "command-failed", "hang": "wall-limit", "extra-answer": "bad-answers"}
        for fault, code in codes.items():
            assert (await call("ask", causes=fault)).code == code
            assert (await call("update", causes=fault)).code == code
        assert (await call("update")).code == "ok"
        last = await call("ask")
        assert (last.program, last.answer, len(last.entries)) == ("call-10", None, 4)
    """
    program = {"guardians": guardians, "answers": True, "turn_timeout_s": 0.3, "every": "1m"}
    timeline = [TRIANGLE["timeline"][0] | program]
    run(tmp_path, body, **TRIANGLE | {"timeline": timeline, "duration": "25s"})


def test_an_unknown_call_is_named(tmp_path):
    with pytest.raises(ScenarioError, match="no call has the id 'x'"):
        run(tmp_path, "await mesh.answer('x')")


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.parametrize("seed", LEDGER_SEEDS[:8])
def test_a_seed_with_a_ledger_keeps_every_promise(seed):
    result = run_seed(seed)
    assert result.details == ""
    assert "lost-service" not in result.waivers


@pytest.mark.long
def test_the_swarm_runs_a_service_in_a_fleet_without_lasers():
    drawn = generate_scenario(190)
    assert drawn.shape == "passes"
    assert any(isinstance(action, Serve) for action in drawn.scenario.timeline)
    assert run_seed(drawn.seed).details == ""


@pytest.mark.long
def test_a_service_whose_interval_is_never_takes_later_turns_only_for_requests(tmp_path):
    body = """
        await mesh.run_until(4)
        await mesh.do("kill", nodes="a", lasting="10s")
        await mesh.run_until(20)
        await mesh.do("ask-service", source="b", id="x")
        await mesh.run_until(60)
    """
    timeline = [TRIANGLE["timeline"][0] | {"every": "never"}]
    keys = {"timeline": timeline, "duration": "60s", "liveness": {"at": "25s", "within": "35s"}}
    assert run(tmp_path, body, **TRIANGLE | keys).counters["service_turns"] == 2
