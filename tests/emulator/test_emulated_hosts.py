"""Real programs run at their sites, see only the emulated network, and never outlive the run."""

import errno
import os
import re
import select
import shlex
import shutil
import signal
import site
import socket
import subprocess
import sys
import termios
import uuid
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import psutil
import pytest

from protocols.errors import InputError
from protocols.types import SECOND
from sim.emulator import support
from sim.emulator.programs import Program
from sim.emulator.programs_terminal import take_terminal
from sim.emulator.schedule import Route
from tests import patience
from tests.emulator.straight_sky import LINK_DELAY_MS, LONDON, SYDNEY, StraightSky, run

ROOT = Path(__file__).parents[2]
COMMAND = [sys.executable, "-m", "tests.emulator.straight_sky"]
SITE = site.getsitepackages()
NOBODY = 65534

pytestmark = pytest.mark.long


@pytest.fixture(autouse=True)
def _supported() -> None:
    if reason := support.missing_support():
        pytest.skip(reason)


def require(*tools: str) -> None:
    if missing := [tool for tool in tools if not shutil.which(tool)]:
        pytest.skip(f"{missing[0]} is not installed")


def python(code: str) -> str:
    return shlex.join([sys.executable, "-S", "-c", code])


def test_ping_and_traceroute_use_names_over_both_versions_of_ip() -> None:
    require("ping", "traceroute")
    commands = [f"ping -{version} -c 1 -W 600 sao-paulo" for version in (4, 6)]
    commands += [f"traceroute -{version} -q 1 -N 1 -w 600 sydney" for version in (4, 6)]
    result, outputs = run(*(Program(LONDON, each, 0) for each in commands))
    assert [each.exit_code for each in result.exits] == [0] * 4, outputs
    for output in outputs[:2]:
        assert float(re.findall(r"from sao-paulo .* time=([\d.]+)", output)[0]) >= 4 * LINK_DELAY_MS
    for output in outputs[2:]:
        assert re.findall(r"^ \d  (\S+)", output, re.MULTILINE) == ["relay-1-a", "sydney"]


def test_a_site_with_a_larger_mtu_learns_that_of_the_path_or_has_its_packets_fragmented() -> None:
    require("ping", "ip")
    pings = ["-4 -M dont -s 20000", "-4 -M do -s 2000", "-6 -M do -s 2000"]
    script = "".join(f"; ping -c 1 -W 600 {each} sydney" for each in pings)
    raised = Program(LONDON, f"ip link set sky mtu 9000{script}")
    _, (output, _) = run(raised, Program(SYDNEY, ":"))
    assert "20008 bytes from sydney" in output
    assert len(re.findall(r"From _gateway .*mtu ?= ?1500", output)) == 2, output


TRANSFER = """
import random, socket
data = random.Random(1).randbytes(2_000_000)
if socket.gethostname() == "sydney":
    peer, _ = socket.create_server(("", 80), family=socket.{family}).accept()
    print("intact:", peer.makefile("rb").read() == data)
else:
    peer = socket.socket(socket.{family})
    peer.connect(("sydney", 80))
    peer.sendall(data)
    peer.shutdown(socket.SHUT_WR)
    peer.recv(1)
"""
"""Sends random data from any other site to Sydney, which checks it."""


@pytest.mark.parametrize("family", ["AF_INET", "AF_INET6"])
def test_a_dense_tcp_flow_arrives_intact(family: str) -> None:
    """The links are fast enough for segments to be joined, which the kernel must accept."""
    program = python(TRANSFER.format(family=family))
    sky = StraightSky()
    sky.rate_bps = 1e10
    receiver = Program(SYDNEY, f"{program}; cat /proc/net/dev")
    result, outputs = run(receiver, Program(LONDON, program), planner=sky)
    size_bytes, writes = map(int, outputs[0].partition("sky:")[2].split()[:2])
    assert size_bytes / writes > 2 * 1500
    assert "intact: True" in outputs[0]
    assert "refused" not in result.totals.drops


