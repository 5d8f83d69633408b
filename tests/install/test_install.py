"""The installations of the manual, without a compiler, up to a finished job.

They ask the package index. The sources are a copy, which is gone before the commands run.
"""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from meshd.base.distribution import OPTIONAL_MODULES, installed_version
from meshd.examples import DIGITS
from tests.docs.blocks import BLOCKS, ROOT
from tests.docs.page_reader import faults_of
from tests.install.conftest import run
from tests.install.lower_bounds import SMOKE_TESTS, lower_bounds


def check_commands(commands: Path, folder: Path) -> None:
    meshd, home = commands / "meshd", ("--home", folder / "home")
    assert run(commands / "meshsim", "--version", cwd=folder) == f"meshsim {installed_version()}\n"
    run(meshd, "up", "--detach", *home, cwd=folder)
    try:
        ended = run(meshd, "job", "submit", DIGITS / "digits.job.toml", "--json", *home, cwd=folder)
        assert json.loads(ended)["status"] == "completed"
    finally:
        run(meshd, "down", *home, cwd=folder)


@pytest.mark.long
@pytest.mark.extended
def test_make_install_replaces_the_old_distribution_and_runs_a_job(
    sources: Path, tmp_path: Path
) -> None:
    prefix = tmp_path / "my prefix"
    run(sys.executable, "-m", "venv", prefix / "lib/meshd", cwd=tmp_path)
    (packages,) = prefix.glob("lib/meshd/lib/*/site-packages")
    old = packages / "meshd-0.1.0.dist-info"
    old.mkdir()
    (old / "METADATA").write_text("Metadata-Version: 2.1\nName: meshd\nVersion: 0.1.0\n")
    (old / "RECORD").write_text(f"meshd/start.py,,\n{old.name}/METADATA,,\n{old.name}/RECORD,,\n")

    assert "export PATH=" in run("make", "install", f"PREFIX={prefix}", cwd=sources)
    shutil.rmtree(sources)
    assert [path.name for path in (old, packages / "pytest") if path.exists()] == []
    assert run(prefix / "lib/meshd/bin/python", "-m", "uv", "--version", cwd=tmp_path)
    check_commands(prefix / "bin", tmp_path)
    run("make", "uninstall", f"PREFIX={prefix}", cwd=ROOT)
    assert list(prefix.glob("*/*")) == []


