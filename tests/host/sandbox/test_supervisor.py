"""The calls that a worker performs for a command without namespaces.

Every file and server that a command tries to reach was made by these tests.
"""

import os
import shutil
import socket
import subprocess
import sys
import tempfile
from contextlib import closing
from pathlib import Path

import pytest

from meshd.host.workers.sandbox import seccomp, shared_memory
from meshd.host.workers.sandbox.confinement import confining
from meshd.host.workers.sandbox.metadata import CHANGES
from meshd.host.workers.sandbox.policy import Sandbox
from meshd.host.workers.sandbox.supervisor import CallSupervisor
from tests import patience
from tests.host.sandbox.pools import Start, python, succeeding

pytestmark = [
    pytest.mark.long,
    pytest.mark.linux("Landlock and seccomp"),
    pytest.mark.parametrize("support", ["landlock"], indirect=True),
]

CALLS = """
import ctypes, errno, os, struct
libc = ctypes.CDLL(None, use_errno=True)
def attempt(name, path):
    '''Make a raw system call, and return its error number and whether it had its effect.'''
    file, here = os.open(path, os.O_RDONLY), os.open(os.path.dirname(path), os.O_PATH)
    if name.endswith(("at", "at2")): place = (here, os.path.basename(path))
    else: place = (file,) if name[0] == "f" else (path,)
    n = NUMBERS[name]
    if "chmod" in name: rest, seen = (0o751, 0), lambda: os.stat(path).st_mode & 0o777 == 0o751
    elif "chown" in name:
        before = os.stat(path).st_mode  # A change of the owner clears the setuid bit.
        rest, seen = (os.getuid(), -1, 0), lambda: os.stat(path).st_mode != before
    elif "time" in name:
        times = struct.pack("2q", n, n) if name == "utime" else struct.pack("4q", n, 0, n, 0)
        rest, seen = (times, 0), lambda: os.stat(path).st_mtime == n
    elif "setx" in name:
        rest, seen = (b"user.new", b"v", 1, 0), lambda: "user.new" in os.listxattr(path)
    else: rest, seen = (b"user.old",), lambda: "user.old" not in os.listxattr(path)
    words = [ctypes.c_long(each) if isinstance(each, int) else each for each in (n, *place, *rest)]
    return ctypes.get_errno() if libc.syscall(*words) else 0, seen()
for name in NUMBERS:
    own = os.path.abspath(name).encode()
    os.close(os.open(own, os.O_CREAT, 0o4700)); os.setxattr(own, "user.old", b"")
    assert attempt(name, own) == (0, True), name
    assert attempt(name, GIVEN) == (errno.EPERM, False), name
"""
"""A program that makes each call of `NUMBERS` on a file of its own, and on the file `GIVEN`."""

SERVER = """
import os, socket, threading
server = socket.socket(socket.AF_UNIX); server.bind("own.sock"); server.listen(0)
def ask():
    with socket.socket(socket.AF_UNIX) as client: client.connect("own.sock"); client.send(b"x")
for _ in range(4): threading.Thread(target=ask).start()
assert [server.accept()[0].recv(1) for _ in range(4)] == [b"x"] * 4
assert not os.get_inheritable(server.fileno()) and os.get_blocking(server.fileno())
"""
"""A program whose clients outnumber the backlog of its Unix socket."""


@pytest.fixture
def given(tmp_path: Path) -> Path:
    """A file of the user, in a folder that the tests share."""
    (tmp_path / "given").mkdir()
    (tmp_path / "given/file").touch(0o700)
    return tmp_path / "given/file"


def changed_ns(file: Path) -> int:
    return file.stat().st_ctime_ns


async def test_every_call_changes_own_files_and_no_others(start: Start, given: Path) -> None:
    try:
        os.setxattr(given, "user.old", b"")
    except OSError:
        pytest.skip("the file system has no extended attributes")
    numbers = {name: number for number, name in seccomp.call_names().items() if name in CHANGES}
    before = changed_ns(given)
    node = await start(str(given.parent))
    finished = await python(node, f"NUMBERS = {numbers}; GIVEN = {bytes(given)!r}{CALLS}")
    assert (finished.message, changed_ns(given)) == ("", before)


async def test_no_link_leads_a_change_out_of_the_own_folder(start: Start, given: Path) -> None:
    node = await start(str(given.parent))
    allowed = [f"ln -s {given} a; touch -h -d 2001-01-01 a; test $(stat -c %Y a) -lt 1000000000"]
    allowed += ["exec 3>a; chmod 751 /proc/self/fd/3; test $(stat -c %a a) = 751"]
    denied = [
        f"ln -s {given} a; chmod 666 a",
        f"ln -s {given.parent} a; chmod 666 a/file",
        f"ln {given} a && chmod 666 a",
        f"exec 3<{given}; chmod 666 /proc/self/fd/3",
        f"cd {given.parent}; chmod 666 file",
        "chmod 777 ..",
        "chmod 777 /proc/$PPID/cwd",
        f"chattr +d {given}",
    ]
    before = changed_ns(given)
    assert await succeeding(node, *allowed, *denied) == allowed
    assert changed_ns(given) == before


