"""Tests of the sweep over all instants. `make long` runs the sweep itself."""

import pytest

import tests.mutants.letters  # noqa: F401 - it registers the planted bugs
from meshd.scheduler.jobs.outputs.surplus_copies import SurplusCopies
from protocols.types import MILLISECOND
from sim.invariants.invariant import Violation
from tests.instants.__main__ import main, sweep
from tests.instants.instant_scenes import FAULTS, SCENARIOS, Scene, scenes_of, stored
from tests.mutants.registry import MUTANTS


@pytest.mark.long
@pytest.mark.parametrize("name", SCENARIOS)
def test_every_fault_strikes_every_node_and_each_scene_has_a_name(name):
    scenes = scenes_of(name)
    pairs = {(fault, node) for fault in FAULTS for node in stored(name).scenario.members}
    assert {(scene.fault, scene.victim) for scene in scenes} == pairs
    assert [Scene.from_name(str(scene)) for scene in scenes] == scenes
    assert main(["--scene", str(scenes[len(scenes) // 2])]) == 0


@pytest.mark.long
def test_the_sweep_catches_a_bug_that_needs_a_crash_at_the_right_instant():
    crashes = [each for each in scenes_of("letters") if (each.fault, each.victim) == ("crash", "c")]
    scenes = crashes[:6]
    with MUTANTS["letter-sent-once"].plant():
        failed = sweep("letters", scenes)
    assert 0 < len(failed) < len(scenes)
    assert sweep("letters", failed) == []


@pytest.mark.long
@pytest.mark.extended
def test_a_cut_while_an_output_is_copied_leaves_no_third_copy(monkeypatch):
    cuts = (each for each in scenes_of("chain") if each.fault == "cut" and each.victim != "a")
    scenes = [each for each in cuts if 6_005 <= each.at_ns // MILLISECOND < 6_020]
    with monkeypatch.context() as patch:
        patch.setattr(SurplusCopies, "watch", lambda *_: None)
        failed = sweep("chain", scenes)
        assert 0 < len(failed) < len(scenes)
        with pytest.raises(Violation, match="a surplus copy of an output is removed"):
            failed[0].run()
    assert sweep("chain", failed) == []


@pytest.mark.long
@pytest.mark.parametrize("fault", ["wipe", "destroy"])
def test_a_follower_survives_the_loss_of_the_sink_that_has_its_listings(fault):
    outcome = Scene.from_name(f"chain:{fault}:a:6.037").run()
    assert outcome == "first completed; second completed; waived lost-results"


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("chains", "is not one of cancel, chain"),
        ("--stride 0", "at least 1"),
        ("--scene chain", "SCENARIO:FAULT:NODE:SECONDS"),
        ("--scene chain:cut:a:nan", "SCENARIO:FAULT:NODE:SECONDS"),
        ("--scene chain:cut:z:6", "is not one of a, b, c"),
        ("--scene chain:cut:a:600", "under 60 seconds"),
        ("--scene chain:cut:a:6 --list", "only with --plant"),
    ],
)
def test_wrong_arguments_are_explained(arguments, message, capsys):
    with pytest.raises(SystemExit):
        main(arguments.split())
    assert message in capsys.readouterr().err
