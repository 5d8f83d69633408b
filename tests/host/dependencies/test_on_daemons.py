"""Tests of requirements, `meshd run` and function jobs, on a worker that has no network."""

import os
import socket
import subprocess
import sys
import venv
from collections.abc import Iterator
from importlib.util import find_spec
from pathlib import Path

import psutil
import pytest

from meshd.base.python_version import python_platform, python_version
from meshd.client import Job, Mesh, Stage
from meshd.host.dependencies.resolve import resolve
from meshd.host.workers.sandbox.support import kernel_support
from meshd.host.workers.warm_workers import IDLE_S
from protocols.errors import InputError, MeshError
from tests.cli.conftest import CommandRun, meshd, up
from tests.host.dependencies.wheels import make_wheel, offline_settings, wheel_of_installed
from tests.patience import HUNG_S, until

pytestmark = pytest.mark.long

SCRIPT = """# /// script
# dependencies = ["msgspec", "greeter"]
# ///
import importlib.util, os, socket, subprocess, sys
import greeter, msgspec

print(msgspec.json.encode(sys.argv[1:3]).decode(), importlib.util.find_spec("trio"), flush=True)
subprocess.run(["greeter-tool"], check=True)
for attempt in (
    lambda: socket.create_connection(("127.0.0.1", int(sys.argv[-1]))).close(),
    lambda: os.chmod(greeter.__file__, 0o777) or open(greeter.__file__, "w"),
    lambda: open(os.path.join(sys.prefix, "new"), "w"),
    lambda: open(os.path.join(sys.prefix, "..", "..", "identity.key")),
):
    try:
        attempt()
    except OSError:
        print("denied")
"""
"""A script with a compiled dependency, which also reports what its sandbox denies.

Its last argument is a port that is open on the node's loopback interface.
"""

CLIENT = """import importlib.util, helper
from meshd.client import Job, Mesh
assert not any(map(importlib.util.find_spec, ["trio", "numpy", "click"]))
def version(_):
    import greeter
    return greeter.VERSION
with Mesh().executor(requirements=["greeter"]) as pool:
    print(pool.submit(version, 0).result())
job = Job(function=lambda n: helper.double(n), items=range(3), shards=1, requirements=["greeter"])
print(Mesh().submit(job))
"""
"""A program for a client that has only meshd, msgspec, cloudpickle and uv."""


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """Return a folder with wheels, and the homes of a daemon without slots and of its worker."""
    if kernel_support().obstacle:
        pytest.skip("this machine cannot enforce --sandbox strict")
    folder = tmp_path_factory.mktemp("needs")
    (folder / "wheels").mkdir()
    make_wheel(folder / "wheels", "greeter")
    wheel_of_installed(folder / "wheels", "msgspec")
    try:
        up(folder / "desk", "--slots", "0")
        worker = up(folder / "worker", "--name=worker", "--allow-command", "--sandbox", "strict")
        assert meshd("connect", worker["addresses"][0], home=folder / "desk").code == 0
        until(lambda: any(row["slots"] for row in Mesh(folder / "desk").nodes()), 60)
        yield folder
    finally:
        for name in ("desk", "worker"):
            meshd("down", home=folder / name)


def settings(folder: Path) -> dict[str, str]:
    home = {"MESHD_HOME": str(folder / "desk")}
    return offline_settings(folder / "wheels", folder / "cache") | home


def run_script(folder: Path, source: str, *arguments: str) -> CommandRun:
    (folder / "my script.py").write_text(source, encoding="utf-8-sig", newline="\r\n")
    return meshd("run", str(folder / "my script.py"), *arguments, **settings(folder))