@pytest.mark.extended
@pytest.mark.long
def test_the_line_for_uv_runs_a_job(
    sources: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With the Python of the tests, so that uv need not fetch one."""
    typed = [
        step.typed for block in BLOCKS if block.page == "docs/install.md" for step in block.steps
    ]
    words = next(shlex.split(line) for line in typed if line.startswith("uv tool install"))
    words[words.index("--python") + 1] = sys.executable
    monkeypatch.setenv("UV_TOOL_DIR", str(tmp_path / "tools"))
    monkeypatch.setenv("UV_TOOL_BIN_DIR", str(tmp_path / "bin"))
    monkeypatch.setenv("UV_SYSTEM_CERTS", "1")
    run(sys.executable, "-m", *words, cwd=sources)
    shutil.rmtree(sources)
    check_commands(tmp_path / "bin", tmp_path)


@pytest.mark.alone
@pytest.mark.extended
@pytest.mark.long
@pytest.mark.parametrize("origin", ["wheel", "git"])
def test_a_wheel_and_a_git_url_run_the_demo_and_tutorials_without_the_checkout(
    origin, sources, tmp_path, tmp_path_factory, monkeypatch
):
    monkeypatch.setenv("UV_SYSTEM_CERTS", "1")
    uv = (sys.executable, "-m", "uv")
    if origin == "wheel":
        run(*uv, "build", "--wheel", "--out-dir", tmp_path, cwd=sources)
        (package,) = map(str, tmp_path.glob("*.whl"))
    else:
        git = ("git", "-c", "user.name=test", "-c", "user.email=", "-c", "commit.gpgsign=false")
        for words in ("init", "add --all", "commit --message sources"):
            run(*git, *words.split(), cwd=sources)
        package = f"git+{sources.as_uri()}"
    shutil.copy(sources / "install.lock", tmp_path)
    run(*uv, "venv", "--python", sys.executable, "own", cwd=tmp_path)
    install = ("pip", "install", "--python", "own/bin/python", "--overrides", "install.lock")
    run(*uv, *install, package, cwd=tmp_path)
    shutil.rmtree(sources)
    commands = tmp_path / "own/bin"
    job = json.loads(run(commands / "meshd", "demo", "--json", cwd=tmp_path))["job"]
    assert job["completed"] == job["shards"] and job["matches_local"]
    run(commands / "meshsim", "run", "quickstart", cwd=tmp_path)
    assert list(tmp_path.glob("runs/**/*.html"))
    run(*uv, *install, "pytest", cwd=tmp_path)
    for name in ("application", "fleet-size"):
        tutorial = [block for block in BLOCKS if block.page == f"docs/tutorials/{name}.md"]
        assert tutorial
        assert faults_of(tutorial, tmp_path_factory.mktemp("r"), commands) == []


@pytest.mark.extended
@pytest.mark.long
def test_make_run_installs_for_users_and_make_setup_adds_the_tools(sources: Path) -> None:
    pytest_command = sources / ".venv/bin/pytest"
    assert "Usage: meshd demo" in run("make", "run", "ARGS=--help", cwd=sources)
    assert not pytest_command.exists()
    (sources / ".venv/own-file").touch()
    run("make", "setup", cwd=sources)
    assert pytest_command.exists() and (sources / ".venv/own-file").exists()
    assert "Installing" not in run("make", "run", "ARGS=--help", cwd=sources)


@pytest.mark.parametrize(
    ("targets", "locks"),
    [
        ("run run check run check", ["install.lock", "requirements.lock"]),
        ("check run check", ["requirements.lock"]),
    ],
)
def test_make_installs_each_lock_once_in_either_order(
    targets: str, locks: list[str], tmp_path: Path
) -> None:
    """The installer and the programs of the environment are stand-ins."""
    for name in ("Makefile", "pyproject.toml", "install.lock", "requirements.lock"):
        shutil.copy(ROOT / name, tmp_path)
    (tmp_path / ".venv").mkdir()
    stand_ins = ("INSTALLER=echo", "BIN=true ", "VENV=.venv")
    printed = "".join(run("make", each, *stand_ins, cwd=tmp_path) for each in targets.split())
    assert [word for word in printed.split() if word.endswith(".lock")] == locks


CLIENT_PACKAGES = ("anyio", "cloudpickle", "msgspec", "packaging", "psutil", "tomlkit", "uv")
"""The dependencies that the manual installs for the client alone."""


def client_line() -> str:
    """Return the command that installs the client's dependencies, with their lower bounds."""
    bounds = lower_bounds()
    return shlex.join(["pip", "install", *(f"{name}>={bounds[name]}" for name in CLIENT_PACKAGES)])


def test_the_manual_gives_the_lower_bounds_for_the_client() -> None:
    assert client_line() in [step.typed for block in BLOCKS for step in block.steps]


@pytest.mark.long
def test_the_client_imports_no_other_dependency() -> None:
    """The checks of a command import two modules of the workers."""
    program = (
        "import sys; from meshd.client import Job, Mesh; import meshd.client.executor\n"
        "import meshd.host.workers.child.limits, meshd.host.workers.child.run_folder\n"
        "from importlib.metadata import packages_distributions as owners\n"
        "print(*(each for name, all in owners().items() if name in sys.modules for each in all))"
    )
    imported = set(run(sys.executable, "-c", program, cwd=ROOT).split()) & lower_bounds().keys()
    assert {"msgspec"} <= imported <= set(CLIENT_PACKAGES)


def test_every_dependency_has_a_lower_bound_and_a_smoke_test() -> None:
    bounds = lower_bounds()
    assert [name for name, bound in bounds.items() if bound is None] == []
    assert sorted(" ".join(SMOKE_TESTS.values()).split()) == sorted(bounds)
    for test in SMOKE_TESTS:
        file, _, function = test.partition("::")
        assert f"def {function}" in (ROOT / file).read_text(encoding="utf-8")


@pytest.mark.extended
@pytest.mark.long
def test_client_installs_alone_as_the_manual_says(sources: Path, tmp_path: Path) -> None:
    blocks = [[step.typed for step in block.steps] for block in BLOCKS]
    (lines,) = [typed for typed in blocks if client_line() in typed]
    python = tmp_path / "own/bin/python"
    run(sys.executable, "-m", "venv", tmp_path / "own", cwd=tmp_path)
    for line in lines:
        run(python, "-m", *shlex.split(line), cwd=sources)
    shutil.rmtree(sources)
    meshd = (sys.executable, "-m", "meshd.cli")
    program = (
        "from pathlib import Path; from meshd.client import Mesh\n"
        "with Mesh(Path('home')).executor(requirements=['numpy']) as pool:\n"
        "    print(pool.submit(lambda: int(__import__('numpy').arange(5).sum())).result())"
    )
    run(*meshd, "up", "--detach", "--allow-command", "--home", "home", cwd=tmp_path)
    try:
        assert run(python, "-c", program, cwd=tmp_path) == "10\n"
    finally:
        run(*meshd, "down", "--home", "home", cwd=tmp_path)


def test_without_a_suitable_python_uv_is_asked_for_one(tmp_path: Path) -> None:
    """Stand-ins: Pythons that fail the check of their version, and a uv without a network."""
    python = '[ "$1" = --version ] && echo Python 3.15.0'
    programs = {f"python3{minor}": python for minor in ("", ".14")}
    for name, script in (programs | {"uv": 'echo "uv $*"; exit 1'}).items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    command = ["make", "install", "PREFIX=~/there"]
    environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "HOME": str(tmp_path)}
    done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True)
    assert "Python 3.15.0: taking 3.14 through uv\nuv python install 3.14\n" in done.stdout
    assert "PYTHON=" in done.stderr and done.returncode
    assert (tmp_path / "there/bin").is_dir()


