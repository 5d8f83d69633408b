"""Ordinary programs, shares and advice under each mechanism of the sandbox, in real workers.

Every file and server that a command tries to reach was made by these tests.
"""

import os
import socket
import tempfile
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest
import trio

import meshd
from meshd.host.workers.sandbox.support import KernelSupport
from tests.host.sandbox.pools import Start, python, succeeding
from tests.host.workers.worker_harness import MB

pytestmark = [pytest.mark.long, pytest.mark.linux("namespaces, Landlock and seccomp")]

POOL = "import multiprocessing as m; assert m.get_context({!r}).Pool(1).map(abs, [-1]) == [1]"

EVERYWHERE = (
    POOL.format("fork"),
    POOL.format("spawn"),
    POOL.format("forkserver"),
    "import multiprocessing as m; m.Manager().dict()",
    "import tempfile; tempfile.mkdtemp()",
    "from multiprocessing.shared_memory import *; SharedMemory(create=True, size=9).unlink()",
)
"""Programs that run under either mechanism."""

WITH_NAMESPACES = (
    "from socket import *; a = create_server(('localhost', 0)); create_connection(a.getsockname())",
    "open('/tmp/fixed-name', 'x')",
    "import os; os.openpty()",
)
"""Programs that need namespaces."""


async def test_ordinary_programs_run(start: Start, support: KernelSupport) -> None:
    node = await start()
    for code in (*EVERYWHERE, *(WITH_NAMESPACES if support.namespace else ())):
        assert (await python(node, code)).message == "", code


async def test_a_command_keeps_its_rlimits(start: Start) -> None:
    assert await succeeding(await start(), 'test "$(ulimit -t)" != unlimited')


async def test_nothing_of_the_user_or_of_another_job_is_in_reach(start: Start, tmp_path) -> None:
    node = await start()
    script = 'echo x >private; echo "$PWD ." >&2; exec sleep 60'
    other = node.order(kind="command", command=("sh", "-c", script))
    await node.logs(" .")
    folder, _ = node.log_of(other).split()
    (pid,) = (each.pid for each in psutil.Process().children(True) if each.cwd() == folder)
    checkout = Path(meshd.__path__[0]).with_name("pyproject.toml")  # It may hold keys too.
    paths = (tmp_path / "me/notes", tmp_path / "me/nodes/a/identity.key", checkout)
    paths += (Path(folder, "private"), Path(f"/proc/{pid}/cwd/private"))
    paths += tuple(Path(f"{root}{paths[0]}") for root in ("/..", "/proc/$PPID/root"))
    assert await succeeding(node, "true", *(f"cat {path}" for path in paths)) == ["true"]


async def test_a_home_in_memory_is_out_of_reach(start: Start) -> None:
    with tempfile.TemporaryDirectory(dir="/dev/shm") as home:
        await trio.Path(home, "identity.key").write_text("secret")
        node = await start(home=Path(home))
        assert await succeeding(node, "true", f"cat {home}/identity.key") == ["true"]


async def test_a_share_is_read_only_unless_it_has_rw(start: Start, tmp_path: Path) -> None:
    for name in ("pictures", "results"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "file").write_text("text")
    (tmp_path / "link").symlink_to("pictures")
    node = await start(f"{tmp_path}/link", f"{tmp_path}/results:rw", f"{tmp_path}/absent")
    allowed = [f"cat {tmp_path}/link/file", f"cd {tmp_path}/results; mkdir a; mv file a"]
    denied = [f"echo >>{tmp_path}/link/file", f"touch {tmp_path}/pictures/new"]
    assert await succeeding(node, *allowed, *denied) == allowed
    assert (tmp_path / "results/a/file").exists()


