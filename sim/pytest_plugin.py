"""A pytest plugin with the fixtures `make_mesh`, for meshes, and `sim_clock`, for simulated time.

Install pytest 8 or later and pytest-trio beside meshd. Put this line into `conftest.py`:

    pytest_plugins = ["sim.pytest_plugin"]

Then save this as `test_clock.py`, and run `pytest`:

    import trio

    async def test_an_hour_takes_no_time(sim_clock):
        await trio.sleep(3600)
        assert sim_clock.now_ns == 3600 * 10**9

    def test_a_packet_arrives(make_mesh):
        cables = [{"between": ["a", "b"]}]
        mesh = make_mesh({"members": ["a", "b"], "cables": cables, "duration": "1m"})
        mesh.run_for(3)
        sent = mesh.send("a", "b")
        mesh.run_for(1)
        mesh.claim(mesh.packet(sent).arrived_at is not None, "the packet arrives")

With `pytest --mesh-driver real`, the meshes consist of real daemons. `--mesh-seeds 100` runs each
test with 100 seeds, `--mesh-twice` checks that a seed repeats, and `--mesh-shrink` minimises the
random faults of a failure.

The plugin marks each async test that uses either fixture for pytest-trio, which passes any fixture
that is a trio clock to `trio.run`. Other async tests are left alone.
"""

from __future__ import annotations

import shutil
import warnings
from collections import Counter
from collections.abc import Generator, Iterable, Iterator, Mapping
from contextlib import ExitStack
from functools import partial
from inspect import iscoroutinefunction
from os import PathLike
from pathlib import Path
from traceback import walk_tb
from typing import TYPE_CHECKING, Any
from unittest import SkipTest

import pytest

from protocols.errors import MeshError
from sim.drivers.clocks import SimClock
from sim.pytest_support.failures import failure_message, first_error, plot_command, rerun_command
from sim.pytest_support.journal import MeshJournal, MeshJournalEntry
from sim.pytest_support.reruns import (
    ITEM_RUN,
    ItemRun,
    check_determinism,
    fault_lines,
    run_item,
    shrink_faults,
    tear_down_wider_scopes,
)
from sim.scenario.errors import Unsupported, UnsupportedWait

if TYPE_CHECKING:
    from sim.pytest_support.journaled_simulation import JournaledSimulation
    from sim.simulation import Simulation

SEEDS_MAX = 100_000
"""Maximum of `--mesh-seeds`, because pytest collects a test for each seed before it runs any."""


