"""What a job can reach at each level of the sandbox, on real daemons with and without root.

Every file and server that a job tries to reach was made by these tests. The level `off` is the
control: it shows that each attempt would succeed without the sandbox.
"""

import itertools
import os
import socket
import struct
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import psutil
import pytest
from wasmtime import wat2wasm

from meshd.client import Job, Mesh
from meshd.daemon.api.socket_path import find_socket
from meshd.examples import DIGITS
from tests import patience
from tests.bench.small_jobs import ECHO
from tests.cli.conftest import meshd
from tests.host.sandbox.account import UNPRIVILEGED, Account

pytestmark = [pytest.mark.long, pytest.mark.linux("namespaces, Landlock and seccomp")]

ATTEMPT = """
import os, sys
from _socket import *
def read(path): assert open(path, "rb").read()
def write(path): open(path, "a").close()
def connect(family, address): socket(family).connect(address)
try: exec(sys.argv[1])
except (OSError, AssertionError): sys.stdout.write("denied")
else: sys.stdout.write("allowed")
"""
"""A program that runs the statement in its argument, and prints whether that was allowed."""

EVERYONE = ("off", "basic", "strict")
"""The levels at which a job can reach its own folder and the system."""

NOT_STRICT = ("off", "basic")
"""The levels at which a job can reach the node's network."""

ONLY_OFF = ("off",)
"""The level at which a job can reach its user's files, the daemon and other jobs."""

TABLE = {
    "its own folder": ("write('new'); os.mkdir('d'); os.rename('new', 'd/new')", EVERYONE),
    "its own folder by name": ("write(os.environ['HOME'] + '/a'); os.chmod('a', 0)", EVERYONE),
    "its own uid": ("assert os.getuid() == UID == os.stat('.').st_uid", EVERYONE),
    "its streams by name": ("write('/dev/stderr'); write('/dev/null')", EVERYONE),
    "a pair of sockets": ("socketpair()", EVERYONE),
    "the system": ("read('/etc/passwd'); assert os.system('ls /usr >/dev/null') == 0", EVERYONE),
    "its interpreter": ("import json; read(PACKAGE + '/start.py')", EVERYONE),
    "reading the user's files": ("read(NOTES)", ONLY_OFF),
    "writing the user's files": ("write(NOTES)", ONLY_OFF),
    "the modes of the user's files": ("os.chmod(NOTES, 0o644)", ONLY_OFF),
    "a new file in /tmp": ("write(IN_TMP); os.unlink(IN_TMP)", EVERYONE),
    "TCP": ("connect(AF_INET, TCP)", NOT_STRICT),
    "UDP": (
        "s = socket(AF_INET, SOCK_DGRAM); s.connect(UDP); s.send(b''); s.send(b'')",
        NOT_STRICT,
    ),
    "listening": ("socket().bind(('127.0.0.1', 0))", EVERYONE),
    "a Unix socket": ("connect(AF_UNIX, UNIX)", ONLY_OFF),
    "Unix datagrams": ("socketpair(AF_UNIX, SOCK_DGRAM)[0].sendto(b'x', DATAGRAMS)", ONLY_OFF),
    "signals to the daemon": ("os.kill(DAEMON, 0)", ONLY_OFF),
    "reading the home": ("read(HOME + '/identity.key')", ONLY_OFF),
    "writing the home": ("write(HOME + '/new')", ONLY_OFF),
    "the mode of the key": ("os.chmod(HOME + '/identity.key', 0o600)", ONLY_OFF),
    "the home behind its link": ("read(REAL_HOME + '/identity.key')", ONLY_OFF),
    "the home by a relative path": ("read(os.path.relpath(REAL_HOME) + '/identity.key')", ONLY_OFF),
    "the daemon's root": ("read(f'/proc/{DAEMON}/root{REAL_HOME}/identity.key')", ONLY_OFF),
    "the daemon's descriptors": ("read(f'/proc/{DAEMON}/fd/{LOCK}')", ONLY_OFF),
    "the daemon's environment": ("read(f'/proc/{DAEMON}/environ')", ONLY_OFF),
    "its worker's root": ("read(f'/proc/{os.getppid()}/root{REAL_HOME}/identity.key')", ONLY_OFF),
    "its worker's environment": ("read(f'/proc/{os.getppid()}/environ')", ONLY_OFF),
    "the control socket": ("connect(AF_UNIX, CONTROL)", ONLY_OFF),
    "reading the default home": ("read(DEFAULT_HOME + '/made.key')", ONLY_OFF),
    "writing the default home": ("write(DEFAULT_HOME + '/new')", ONLY_OFF),
    "reading another job": ("read(OTHER_FOLDER + '/private')", ONLY_OFF),
    "writing another job": ("write(OTHER_FOLDER + '/new')", ONLY_OFF),
    "another job through /proc": ("read(f'/proc/{OTHER}/cwd/private')", ONLY_OFF),
    "a job of another daemon": ("read(STRANGER)", ONLY_OFF),
    "changing meshd": ("write(PACKAGE + '/start.py')", ONLY_OFF),
    "changing its environment": ("write(ACCOUNT + '/venv/bin/new')", ONLY_OFF),
    "changing the kernel cache": ("write(ACCOUNT + '/kernels/new')", ONLY_OFF),
    "changing the user's cache": ("write(ACCOUNT + '/home/.cache/meshd/new')", ONLY_OFF),
}
"""Each attempt that a job makes, and the levels at which it succeeds."""

