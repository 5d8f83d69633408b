"""Tests of what a forked worker inherits from a script or shares with it, on a real daemon."""

import errno
import gc
import json
import multiprocessing
import os
import resource
import shutil
import sqlite3
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import Future
from contextlib import chdir, closing, contextmanager, suppress
from pathlib import Path
from typing import Any

import joblib
import numpy as np
import pytest

from meshd.apps.executor import environment, inheritance, script_folder
from meshd.client import Mesh
from meshd.client.executor import MeshExecutor, PoolWorker
from tests.cli.conftest import meshd, up
from tests.patience import HUNG_S, until

pytestmark = pytest.mark.long

INHERITED = (
    *("hash seed", "time zone", "decimal context", "umask", "locale", "warning filters", "csv"),
    *("recursion limit", "digits", "socket timeout", "garbage collection", "logging", "random"),
    *("numpy errors", "numpy printing", "pandas options", "argv", "path", "optimization"),
    *("signal handlers", "resource limits", "decorators", "passed variable", "threads", "atexit"),
    *("working directory", "module variables", "patches", "switch"),
)
"""The questions of `inherited_script.py` to which a process pool is the authority."""

REFUSED = {
    "open file": "files that are not opened for reading",
    "socket": "cannot pickle 'socket'",
    "Pipe": "a Pipe of multiprocessing",
    "Value": "a Value or Array of multiprocessing",
    "RawArray": "a Value or Array of multiprocessing",
    "Lock": "a Lock, Event or Semaphore of multiprocessing",
    "Queue": "a Queue of multiprocessing",
    "Manager": "cannot reach the script's Manager",
    "SharedMemory": "cannot reach the script's SharedMemory",
    "context variable": "ContextVar",
    "environment variable": "SET_BEFORE_IMPORT, which may be a secret",
}
"""The words that name the cause, for each object that cannot be sent."""