class MeshFactory:
    """The value of the fixture `make_mesh`, which makes the meshes of one test and closes them."""

    def __init__(self, driver: str, seed: int, folder: Path, run: ItemRun | None = None) -> None:
        self.driver = driver
        """The driver that `--mesh-driver` has selected: "heap" or "real"."""
        self.seed = seed
        """The test's seed, from which its own random choices should follow too."""
        self._run = run or ItemRun()
        self._run.options = f"--mesh-driver {driver} --mesh-seed {seed}"
        self._run.folder = folder
        self._journal = MeshJournal(folder / "journal")
        self._journal.path.touch()
        self._folder = folder
        self._meshes: list[JournaledSimulation] = []
        self._reported_claims: Counter[str] = Counter()
        self._reported_warnings: set[str] = set()
        self._has_failed = False

    def __call__(
        self,
        scenario: Mapping[str, Any] | str | PathLike[str],
        seed: int | None = None,
        **options: Any,
    ) -> Simulation:
        """Return a new `Simulation`, which is closed when the test ends.

        Args:
            scenario: A dictionary, a path or the name of a bundled scenario.
            seed: The random seed; by default that of `--mesh-seed` or `--mesh-seeds`.
            **options: Other arguments of `Simulation`, such as `allow_commands`. A `driver` takes
                the place of `--mesh-driver`. Without one, the options of real daemons apply only
                under `--mesh-driver real`, so that the same test also runs on simulated nodes.
        """
        # Suites without meshes need not wait for this import.
        from sim.pytest_support.journaled_simulation import JournaledSimulation

        if "driver" not in options and self.driver == "heap":
            for key in ("logs", "processes", "speed"):
                options.pop(key, None)
        number = len(self._meshes) + 1
        folder = self._folder / str(number)
        if options.setdefault("driver", self.driver) == "real":
            options.setdefault("logs", folder)
            folder = self._folder / f"{number}-run"
        options.update(scenario=scenario, seed=self.seed if seed is None else seed)
        label = f"mesh {number}"
        mesh = JournaledSimulation(self._journal, label, folder, self._run.omitted, **options)
        self._meshes.append(mesh)
        self._warn(mesh.warnings)
        return mesh

    def _warn(self, messages: Iterable[str]) -> None:
        """Pass the warnings of meshes on to pytest, once each, except in the shrinker's trials."""
        for message in () if self._run.omitted else messages:
            if message not in self._reported_warnings:
                self._reported_warnings.add(message)
                warnings.warn(message, stacklevel=3)

    def check_claims(self) -> None:
        """Fail the test if it has made a false claim that has not been reported yet."""
        if claims := self._false_claims() - self._reported_claims:
            self._reported_claims += claims
            pytest.fail("\n".join(claims.elements()), pytrace=False)

    def _entries(self) -> list[MeshJournalEntry]:
        """Return the entries of the journal, which the run keeps after `close` has removed it."""
        if self._journal.path.exists():
            self._run.entries = self._journal.read()
        return self._run.entries

    def _false_claims(self) -> Counter[str]:
        texts = [text for mesh in self._meshes for text in mesh.failed_claims]
        texts += [entry.value for entry in self._entries() if entry.kind == "claim"]
        return Counter(f"false claim: {text}" for text in texts)

    def on_failure(
        self, item: pytest.Item, call: pytest.CallInfo[None], report: pytest.TestReport
    ) -> None:
        """Save the runs, and add their folders, seed, faults and false claims to the report."""
        self._reported_claims = self._false_claims()
        claims = list(self._reported_claims)
        self._run.failure = self._run.failure or (report.when, *_cause(call), *claims[:1])
        if self._run.omitted:  # Nobody reads the reports of the shrinker's trials.
            return
        self._has_failed = True
        command = rerun_command(item, self.driver, self.seed)
        failure = (item.nodeid, self.seed, failure_message(item, call, report), command)
        lines = [
            f"mesh {number}: {self._run.options}; "
            + ("" if mesh.seed == self.seed else f"its own seed is {mesh.seed}; ")
            + _save_run(mesh, failure)
            for number, mesh in enumerate(self._meshes, 1)
        ]
        if not lines:
            logs = f"; any logs are in {self._folder}" if self.driver == "real" else ""
            lines = [f"{self._run.options}; no mesh has started{logs}"]
        lines += fault_lines(self._entries(), self._folder)
        report.sections.append(("meshes", "\n".join(lines + claims)))

    def close(self) -> None:
        """Close every mesh, even if one raises, and remove the logs unless the test has failed."""
        with ExitStack() as stack:
            if not self._has_failed and self._false_claims() == self._reported_claims:
                stack.callback(shutil.rmtree, self._folder)
            stack.callback(self._journal.path.unlink, missing_ok=True)
            stack.callback(self._entries)
            for mesh in self._meshes:
                stack.callback(mesh.close)
        self._warn(entry.value for entry in self._run.entries if entry.kind == "warning")


def _save_run(mesh: JournaledSimulation, failure: tuple[str, int, str, str]) -> str:
    """Save the run of a failed test, and say where its files are and how to draw it."""
    from sim.report.program_log_file import PROGRAM_LOG_FILE  # It imports much of the simulator.

    lines = [f"the logs are in {mesh.logs}"] if mesh.logs else []
    try:
        folder = mesh.save_failure(*failure)
    except (MeshError, OSError) as error:
        return "\n".join([*lines, f"the run is not saved: {error}"])
    lines.append(f"the run is saved in {folder}")
    if (folder / PROGRAM_LOG_FILE).exists():
        lines.append(f"the log of its programs is {folder / PROGRAM_LOG_FILE}")
    return "\n".join([*lines, "to draw the run with this failure:", f"    {plot_command(folder)}"])