NAME_SERVER = """
import socket
udp = socket.socket(socket.{family}, socket.SOCK_DGRAM)
udp.bind(("", 53))
tcp = socket.create_server(("", 53), family=socket.{family})
print(socket.gethostbyname("sao-paulo"), socket.gethostbyaddr("10.0.0.1")[0])
udp.sendto(*udp.recvfrom(99))
"""
"""Takes port 53 on all addresses, resolves names that /etc/hosts lacks, and echoes a datagram."""


@pytest.mark.parametrize("family", ["AF_INET", "AF_INET6"])
def test_a_program_serves_port_53_and_names_still_resolve_at_its_site(family: str) -> None:
    client = (
        "import socket; udp = socket.socket(type=socket.SOCK_DGRAM);"
        "udp.sendto(b'echo', ('sydney', 53)); print(udp.recv(99))"
    )
    server = python(NAME_SERVER.format(family=family))
    result, outputs = run(
        Program(SYDNEY, server), Program(LONDON, python(client)), duration_ns=60 * SECOND
    )
    assert outputs == ["10.0.0.4 relay-1-a\n", "b'echo'\n"]
    assert result.totals.drops == {}


RESOLVER_FILES = "resolv.conf hosts nsswitch.conf host.conf gai.conf"


@pytest.mark.parametrize(
    ("before", "during"),
    [
        (":", "echo junk >new; mv new $file"),
        ("rm -f $file", "echo junk >$file"),
        ("ln -sf /absent $file", "rm $file"),
    ],
    ids=["replaced", "missing", "dangling"],
)
def test_names_resolve_whatever_happens_to_the_files_of_the_host(
    before: str, during: str, tmp_path: Path
) -> None:
    """The "host" is a mount namespace of the test's own, with a copy of /etc."""
    require("unshare", "getent")
    program = (
        f"echo >{tmp_path}/started; cat {tmp_path}/changed;"
        "getent ahosts sao-paulo | head -n 1; getent ahosts localhost | head -n 1;"
        "cat /etc/folder/file /etc/link"
    )
    host = f"""
        cd {tmp_path}; mkfifo started changed; mkdir -p etc/folder; cp -L /etc/ld.so.cache etc
        mount --bind etc /etc || exit 77
        cd /etc; echo shared >folder/file; ln -s folder/file link
        for file in {RESOLVER_FILES}; do echo junk >$file; {before}; done
        (cat {tmp_path}/started; for file in {RESOLVER_FILES}; do {during}; done
         echo >{tmp_path}/changed) >/dev/null &
        cd {ROOT}; {shlex.join([*COMMAND, program])}; kill $! 2>/dev/null
    """
    command = subprocess.Popen(["unshare", "-rm", "sh", "-c", host], stdout=subprocess.PIPE)
    output, _ = patience.communicate(command, 60)
    if command.returncode == 77:
        pytest.skip("this user cannot mount a copy of /etc")
    assert output.split() == [
        *(b"10.0.0.4", b"STREAM", b"sao-paulo"),
        *(b"127.0.0.1", b"STREAM", b"localhost"),
        *(b"shared", b"shared"),
    ]


def test_a_client_starts_once_its_slow_server_listens_and_the_run_ends_with_it() -> None:
    server = (
        "import socket, time; time.sleep(0.3); server = socket.create_server(('', 80));"
        "server.accept()[0].sendall(socket.gethostname().encode()); time.sleep(6000)"
    )
    client = "import socket; print(socket.create_connection(('sydney', 80)).recv(99))"
    result, outputs = run(
        Program(SYDNEY, python(server), background=True),
        Program(LONDON, f"{python(client)}; exit 7"),
    )
    assert outputs[1] == "b'sydney'\n"
    assert [each.stopped for each in result.exits] == [True, False]
    assert result.exits[1].exit_code == 7


