"""Tests that the modules beside a script are imported, hashed and kept as a part of it."""

import hashlib
import shutil
import sys
from pathlib import Path

import pytest

from sim.experiment import open_scenario, prepare
from sim.report.run_folder import files_digest, files_of, read_record, write_run
from sim.scenario.actions import Wipe
from sim.scenario.errors import ScenarioError
from sim.scenario.script_actions import may_do
from sim.scenario.script_modules import own_modules
from sim.scenario.script_source import script_use
from sim.sweep.trial import Trial, run_trial, trials_of
from tests.sim.script_files import PAIR, meshsim, outcome_of, write_script

FILES = {
    "helper.py": "import tools.count\ndef number():\n    return tools.count.step()\n",
    "tools/__init__.py": "",
    "tools/count.py": "from .seen import SEEN\ndef step(): SEEN.append(0); return len(SEEN)",
    "tools/seen.py": "SEEN = [0] * 6",
    "unused.py": "",
}
"""A module that counts its calls from 7 on, with the help of a package."""

COUNTING = "import helper\nmesh.measure('n', helper.number())"
"""The body of a script that imports that module inside its function."""


def trials(path: Path, *seeds: int) -> list[Trial]:
    return trials_of(open_scenario(str(path)), (), "heap", seeds)


def digest(path: Path) -> str:
    document = open_scenario(str(path))
    return files_digest(document.scenario, files_of(document))


@pytest.mark.long
def test_trials_carry_the_modules_and_share_no_state(tmp_path: Path):
    planned = trials(write_script(tmp_path / "own", COUNTING, files=FILES), 1, 2)
    shutil.rmtree(tmp_path / "own")
    outcomes = [run_trial(trial).outcome for trial in planned]
    assert [outcome and outcome.measured for outcome in outcomes] == [{"n": 7}] * 2
    assert not {"helper", "tools", "tools.seen"} & sys.modules.keys()


@pytest.mark.long
def test_modules_of_one_name_do_not_mix(tmp_path: Path):
    body = "mesh.measure('n', helper.N)"
    paths = [
        write_script(tmp_path / name, body, "import helper", files={"helper.py": f"N = {name}"})
        for name in "12"
    ]
    assert [outcome_of(path).measured["n"] for path in paths] == [1, 2]


def test_the_digest_covers_exactly_the_imported_modules(tmp_path: Path):
    path = write_script(tmp_path, COUNTING, files=FILES)
    before = digest(path)
    (tmp_path / "unused.py").write_text("x = 1")
    assert digest(path) == before
    (tmp_path / "tools/seen.py").write_text("SEEN = [0] * 5")
    assert digest(path) != before


def test_a_script_without_modules_keeps_the_digest_of_earlier_releases(tmp_path: Path):
    path = write_script(tmp_path, "import random", files={"random.py": "", "unused.py": ""})
    assert digest(path) == hashlib.blake2b(path.read_bytes() + b"\0\0", digest_size=16).hexdigest()


@pytest.mark.long
def test_a_run_folder_repeats_without_the_original_modules(tmp_path: Path):
    (trial,) = trials(write_script(tmp_path / "own", COUNTING, files=FILES), 1)
    run = run_trial(trial).as_run(trial)
    assert run is not None
    write_run(tmp_path / "run", run)
    shutil.rmtree(tmp_path / "own")
    repeat = tmp_path / "run/repeat.toml"
    assert outcome_of(repeat).measured == {"n": 7}
    assert digest(repeat) == read_record(tmp_path / "run").files_digest


@pytest.mark.long
def test_a_neighbour_does_not_replace_an_installed_module(tmp_path: Path):
    files = {f"{name}.py": "raise SystemExit" for name in ("random", "numpy", "colorsys", "sim")}
    path = write_script(tmp_path, "random.random()", "import random, numpy, sim", files=files)
    result = meshsim("run", path, "--no-out")
    assert result.exit_code == 0
    assert f"`import random` finds the installed module; rename {tmp_path}/random" in result.stderr


