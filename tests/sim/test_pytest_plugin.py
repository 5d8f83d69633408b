"""Follows the instructions of the pytest plugin in an empty project."""

import os
import re
import shlex
import subprocess
import sys
from html import unescape
from pathlib import Path
from textwrap import dedent
from types import SimpleNamespace

import psutil
import pytest

import sim.pytest_plugin
from sim.pytest_support.failures import MESSAGE_MAX
from sim.pytest_support.journal import MeshJournalEntry
from sim.pytest_support.reruns import RERUNS_MAX, ItemRun, shrink_faults
from sim.report.run_folder import read_record

pytestmark = pytest.mark.long

MANUAL = Path(__file__).parents[2] / "docs" / "design" / "determinism.md"


SUITE = """
import os, signal
from pathlib import Path
import psutil, pytest, trio

@pytest.fixture
def mesh(make_mesh):
    cables = [{"between": ["a", "b"]}]
    scenario = {"members": ["a", "b"], "cables": cables, "duration": "5m"}
    mesh = make_mesh(scenario, processes=1)
    with open("pids", "a") as pids, open("homes", "a") as homes:
        print(*(each.pid for each in psutil.Process().children(recursive=True)), file=pids)
        print(mesh.homes, file=homes)
    return mesh

def arrives(mesh):
    sent = mesh.send("a", "b")
    mesh.run_for(1)
    return mesh.packet(sent).arrived_at is not None

def test_plain(mesh):
    mesh.claim(any(arrives(mesh) for _ in range(60)), "a packet arrives")
    mesh.cut("a", "b")
    mesh.claim(not arrives(mesh), "none crosses a cut")

async def test_trio(mesh):
    await trio.sleep(0)
    assert any(arrives(mesh) for _ in range(60))

async def test_one_driver_only(mesh, make_mesh):
    is_heap = mesh.driver == "heap"
    async with trio.open_nursery():
        make_mesh({"members": ["a"]}, driver="heap", speed=2) if is_heap else mesh.state("a")

def test_false_claim(mesh):
    assert any(arrives(mesh) for _ in range(60))
    mesh.claim(False, "pigs fly")
    pytest.skip("a skip hides no false claim")

def test_interrupted(mesh):
    os.kill(os.getpid(), signal.SIGINT)
    mesh.run_for(60)
"""
"""A user's tests, of which two pass, one is skipped, one fails and the last gets Ctrl-C."""

OPENING = """
import copy, multiprocessing, os, pickle, unittest
import pytest, trio

LAB = {"members": ["a", "b"], "cables": [{"between": ["a", "b"]}], "duration": "1m"}
"""

CLAIMS = """
def lie(mesh):
    mesh.claim(False, "pigs fly")

def unpickled(mesh):
    return pickle.loads(pickle.dumps(mesh))

@pytest.mark.parametrize("clone", [copy.copy, unpickled, lambda mesh: mesh.copy().copy()])
def test_failed_copy(make_mesh, clone):
    lie(clone(make_mesh(LAB)))

def test_failed_process(make_mesh):
    with multiprocessing.get_context("fork").Pool(1) as pool:
        pool.apply(lie, [make_mesh(LAB)])

def skip_test(reason):
    raise unittest.SkipTest(reason)

@pytest.mark.parametrize("leave", [pytest.skip, pytest.xfail, skip_test])
class TestLeaving:
    def test_failed_test(self, make_mesh, leave):
        lie(make_mesh(LAB))
        leave("no GPU")

    def test_failed_subtest(self, make_mesh, subtests, leave):
        lie(make_mesh(LAB))
        with subtests.test():
            leave("no GPU")

@pytest.mark.xfail(raises=KeyError)
def test_failed_unlike_expected(make_mesh):
    lie(make_mesh(LAB))
    raise KeyError

@pytest.mark.xfail(strict=True)
def test_xfail_as_expected(make_mesh):
    lie(make_mesh(LAB))

def test_failed_swapped(make_mesh):
    make_mesh(LAB).claim("pigs fly", False)

@pytest.fixture
def skipping(make_mesh):
    lie(make_mesh(LAB).copy())
    pytest.skip("no GPU")

def test_error_in_setup(skipping): ...

@pytest.fixture
def outliving():
    yield (meshes := [])
    lie(*meshes)

def test_error_in_teardown(outliving, make_mesh):
    outliving.append(make_mesh(LAB).copy())
"""
"""A user's tests with false claims. The name of each begins with its right verdict."""