def test_start_times_and_the_duration_bound_the_programs() -> None:
    result, _ = run(
        Program(LONDON, "kill -TERM $$", SECOND // 5), Program(LONDON, "true", 9000 * SECOND, True)
    )
    killed, never = result.exits
    assert (killed.started_ns or 0) >= SECOND // 5
    assert (killed.exit_code, never.started_ns) == (128 + signal.SIGTERM, None)
    result, _ = run(Program(LONDON, "sleep 6000"), duration_ns=SECOND // 5)
    assert result.exits[0].stopped or result.exits[0].started_ns is None


def test_a_program_sees_nothing_of_the_network_of_the_host() -> None:
    before = socket.if_nameindex(), Path("/etc/hosts").read_bytes()
    with socket.create_server(("127.0.0.1", 0)) as server:
        code = (
            "import socket; print([name for _, name in socket.if_nameindex() if name[-1] != '0'],"
            f"socket.socket().connect_ex({server.getsockname()}))"
        )
        _, (output,) = run(Program(LONDON, python(code)))
    assert output == f"['lo', 'sky'] {errno.ECONNREFUSED}\n"
    assert (socket.if_nameindex(), Path("/etc/hosts").read_bytes()) == before


def test_all_output_arrives_from_a_program_that_writes_faster_than_it_is_read() -> None:
    _, (output,) = run(Program(LONDON, "seq 400000; printf end"))
    assert output == "".join(f"{number}\n" for number in range(1, 400_001)) + "end"


def test_an_error_of_the_planner_ends_the_run() -> None:
    class Failing(StraightSky):
        def routes(
            self, pairs: Iterable[tuple[int, int]], begin: int, finish: int, followed: object = None
        ) -> list[Route]:
            if begin:
                raise InputError("bad-function", "the rule failed")
            return super().routes(pairs, begin, finish)

    code = "import socket; socket.socket().connect_ex(('sydney', 1))"
    with pytest.raises(InputError, match="the rule failed"):
        run(Program(LONDON, f"{python(code)}; sleep 6000"), planner=Failing())


def test_routes_are_no_longer_computed_for_a_path_without_packets(tmp_path: Path) -> None:
    left = (LONDON, SYDNEY)

    class Following(StraightSky):
        is_first = True

        def routes(
            self, pairs: Iterable[tuple[int, int]], begin: int, finish: int, followed: Any = None
        ) -> list[Route]:
            if followed is not None and self.is_first:
                self.is_first = False
                followed[left] = {left: 0}
            if followed == {left: {}}:
                (tmp_path / "unfollowed").touch()
            return super().routes(pairs, begin, finish)

    code = "import socket; socket.socket().connect_ex(('sydney', 1))"
    script = f"{python(code)}; until [ -e {tmp_path}/unfollowed ]; do sleep 0.1; done"
    result, _ = run(Program(LONDON, script), planner=Following(), duration_ns=60 * SECOND)
    assert not result.exits[0].stopped


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL])
def test_no_process_outlives_the_command(number: signal.Signals, tmp_path: Path) -> None:
    mark = uuid.uuid4().hex

    def marked() -> list[psutil.Process]:
        everyone = psutil.process_iter(["environ"])
        return [each for each in everyone if (each.info["environ"] or {}).get("MARK") == mark]

    daemon = f"(trap '' HUP; touch {tmp_path}/up; exec sleep 6000) & sleep 6000"
    command = subprocess.Popen(
        [*COMMAND, daemon],
        cwd=ROOT,
        env=os.environ | {"MARK": mark},
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
    )
    patience.until((tmp_path / "up").exists, 60)
    assert len(marked()) >= 5
    command.send_signal(number)
    patience.communicate(command, 60)
    patience.until(lambda: not marked(), 60)
    assert command.returncode == (130 if number == signal.SIGINT else -number)