@pytest.mark.extended
def test_script_with_a_compiled_dependency_runs_without_a_network(folder: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        run = run_script(folder, SCRIPT, "--", "--on", "é", str(server.getsockname()[1]))
    assert (run.code, run.out) == (0, '["--on","é"] None\n\n' + "denied\n" * 4), run.err


def test_files_pass_between_stages_in_the_strict_sandbox(folder: Path) -> None:
    make = Stage(command=["sh", "-c", "echo file > out/x"])
    read = Stage(command=["cat", "upstream-out/shard-0000/x"], after=["make"])
    assert Mesh(folder / "desk").run(Job(stages={"make": make, "read": read})) == [b"file\n"]


def test_refusals_name_the_package_or_the_versions_and_the_flag(folder: Path) -> None:
    unknown = run_script(folder, "", "--with", "nowhere")
    assert unknown.code == 2
    assert "nowhere" in unknown.err
    header = '# /// script\n# requires-python = "<3"\n# ///\n'
    for run in (run_script(folder, header), run_script(folder, "", "--python", "3.99")):
        assert run.code == 5
        assert python_version() in run.err
        assert "meshd up --python PATH" in run.err


SAYS_VERSION = ("python", "-c", "import greeter, sys; print('%d.%d' % sys.version_info[:2])")
"""A command that needs `greeter`, and prints the version of its Python."""


@pytest.fixture
def desk(folder: Path, monkeypatch: pytest.MonkeyPatch) -> Mesh:
    for name, value in settings(folder).items():
        monkeypatch.setenv(name, value)
    return Mesh()


@pytest.fixture
def earlier_python(monkeypatch: pytest.MonkeyPatch) -> None:
    """Have the client build its work for a Python that no node offers."""
    for module in ("job_building", "resident_program"):
        monkeypatch.setattr(f"meshd.client.{module}.python_version", lambda: "3.10")


@pytest.mark.usefixtures("earlier_python")
def test_pure_wheels_run_under_the_python_that_a_node_has_now(desk: Mesh, folder: Path) -> None:
    job = Job(command=SAYS_VERSION, requirements=["greeter"])
    assert desk.run(job) == [f"{python_version()}\n".encode()]
    make_wheel(folder / "wheels", "old", tag="cp310-none-any")
    for bound in (
        Job(command=SAYS_VERSION, requirements=["greeter", "old"]),
        Job(function=abs, items=[1], requirements=["greeter"]),
    ):
        with pytest.raises(MeshError, match=r"no node offers Python 3\.10"):
            desk.submit(bound)


@pytest.mark.usefixtures("earlier_python")
def test_a_resident_function_with_pure_wheels_runs_under_its_daemons_python(
    desk: Mesh, tmp_path: Path
) -> None:
    (tmp_path / "moved.py").write_text("import greeter, time\ndef main(client): time.sleep(600)")
    options = {"files": ["moved.py"], "folder": tmp_path, "healthy_after_s": 1}
    desk.start_resident("moved", "moved:main", on=["worker"], requirements=["greeter"], **options)
    until(lambda: desk.resident("moved")["nodes"][0]["state"] in ("running", "backoff"), 60)
    assert desk.resident("moved")["status"] == "running"
    desk.stop_resident("moved")


def test_the_doctor_names_the_work_that_needs_one_python(desk: Mesh, folder: Path) -> None:
    make_wheel(folder / "wheels", "capped", python="<3.40")
    for name in ("capped", "greeter"):
        job = Job(command=("python", "-V"), requirements=[name])
        desk.start_resident(name, job.command, on=["worker"], requirements=[name])
        desk.start_standing(name, job, "raw/*", ["worker"])
        desk.start_service(name, job, every_s=600, guardians=1)
    findings = meshd("doctor", "--json", home=folder / "desk").json
    (found,) = (each["found"] for each in findings if each["what"] == "python")
    names = "resident program capped, standing job capped, service capped"
    assert found.endswith(f"Python {python_version()}: {names}")
    for name in ("capped", "greeter"):
        desk.stop_resident(name)
        desk.stop_standing(name)
        desk.stop_service(name)
    assert "capped" not in meshd("doctor", home=folder / "desk").out


@pytest.mark.extended
def test_worker_fetches_only_the_wheels_for_its_platform(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    machine = os.uname().machine
    tags = (f"py3-none-manylinux_2_17_{machine}", "py3-none-macosx_11_0_arm64")
    for tag in tags:
        make_wheel(folder / "wheels", "native", tag=tag)
    for name, value in settings(folder).items():
        monkeypatch.setenv(name, value)
    platforms = (python_platform(), "aarch64-apple-darwin", "riscv64-unknown-linux")
    pythons = [f"python.{python_version()}", f"python.{python_version()}.{sys.version_info.micro}"]
    nodes = {each: [*pythons, f"platform.{each}"] for each in platforms}
    monkeypatch.setattr("meshd.client.requirements.eligible_nodes", lambda *_: nodes)
    job = Job(function=lambda _: __import__("native").TAG, items=[0], requirements=["native"])
    assert Mesh().run(job) == [tags[0]]
    stored = meshd("blob", "ls", "--json", home=folder / "worker").out
    version = pythons[1].removeprefix("python.")
    cids = [resolve(["native"], version, each)[0].cid for each in platforms[:2]]
    assert [cid in stored for cid in cids] == [True, False]


@pytest.mark.extended
def test_function_job_returns_values_in_order_and_reports_the_failing_item(folder: Path) -> None:
    mesh = Mesh(folder / "desk")
    job = Job(function=lambda n: (n, os.write(1, b"x" * n)), items=iter(range(100)), shards=3)
    assert mesh.run(job) == [(n, n) for n in range(100)]
    assert mesh.run(Job(function=abs, items=[])) == []
    with pytest.raises(MeshError, match=r"(?s)ZeroDivisionError.*item 2"):
        mesh.run(Job(function=lambda n: 1 / n, items=[2, 1, 0], shards=1, retries=0))
    with pytest.raises(InputError, match="ran no 'function'"):
        mesh.values(mesh.submit(Job(command=("true",))))
    for wrong in (Job(function=abs), Job(items=[1]), Job(function=abs, items=[1], input="a")):
        with pytest.raises(InputError):
            mesh.submit(wrong)


@pytest.mark.extended
def test_an_initializer_runs_once_in_a_slot_whose_process_ends_with_the_job(
    desk: Mesh, folder: Path
) -> None:
    def load(package: str) -> None:
        global LOADED
        LOADED = (__import__(package).VERSION, os.urandom(8))

    keys = {"initializer": load, "initargs": ["greeter"], "requirements": ["greeter"]}
    id = desk.submit(Job(function=lambda n: (n, LOADED), items=range(32), **keys))
    numbers, loads = zip(*desk.values(id), strict=True)
    assert numbers == tuple(range(32))
    assert len(set(loads)) <= max(row["slots"] for row in desk.nodes())

    def is_kept(process: psutil.Process) -> bool:
        words = process.info["cmdline"] or [""]
        return words[0].startswith(str(folder)) and "--initializer" in words

    until(lambda: not any(map(is_kept, psutil.process_iter(["cmdline"]))), IDLE_S / 3)


@pytest.mark.extended
def test_client_needs_only_a_few_packages_and_its_job_outlives_it(folder: Path) -> None:
    """Links stand in for `pip install`, which `tests/install` runs as the manual says."""
    venv.create(folder / "venv", symlinks=True)
    (packages,) = folder.glob("venv/lib/*/site-packages")
    for name in ("meshd", "protocols", "msgspec", "cloudpickle", "packaging", "tomlkit"):
        spec = find_spec(name)
        assert spec is not None and spec.origin is not None
        (packages / name).symlink_to(Path(spec.origin).parent)
    (folder / "program").mkdir()
    (folder / "program" / "main.py").write_text(CLIENT)
    (folder / "program" / "helper.py").write_text("def double(n):\n import two\n return n * two.N")
    (folder / "program" / "two.py").write_text("import greeter\nN = 2")
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.defpath}"  # This is where uv is.
    command = [folder / "venv/bin/python", folder / "program" / "main.py"]
    environment = settings(folder) | {"PATH": path}
    run = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=HUNG_S)
    assert run.returncode == 0, run.stderr
    version, job = run.stdout.split()
    assert (version, Mesh(folder / "desk").values(job)) == ("1.0", [0, 2, 4])
