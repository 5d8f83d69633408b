"""A released recording opens whole, and replays up to the first decision that has changed."""

import json
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner
from packaging.version import Version

from meshd.core.revision import RELEASE_OF_REVISION, REVISION
from meshd.host.adapters.identity import verify
from meshd.node.recording import events_of, read
from sim.cli import app as meshsim
from sim.engine.identity import modelled_verifier
from sim.replay import replay_recording
from tests.patience import HUNG_S
from tests.released import refusals
from tests.released.mixed_mesh import RELEASES, released_tree
from tests.released.release_order import frozen_files, release_of

FOLDER = Path(__file__).parent
RECORDINGS = {str(path.relative_to(FOLDER)): release_of(path) for path in frozen_files("*.rec")}
"""The release that has made each recording."""

FIRST_CHANGED = {"0.10.0/London.rec": (43, "JobSubmitted")}
"""For each recording, the number and type of the first event to which a node now reacts otherwise.

A node stores its steady clock as it starts, which no release before 0.5.0 did. Its handshake offers
runs of pieces, which no release before 0.10.0 did. It gives no work to a node of 0.10.0.
A recording that is not listed must replay to its end.
"""
FIRST_CHANGED |= {
    name: (2 if name.endswith("refusals.rec") else 6, "LinkUp")
    for name, release in RECORDINGS.items()
    if release < Version("0.10.0")
} | {name: (1, "Started") for name, release in RECORDINGS.items() if release < Version("0.5.0")}


@pytest.mark.parametrize("name", RECORDINGS)
def test_a_recording_opens_whole_and_replays_up_to_the_first_changed_decision(name: str) -> None:
    data = (FOLDER / name).read_bytes()
    recorded = len(list(events_of(read(data))))
    if name.endswith("refusals.rec"):
        assert recorded == len(list(refusals.events()))
        result = replay_recording(data, modelled_verifier())
    else:
        assert recorded > 200
        result = replay_recording(data, verify)
    difference = result.difference
    changed = difference and (difference.number, difference.event.partition("(")[0])
    assert changed == (None if result.header.revision == REVISION else FIRST_CHANGED.get(name))
    assert result.events == (difference.number - 1 if difference else recorded)


@pytest.mark.parametrize("release", RELEASE_OF_REVISION.values())
def test_the_command_names_the_release_that_made_a_recording(release: str) -> None:
    ran = CliRunner().invoke(meshsim, ["replay", "--json", str(FOLDER / release / "London.rec")])
    assert (ran.exit_code, json.loads(ran.stdout)["exact_release"]) == (0, release)


def test_a_difference_in_an_old_recording_is_shown_with_the_release_that_repeats_it() -> None:
    ran = CliRunner().invoke(meshsim, ["replay", str(FOLDER / "0.1.0/London.rec")])
    assert ran.exit_code == 0
    assert "differs at event 1," in ran.stdout
    assert "release 0.1.0 repeats this recording exactly" in ran.stdout


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.parametrize("release", RELEASES)
def test_the_named_release_repeats_its_recording_exactly(release: str) -> None:
    recording = str(FOLDER / release / "London.rec")
    command = [sys.executable, "-m", "sim.cli", "replay", "--json", recording]
    tree = released_tree(release)
    ran = subprocess.run(command, cwd=tree, capture_output=True, check=True, timeout=HUNG_S)
    assert json.loads(ran.stdout)["same"]


def test_every_earlier_release_has_a_revision_of_its_own() -> None:
    for path in FOLDER.glob("*/London.rec"):
        revision = next(read(path.read_bytes())).revision
        assert revision == REVISION or RELEASE_OF_REVISION[revision] == path.parent.name


def test_a_recording_of_the_current_code_replays_without_a_difference() -> None:
    result = replay_recording(refusals.record_refusals("today"), modelled_verifier())
    assert (result.difference, result.header.revision) == (None, REVISION)
    assert result.events == len(list(refusals.events()))