SEEDS = """
def test_without_a_mesh(): ...

class TestSteady:
    async def test_steady(self, make_mesh, tmp_path):
        assert not vars(self) and not list(tmp_path.iterdir())
        self.file = (tmp_path / "used").touch()
        mesh = make_mesh(LAB)
        mesh.random_faults(5)
        mesh.run_for(5)

def test_unsteady(make_mesh):
    mesh = make_mesh(LAB)
    mesh.run_for(3)
    mesh.client("a").send("b", os.urandom(8) if mesh.seed == 4 else b"")

async def test_fragile(make_mesh):
    mesh = make_mesh(LAB)
    faults = mesh.random_faults(20, kinds="flap") + mesh.copy().random_faults(20, kinds="crash")
    assert len(faults) > 1, "another failure, which must not mislead the shrinker"
    assert mesh.seed != 5 or all(each["do"] != "kill" for each in faults)
"""
"""A user's tests, of which one is not deterministic with seed 4, and one fails with seed 5."""

RERUNS = """
@pytest.fixture(scope="session")
def key():
    open("set-up-once", "x").close()
    yield os.urandom(8)
    raise OSError("the key is stuck")

def test_many_faults(make_mesh):
    make_mesh(LAB | {"duration": "1h"}).random_faults("1h", kinds="flap", long_faults=False)
    assert False

def test_last(make_mesh, key):
    make_mesh(LAB).restart("b")
"""
"""A user's tests, with many faults, a fault that does nothing, and a fixture of session scope."""

FAILURES = """
def test_markup(make_mesh):
    mesh = make_mesh(LAB)
    mesh.claim(True, "all is well")
    mesh.finish()
    assert "<script>" == "</pre>"

async def test_in_a_block(make_mesh):
    async with trio.open_nursery():
        with make_mesh(LAB) as mesh:
            mesh.run_for(2.5)
            raise ValueError("x" * 10_000)

def test_closed(make_mesh):
    make_mesh(LAB).close()
    assert False
"""
"""A user's tests that fail after a run that has passed, in a `with` block, and after `close`."""

CONFTEST = {"conftest.py": 'pytest_plugins = ["sim.pytest_plugin"]'}


def run_pytest(folder: Path, files: dict[str, str], *arguments: str) -> str:
    for name, text in files.items():
        (folder / name).write_text(text, encoding="utf-8")
    environment = {key: value for key, value in os.environ.items() if "PYTEST" not in key}
    options = ["-W", "error::pytest.PytestWarning", "-rs", f"--basetemp={folder / 'kept'}"]
    done = subprocess.run(
        [sys.executable, "-m", "pytest", *options, *arguments],
        cwd=folder,
        env=environment,
        capture_output=True,
        text=True,
        check=False,
    )
    return done.stdout + done.stderr


def test_the_example_passes_in_an_empty_project(tmp_path: Path):
    blocks = re.findall(r"(?:^ {4}.*\n\n?)+", sim.pytest_plugin.__doc__ or "", re.MULTILINE)
    conftest, example = map(dedent, blocks)
    manual = MANUAL.read_text(encoding="utf-8")
    assert conftest.strip() in manual
    (in_manual,) = re.findall(r"`test_clock.py`:\n\n```python\n(.*?)```", manual, re.DOTALL)
    files = {"conftest.py": conftest, "test_clock.py": example, "test_manual.py": in_manual}
    said = run_pytest(tmp_path, files)
    assert "3 passed" in said, said


@pytest.mark.parametrize("driver", ["heap", pytest.param("real", marks=pytest.mark.extended)])
def test_one_file_has_the_same_verdicts_under_both_drivers(tmp_path: Path, driver: str):
    files = {**CONFTEST, "test_mine.py": SUITE}
    said = run_pytest(tmp_path, files, "--mesh-driver", driver, "--mesh-seed", "7")
    assert "1 failed, 2 passed, 1 skipped in" in said, said
    assert "KeyboardInterrupt" in said
    assert "false claim: pigs fly" in said
    assert re.search(r"SKIPPED .*test_mine.py.*driver", said), said
    (kept,) = (tmp_path / "kept").glob("mesh[0-9]*")
    assert re.search(f"--mesh-driver {driver} --mesh-seed 7; .* {re.escape(str(kept))}", said)
    assert (kept / "1" / ("a.log" if driver == "real" else "result.json")).read_text()
    homes = (tmp_path / "homes").read_text().splitlines()
    assert not any(Path(each).exists() for each in homes)
    pids = set(map(int, (tmp_path / "pids").read_text().split()))
    left = [each for each in psutil.process_iter(["status"]) if each.pid in pids]
    assert all(each.info["status"] == psutil.STATUS_ZOMBIE for each in left)


