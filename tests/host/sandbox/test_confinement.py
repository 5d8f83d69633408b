"""The confinement of workers for ONNX and WebAssembly, and folders that are exposed to one run."""

import json
import subprocess
from collections.abc import Callable

import pytest

from tests import patience
from tests.host.sandbox.account import UNPRIVILEGED, Account

pytestmark = [pytest.mark.long, pytest.mark.linux("namespaces, Landlock and seccomp")]

PRELUDE = """
import json, os, subprocess, sys, tempfile
from pathlib import Path
from meshd.host.workers.sandbox import policy
from meshd.host.workers.sandbox.confinement import confining
from meshd.host.workers.sandbox.launcher import worker_command
from meshd.host.workers.sandbox.support import KernelSupport
from protocols.errors import MeshError

base = Path(tempfile.mkdtemp())
def made(path):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text("made for this test")
    return path
def command(script, *exposed, **options):
    with confining(sandbox.for_command(own, exposed)) as confine:
        return not subprocess.run(["sh", "-c", script], preexec_fn=confine, **options).returncode
def worker(statement, may_write=True):
    confinement = sandbox.for_runtime(own, may_write=may_write)
    line = worker_command("timeit", confinement, "-n1", "-r1", statement)
    return not subprocess.run(line, capture_output=True).returncode
home = Path(tempfile.mkdtemp(dir=sys.prefix))  # inside a folder that strict lets a job read
key = made(home / "identity.key")
own = made(base / "own/file").parent
sandbox = policy.Sandbox(sys.argv[1])
hiding = sandbox.hiding_home(home)
hiding.__enter__()
seen = []
"""
"""The start of a program that plays a daemon's part, and appends its observations to `seen`."""


@pytest.fixture
def observe(accounts: Callable[[int], Account]) -> Callable[[str, str], list[object]]:
    """Return a function that runs a program after `PRELUDE` without root, and returns `seen`."""

    def run(level: str, program: str) -> list[object]:
        source = f"{PRELUDE}{program}\njson.dump(seen, sys.stdout)"
        process = accounts(UNPRIVILEGED).start("-c", source, level, stdout=subprocess.PIPE)
        return list(json.loads(patience.communicate(process, 60)[0]))

    return run


@pytest.mark.parametrize("level", ["basic", "strict"])
def test_a_folder_is_exposed_read_only_to_one_run(observe, level: str) -> None:
    program = """
cached = made(home / os.fsdecode(b"environments/caf\\xe9/file")).parent
reader, writer = os.pipe()
seen.append(command(f"test -r {cached}/file && echo x >&{writer}", cached, pass_fds=[writer]))
seen.append(command(f"touch {cached}/new", cached))
seen.append(command(f"grep -q made {key}", cached))
seen.append(command(f"grep -q made {cached}/file"))
"""
    assert observe(level, program) == [True, False, False, False]


@pytest.mark.parametrize("level", ["basic", "off"])
def test_a_worker_for_models_is_confined_strictly_unless_off(observe, level: str) -> None:
    program = """
seen.append(worker(f"open('{own}/new', 'w')"))
seen.append(worker(f"open('{own}/file')", may_write=False))
seen.append(worker(f"open('{own}/file', 'a')", may_write=False))
seen.append(worker(f"open('{key}')"))
seen.append(worker(f"open('{made(base / 'notes')}')"))
seen.append(worker("import socket; socket.socket()"))
"""
    assert observe(level, program) == [True, True, *[level == "off"] * 4]


def test_only_a_worker_with_an_accelerator_gets_its_devices(observe) -> None:
    program = """
policy.DEVICE_FOLDER = base / "dev"
gpu = f"open('{made(base / 'dev/kfd')}', 'r+'); open('{made(base / 'dev/dri/card0')}', 'r+')"
seen.append(worker(gpu))
sandbox.accelerated = True
seen.append(worker(gpu + "; import socket; socket.socket(socket.AF_UNIX)"))
seen.append(worker(f"open('{made(base / 'dev/sda')}')"))
seen.append(worker(f"open('{made(base / 'dev/nvidia0')}')"))  # only a grant gives that
seen.append(worker("import socket; socket.socket()"))
"""
    assert observe("basic", program) == [False, True, False, False, False]


def test_strict_holds_without_namespaces(observe) -> None:
    program = """
policy.kernel_support = lambda: KernelSupport(None, "no namespaces")
seen.append(command(f"echo >new && test -r {sys.prefix}/pyvenv.cfg"))
seen.append(command(f"grep -q made {key}"))
seen.append(command(f"echo > {key}"))
seen.append(worker(f"import os; os.chmod('{key}', 0o644)"))
"""
    assert observe("strict", program) == [True, False, False, False]


@pytest.mark.parametrize("level", ["basic", "strict"])
def test_the_sandbox_works_inside_that_of_a_systemd_user_unit(observe, level: str) -> None:
    program = """
from meshd.host.workers.sandbox import mounts, syscalls
mounts.enter_namespace("user")  # PrivateUsers, ProtectSystem=strict, NoNewPrivileges
for path in (base, home): mounts.bind(path, path, is_writable=True)
mounts._set_read_only("/", recursive=False)
syscalls.drop_privileges(0)
seen.append(sandbox.enforcement.obstacle)
seen.append(command("touch new"))
seen.append(command(f"grep -q made {key}"))
seen.append(worker("open('new', 'w')"))
"""
    assert observe(level, program) == ["", True, False, True]


def test_a_command_cannot_reach_the_thread_that_has_started_it(observe) -> None:
    program = """
import threading
from meshd.host.workers.sandbox import confinement, mounts
limits = sandbox.for_command(own)
mounts.enter_user_namespace()
def start():
    task = f"/proc/{os.getpid()}/task/{threading.get_native_id()}"
    scripts = ("touch new", f"true <{task}/mem", f"true <{task}/environ", f"grep -q made {key}")
    scripts += ("grep -q 'CapPrm:.0*$' /proc/self/status",)
    return [not subprocess.run(["sh", "-c", each]).returncode for each in scripts]
seen += [confinement.suits_a_thread(limits), *confinement.in_confined_thread(limits, (), start)]
seen.append(key.exists())
"""
    assert observe("strict", program) == [True, True, False, False, False, True, True]


def test_commands_follow_a_new_folder_and_stop_when_the_home_moves(observe) -> None:
    program = """
seen.append(command("touch first"))
own.rename(base / "old")
own.mkdir()
seen.append(command("touch second") and os.listdir(own))
home.rename(base / "moved")
try: command("true")
except MeshError as error: seen.append(error.code)
"""
    assert observe("basic", program) == [True, ["second"], "command-not-allowed"]


def test_a_served_model_runs_in_a_confined_worker(observe) -> None:
    program = """
import psutil, trio
from meshd.examples import DIGITS
from meshd.apps.serving.model_calls import OpenModel
from meshd.apps.serving.model_worker import open_model_worker
async def main():
    files = {"model.onnx": DIGITS / "digits.onnx"}
    async with open_model_worker(home / "residents", files, sandbox) as model:
        seen.append((await model.call(OpenModel("onnx", "model.onnx", 1 << 30))).code)
        (child,) = psutil.Process().children()
        seen.append(os.listdir(f"/proc/{child.pid}/root{home}"))
        seen.append("Seccomp:\\t2" in Path(f"/proc/{child.pid}/status").read_text())
trio.run(main)
"""
    assert observe("basic", program) == ["", ["residents"], True]
