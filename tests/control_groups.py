"""Control groups in which a test can leave its own processes little memory or few tasks."""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import mkdtemp

from meshd.host.adapters.processes import expendable

HOG = "import sys; held = b'x' * int(sys.stdin.readline()); print(flush=True); sys.stdin.read()"
"""A program that holds as many bytes as its first line of input says, until its input ends."""


class NoGroupsError(Exception):
    """This process may not create a control group with the controller that a test needs."""


class ControlGroup:
    """A group below that of this process, of either version, with one controller."""

    def __init__(self, folder: Path, controller: str) -> None:
        self.folder = folder
        is_v1 = (folder / "memory.limit_in_bytes").exists()
        self._limit = folder / ("memory.limit_in_bytes" if is_v1 else f"{controller}.max")

    def add(self, *pids: int) -> None:
        for pid in pids:
            with suppress(ProcessLookupError):
                (self.folder / "cgroup.procs").write_text(str(pid))

    def limit(self, amount: int) -> None:
        self._limit.write_text(str(amount))

    def read(self, name: str) -> str:
        return (self.folder / name).read_text()

    def held_bytes(self) -> int:
        """Return the memory of the group that the kernel cannot drop."""
        sizes = dict(map(str.split, self.read("memory.stat").splitlines()))
        return int(sizes.get("anon") or sizes["rss"]) + int(sizes["shmem"])

    def provoke_kill(self) -> None:
        """Have the kernel kill a new process of the group, which takes more than its limit."""
        command = expendable([sys.executable, "-S", "-c", HOG])
        with subprocess.Popen(command, stdin=subprocess.PIPE) as hog:
            self.add(hog.pid)
            hog.communicate(b"%d\n" % (2 * int(self._limit.read_text())))
        assert hog.returncode == -signal.SIGKILL

    @contextmanager
    def hog(self, size: int) -> Iterator[None]:
        """Hold memory in the group, as a program that meshd knows nothing of."""
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        with subprocess.Popen([sys.executable, "-S", "-c", HOG], **pipes) as hog:
            self.add(hog.pid)
            hog.stdin.write(b"%d\n" % size)
            hog.stdin.flush()
            assert hog.stdout.readline(), "the kernel has killed the hog"
            yield


@contextmanager
def control_group(controller: str) -> Iterator[ControlGroup]:
    """Create a group without a limit, and afterwards kill the processes that were put into it."""
    lines = Path("/proc/self/cgroup").read_text().splitlines()
    own = dict(line.split(":", 2)[1:] for line in lines)
    parent = f"{controller}{own[controller]}" if controller in own else own.get("", "")
    try:
        folder = Path(mkdtemp(prefix="meshd-test-", dir=f"/sys/fs/cgroup/{parent}"))
    except OSError as error:
        raise NoGroupsError(f"cannot create a control group: {error}") from None
    group = ControlGroup(folder, controller)
    try:
        if not any(folder.glob(f"{controller}.*")):
            raise NoGroupsError(f"a new control group has no controller for {controller}")
        with suppress(OSError):
            (folder / "memory.swap.max").write_text("0")
        yield group
    finally:
        while pids := group.read("cgroup.procs").split():
            for pid in pids:
                with suppress(ProcessLookupError):
                    os.kill(int(pid), signal.SIGKILL)
            time.sleep(0.05)
        folder.rmdir()
