"""Enforces a program's limits on memory, output, scratch space and open files, in its worker.

The limits are enforced by sampling, and a program that exceeds one is killed as a whole. An rlimit
would make one write or one allocation fail instead. A shell script carries on after that, and ends
with exit code 0 and half of its answer. A command is sampled only while it uses CPU time.
"""

import contextlib
import math
import os
import shutil
import stat
import time
from collections.abc import Callable, Collection, Iterator
from functools import partial
from pathlib import Path

from meshd.core.folder_quota import FolderAccount, FolderQuota, FolderUse, scratch_limit
from meshd.core.shard_runs import RunShard
from meshd.host.adapters.disk_space import free_bytes, used_bytes
from meshd.host.workers.child import limits
from meshd.host.workers.child.process_tree import (
    cpu_times,
    listening_port,
    open_files,
    proportional_bytes,
    resident_bytes,
    written_bytes,
)
from meshd.host.workers.child.run_folder import RunFolder
from meshd.host.workers.sandbox.confinement import Confinement
from meshd.host.workers.sandbox.image_root import changes_folder
from meshd.host.workers.sandbox.mounts import FILE_BYTES
from protocols.errors import MeshError

SAMPLE_S = 0.05
"""Interval between two samples of a running program's memory and output."""

_FILES_SAMPLE_S = 0.2
"""Minimum interval between two measurements of a running program's files."""

_PORTS_PAUSE_MAX_S = 2.0
"""Longest interval between two searches for a command's servers, unless a search is costly."""

_REST = 20
"""Ratio of the pause after a costly measurement to the CPU time that the measurement took."""

_ASLEEP_S = 2.0
"""Minimum interval between two samples of a sleeping command, whose files others may change."""

_ASLEEP_REST = 500
"""Ratio of that interval to the CPU time of a costly sample, such as one of a large folder."""

_ASLEEP_MAX_S = 30.0
"""Maximum interval between two samples of a sleeping command."""

_DOZE_SHARE = 0.02
"""Share of a command's time asleep by which the pause between two looks at its CPU time grows."""

_FILL_BYTES_S = 2 << 30
"""Rate, in bytes per second, at which a command that wakes is assumed to fill its memory."""

_FULL_BYTES = 1 << 20
"""Free space below which a disk counts as full."""


class SampleSchedule:
    """Decides when a command is sampled, so that one that sleeps costs next to nothing.

    A process that has used no CPU time cannot have allocated, written, forked or listened. Costly
    checks skip some samples, so each gets another one after the command has fallen asleep.
    """

    def __init__(self) -> None:
        self._times: dict[int, float] | None = None
        self._has_run = True
        self._ran_at = 0.0
        self._owed: list[float] = []
        """The times at which the checks that have not seen the command asleep are due."""
        self._routine_at = 0.0

    def is_owed(self, pids: Collection[int], now: float) -> bool:
        """Return whether anything that these processes have done calls for a sample now."""
        times = cpu_times(pids)
        self._has_run = times is None or times != self._times
        self._times = times
        if self._has_run:
            self._ran_at = now
        return self._has_run or any(due <= now for due in self._owed)

    def is_routine_due(self, now: float) -> bool:
        """Return whether it is time for a sample even if the command has done nothing."""
        return now >= self._routine_at

    def slack_s(self, now: float, room_bytes: int) -> float:
        """Return the time by which the next look at a sleeping command may be put off.

        It is too short for the command to fill the `room_bytes` that its memory limit leaves it,
        and within the interval at which files are measured anyway.
        """
        dozed_s = _DOZE_SHARE * (now - self._ran_at)
        return min(dozed_s, max(0, room_bytes) / _FILL_BYTES_S, _FILES_SAMPLE_S - SAMPLE_S)

    def on_sampled(self, now: float, cost_s: float, dues: Collection[float]) -> None:
        """Record a sample that began at `now`, and the time at which each check is next due."""
        self._owed = list(dues) if self._has_run else [due for due in self._owed if due > now]
        self._routine_at = now + min(max(_ASLEEP_S, _ASLEEP_REST * cost_s), _ASLEEP_MAX_S)