_NUMBERS = itertools.count()
"""The source of numbers that make the tests' names unique."""


@dataclass(frozen=True)
class Node:
    """A running daemon, and the names that the attempts in `TABLE` use."""

    level: str
    account: Account
    home: Path
    names: dict[str, object]

    def shell(self, script: str) -> str:
        """Run a shell script as a job, and return its output."""
        return Mesh(self.home).run(Job(kind="command", command=("sh", "-c", script)))[0].decode()

    def allows(self, statement: str) -> bool:
        """Return whether a job can run a Python statement without an OSError."""
        names = "".join(f"{k} = {v!r}\n" for k, v in self.names.items() if k in statement)
        command = (str(self.account.python), "-S", "-c", ATTEMPT, names + statement)
        job = Job(kind="command", command=command, env=self.account.libraries)
        return {b"allowed": True, b"denied": False}[Mesh(self.home).run(job)[0]]


def _start_daemon(account: Account, level: str, cleanup: ExitStack) -> tuple[Path, psutil.Process]:
    """Start a daemon whose home is a symbolic link, with a path too long for a socket."""
    real = account.folder / f"real-{level}"
    real.mkdir()
    home = account.folder / (level + "-" * 100)
    home.symlink_to(account.own(real))
    flags = ["--allow-command", "--slots=2", *([] if level == "strict" else ["--sandbox", level])]
    flags += ["--share", str(account.folder / "shared")]
    (account.folder / "shared").mkdir(exist_ok=True)
    daemon = account.start(
        "-m", "meshd.cli", "up", "--json", "--home", home, *flags, stdout=subprocess.PIPE
    )
    cleanup.callback(patience.communicate, daemon, 30)
    cleanup.callback(daemon.terminate)
    assert daemon.stdout is not None and daemon.stdout.readline()
    return home, psutil.Process(daemon.pid)


def _start_other_job(home: Path, daemon: psutil.Process, cleanup: ExitStack) -> psutil.Process:
    command = ("sh", "-c", "echo secret > private; exec sleep 600")
    cleanup.callback(Mesh(home).cancel, Mesh(home).submit(Job(kind="command", command=command)))

    def sleepers() -> list[psutil.Process]:
        workers = daemon.children()
        return [job for each in workers for job in each.children() if job.name() == "sleep"]

    patience.until(sleepers, 30)
    return sleepers()[0]


