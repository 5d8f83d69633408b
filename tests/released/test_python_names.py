"""The Python names that the latest release offered still work, with their arguments."""

import subprocess
import sys
from operator import attrgetter

import pytest

from meshd.scheduler.jobs.coordinator.split import ChildJob, SplitState
from protocols.types import SECOND
from sim.scenario.actions import Submit
from sim.world import World, submit_job
from tests.released.mixed_mesh import ROOT
from tests.released.python_names import (
    INSIDE,
    NEW_MEMBERS,
    accepts,
    fault_of,
    frozen_names,
    parse_line,
    python_names,
)
from tests.released.surface import surface

FROZEN = frozen_names()


def test_every_offered_name_works_with_its_arguments() -> None:
    assert len(FROZEN) > 500
    assert {line: fault for line in FROZEN if (fault := fault_of(line))} == {}


@pytest.mark.long
@pytest.mark.extended
def test_every_offered_name_is_a_plain_import() -> None:
    owners = {parse_line(line)[0] for line in FROZEN}
    pairs = (owner.split(":") for owner in sorted(owners) if ":" in owner)
    program = [f"from {at} import {name}" if name else f"import {at}" for at, name in pairs]
    command = [sys.executable, "-P", "-c", "\n".join(program)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.long
def test_the_next_release_freezes_what_is_shown_and_handed_over() -> None:
    lines = [line for line in surface() if line.startswith("python ")]
    assert {line.partition("(")[0] for line in lines} >= {
        "python meshd.client:Mesh.submit",
        "python meshd.examples:DIGITS",
        "python meshd.examples.diloco:",
        "python meshd.scheduler.power:run_cost.DARK",
        "python protocols.errors:MeshError.code",
        "python sim.world:World.run_for",
        "python executor_options.labels",
        "python sky.in_sight",
        "python sim_clock.call_at",
    }
    assert [line for line in lines if fault_of(line)] == []


@pytest.mark.long
def test_an_imported_class_gains_only_the_members_in_the_table(monkeypatch) -> None:
    """Many examples have `.status` and `.result`, but none of them means a world's."""
    for member in ("status", "result"):
        monkeypatch.setattr(World, member, None, raising=False)
    monkeypatch.setitem(NEW_MEMBERS, "sim.world:World", ("result",))
    lines = python_names.__wrapped__(ROOT)
    assert "python sim.world:World.result" in lines
    assert "python sim.world:World.status" not in lines


@pytest.mark.parametrize(
    ("line", "fault"),
    [
        ("python sim.nothing:World", "cannot be imported"),
        ("python sim.world:Nothing", "cannot be imported"),
        ("python sky.nothing", "is missing"),
        ("python sky.positions(when)", "takes (at)"),
    ],
)
def test_a_lost_name_is_noticed(line: str, fault: str) -> None:
    assert fault_of(line) == fault


@pytest.mark.parametrize(
    ("earlier", "today", "is_accepted"),
    [
        ("a, b=", "a, b=, c=", True),
        ("a, *, b", "a=, b=", True),
        ("*, a=", "**options", True),
        ("a, b=", "a", False),
        ("a, b", "b, a", False),
        ("a, b=", "a, b", False),
        ("a", "a, b", False),
        ("a, b=", "a, *, b=", False),
        ("*, a=", "*, b=", False),
        ("a, *rest", "a", False),
        ("**options", "*rest", False),
    ],
)
def test_arguments_may_only_grow(earlier: str, today: str, is_accepted: bool) -> None:
    assert accepts(today, earlier) == is_accepted


def test_what_released_experiments_read_inside_a_world_is_still_there() -> None:
    world = World(seed=1, start=1_000 * SECOND)
    world.add("a")
    world.start("a")
    job = submit_job(world, Submit(source="a", sink="a", shards=1, estimate_s=60.0))
    world.run_for(SECOND)
    for start, paths in INSIDE.items():
        attrgetter(*paths)(eval(start, {"world": world, "name": "a", "job": job}))
    # The experiment `filing-1m` reads the `host` of each item of `split.children`.
    assert "children" in SplitState.__annotations__ and "host" in ChildJob.__annotations__