def without_root() -> tuple[str, dict[str, Any]]:
    """Return a Python and options of `Popen` with which the emulator runs without root."""
    options: dict[str, Any] = {"env": os.environ | {"PYTHONPATH": ":".join([str(ROOT), *SITE])}}
    if os.geteuid() == 0:
        options |= {"user": NOBODY, "group": NOBODY, "extra_groups": []}
    for interpreter in (sys.executable, f"/usr/bin/python3.{sys.version_info.minor}"):
        with suppress(OSError):  # Root's own Python may be in a home that others cannot read.
            if not subprocess.call([interpreter, "-m", support.__name__], cwd="/", **options):
                return interpreter, options
    pytest.skip("a user without root cannot run this Python, or lacks namespaces or TUN")


def test_a_user_without_root_keeps_its_uid_and_can_ping_and_choose_an_algorithm() -> None:
    require("ping")
    interpreter, options = without_root()
    code = (
        "import socket; server = socket.create_server(('', 443));"
        "names = open('/proc/sys/net/ipv4/tcp_available_congestion_control', 'rb').read().split();"
        "[server.setsockopt(6, socket.TCP_CONGESTION, name) for name in names]"
    )
    script = f"id -u && ping -c 1 -W 600 sydney && {shlex.join([interpreter, '-c', code])}"
    words = [interpreter, *COMMAND[1:], script]
    command = subprocess.Popen(words, cwd=ROOT, stdout=subprocess.PIPE, **options)
    output, _ = patience.communicate(command, 60)
    assert (command.returncode, int(output.split()[0])) == (0, os.geteuid() or NOBODY), output


class Terminal:
    """A pseudo-terminal at which a test plays the user of a shell."""

    def __init__(self) -> None:
        self.ours, self.theirs = os.openpty()
        self.modes = termios.tcgetattr(self.theirs)
        self._unread = b""
        shell = "PS1='ready''>' exec bash --norc --noediting +o history"
        streams = dict.fromkeys(("stdin", "stdout", "stderr"), self.theirs)
        self.command = subprocess.Popen(  # type: ignore[call-overload]
            [*COMMAND, shell, "interactive"],
            cwd=ROOT,
            start_new_session=True,
            preexec_fn=take_terminal,
            **streams,
        )

    def enter(self, keys: bytes, awaited: bytes) -> None:
        def has_come() -> bool:
            while select.select([self.ours], [], [], 0)[0]:
                self._unread += os.read(self.ours, 4096)
            return awaited in self._unread

        os.write(self.ours, keys)
        patience.until(has_come, 60)
        self._unread = self._unread.partition(awaited)[2]


@pytest.fixture
def terminal() -> Iterator[Terminal]:
    require("bash")
    opened = Terminal()
    yield opened
    opened.command.kill()
    opened.command.wait()
    os.close(opened.ours)
    os.close(opened.theirs)


def test_ctrl_c_and_ctrl_z_reach_the_job_of_the_shell(terminal: Terminal) -> None:
    job = python("import time; print('run' + 'ning', flush=True); time.sleep(6000)").encode()
    terminal.enter(b"", b"ready>")
    terminal.enter(job + b"\n", b"running")
    terminal.enter(b"\x03", b"KeyboardInterrupt")
    terminal.enter(b"", b"ready>")
    terminal.enter(job + b"\n", b"running")
    terminal.enter(b"\x1a", b"ready>")
    terminal.enter(b"jobs -sp | wc -l | sed s/^/stopped:/\n", b"stopped:1")
    os.write(terminal.ours, b"kill -9 %%; exec sh -c 'exit 5'\n")
    patience.communicate(terminal.command, 60)
    assert terminal.command.returncode == 5
    assert termios.tcgetattr(terminal.theirs) == terminal.modes


def test_the_terminal_is_restored_when_the_command_is_killed(terminal: Terminal) -> None:
    terminal.enter(b"", b"ready>")
    assert termios.tcgetattr(terminal.theirs) != terminal.modes
    terminal.command.kill()
    patience.until(lambda: termios.tcgetattr(terminal.theirs) == terminal.modes, 60)