async def test_a_writable_share_can_be_changed_but_not_a_home_in_it(start: Start, tmp_path):
    allowed = f"chmod 640 {tmp_path}/me/notes"
    denied = f"chmod 640 {tmp_path}/me/nodes/a/identity.key"
    assert await succeeding(await start(f"{tmp_path}/me:rw"), allowed, denied) == [allowed]


async def test_ordinary_tools_keep_modes_and_times(start: Start) -> None:
    make = "mkdir d; echo >d/a; ln -s a d/l; chmod 751 d/a; touch -d @1000 d/a"
    check = 'test "$(stat -c "%a %Y" e/a)" = "751 1000"'
    scripts = [
        "echo true >a; chmod +x a && ./a",
        f"{make}; tar cf t d; mkdir e; tar xpf t -C e --strip-components=1 && {check}",
        f"{make}; mkdir e; cp -p d/a e && {check}",
        f"{make}; cp -a d e && {check}",
    ]
    if shutil.which("cc", path=os.defpath):
        scripts.append("echo 'int main(){}' | cc -xc - && ./a.out")
    assert await succeeding(await start(), *scripts) == scripts


async def test_shared_memory_belongs_to_one_run(start: Start) -> None:
    node = await start()
    imports = "from multiprocessing.shared_memory import SharedMemory as S; "
    with tempfile.NamedTemporaryFile(dir="/dev/shm") as users:
        users.write(b"secret")
        users.flush()
        name = Path(users.name).name
        attach = f"{imports}S({name!r}, track=False)"
        create = f"{imports}a = S({name!r}, True, 9, track=False); a.buf[0] = 7; "
        create += f"b = S({name!r}, track=False); assert b.buf[0] == 7"
        assert (await python(node, create)).message == ""
        assert "FileNotFoundError" in (await python(node, attach)).message
        assert await succeeding(node, f"cat {users.name}", f"unlink {users.name}") == []
        assert (await python(await start(users.name), f"open({users.name!r})")).message == ""
        users.seek(0)
        assert users.read() == b"secret"


@pytest.mark.parametrize("level", ["strict", "basic"])
async def test_a_unix_socket_reaches_only_the_own_folder(start: Start, level: str) -> None:
    with tempfile.TemporaryDirectory() as folder, socket.socket(socket.AF_UNIX) as server:
        server.bind(f"{folder}/s")
        server.listen()
        node = await start(folder, level=level)
        assert (await python(node, SERVER)).message == ""
        for statement in (
            f"s.connect('{folder}/s')",
            f"os.symlink('{folder}/s', 'a'); s.connect('a')",
            f"os.symlink('{folder}', 'a'); s.bind('a/new')",
            f"s.bind('\\0{folder}')",
            "socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)",
        ):
            code = f"import os, socket; s = socket.socket(socket.AF_UNIX); {statement}"
            assert "PermissionError" in (await python(node, code)).message, statement


def run_supervised(folder: Path, code: str, *, is_nested: bool = False) -> str:
    """Run Python under a supervisor in this process, and return the last line of its stderr."""
    confinement = Sandbox("strict").for_command(folder)
    assert confinement is not None
    with (
        closing(CallSupervisor(confinement)) as supervisor,
        confining(confinement, (), supervisor.channel) as confine,
    ):

        def prepare() -> None:
            if is_nested:
                seccomp.call_filter("all", has_mounts=True).enforce_supervised(
                    supervisor.channel, seccomp.call_filter("all", has_mounts=True)
                )
            confine()

        command = [sys.executable, "-S", "-c", code]
        process = subprocess.Popen(command, stderr=subprocess.PIPE, text=True, preexec_fn=prepare)
        supervisor.receive_listeners()
        supervisor.start()
        return str(patience.communicate(process, 60)[1]).strip().rpartition("\n")[2]


def test_a_run_has_a_limited_number_of_named_objects(support, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(shared_memory, "OBJECTS_MAX", 2)
    code = "for name in 'abc': open(f'/dev/shm/{name}', 'x')"
    assert run_supervised(tmp_path, code).endswith("No space left on device: '/dev/shm/c'")


def test_changes_are_refused_if_a_container_has_the_only_listener(support, tmp_path: Path) -> None:
    code = "import os; os.chmod('.', 0o700)"
    assert run_supervised(tmp_path, code) == ""
    assert "not permitted" in run_supervised(tmp_path, code, is_nested=True)