class FileWatch:
    """Checks the output, scratch space and open files of one run of a command or a module.

    Create it after the run folder has been prepared, because the files that came with the job do
    not count. Scratch space holds everything else in the working directory, the changes to a
    container image, and standard error.
    """

    def __init__(self, shard: RunShard, folder: RunFolder, stdout: Path) -> None:
        self._shard = shard
        self._folder = folder
        self._stdout = stdout
        limit = scratch_limit(shard)
        self._bytes_max = limit.size
        self._files_max = limit.files
        self._scratch_bytes = 0
        is_command = shard.kind == "command"
        self._roots = (folder.work, changes_folder(folder.work)) if is_command else (folder.out,)
        self._given = _disk_usage(folder.work) if is_command else (0, 0)
        self._written_before = written_bytes()
        self._was_short_of_descriptors = False
        self.due = 0.0
        """The time before which a sample checks only the output."""

    def sample(self, pids: Collection[int] = ()) -> None:
        """Check a running program, whose processes are `pids`. Call this every `SAMPLE_S`.

        Raises:
            MeshError: "output-limit", "scratch-limit", "disk-full" or "open-files-limit".
        """
        self._check_output()
        if time.monotonic() < self.due:
            return
        begun = time.thread_time()
        descriptors, unnamed_bytes = open_files(pids)
        if descriptors >= limits.open_files_max():
            raise _too_many_open_files()
        self._was_short_of_descriptors |= 2 * descriptors >= limits.open_files_max()
        self._check_scratch(unnamed_bytes)
        self.due = time.monotonic() + max(_FILES_SAMPLE_S, _REST * (time.thread_time() - begun))

    def finish(self) -> None:
        """Check a program that has ended, whatever its exit code, and raise as `sample` does.

        Only the kernel can refuse a descriptor or a disk block. If that happened between two
        samples, the error's text is in the program's stderr. The text alone proves nothing, since
        it may be a line of a log. It counts only if a process was seen with half of the permitted
        descriptors, or if the program wrote enough to fill the space that is free now.
        """
        self._check_output()
        self._check_scratch(0)
        errors = self._folder.stderr_ends().lower() if _size(self._folder.stderr) else b""
        if self._was_short_of_descriptors and b"too many open files" in errors:
            raise _too_many_open_files()
        if b"no space left on device" in errors:
            self._check_disk(written_bytes() - self._written_before + _FULL_BYTES)

    def _check_output(self) -> None:
        size_max = self._shard.output_bytes_max
        if max(_size(self._stdout), _size(self._folder.result)) > size_max:
            limit = f"{size_max} bytes (output_mb = {size_max >> 20})"
            raise MeshError("output-limit", f"its output is larger than its limit of {limit}")

    def _check_scratch(self, unnamed_bytes: int) -> None:
        files, size = _disk_usage(*self._roots)
        size += unnamed_bytes + _size(self._folder.stderr) - self._given[1]
        self._scratch_bytes = size
        limit = f"scratch_mb = {self._bytes_max >> 20}"
        if size > self._bytes_max:
            raise MeshError("scratch-limit", f"its files take more space than its limit of {limit}")
        if files - self._given[0] > self._files_max:
            message = f"it created more than the {self._files_max} files that {limit} allows"
            raise MeshError("scratch-limit", message)
        if size > 0:
            self._check_disk(_FULL_BYTES)

    def _check_disk(self, needed_bytes: int) -> None:
        """Raise "disk-full", for which a shard waits, unless the disk may be too small for it."""
        if free_bytes(self._folder.folder) < needed_bytes:
            total_bytes = shutil.disk_usage(self._folder.folder).total
            code = "disk-full" if total_bytes > self._bytes_max else "scratch-limit"
            message = "the disk that holds the node's scratch space is full"
            raise MeshError(code, f"{message}; free some space, or set its TMPDIR")


class ResidentFileWatch(FileWatch):
    """Checks the scratch space of a resident program, and applies the quota of its folder."""

    def __init__(
        self,
        shard: RunShard,
        folder: RunFolder,
        stdout: Path,
        lasting: Path,
        account: FolderAccount,
    ) -> None:
        super().__init__(shard, folder, stdout)
        self._lasting = lasting
        self._quota = FolderQuota(shard, account)
        self._is_one_disk = lasting.stat().st_dev == folder.work.stat().st_dev
        self._check_scratch(0)

    def finish(self) -> None:
        """Check the folder of a program that has ended, as it may have failed for lack of space."""
        self._check_scratch(0)

    def _check_scratch(self, unnamed_bytes: int) -> None:
        # The free space is read first, so that a fast writer's files explain all that is missing.
        free = free_bytes(self._lasting)
        super()._check_scratch(unnamed_bytes)
        scratch_bytes = self._scratch_bytes if self._is_one_disk else 0
        self._quota.check(folder_use(self._lasting), free, scratch_bytes)

    def _check_disk(self, needed_bytes: int) -> None:
        """Leave the program running on a disk that others have filled, since it may make room."""