_FACTORY = pytest.StashKey[MeshFactory]()
"""The key under which a test holds its factory, from its setup until its last report."""


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the options that choose the driver, the seeds and the reruns of `make_mesh`."""
    group = parser.getgroup("meshd")
    group.addoption(
        "--mesh-driver",
        choices=("heap", "real"),
        default="heap",
        help="Run the meshes of make_mesh on simulated nodes (heap, the default) or real daemons.",
    )
    group.addoption(
        "--mesh-seed", type=int, default=1, help="Random seed of those meshes. The default is 1."
    )
    group.addoption(
        "--mesh-seeds",
        type=int,
        metavar="N",
        help="Run each test that uses make_mesh with N seeds, counting from --mesh-seed.",
    )
    group.addoption(
        "--mesh-twice",
        action="store_true",
        help="Run each such test twice with its seed, and fail it if the traces differ.",
    )
    group.addoption(
        "--mesh-shrink",
        action="store_true",
        help="Rerun each failed test with fewer random faults, and show those that it needs.",
    )


def pytest_configure(config: pytest.Config) -> None:
    """Refuse options that cannot work."""
    options = config.option
    if options.mesh_seeds is not None and options.mesh_seeds < 1:
        raise pytest.UsageError(f"--mesh-seeds must be at least 1, not {options.mesh_seeds}")
    if (options.mesh_seeds or 0) > SEEDS_MAX:
        limit = f"--mesh-seeds must be at most {SEEDS_MAX}, not {options.mesh_seeds}"
        raise pytest.UsageError(f"{limit}: for more, run pytest again with a higher --mesh-seed")
    if options.mesh_driver == "real" and (options.mesh_twice or options.mesh_shrink):
        reason = "--mesh-twice and --mesh-shrink need runs that repeat exactly"
        raise pytest.UsageError(f"{reason}: leave out --mesh-driver real")
    if options.mesh_shrink and config.getoption("usepdb", False):
        raise pytest.UsageError("--pdb would stop in each rerun of --mesh-shrink: give only one")


@pytest.hookimpl(trylast=True)
def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Make a test of its own for each seed of `--mesh-seeds`, which xdist can then distribute."""
    options = metafunc.config.option
    if options.mesh_seeds and "_mesh_seed" in metafunc.fixturenames:
        seeds = range(options.mesh_seed, options.mesh_seed + options.mesh_seeds)
        metafunc.parametrize("_mesh_seed", seeds, indirect=True, ids="seed{}".format)


def pytest_itemcollected(item: pytest.Item) -> None:
    """Hand an async test that uses our fixtures to pytest-trio, which needs a mark for it."""
    if not isinstance(item, pytest.Function) or not iscoroutinefunction(item.function):
        return
    has_other_loop = item.get_closest_marker("asyncio") or item.get_closest_marker("anyio")
    if "sim_clock" in item.fixturenames or (
        "make_mesh" in item.fixturenames and not has_other_loop
    ):
        item.add_marker("trio")


def pytest_runtest_protocol(item: pytest.Item, nextitem: pytest.Item | None) -> bool | None:
    """Run a test as often as `--mesh-twice` and `--mesh-shrink` need, and report it once."""
    options = item.config.option
    if not (options.mesh_twice or options.mesh_shrink):
        return None
    if not isinstance(item, pytest.Function) or "make_mesh" not in item.fixturenames:
        return None
    item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
    first = run_item(item)
    reports = first.reports
    if options.mesh_shrink and first.failure and first.faults:
        if "subtests" in item.fixturenames:
            text = "A test with subtests is not shrunk, because each rerun would report them."
        else:
            text = shrink_faults(first, partial(run_item, item))
        failed = next((each for each in reports if each.failed), reports[1])
        failed.sections.append(("fewest faults", text))
    elif options.mesh_twice and first.has_passed:
        reports = check_determinism(first, run_item(item))
    if (wider := tear_down_wider_scopes(item, nextitem)).failed:
        if reports[-1].failed:  # pytest expects one report of a test's teardown.
            reports[-1].sections.append(("teardown of wider scopes", wider.longreprtext))
        else:
            reports[-1] = wider
    for report in reports:
        item.ihook.pytest_runtest_logreport(report=report)
    item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)
    return True


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None]:
    """Fail a test that has made a false claim, and skip one that its driver cannot run."""
    __tracebackhide__ = True
    try:
        yield
    except (Exception, BaseExceptionGroup, pytest.skip.Exception, pytest.xfail.Exception) as error:
        if _FACTORY not in item.stash:
            raise
        reason = _skip_reason(error)
        if reason is None:
            if isinstance(error, pytest.xfail.Exception) or item.get_closest_marker("xfail"):
                item.stash[_FACTORY].check_claims()  # Another expected failure must not hide one.
            raise
    else:
        reason = None
    if _FACTORY in item.stash:
        item.stash[_FACTORY].check_claims()
    if reason is not None:
        pytest.skip(reason)


