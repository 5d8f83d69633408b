"""Checks that a fault which does nothing gets a warning, and that no other fault does."""

import pytest

from sim import Simulation

LAB = {
    "members": ["a", "b", "c", "sleeper"],
    "cables": [{"between": ["a", "b"]}],
    "contacts": [{"between": ["b", "c"], "from": "30s", "to": "40s"}],
    "node": {"asleep": ["sleeper"]},
    "duration": "5m",
}


def on(word, nodes="b", **keys):
    return {"do": word, "nodes": nodes, **keys}


def warnings_of(actions):
    with Simulation(LAB) as mesh:
        mesh.run_for(1)
        for action in actions:
            mesh.do(action)
        mesh.run_for(3)
        return mesh.warnings


@pytest.mark.parametrize(
    ("actions", "reason"),
    [
        ([on("restart"), on("restart", "a")], "were running"),
        ([on("partition", "*")], "names every node"),
        ([on("partition", ["a", "b"], lasting=2)], "no cable or contact"),
        ([{"do": "cut", "between": ["b", "c"], "for": 2}], "no cable or contact"),
        ([on("kill"), on("kill")], "already in force"),
        ([on("kill", "sleeper")], "asleep"),
        ([on("kill"), on("pause")], "were down"),
        ([on("destroy"), on("restart")], "destroyed"),
        ([on("outage", lasting=0)], "is 0 s"),
        ([on("disturb")], "healthy"),
        ([on("skew", by=0)], "healthy"),
        ([on("flip-bit")], "no intact blob"),
        ([on("tell", "c", lie="stale")], "no neighbour"),
        ([on("kill"), {"do": "heal"}], "to end"),
        ([on("partition"), on("restore")], "no `outage` to end"),
    ],
)
def test_an_action_that_does_nothing_gets_one_warning(actions, reason):
    (warning,) = warnings_of(actions)
    assert warning.startswith(f"`{actions[-1]['do']}`")
    assert "did nothing at 1 s" in warning and reason in warning


@pytest.mark.parametrize(
    "actions",
    [
        [on("kill", lasting=1), on("restart", "*")],
        [on("kill", lasting=1), on("kill", lasting=2)],
        [on("kill"), on("restart"), on("pause"), on("resume")],
        [on("start", "sleeper"), on("kill", "sleeper")],
        [on("outage", "c", lasting=35), on("partition", lasting=1), {"do": "heal"}],
        [on("skew", by=1), on("skew", by=0), on("skew", by=1)],
        [{"do": "recover"}],
    ],
)
def test_actions_that_do_something_get_no_warning(actions):
    assert warnings_of(actions) == ()


@pytest.mark.long
def test_random_faults_get_no_warning():
    with Simulation(LAB) as mesh:
        for kind in ("crash", "pause", "isolate one") * 3:
            mesh.random_faults(10, kinds=kind, nodes="c")
        mesh.run_for(11)
        assert mesh.warnings == ()