@pytest.fixture(params=["/var/tmp", "/tmp"])
def device(request: pytest.FixtureRequest) -> Iterator[Path]:
    """A second name of /dev/zero."""
    with tempfile.TemporaryDirectory(dir=request.param) as folder:
        try:
            os.mknod(f"{folder}/camera", 0o20600, os.makedev(1, 5))
            Path(folder, "camera").open("rb").close()
        except PermissionError:
            pytest.skip("this user may not create a device")
        yield Path(folder, "camera")


@pytest.mark.parametrize("suffix", ["", ":rw"])
async def test_a_shared_device_can_be_written_only_with_rw(start, support, device, suffix):
    read = f"head -c1 {device}"
    write = f"test -c {device} && echo >>{device}"
    is_left_out = support.landlock_obstacle or device.is_relative_to("/tmp")
    expected = [read, write] if suffix else [] if is_left_out else [read]
    assert await succeeding(await start(f"{device}{suffix}"), read, write) == expected


async def test_a_share_never_uncovers_a_home_inside_it(start: Start, tmp_path: Path) -> None:
    me = tmp_path / "me"
    node = await start(f"{me}:rw")
    wait = f"echo started >&2; until test -s {me}/go; do sleep 0.02; done"
    (me / "go").touch()
    await succeeding(node, "true")
    late = node.order(kind="command", command=("sh", "-c", f"{wait}; cat {me}/data/meshd/key"))
    await node.logs("started")
    (me / "data/meshd/key").write_text("made while the command runs")
    (me / "go").write_text("go")
    assert (await node.answer(late)).code == "command-failed"
    denied = ("cat nodes/a/identity.key", "mv nodes moved", "mv data moved", "touch nodes/a/new")
    allowed = f"echo >>{me}/notes"
    assert await succeeding(node, allowed, *(f"cd {me}; {each}" for each in denied)) == [allowed]


@pytest.mark.parametrize("level", ["strict", "basic"])
async def test_a_failure_names_the_option_that_helps(start: Start, tmp_path: Path, level) -> None:
    node = await start(level=level)
    assert "--share PATH" in (await node.command("cat", f"{tmp_path}/me/notes")).message
    assert "--sandbox" not in (await node.command("cat", "misspelt")).message
    with socket.create_server(("127.0.0.1", 0)) as server:
        code = f"import socket; socket.create_connection({server.getsockname()})"
        finished = await python(node, code)
    assert finished.code == "ok" if level == "basic" else "--sandbox basic" in finished.message


async def test_a_failure_for_lack_of_the_nodes_address_names_the_sandbox(start: Start) -> None:
    code = "import errno, os; raise OSError(os.strerror(errno.EADDRNOTAVAIL))"
    assert "--sandbox basic" in (await python(await start(), code)).message


async def test_shared_memory_counts_as_memory_and_not_as_scratch_space(start: Start) -> None:
    node = await start()
    code = "import time; f = open('/dev/shm/a', 'xb'); time.sleep(0.2)\n"
    code += "for _ in range({}): f.write(bytes(1 << 20))\ntime.sleep(0.3)"
    limits = {"memory_bytes": 64 * MB, "scratch_bytes_max": 8 * MB}
    assert (await python(node, code.format(16), **limits)).message == ""
    assert (await python(node, code.format(99), **limits)).code == "memory-limit"


@pytest.mark.parametrize("folder", ["/tmp", "/dev/shm"])
async def test_temporary_files_are_private_and_count_as_memory(start, support, folder) -> None:
    if not support.namespace:
        pytest.skip("only namespaces give a command these folders")
    node = await start()
    name = f"{folder}/meshd-test-{os.getpid()}"
    assert await succeeding(node, f"touch {name}", f"test -e {name}") == [f"touch {name}"]
    assert not os.access(name, os.F_OK)
    script = f"sleep 0.2; head -c 99M /dev/zero >{name}; true"
    finished = await node.command("sh", "-c", script, memory_bytes=64 * MB)
    assert (finished.code, "/tmp and /dev/shm" in finished.message) == ("memory-limit", True)
