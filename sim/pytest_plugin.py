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

With `pytest --mesh-driver real`, the meshes consist of real daemons.

The plugin marks each async test that uses either fixture for pytest-trio, which passes any fixture
that is a trio clock to `trio.run`. Other async tests are left alone.
"""

from __future__ import annotations

import shutil
import warnings
from collections.abc import Generator, Iterator, Mapping
from contextlib import ExitStack
from inspect import iscoroutinefunction
from os import PathLike
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from protocols.errors import MeshError
from sim.drivers.clocks import SimClock
from sim.scenario.errors import Unsupported

if TYPE_CHECKING:
    from sim.simulation import Simulation


class MeshFactory:
    """The value of the fixture `make_mesh`, which makes the meshes of one test and closes them."""

    def __init__(self, driver: str, seed: int, folder: Path) -> None:
        self.driver = driver
        """The driver that `--mesh-driver` has selected: "heap" or "real"."""
        self._seed = seed
        self._folder = folder
        self._meshes: list[Simulation] = []
        self._reported_claims: list[str] = []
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
            seed: The random seed; by default that of `--mesh-seed`.
            **options: Other arguments of `Simulation`, such as `allow_commands`. A `driver` takes
                the place of `--mesh-driver`. Without one, the options of real daemons apply only
                under `--mesh-driver real`, so that the same test also runs on simulated nodes.
        """
        from sim.simulation import Simulation  # Suites without meshes need not wait for this.

        if "driver" not in options and self.driver == "heap":
            for key in ("allow_commands", "logs", "processes", "speed"):
                options.pop(key, None)
        if options.setdefault("driver", self.driver) == "real":
            options.setdefault("logs", self._folder / str(len(self._meshes) + 1))
        mesh = Simulation(scenario, self._seed if seed is None else seed, **options)
        self._meshes.append(mesh)
        for warning in mesh.warnings:
            warnings.warn(warning, stacklevel=2)
        return mesh

    def check_claims(self) -> None:
        """Fail the test if it has made a false claim that has not been reported yet."""
        if (claims := self._false_claims()) != self._reported_claims:
            pytest.fail("\n".join(claims), pytrace=False)

    def _false_claims(self) -> list[str]:
        return [f"false claim: {text}" for mesh in self._meshes for text in mesh.failed_claims]

    def on_report(self, report: pytest.TestReport) -> None:
        """Add the seeds, logs and false claims to the report of a failure, and keep the logs."""
        if not report.passed:  # An expected failure counts as skipped.
            self._reported_claims = self._false_claims()
        if not report.failed:
            return
        self._has_failed = True
        lines = [
            f"mesh {number}: --mesh-driver {mesh.driver} --mesh-seed {mesh.seed}; "
            + _keep_logs(mesh, self._folder / str(number))
            for number, mesh in enumerate(self._meshes, 1)
        ]
        if not lines and self.driver == "real":
            lines = [f"no mesh has started; any logs are in {self._folder}"]
        report.sections.append(("meshes", "\n".join([*lines, *self._reported_claims])))

    def close(self) -> None:
        """Close every mesh, even if one raises, and remove the logs unless the test has failed."""
        with ExitStack() as stack:
            if not self._has_failed and self._false_claims() == self._reported_claims:
                stack.callback(shutil.rmtree, self._folder)
            for mesh in self._meshes:
                stack.callback(mesh.close)


def _keep_logs(mesh: Simulation, folder: Path) -> str:
    """Say where the logs of a mesh are. Simulated nodes have none, so their run is saved."""
    if mesh.logs is not None:
        return f"the logs are in {mesh.logs}"
    try:
        return f"the run is saved in {mesh.save(folder, report=False)}"
    except (MeshError, OSError) as error:
        return f"the run is not saved: {error}"


_FACTORY = pytest.StashKey[MeshFactory]()
"""The key under which a test holds its factory, from its setup until its last report."""


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the options that choose the driver and the seed of `make_mesh`."""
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


def pytest_itemcollected(item: pytest.Item) -> None:
    """Hand an async test that uses our fixtures to pytest-trio, which needs a mark for it."""
    if not isinstance(item, pytest.Function) or not iscoroutinefunction(item.function):
        return
    has_other_loop = item.get_closest_marker("asyncio") or item.get_closest_marker("anyio")
    if "sim_clock" in item.fixturenames or (
        "make_mesh" in item.fixturenames and not has_other_loop
    ):
        item.add_marker("trio")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None]:
    """Fail a test that has made a false claim, and skip one that its driver cannot run."""
    __tracebackhide__ = True
    try:
        yield
    except (Exception, pytest.skip.Exception) as error:
        reason = _skip_reason(error)
        if _FACTORY not in item.stash or reason is None:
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
    return str(error) if isinstance(error, Unsupported | pytest.skip.Exception) else None


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(
    item: pytest.Item,
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Pass each report of a test to its factory."""
    report = yield
    if _FACTORY in item.stash:
        item.stash[_FACTORY].on_report(report)
        if isinstance(report.longrepr, tuple):  # A skip should name the test, not this plugin.
            report.longrepr = (str(item.path), (item.location[1] or 0) + 1, report.longrepr[2])
        if report.when == "teardown":
            del item.stash[_FACTORY]
    return report


@pytest.fixture
def make_mesh(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[MeshFactory]:
    """Return a function that makes a `Simulation` from a scenario, and takes its arguments.

    A false `claim` fails the test, and a call that the driver does not support skips it. A failed
    test shows its seed and keeps its logs. Everything else is removed when the test ends.
    """
    options = request.config.option
    factory = MeshFactory(options.mesh_driver, options.mesh_seed, tmp_path_factory.mktemp("mesh"))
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