# A test's own fixtures may use its meshes too.
pytest_runtest_setup = pytest_runtest_call
pytest_runtest_teardown = pytest_runtest_call


def _skip_reason(error: BaseException) -> str | None:
    """Return why a test cannot run, or None if the error is or contains a real failure."""
    if isinstance(error, BaseExceptionGroup):
        reasons = [_skip_reason(each) for each in error.exceptions]
        return None if None in reasons else reasons[0]
    if isinstance(error, UnsupportedWait):
        return None
    return str(error) if isinstance(error, Unsupported | SkipTest | pytest.skip.Exception) else None


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[None]
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Pass each failure of a test to its factory."""
    report = yield
    if _FACTORY in item.stash:
        if report.failed:
            item.stash[_FACTORY].on_failure(item, call, report)
        if isinstance(report.longrepr, tuple):  # A skip should name the test, not this plugin.
            report.longrepr = (str(item.path), (item.location[1] or 0) + 1, report.longrepr[2])
        if report.when == "teardown":
            del item.stash[_FACTORY]
    return report


def _cause(call: pytest.CallInfo[None]) -> tuple[object, ...]:
    """Return the type and the line of an exception. Its message may vary with the faults."""
    if call.excinfo is None:
        return ()
    error = first_error(call.excinfo.value)
    frames = [(frame.f_code, line) for frame, line in walk_tb(error.__traceback__)]
    # Helpers such as `pytest.fail` raise at one line for all their callers.
    shown = [each for each in frames if "__tracebackhide__" not in each[0].co_varnames]
    return type(error), *shown[-1:]


@pytest.fixture
def _mesh_seed(request: pytest.FixtureRequest) -> int:
    """Return the test's seed: one of `--mesh-seeds`, or else that of `--mesh-seed`."""
    return int(getattr(request, "param", request.config.option.mesh_seed))


@pytest.fixture
def make_mesh(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory, _mesh_seed: int
) -> Iterator[MeshFactory]:
    """Return a function that makes a `Simulation` from a scenario, and takes its arguments.

    A false `claim` fails the test, and a call that the driver does not support skips it. A failed
    test shows its seed, its random faults and the command that draws its run, and keeps its logs.
    Everything else is removed when the test ends.
    """
    options = request.config.option
    run = request.node.stash.get(ITEM_RUN, None)
    parameters = request.node.callspec.params if hasattr(request.node, "callspec") else {}
    lacks_seeds = options.mesh_seeds and "_mesh_seed" not in parameters
    if lacks_seeds or ((options.mesh_twice or options.mesh_shrink) and run is None):
        advice = "make it a plain test that has make_mesh among its own or its fixtures' arguments"
        request.node.warn(pytest.PytestWarning(f"this test runs once, with one seed: {advice}"))
    factory = MeshFactory(options.mesh_driver, _mesh_seed, tmp_path_factory.mktemp("mesh"), run)
    request.node.stash[_FACTORY] = factory
    yield factory
    factory.close()


@pytest.fixture
def sim_clock() -> SimClock:
    """Return a simulated trio clock that starts at 0 and skips ahead whenever all tasks wait.

    The clock does not advance while a `trio.to_thread` call is running. Use `sim_clock.call_at` to
    schedule a callback.
    """
    return SimClock(seed=0)