def test_a_failed_test_names_the_command_that_draws_its_failure(tmp_path: Path):
    project = tmp_path / "my project"
    project.mkdir()
    files = {**CONFTEST, "test_mine.py": OPENING + FAILURES}
    said = run_pytest(project, files, "--color=yes", "--mesh-seed=7", "--mesh-seeds=1")
    assert "the run is not saved: the mesh was closed before the failure" in said, said
    first, second = re.findall(r"to draw the run with this failure:\n(.*)", said)

    drawn = subprocess.run(first, shell=True, capture_output=True, text=True, check=True)
    page = Path(drawn.stdout.strip()).read_text(encoding="utf-8")
    top = page[page.index("<body>") : page.index("<section>")]
    assert "<title>✗ Test failed" in page
    assert "test_mine.py::test_markup[seed7] failed with seed 7, after 60 s of mission" in top
    assert "AssertionError: assert '<script>' == '</pre>'" in unescape(top)
    assert 'test_mine.py:11: assert "<script>" == "</pre>"' in unescape(top)
    assert not any(text in top for text in ("<script>", "x1b", "As expected", "Warnings"))
    rerun = "pytest 'test_mine.py::test_markup[seed7]' --mesh-seed 7 --mesh-seeds 1"
    assert f"<pre>{rerun}</pre>" in unescape(page)
    assert not read_record(Path(shlex.split(first)[-1])).met

    (failure,) = read_record(Path(shlex.split(second)[-1])).failed_tests
    assert failure.at_s == 2.5
    assert "ValueError: xxx" in failure.message
    assert failure.message[MESSAGE_MAX:] == " [...]"


def test_the_options_of_real_daemons_do_not_skip_a_simulated_test(tmp_path: Path):
    make_mesh = sim.pytest_plugin.MeshFactory("heap", 1, tmp_path)
    options = {"allow_commands": True, "logs": tmp_path, "processes": 1, "speed": 5}
    with make_mesh({"members": ["a", "b"]}, **options) as mesh:
        assert mesh.driver == "heap"


@pytest.mark.skipif(pytest.version_tuple < (9,), reason="subtests need pytest 9")
def test_no_false_claim_passes(tmp_path: Path):
    said = run_pytest(tmp_path, {**CONFTEST, "test_mine.py": OPENING + CLAIMS}, "-rfEx")
    verdicts = re.findall(r"^(FAILED|ERROR|XFAIL) \S+::test_([a-z]+)", said, re.MULTILINE)
    right = [name for verdict, name in verdicts if verdict.lower() == name]
    assert right == ["failed"] * 12 + ["error"] * 2 + ["xfail"], said
    assert "2 errors" in said, said


@pytest.mark.extended
@pytest.mark.parametrize("workers", ["0", "2"])
def test_seeds_are_run_twice_and_their_failures_shrunk(tmp_path: Path, workers: str):
    options = ["--mesh-seed=4", "--mesh-seeds=2", "--mesh-twice", "--mesh-shrink", "-n", workers]
    said = run_pytest(tmp_path, {**CONFTEST, "test_mine.py": OPENING + SEEDS}, *options)
    assert "2 failed, 5 passed in" in said, said
    assert "not deterministic: two runs with --mesh-driver heap --mesh-seed 4 differ" in said
    drawing = r"--mesh-seed 5; .*\nto draw the run with this failure:\n.*meshsim plot .*\n"
    assert re.search(drawing + r"random faults of mesh 1:\n +mesh.do.*'cut'", said), said
    fewest = said.partition("fewest faults")[2]
    assert "fails in the same way with 2 of its" in fewest, said
    assert re.search(r"of a copy of mesh 1:\n +mesh.do.*'kill'", fewest), said
    assert len(list((tmp_path / "kept").rglob("mesh[0-9]*"))) == 1


@pytest.mark.extended
@pytest.mark.parametrize(
    "options", ["--mesh-seeds=0", "--mesh-twice --mesh-driver=real", "--mesh-shrink --pdb"]
)
def test_options_that_cannot_work_are_refused(tmp_path: Path, options: str):
    assert run_pytest(tmp_path, CONFTEST, *options.split()).startswith("ERROR: --")


def test_reruns_share_wider_fixtures_and_reports_are_short(tmp_path: Path):
    said = run_pytest(tmp_path, {**CONFTEST, "test_mine.py": OPENING + RERUNS}, "--mesh-twice")
    assert re.search(r"1 failed, 1 passed, \d warnings?, 1 error", said), said
    assert "OSError: the key is stuck" in said and "FileExistsError" not in said
    assert "`restart` of b did nothing" in said
    ((count, file),) = re.findall(r"All (\d+) are in (.*)", said)
    assert said.count("mesh.do(") == 10 < int(count) == Path(file).read_text().count("mesh.do(")


def test_too_many_seeds_are_refused():
    options = SimpleNamespace(mesh_seeds=sim.pytest_plugin.SEEDS_MAX + 1)
    with pytest.raises(pytest.UsageError, match="--mesh-seeds must be at most"):
        sim.pytest_plugin.pytest_configure(SimpleNamespace(option=options))


def test_the_shrinker_stops_at_its_limit():
    entries = [MeshJournalEntry("fault", "mesh 1", {"at": at}) for at in range(RERUNS_MAX)]
    passing = [ItemRun()] * RERUNS_MAX
    text = shrink_faults(ItemRun(entries=entries, failure=("call",)), lambda omitted: passing.pop())
    assert f"has stopped after {RERUNS_MAX} runs" in text
