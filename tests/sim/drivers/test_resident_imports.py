"""A simulated resident program has only the sent files, and a process's state of its own."""

import atexit
import importlib
import json
import logging
import sys
from importlib.machinery import PathFinder
from pathlib import Path
from textwrap import dedent

import pytest

from sim import Simulation
from sim.drivers.programs import sent_modules
from sim.scenario.errors import Unsupported
from tests.sim.drivers.lone_program import PAIR

pytestmark = pytest.mark.long

TRY_IMPORT = """
    def watch(client):
        while True:
            try:
                from {module} import NAME
            except ImportError:
                NAME = "missing"
            print(NAME, importlib.util.find_spec("{module}".partition(".")[0]) is not None)
            time.sleep(60)
"""


@pytest.fixture
def mesh(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "meta_path", list(sys.meta_path))
    with Simulation(PAIR, 1, allow_commands=True) as mesh:
        mesh.run_for(5)
        yield mesh
    for name in [each for each in sys.modules if each.startswith(("ships", "hulls"))]:
        del sys.modules[name]


def write(path, text=""):
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    Path(path).write_text(dedent(text))


def start(mesh, source, files=(), on=("b",), **options):
    header = "import asyncio, atexit, importlib.util, logging, os, sys, time\n"
    write("fire.py", header + dedent(source))
    client = mesh.client("a")
    client.start_resident("fire", "fire:watch", on=on, files=["fire.py", *files], **options)
    mesh.run_for(5)
    return client


def printed(mesh):
    return mesh.client("a").resident_logs("fire")[0]["log"].splitlines()


class EditableHook:
    """Finds one package outside `sys.path`, as the hook of an editable install does."""

    def __init__(self, name, folder):
        self.name = name
        self.folder = folder

    def find_spec(self, name, path=None, target=None):
        return PathFinder.find_spec(name, [self.folder]) if name == self.name else None


def install_editable(monkeypatch, name, route, requires=""):
    """Make a project with a src layout, and install it for development."""
    project = Path(f"{name}-project").absolute()
    write(project / f"src/{name}/__init__.py")
    write(project / f"src/{name}/kinds.py", "NAME = 'developer'")
    info = Path(f"site-packages/{name}-9.dist-info")
    write(info / "METADATA", f"Metadata-Version: 2.1\nName: {name}\nVersion: 9\n{requires}")
    source = {"url": project.as_uri(), "dir_info": {"editable": True}}
    write(info / "direct_url.json", json.dumps(source))
    monkeypatch.syspath_prepend(info.parent.absolute())
    if route == "hook":
        sys.meta_path.append(EditableHook(name, str(project / "src")))
    else:
        write(f"site-packages/{name}.pth", str(project / "src"))
        write(info / "RECORD", f"{name}.pth,,")
        monkeypatch.syspath_prepend(project / "src")


@pytest.mark.parametrize("route", ["path", "hook"])
def test_the_developers_package_is_missing_before_and_after_the_test_imports_it(
    mesh, monkeypatch, route
):
    install_editable(monkeypatch, "ships", route)
    start(mesh, TRY_IMPORT.format(module="ships.kinds"))
    kinds = importlib.import_module("ships.kinds")
    mesh.run_for(70)
    assert printed(mesh) == ["missing False"] * 2
    assert sys.modules["ships.kinds"] is kinds


@pytest.mark.parametrize("route", ["path", "hook"])
def test_a_requirement_may_be_editable_and_so_may_its_own_requirement(mesh, monkeypatch, route):
    install_editable(monkeypatch, "hulls", route)
    install_editable(monkeypatch, "ships", route, "Requires-Dist: hulls; extra == 'all'")
    start(mesh, TRY_IMPORT.format(module="hulls.kinds"), requirements=["ships[all]"])
    assert printed(mesh) == ["developer True"]


def test_a_src_layout_has_the_sent_code_data_and_version(mesh, monkeypatch):
    install_editable(monkeypatch, "ships", "hook")
    install_editable(monkeypatch, "hulls", "path")
    kinds = importlib.import_module("ships.kinds")
    write("src/ships/__init__.py")
    write("src/ships/data/model", "weights")
    write("src/ships/plugins/night.py", "NAME = 'sent'")
    write("src/ships-1.dist-info/METADATA", "Metadata-Version: 2.1\nName: ships\nVersion: 1\n")
    source = """
        from importlib import metadata, resources
        from ships.plugins.night import NAME

        def watch(client):
            print(NAME, (resources.files("ships") / "data/model").read_text())
            print(metadata.version("ships"), list(metadata.distributions(name="hulls")))
            print(importlib.util.find_spec("ships.kinds"), bool(metadata.version("meshd-orbit")))
            time.sleep(600)
    """
    start(mesh, source, ["src"], env={"PYTHONPATH": "src"})
    assert printed(mesh) == ["sent weights", "1 []", "None True"]
    assert sys.modules["ships.kinds"] is kinds
    assert "ships.plugins" not in sys.modules