class MemoryWatch:
    """Checks the resident memory of a command's processes, counting each shared page once.

    Args:
        temporary: Returns the memory that the command's files in /tmp and /dev/shm take.
    """

    def __init__(self, bytes_max: int, temporary: Callable[[], int] = lambda: 0) -> None:
        self._bytes_max = bytes_max
        self._temporary = temporary
        self.due = 0.0
        """The time before which a sample does not look for shared pages."""
        self.was_above = False
        """Whether the latest reading exceeded the limit, which the next one must confirm."""
        self._temporary_bytes = 0
        self.peak_bytes = 0
        """The most that the command was seen to hold, with its files in memory."""

    def sample(self, pids: Collection[int]) -> None:
        """Raise MeshError "memory-limit" if the processes together hold more than the limit."""
        self.check_temporary_files()
        resident = [resident_bytes(pid) for pid in pids]
        self.peak_bytes = max(self.peak_bytes, sum(resident) + self._temporary_bytes)
        if sum(resident) <= self._bytes_max:
            self.was_above = False
            return
        self.check_process(max(resident))
        if time.monotonic() < self.due:
            return
        begun = time.thread_time()
        is_above = sum(map(proportional_bytes, pids)) > self._bytes_max
        # One reading is not enough: between vfork and exec, two processes report the same pages.
        if is_above and self.was_above:
            raise MeshError(*limits.out_of_memory(self._bytes_max))
        self.was_above = is_above
        self.due = 0.0 if is_above else time.monotonic() + _REST * (time.thread_time() - begun)

    def sample_shm(self, pid: int) -> None:
        """Check the files in the private /dev/shm of a process, which need not be mapped."""
        with contextlib.suppress(OSError):  # the process has ended
            self.check_process(shutil.disk_usage(f"/proc/{pid}/root/dev").used)

    def check_temporary_files(self) -> None:
        """Raise MeshError "memory-limit" if the files in /tmp and /dev/shm exceed the limit."""
        self._temporary_bytes = self._temporary()
        self.peak_bytes = max(self.peak_bytes, self._temporary_bytes)
        if self._temporary_bytes > self._bytes_max:
            code, message = limits.out_of_memory(self._bytes_max)
            advice = "its files in /tmp and /dev/shm are in memory, whereas $TMPDIR is on the disk"
            raise MeshError(code, f"{message}; {advice}")

    def check_process(self, size: int) -> None:
        """Raise MeshError "memory-limit" if one process that held `size` bytes broke the limit."""
        self.peak_bytes = max(self.peak_bytes, size)
        if size > self._bytes_max:
            raise MeshError(*limits.out_of_memory(self._bytes_max))


class PortWatch:
    """Reports the first TCP port on which a command is seen to listen.

    Most servers start with their command, so the searches become rarer as it runs.
    """

    def __init__(self, report: Callable[[int], None]) -> None:
        self._report = report
        self._pause_s = SAMPLE_S
        self.due = 0.0
        """The time before which a sample does nothing."""

    def sample(self, pids: Collection[int]) -> None:
        """Search the command's processes if that is due. Call this every `SAMPLE_S`."""
        if time.monotonic() < self.due:
            return
        begun = time.thread_time()
        port = listening_port(pids)
        self._pause_s = min(1.25 * self._pause_s, _PORTS_PAUSE_MAX_S)
        self.due = time.monotonic() + max(self._pause_s, _REST * (time.thread_time() - begun))
        if port is not None:
            self.due = math.inf
            self._report(port)


@contextlib.contextmanager
def temporary_space(pid: int, confinement: Confinement | None) -> Iterator[Callable[[], int]]:
    """Yield a function that measures the tmpfs with a command's /tmp and /dev/shm, even after it.

    It returns 0 if the command has no such space, or had ended already.
    """
    with contextlib.ExitStack() as cleanup:
        root = None
        if confinement is not None and confinement.has_own_root:
            with contextlib.suppress(OSError):
                root = os.open(f"/proc/{pid}/root", os.O_PATH)
                cleanup.callback(os.close, root)
        # A child that could not be confined still has the machine's root.
        if root is None or os.path.samestat(os.fstat(root), Path("/").stat()):
            yield lambda: 0
        else:
            yield partial(_tmpfs_bytes, root)


def _tmpfs_bytes(folder: int) -> int:
    space = os.fstatvfs(folder)
    content = (space.f_blocks - space.f_bfree) * space.f_frsize
    return content + (space.f_files - space.f_ffree) * FILE_BYTES


def folder_use(folder: Path) -> FolderUse:
    """Measure the files below a folder. This blocks on the disk."""
    return FolderUse(*_disk_usage(folder))


def _too_many_open_files() -> MeshError:
    message = f"a process reached the limit of {limits.open_files_max()} open files"
    return MeshError("open-files-limit", f"{message} (Too many open files)")


def _disk_usage(*roots: Path) -> tuple[int, int]:
    """Return the number of files and folders below `roots`, and the disk space of the files."""
    count = 0
    sizes: dict[int, int] = {}  # keyed by inode, so that hard links count once
    folders = list(map(str, roots))
    while folders:
        entries: list[os.DirEntry[str]] = []
        with contextlib.suppress(OSError):  # the program has removed the folder
            entries = list(os.scandir(folders.pop()))
        count += len(entries)
        for entry in entries:
            with contextlib.suppress(OSError):
                status = entry.stat(follow_symlinks=False)
                if stat.S_ISDIR(status.st_mode):
                    folders.append(entry.path)
                else:
                    sizes[status.st_ino] = used_bytes(status)
    return count, sum(sizes.values())


def _size(path: Path) -> int:
    try:
        return path.lstat().st_size
    except OSError:
        return 0