@pytest.mark.parametrize(
    ("on_path", "fetched", "taken"),
    [("14 15", "", "14"), ("13 15", "14", "14"), ("13 15", "", None)],
)
def test_only_the_projects_python_is_taken(on_path, fetched, taken, tmp_path: Path) -> None:
    """The stand-ins of Python pass only the check of their version, and uv may fetch one."""
    scripts = dict.fromkeys(("python3", "python3.14"), "exit 1")
    scripts["uv"] = f'[ "$2" = install ] || echo {tmp_path}/fetched' if fetched else "exit 1"
    minors = {f"python3.{minor}": minor for minor in on_path.split()}
    for name, minor in (minors | {"python3": on_path[-2:], "fetched": fetched}).items():
        pretend = f"import sys; sys.version_info = (3, {minor}, 0);"
        scripts[name] = (
            f'case "$*" in --version) echo Python 3.{minor};; '
            f'*version_info*) {sys.executable} -S -c "{pretend} ${{2#*;}}";; *) exit 1;; esac'
        )
    for name, script in scripts.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    command = ["sh", "meshd/install.sh", "editable", tmp_path / "env", "install.lock"]
    environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
    done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True)
    assert re.findall(r"Making .* with Python 3.(\d+)", done.stdout) == ([taken] if taken else [])


def test_users_get_the_versions_that_the_tests_run_with() -> None:
    users, developers = (
        {line.split()[0] for line in (ROOT / name).read_text().splitlines() if "==" in line}
        for name in ("install.lock", "requirements.lock")
    )
    assert "fastecdsa==4.0.0" in users and users < developers


def test_the_users_lock_overrides_what_the_project_overrides() -> None:
    """uv reads `tool.uv` only in a checkout, so tools, wheels and Git URLs rely on the lock."""
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["uv"]
    lines = (ROOT / "install.lock").read_text().splitlines()
    requirements = [Requirement(line.removesuffix("\\")) for line in lines if line[0] != " "]
    locked = {each.name: each for each in requirements}
    for override in map(Requirement, settings["override-dependencies"]):
        pin = locked[override.name]
        assert pin.marker == override.marker
        assert override.marker or next(iter(pin.specifier)).version in override.specifier


def test_an_override_of_our_own_dependency_keeps_its_range() -> None:
    """uv applies an override to every requirement, also to those of meshd."""
    document = tomllib.loads((ROOT / "pyproject.toml").read_text())
    ours = {each.name: each for each in map(Requirement, document["project"]["dependencies"])}
    overrides = map(Requirement, document["tool"]["uv"]["override-dependencies"])
    assert [each for each in overrides if ours.get(each.name, each) != each] == []


def test_the_parts_pin_what_the_complete_lock_pins() -> None:
    whole, node, runtimes = (
        set(re.split(r"\n(?=\w)", (ROOT / f"{name}.lock").read_text().strip()))
        for name in ("install", "node", "runtimes")
    )
    assert node | runtimes < whole and not node & runtimes
    left_out = {entry.partition("==")[0] for entry in whole - node}
    assert left_out >= set(OPTIONAL_MODULES.values())


def test_unknown_parts_are_refused_before_anything_is_installed(tmp_path: Path) -> None:
    command = ["make", "install", "PARTS=nodes", f"PREFIX={tmp_path}"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    assert done.returncode and "PARTS must be" in done.stderr and not any(tmp_path.iterdir())