@pytest.mark.long
@pytest.mark.parametrize(
    ("line", "files"),
    [
        ("importlib.import_module('unused')", {"unused.py"}),
        ("importlib.import_module(f'tools.{part}')", {n for n in FILES if "/" in n}),
        ("importlib.import_module(name)", set(FILES)),
        ("from plain import part", {"plain/part.py"}),
    ],
)
def test_other_ways_to_import_are_followed(tmp_path: Path, line: str, files: set[str]):
    top = "import importlib; name = 'helper'; part = 'seen'"
    path = write_script(tmp_path, line, top, files=FILES | {"plain/part.py": ""})
    assert own_modules(path).keys() == files
    assert outcome_of(path).broken == ()


def test_a_script_may_define_and_pickle_dataclasses(tmp_path: Path):
    path = write_script(tmp_path, "mesh.measure('n', pickle.loads(pickle.dumps(Row(3))).n)")
    rest = "import dataclasses, pickle\n@dataclasses.dataclass\nclass Row:\n    n: 'int'\n"
    path.write_text(path.read_text() + rest)
    assert outcome_of(path).measured == {"n": 3}


WORK = {
    "work/__init__.py": "from .calls import send",
    "work/calls.py": """
        async def send(m):
            m.measure("own", 1)
            await m.send("a", "b")
        async def submit(m):
            await m.submit("a", "b", shards=1)
        async def misspell(m):
            await m.sned("a", "b")
        async def wipe(m):
            await m.do("wipe", nodes="b")
        class Camera:
            async def shoot(self, m):
                await m.publish("a", "picture")
    """,
}
"""A package whose functions take the mesh."""


@pytest.mark.parametrize(
    ("top", "call", "members"),
    [
        ("import work", "work.send", {"send", "measure"}),
        ("from work import send as go", "go", {"send", "measure"}),
        ("from work import calls", "calls.submit", {"submit"}),
        ("import work.calls as c", "c.submit", {"submit"}),
        ("from work.calls import *", "submit", None),
        ("from work.calls import send, submit; send = submit", "send", None),
        ("from work.calls import Camera", "Camera().shoot", None),
    ],
)
def test_the_analysis_follows_the_mesh_or_gives_up(
    tmp_path: Path, top: str, call: str, members: set[str] | None
):
    use = script_use(write_script(tmp_path, f"await {call}(mesh)", top, files=WORK))
    assert (use.is_complete, use.members) == (members is not None, members or set())


def test_the_actions_of_a_module_count_for_the_mode(tmp_path: Path):
    path = write_script(tmp_path, "await work.calls.wipe(mesh)", "import work", files=WORK)
    assert may_do(open_scenario(str(path)).scenario, tmp_path, Wipe)
    assert outcome_of(path).mode == "full"


@pytest.mark.long
def test_expectations_and_names_are_checked_in_modules(tmp_path: Path):
    def script(function: str, metric: str) -> Path:
        scenario = PAIR | {"expect": {metric: 1}}
        body = f"await work.calls.{function}(mesh)"
        files = {name: text.partition("async def wipe")[0] for name, text in WORK.items()}
        return write_script(tmp_path, body, "import work", scenario=scenario, files=files)

    assert outcome_of(script("send", "own")).mode == "paths"
    with pytest.raises(ScenarioError, match="no metric is called 'onw'"):
        prepare(open_scenario(str(script("send", "onw"))))
    with pytest.raises(ScenarioError, match=r"calls\.py:8: the mesh has no 'sned'"):
        outcome_of(script("misspell", "packets_sent"))


def test_a_module_reads_the_data_beside_it_in_a_sweep(tmp_path: Path):
    (tmp_path / "tools").mkdir()
    (tmp_path / "tools/n.txt").write_text("3")
    (tmp_path / "tools/__init__.py").write_text(
        "from pathlib import Path\nN = int(Path(__file__).with_name('n.txt').read_text())\n"
    )
    path = write_script(tmp_path, "import tools\nmesh.measure('n', tools.N)")
    (trial,) = trials_of(open_scenario(str(path)), (), "heap", [1])
    assert run_trial(trial).outcome.measured == {"n": 3}
    assert (tmp_path / "tools/n.txt").read_text() == "3"