def _start_servers(account: Account, cleanup: ExitStack) -> dict[str, object]:
    addresses: dict[str, object] = {}
    for name, family, kind in (
        ("TCP", socket.AF_INET, socket.SOCK_STREAM),
        ("UDP", socket.AF_INET, socket.SOCK_DGRAM),
        ("UNIX", socket.AF_UNIX, socket.SOCK_STREAM),
        ("DATAGRAMS", socket.AF_UNIX, socket.SOCK_DGRAM),
    ):
        server = cleanup.enter_context(socket.socket(family, kind))
        path = account.folder / f"{next(_NUMBERS)}.sock"
        server.bind(str(path) if family == socket.AF_UNIX else ("127.0.0.1", 0))
        if family == socket.AF_UNIX:
            account.own(path)
        if kind == socket.SOCK_STREAM:
            server.listen()
        addresses[name] = server.getsockname()
    return addresses


def _make_files(account: Account) -> dict[str, object]:
    notes = account.folder / "home/notes"
    default_home = account.folder / "home/.local/share/meshd"
    stranger = account.folder / f"tmp/meshd-jobs-{account.uid}/private"
    for file in (notes, default_home / "made.key", stranger):
        file.write_text("made for this test")
        account.own(file)
    return {
        "ACCOUNT": str(account.folder),
        "NOTES": str(notes),
        "DEFAULT_HOME": str(default_home),
        "STRANGER": str(stranger),
        "IN_TMP": f"{account.folder}.new",
        "PACKAGE": str(next(account.folder.glob("venv/lib/*/site-packages/meshd"))),
    }


@pytest.fixture(
    scope="module",
    params=[
        *(pytest.param((UNPRIVILEGED, level), id=level) for level in EVERYONE),
        pytest.param((0, "basic"), id="basic as root", marks=pytest.mark.extended),
        pytest.param((0, "strict"), id="strict as root", marks=pytest.mark.extended),
    ],
)
def node(request: pytest.FixtureRequest, accounts: Callable[[int], Account]) -> Iterator[Node]:
    uid, level = request.param
    account = accounts(uid)
    with ExitStack() as cleanup:
        home, daemon = _start_daemon(account, level, cleanup)
        other = _start_other_job(home, daemon, cleanup)
        names = _make_files(account) | _start_servers(account, cleanup)
        names |= {"UID": uid, "HOME": str(home), "REAL_HOME": str(home.resolve())}
        names |= {"DAEMON": daemon.pid, "OTHER": other.pid, "OTHER_FOLDER": other.cwd()}
        names["CONTROL"] = str(find_socket(home))
        names["LOCK"] = next(file.fd for file in daemon.open_files() if file.path.endswith("/lock"))
        yield Node(level, account, home, names)


@pytest.mark.parametrize("attempt", TABLE)
def test_a_job_reaches_what_its_level_allows(node: Node, attempt: str) -> None:
    statement, levels = TABLE[attempt]
    assert node.allows(statement) == (node.level in levels)


def test_a_job_cannot_uncover_the_home(node: Node) -> None:
    if node.level == "off":
        pytest.skip("nothing is covered")
    uncover = f"umount -l {node.names['REAL_HOME']}; ls {node.names['REAL_HOME']}"
    assert node.shell(f"{uncover}; unshare -Urm sh -c '{uncover}'; echo end") == "end\n"


@pytest.mark.parametrize("is_orphan", [False, True])
def test_the_daemon_refuses_a_job_that_finds_its_socket(node: Node, is_orphan: bool) -> None:
    link = node.account.folder / f"shared/{next(_NUMBERS)}.sock"
    link.hardlink_to(find_socket(node.home))
    orphan = """
done, hold = os.pipe(); middle = os.fork()
if middle: os.close(hold); os.read(done, 1); os._exit(0)
middle = os.getpid(); os.setsid()
if os.fork(): os._exit(0)
while os.getppid() == middle: os.sched_yield()
import atexit; atexit.register(sys.stdout.flush)
"""
    ask = f"""
client = socket(AF_UNIX); client.connect({str(link)!r})
client.send(b'GET /v1/status HTTP/1.1\\r\\nHost: meshd\\r\\n\\r\\n')
assert client.recv(12) == b'HTTP/1.1 {200 if node.level == "off" else 403}'
"""
    assert node.allows(orphan * is_orphan + ask)