def test_a_subprocess_does_not_inherit_the_tests_python_path(mesh, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", "/of/the/test")
    start(mesh, "def watch(client): print(os.environ.get('PYTHONPATH')); time.sleep(600)")
    assert printed(mesh) == ["None"]


def test_a_module_from_the_programs_folder_stays_its_own(mesh):
    source = """
        def watch(client):
            (client.folder / "ships_plugin.py").write_text("NAME = 'uploaded'")
            sys.path.append(str(client.folder))
            import ships_plugin
            time.sleep(1)
            print(sys.modules["ships_plugin"].NAME)
            time.sleep(600)
    """
    start(mesh, source)
    assert printed(mesh) == ["uploaded"]
    assert "ships_plugin" not in sys.modules


def test_the_finder_of_a_library_serves_the_test_too(mesh, monkeypatch):
    library = """
        import sys

        class Finder:
            def find_spec(self, *_): ...

        sys.meta_path.append(Finder())
    """
    write("site-packages/hulls.py", library)
    monkeypatch.syspath_prepend(Path("site-packages").absolute())
    start(mesh, "import hulls\ndef watch(client): time.sleep(600)")
    assert isinstance(sys.meta_path[-1], sys.modules["hulls"].Finder)


def test_a_step_without_an_import_searches_no_modules(mesh, monkeypatch):
    start(mesh, "async def watch(client):\n    while True: await asyncio.sleep(1)")
    searches = []
    search = sent_modules.SentModules._private_names
    monkeypatch.setattr(
        sent_modules.SentModules, "_private_names", lambda self: searches.append(1) or search(self)
    )
    mesh.run_for(100)
    assert len(searches) < 5


def test_a_wheel_is_refused_because_simulations_install_nothing(mesh):
    write("ships-1.0-py3-none-any.whl")
    with pytest.raises(Unsupported, match="simulated nodes install nothing"):
        start(mesh, "def watch(client): ...", requirements=["ships-1.0-py3-none-any.whl"])


def test_each_program_has_its_own_root_logger_and_the_test_still_gets_warnings(mesh, caplog):
    source = """
        def watch(client):
            logging.basicConfig(filename=client.folder / "log", level=logging.DEBUG)
            time.sleep(1)
            logging.getLogger("fire").debug("detail")
            logging.warning(os.environ["MESHD_WORKER_NODE"])
            time.sleep(600)
    """
    before = (logging.root.level, list(logging.root.handlers))
    start(mesh, source, on=["a", "b"])
    assert (logging.root.level, logging.root.handlers) == before
    assert not logging.getLogger("fire").isEnabledFor(logging.DEBUG)
    assert sorted(caplog.messages) == ["a", "b"]
    for node in "ab":
        lines = (mesh.resident_folder(node, "fire") / "log").read_text().splitlines()
        assert lines == ["DEBUG:fire:detail", f"WARNING:root:{node}"]


@pytest.mark.parametrize(
    ("define", "sleep"),
    [
        ("def", "time.sleep"),
        ("async def", "await asyncio.sleep"),
        ("async def", "await trio.sleep"),
    ],
)
def test_exit_handlers_run_for_five_seconds_at_a_stop_and_not_at_a_crash(mesh, define, sleep):
    source = f"""
        import trio

        def count():
            for step in range(9):
                with open(os.environ["MESHD_FOLDER"] + "/steps", "a") as file:
                    file.write(str(step))
                time.sleep(2)

        {define} watch(client):
            atexit.register(count)
            {sleep}(600)
    """
    registered = atexit._ncallbacks()
    client = start(mesh, source)
    mesh.kill("b", lasting=1)
    mesh.run_for(30)
    client.stop_resident("fire")
    mesh.run_for(30)
    assert (mesh.resident_folder("b", "fire") / "steps").read_text() == "012"
    assert client.resident("fire")["nodes"][0]["state"] == "stopped"
    assert atexit._ncallbacks() == registered


@pytest.mark.parametrize(
    ("define", "library", "error"),
    [("def", "trio", "is not async"), ("async def", "curio", "must be asyncio or trio")],
)
def test_a_library_that_cannot_apply_fails_the_start(mesh, define, library, error):
    """The client refuses a plain function if it has the code, so the variable is set alone."""
    client = start(mesh, f"{define} watch(client): ...")
    client.update_resident("fire", env={"MESHD_LIBRARY": library})
    mesh.run_for(5)
    assert error in client.resident("fire")["nodes"][0]["error"]