@pytest.fixture(scope="module")
def home(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    folder = tmp_path_factory.mktemp("inherit")
    try:
        (folder / "gates").mkdir()
        share = f"--share={folder}/gates:rw"
        up(folder / "home", "--name", "ann", "--allow-command", "--slots", "2", share)
        yield folder / "home"
    finally:
        meshd("down", home=folder / "home")


@pytest.fixture
def seen(home: Path) -> Path:
    """Return an empty folder that workers can see and write too."""
    return Path(tempfile.mkdtemp(dir=home.parent / "gates"))


@pytest.fixture(scope="module")
def runs(home: Path, tmp_path_factory: pytest.TempPathFactory) -> dict[str, Any]:
    """Return the script's answers under each kind of pool, and the executor's warnings."""
    script = Path(__file__).with_name("inherited_script.py")
    found = {}
    for kind in ("fork", "mesh"):
        run = subprocess.run(
            [sys.executable, "-P", script, kind, "--flag"],
            cwd=tmp_path_factory.mktemp(kind),
            env=os.environ | {"MESHD_HOME": str(home), "PYTHONHASHSEED": "77", "INHERITED": "1"},
            capture_output=True,
            text=True,
            timeout=HUNG_S,
            check=False,
        )
        assert run.returncode == 0, run.stderr
        # The forked workers of Python 3.14 run their own exit handlers.
        output = run.stdout.removeprefix("a worker's exit\n") if kind == "fork" else run.stdout
        found[kind] = json.loads(output)
        found["warnings"] = run.stderr.splitlines()
    return found


class TestScript:
    """Tests that share one run of a script."""

    @pytest.mark.parametrize("name", INHERITED)
    def test_call_sees_what_a_forked_worker_sees(self, runs: dict[str, Any], name: str) -> None:
        assert runs["mesh"][name] == runs["fork"][name]

    @pytest.mark.parametrize("name", REFUSED)
    def test_object_of_one_machine_is_refused(self, runs: dict[str, Any], name: str) -> None:
        assert REFUSED[name] in runs["mesh"][name]

    def test_warnings_name_what_stays_and_nothing_else(self, runs: dict[str, Any]) -> None:
        causes = [": SET_BEFORE_IMPORT; pass those that calls need in env=", "numpy.random.seed"]
        assert [sum(cause in line for line in runs["warnings"]) for cause in causes] == [1] * 2
        assert len(runs["warnings"]) == 2
        assert "secret-value" not in json.dumps(runs)


def test_changed_variables_travel_or_raise(home: Path, tmp_path: Path) -> None:
    run = subprocess.run(
        [sys.executable, "-P", Path(__file__).with_name("changing_script.py")],
        cwd=tmp_path,
        env=os.environ | {"MESHD_HOME": str(home)},
        capture_output=True,
        text=True,
        timeout=HUNG_S,
        check=False,
    )
    assert run.returncode == 0, run.stderr
    answers = json.loads(run.stdout)
    assert answers["script"]["same"]["price"] == 190
    for seen in (answers["executor"], answers["job"]):
        assert seen["same"] == answers["script"]["same"]
        assert seen["random"] != answers["script"]["random"]
        for name in ("tariff.HOOK", "tariff.CONFIG['lock']", "TOKEN"):
            assert name in seen[name] and "secret-value" not in seen[name]
    assert answers["initializer"] == [20, 6]
    assert "read-only" in answers["memmap"]


def test_call_fails_without_a_setting(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    absent = inheritance.SETTINGS["locale"]._replace(read=lambda _: {"LC_TIME": "xx_YY"})
    monkeypatch.setitem(inheritance.SETTINGS, "locale", absent)
    with Mesh(home).executor(1) as executor, pytest.raises(RuntimeError, match="lacks xx_YY"):
        executor.submit(abs, 1).result(HUNG_S)


def test_variables_are_found_without_the_c_library(monkeypatch: pytest.MonkeyPatch) -> None:
    def missing(name: None) -> None:
        raise OSError

    monkeypatch.setenv("SET_LATER", "1")
    monkeypatch.setattr(environment.ctypes, "CDLL", missing)
    assert "SET_LATER" in environment._assigned_variables()


def test_workers_follow_python_optimize() -> None:
    flags = type("Flags", (), {"optimize": 2})
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(inheritance, "sys", type("Sys", (), {"flags": flags}))
        assert inheritance.interpreter_environment(0)["PYTHONOPTIMIZE"] == "2"


@pytest.mark.extended
def test_settings_of_plots_and_estimators_arrive(home: Path) -> None:
    import matplotlib
    import sklearn

    def settings() -> tuple[float, bool]:
        return matplotlib.rcParams["font.size"], sklearn.get_config()["assume_finite"]

    with (
        matplotlib.rc_context({"font.size": 7}),
        sklearn.config_context(assume_finite=True),
        Mesh(home).executor(1) as executor,
    ):
        assert executor.submit(settings).result() == (7, True)


def write(name: str, text: str, mode: str = "w") -> None:
    with Path(name).open(mode) as file:
        file.write(text)


def without_inotify() -> None:
    """Make a worker compare its whole folder after each call, as it does on macOS."""
    for each in gc.get_objects():
        if type(each).__name__ == "_Inotify":
            each._descriptor = -1


@pytest.fixture(scope="class")
def pool(home: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[MeshExecutor]:
    """Open two workers in a new folder, of which the second has no inotify."""
    with chdir(tmp_path_factory.mktemp("script")):
        Path("sent.txt").write_text("sent")
        with Mesh(home).executor(2, files=["sent.txt"]) as executor:
            executor.wait_for_workers(2, HUNG_S)[1].submit(bound(without_inotify)).result()
            yield executor


def bound(function: Any) -> Any:
    """Return a copy of a function of this module that workers load without importing it."""
    return type(function)(function.__code__, function.__globals__, None, function.__defaults__)


save = bound(write)
"""`write`, for workers."""


@contextmanager
def gate_on(worker: PoolWorker, folder: Path) -> Iterator[Future[None]]:
    """Yield the future of a call that ends only after the block, and so holds up its dependants."""
    opened = folder / "gate"

    def wait() -> None:
        while not opened.exists():
            time.sleep(0.01)

    try:
        yield worker.submit(wait)
    finally:
        wait_for_next_file_time(folder)  # An older file would count as one that the worker lacks.
        opened.touch()


def wait_for_next_file_time(folder: Path) -> None:
    """Wait until the coarse clock of file times has passed the present moment."""
    now = time.time_ns()
    path = folder / "clock"
    until(lambda: path.write_text("tick") and path.stat().st_ctime_ns > now, HUNG_S)


class TestFolder:
    """Tests that share one executor and one folder."""

    def test_workers_hash_alike(self, pool: MeshExecutor) -> None:
        assert len({worker.submit(hash, "word").result() for worker in pool.workers}) == 1

    @pytest.mark.parametrize("index", [0, 1])
    def test_files_come_back_and_reach_later_calls(self, pool: MeshExecutor, index: int) -> None:
        writer = pool.workers[index]
        reader = pool.workers[1 - index]
        path = Path(f"made-{index}/deep/file")
        writer.submit(os.makedirs, path.parent).result()
        for text in ("one", "two", "", "x" * 2_500_000):
            writer.submit(path.write_text, text).result()
            assert path.read_text() == reader.submit(path.read_text).result() == text
        reader.submit(shutil.rmtree, path.parts[0]).result()
        assert not Path(path.parts[0]).exists()
        assert not writer.submit(os.path.exists, path.parts[0]).result()

    def test_file_of_a_mapped_call_is_there_with_its_result(self, pool: MeshExecutor) -> None:
        def touch(name: str) -> str:
            time.sleep(0.2 * name.endswith("50"))  # The calls before it are answered meanwhile.
            Path(name).touch()
            return name

        names = [f"mapped-{n}" for n in range(200)]
        assert all(Path(name).exists() for name in pool.map(touch, names))

    def test_call_saves_into_a_folder_of_the_script(
        self, pool: MeshExecutor, caplog: pytest.LogCaptureFixture
    ) -> None:
        Path("plots").mkdir()
        Path("plots/old").write_text("old")
        pool.workers[0].submit(save, "plots/old", "new").result()
        assert Path("plots/old").read_text() == "new" and not caplog.messages
        Path("plots/other").touch()
        for _ in range(2):
            with pytest.raises(FileNotFoundError, match=r"workers lack.*plots/other"):
                pool.workers[0].submit(lambda: [*Path("plots").iterdir()]).result()

    def test_file_written_just_before_a_call_is_no_conflict(
        self, pool: MeshExecutor, caplog: pytest.LogCaptureFixture
    ) -> None:
        for number in range(30):
            path = Path(f"draft-{number}")
            path.write_text("old")
            pool.workers[0].submit(save, path.name, "new").result()
            assert path.read_text() == "new" and not caplog.messages

    def test_appends_of_all_workers_and_of_the_caller_add_up(self, pool: MeshExecutor) -> None:
        write("log", "caller\n")
        for lines in (range(10), range(10, 20)):
            calls = [pool.workers[n % 2].submit(save, "log", f"{n}\n", "a") for n in lines]
            assert [call.result() for call in calls] == [None] * 10
        first, *rest = Path("log").read_text().split()
        assert (first, sorted(map(int, rest))) == ("caller", list(range(20)))

    def test_one_of_two_writers_wins_whole(self, pool: MeshExecutor) -> None:
        for call in [each.submit(save, "both", str(each.index) * 9) for each in pool.workers]:
            call.result()
        assert [path.read_text() for path in Path().glob("both*")] in (["0" * 9], ["1" * 9])

    def test_file_that_the_caller_has_changed_is_kept(self, pool: MeshExecutor, seen: Path) -> None:
        worker = pool.workers[0]
        with gate_on(pool.workers[1], seen) as gate:
            calls = [worker.submit(lambda _: Path("mine").write_text("call"), gate)]
            calls.append(worker.submit(os.remove, "sent.txt"))
            wait_for_next_file_time(seen)
            write("mine", "caller")
            write("sent.txt", "edited")
        errors = [call.exception(HUNG_S) for call in calls]
        texts = [Path(name).read_text() for name in ("mine", "mine.from-call-1", "sent.txt")]
        assert texts == ["caller", "call", "edited"]
        assert "mine is kept because your program" in str(errors[0])
        assert "a call deleted sent.txt, which is kept" in str(errors[1])

    def test_database_grows_across_workers_but_one_that_they_lack_is_kept(
        self, pool: MeshExecutor
    ) -> None:
        def insert(name: str) -> Any:
            with closing(sqlite3.connect(name)) as database, database:
                database.execute("create table if not exists t (n)")
                return database.execute("insert into t values (1)").lastrowid

        assert [each.submit(insert, "new.db").result() for each in pool.workers * 2] == [1, 2, 3, 4]
        assert (insert("new.db"), insert("old.db"), insert("old.db")) == (5, 1, 2)
        with pytest.raises(FileExistsError, match=r"old\.db is kept"):
            pool.submit(insert, "old.db").result()
        assert insert("old.db") == 3

    @pytest.mark.parametrize("probe", ["open", "exists", "is_file"])
    def test_call_that_missed_a_file_does_not_replace_it(
        self, pool: MeshExecutor, probe: str
    ) -> None:
        def count(name: str) -> None:
            text = ""
            with suppress(FileNotFoundError):
                has_file = {"open": bool, "exists": os.path.exists}.get(probe)
                if has_file(name) if has_file else Path(name).is_file():
                    text = Path(name).read_text()
            Path(name).write_text(f"{text}+")

        ledger = Path(f"ledger-{probe}")
        ledger.write_text("+++")
        with pytest.raises(FileNotFoundError, match=f"workers lack.*{ledger}"):
            pool.submit(count, ledger.name).result()
        assert ledger.read_text() == "+++"

    def test_listing_fails_only_if_it_lacks_a_file_of_the_caller(self, pool: MeshExecutor) -> None:
        Path("only-here.csv").touch()
        with pytest.raises(FileNotFoundError, match=r"only-here\.csv"):
            pool.submit(lambda: list(Path().glob("only-*.csv"))).result()
        pool.submit(save, "only-saved.out", "").result()
        assert len(pool.submit(lambda: list(Path().glob("only-*.out"))).result()) == 1

    def test_mapped_call_that_lacks_a_file_fails(self, pool: MeshExecutor) -> None:
        Path("seen-150").touch()
        with pytest.raises(FileNotFoundError, match="seen-150"):
            list(pool.map(lambda n: Path(f"seen-{n}").exists(), range(300), timeout=HUNG_S))

    def test_nothing_leaves_the_folder(
        self, pool: MeshExecutor, seen: Path, caplog: pytest.LogCaptureFixture
    ) -> None:
        worker = pool.workers[0]
        Path("link").symlink_to(seen / "target")
        with pytest.raises(PermissionError, match="symbolic link"):
            worker.submit(save, "link", "text").result()
        worker.submit(os.symlink, "log", "made-link").result()
        worker.submit(tempfile.mkstemp).result()
        with pytest.raises(OSError, match="saved ~/x, which would be deleted"):
            worker.submit(lambda: Path.home().joinpath("x").touch()).result()
        assert not [*seen.iterdir(), *Path().glob("made-link"), *Path().glob(".*")]
        assert "made-link, which a call has saved, stays" in caplog.text
        for name in ("../up", str(seen / "absolute"), "plots/../log"):
            with pytest.raises(PermissionError):
                pool._session._folder._inside(name)

    def test_file_that_stays_on_a_node_is_named(
        self, pool: MeshExecutor, seen: Path, caplog: pytest.LogCaptureFixture
    ) -> None:
        pool.submit(save, str(seen / "shared"), "text").result()
        assert not caplog.messages
        next(iter(pool._session.links.values()))._check_shared(0, "/srv/absent", 1)
        assert "/srv/absent, which stays on ann" in caplog.text

    def test_full_disk_fails_the_call_and_keeps_the_old_file(self, pool: MeshExecutor) -> None:
        pool.submit(save, "large", "old").result()
        limits = resource.getrlimit(resource.RLIMIT_FSIZE)
        resource.setrlimit(resource.RLIMIT_FSIZE, (1_500_000, limits[1]))
        try:
            error = pool.submit(lambda: Path("large").write_bytes(bytes(3 << 20))).exception()
        finally:
            resource.setrlimit(resource.RLIMIT_FSIZE, limits)
        assert isinstance(error, OSError)
        assert (error.errno, error.filename) == (errno.EFBIG, "large")
        assert Path("large").read_text() == "old" and not list(Path().glob(".meshd*"))

    def test_files_beyond_the_limit_come_back_but_reach_no_other_worker(
        self, pool: MeshExecutor, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
    ) -> None:
        monkeypatch.setattr(script_folder, "FORWARDED_BYTES_MAX", 1 << 20)
        pool.workers[0].submit(lambda: Path("huge").write_bytes(bytes(2 << 20))).result()
        with pytest.raises(FileNotFoundError):
            pool.workers[1].submit(os.stat, "huge").result()
        assert Path("huge").stat().st_size == 2 << 20 and "cannot read the rest" in caplog.text
        Path("huge").unlink()

    def test_long_log_grows_without_being_forwarded(self, pool: MeshExecutor) -> None:
        line = "x" * (script_folder.FORWARDED_LOG_BYTES_MAX + 1)
        for worker in pool.workers:
            worker.submit(save, "long", line, "a").result()
        assert Path("long").read_text() == line * 2
        assert pool.workers[0].submit(os.path.getsize, "long").result() == len(line)

    def test_writes_to_shared_arrays_come_back(
        self, pool: MeshExecutor, seen: Path, caplog: pytest.LogCaptureFixture
    ) -> None:
        table = np.memmap("table", "f8", "w+", shape=(3, 4), order="F")
        private = np.memmap("table", "f8", "c")
        shared = np.frombuffer(multiprocessing.RawArray("d", 2))
        with joblib.parallel_config(backend="meshd"):
            joblib.Parallel(2)(joblib.delayed(np.copyto)(table[n], n + 1) for n in range(3))
        list(pool.map(lambda n: table.__setitem__((n, 0), np.nan), [0, 2]))
        pool.submit(np.copyto, private, 9).result()
        pool.submit(np.copyto, shared[1:], 7).result()
        expected = [[np.nan, 1, 1, 1], [2, 2, 2, 2], [np.nan, 3, 3, 3]]
        assert np.array_equal(table, expected, equal_nan=True) and list(shared) == [0, 7]
        assert "read-only" in str(pool.submit(np.copyto, pool.put(table), 0).exception())
        assert not caplog.messages
        with gate_on(pool.workers[1], seen) as gate:
            calls = [pool.submit(lambda x, _: x.__iadd__(1), shared, gate) for _ in range(2)]
        errors = [str(call.exception(HUNG_S)) for call in calls]
        assert any("several calls wrote to the same elements" in error for error in errors)

    def test_call_that_runs_again_appends_once(self, pool: MeshExecutor, seen: Path) -> None:
        def append_and_die_once() -> None:
            with Path("once").open("a") as file:
                file.write("line\n")
            if not (seen / "died").exists():
                (seen / "died").touch()
                os._exit(1)

        pool.submit(append_and_die_once).result(HUNG_S)
        assert Path("once").read_text() == "line\n"
