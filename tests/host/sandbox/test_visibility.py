"""What a job under `strict` can learn about a folder outside its own, which the test has made.

The level `off` is the control: it shows that each attempt works on this machine.
"""

import json
import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from meshd.host.workers.sandbox import policy
from meshd.host.workers.sandbox.confinement import confining
from meshd.host.workers.sandbox.policy import Sandbox
from meshd.host.workers.sandbox.support import KernelSupport, kernel_support
from tests import patience

pytestmark = [pytest.mark.long, pytest.mark.linux("namespaces, Landlock and seccomp")]

PROGRAM = """
import ctypes, fcntl, json, os, signal, sys
libc = ctypes.CDLL(None, use_errno=True)
folder = os.fsencode(sys.argv[1])
def checked(result):
    if result < 0: raise OSError(ctypes.get_errno(), "failed")
    return result
def events(watch):
    print(flush=True)
    sys.stdin.readline()
    os.set_blocking(watch, False)
    return b"private-name" in os.read(watch, 4096)
def inotify(watch):
    checked(libc.inotify_add_watch(checked(watch), folder, 0x100))  # IN_CREATE
    return events(watch)
def fanotify():
    watch = checked(libc.fanotify_init(0xC00, 0))  # FAN_REPORT_DFID_NAME
    checked(libc.fanotify_mark(watch, 1, ctypes.c_uint64(0x100), -100, folder))  # FAN_CREATE
    return events(watch)
def dnotify(flags):
    signal.signal(signal.SIGIO, signal.SIG_IGN)
    return fcntl.fcntl(os.open(folder, flags), fcntl.F_NOTIFY, fcntl.DN_CREATE) == 0
try: seen = eval(sys.argv[2])
except OSError: seen = None
print(json.dumps(seen))
"""
"""A program that prints the value of an expression, or null if that fails with an OSError.

Once it has set a watch, it prints an empty line and waits for the test to create a file.
"""

CLOSED = {
    "listing": "'file' in os.listdir(sys.argv[1])",
    "reading": "bool(open(folder + b'/file').read())",
    "inotify": "inotify(libc.inotify_init())",
    "inotify with flags": "inotify(libc.inotify_init1(0))",
    "fanotify": "fanotify()",
    "dnotify": "dnotify(os.O_RDONLY)",
}
"""The attempts that succeed without a sandbox and must fail under `strict`."""

VISIBLE = {
    "size": ("os.stat(folder + b'/file').st_size", 4),
    "link target": ("os.readlink(folder + b'/link').decode()", "target-name"),
    "attribute names": ("'user.note' in os.listxattr(folder + b'/file')", True),
    "attribute values": ("os.getxattr(folder + b'/file', 'user.note').decode()", "value"),
}
"""The facts that remain visible without namespaces, as the manual says, with their values."""

Attempt = Callable[[str, str], object]


@pytest.fixture
def outside(tmp_path: Path) -> Path:
    """A folder outside the job's own, with a file and a symbolic link."""
    folder = tmp_path / "outside"
    folder.mkdir()
    (folder / "file").write_text("text")
    (folder / "link").symlink_to("target-name")
    return folder


@pytest.fixture
def attempt(tmp_path: Path, outside: Path) -> Attempt:
    """Return a function that evaluates an expression of `PROGRAM` at a level of the sandbox."""
    support = kernel_support()
    if obstacle := support.namespace_obstacle or support.landlock_obstacle:
        pytest.skip(obstacle)
    own = tmp_path / "own"
    own.mkdir()

    def run(level: str, expression: str) -> object:
        command = [sys.executable, "-S", "-c", PROGRAM, str(outside), expression]
        with confining(Sandbox(level).for_command(own)) as confine:
            process = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, preexec_fn=confine
            )
        assert process.stdout is not None
        first = process.stdout.readline()
        (outside / f"private-name-{level}").touch()
        return json.loads(first + patience.communicate(process, 60)[0])

    return run


@pytest.mark.parametrize("name", CLOSED)
@pytest.mark.parametrize("has_namespaces", [True, False])
def test_strict_hides_the_names_in_a_folder_outside(
    attempt: Attempt, name: str, has_namespaces: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    if not has_namespaces:
        monkeypatch.setattr(policy, "kernel_support", lambda: KernelSupport(None, "forbidden"))
    control = attempt("off", CLOSED[name])
    if control is None and name in ("fanotify", "dnotify"):
        pytest.skip(f"this machine offers no {name}")
    assert (control, attempt("strict", CLOSED[name])) == (True, None)


def test_dnotify_takes_no_descriptor_that_landlock_does_not_check(attempt: Attempt, monkeypatch):
    monkeypatch.setattr(policy, "kernel_support", lambda: KernelSupport(None, "forbidden"))
    assert attempt("strict", "dnotify(os.O_PATH)") is None


@pytest.mark.parametrize("name", VISIBLE)
def test_only_landlock_alone_leaves_metadata_visible(
    attempt: Attempt, outside: Path, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    try:
        os.setxattr(outside / "file", "user.note", b"value")
    except OSError:
        pytest.skip("the file system has no extended attributes")
    expression, value = VISIBLE[name]
    assert attempt("strict", expression) is None
    monkeypatch.setattr(policy, "kernel_support", lambda: KernelSupport(None, "forbidden"))
    assert attempt("strict", expression) == value