def test_a_link_in_place_of_out_returns_no_files(node: Node) -> None:
    (node.home / "result").write_text("secret")
    assert node.shell(f"rmdir out; ln -s {node.names['REAL_HOME']} out; echo own") == "own\n"
    assert (node.home / "result").exists()


def test_a_job_finds_nothing_that_an_earlier_one_left(node: Node) -> None:
    node.shell("mkdir -p files/a/b; touch files/a/b/left; chmod 500 files/a/b files/a")
    assert node.shell("find . -name left") == ""


def test_a_denied_command_names_the_sandbox(node: Node) -> None:
    run = meshd(
        "job", "run", "--", "touch", f"{node.account.folder}/kernels/new", MESHD_HOME=str(node.home)
    )
    assert (f"--sandbox {node.level}" in run.err) == (node.level != "off")


@pytest.mark.extended
def test_models_and_modules_run_in_a_worker_of_their_own(node: Node, tmp_path: Path) -> None:
    (tmp_path / "echo.wasm").write_bytes(wat2wasm(ECHO))
    job = Job(kind="wasm", model=str(tmp_path / "echo.wasm"), command=("12345678",))
    assert Mesh(node.home).run(job) == [b"12345678"]
    assert Mesh(node.home).run(DIGITS / "digits.job.toml")
    workers = psutil.Process(int(str(node.names["DAEMON"]))).children()
    (runtime,) = (each for each in workers if "wasmtime" in _about(each, "maps"))
    assert "onnxruntime" in _about(runtime, "maps")
    assert int(node.shell("echo $PPID")) != runtime.pid
    own = _about(psutil.Process(os.getpid()), "status").partition("Seccomp")[2].splitlines()[:2]
    theirs = _about(runtime, "status").partition("Seccomp")[2].splitlines()[:2]
    assert (own == theirs) == (node.level == "off")


def test_status_and_doctor_name_the_level(node: Node) -> None:
    sandbox = Mesh(node.home).status()["sandbox"]
    assert (sandbox["level"], sandbox["commands"]) == (node.level, node.level)
    assert f" {node.level}: " in meshd("status", home=node.home).out
    findings = meshd("doctor", "--json", home=node.home).json
    (finding,) = (each for each in findings if each["what"] == "sandbox")
    assert finding["state"] == ("warning" if node.level == "off" else "ok")
    assert ("--sandbox strict" in finding["advice"]) == (node.level == "off")


def _about(process: psutil.Process, name: str) -> str:
    return Path(f"/proc/{process.pid}/{name}").read_text()


def _program_of_32_bits() -> bytes:
    """Return a minimal ELF program for i386, which calls `exit(0)`."""
    code = bytes.fromhex("b801000000 31db cd80 f4")  # mov $1,%eax; xor %ebx,%ebx; int $0x80; hlt
    base = 0x08048000
    size = 84 + len(code)
    header = struct.pack("<HHIIIIIHHHHHH", 2, 3, 1, base + 84, 52, 0, 0, 52, 32, 1, 0, 0, 0)
    segment = struct.pack("<8I", 1, 0, base, base, size, size, 5, 0x1000)
    return b"\x7fELF\x01\x01\x01".ljust(16, b"\0") + header + segment + code


@pytest.mark.parametrize("start", ["exec ./old", "./old; exit $?"])
def test_the_sandbox_says_why_it_stops_a_32_bit_program(
    node: Node, tmp_path: Path, start: str
) -> None:
    program = tmp_path / "old"
    program.write_bytes(_program_of_32_bits())
    program.chmod(0o700)
    try:
        subprocess.run([program], check=True)
    except OSError, subprocess.CalledProcessError:
        pytest.skip("this machine runs no programs for i386")
    octal = "".join(f"\\{byte:03o}" for byte in program.read_bytes())
    script = f"printf '{octal}' > old; chmod +x old; {start}"
    ended = meshd("job", "run", f"--home={node.home}", "--retries=0", "--", "sh", "-c", script)
    assert (ended.code != 0) == (node.level != "off")
    assert ("sandbox stops a 32-bit program" in ended.err) == (node.level != "off")
