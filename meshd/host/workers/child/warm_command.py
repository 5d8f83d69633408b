"""Runs the batches of a job with an initializer in one process, which is frozen between them.

The first batch starts as any command does, except that its stdin is a socket. The process writes a
byte to it when a batch is complete, and receives the open file of the next batch's items. It may
also exit after any batch, and the next one then gets a new process.
"""

import os
import socket
import stat
from collections.abc import Generator
from contextlib import closing
from pathlib import Path

from meshd.core.shortage import KernelCounts
from meshd.host.adapters.control_groups import kernel_counts
from meshd.host.workers.child import command
from meshd.host.workers.child.out_files import pack_out_files
from meshd.host.workers.child.run_folder import RunFolder
from meshd.host.workers.child.shard_blobs import ShardBlobs
from meshd.host.workers.child.watch import FileWatch
from meshd.host.workers.pipe import Assignment
from protocols.errors import MeshError


class WarmCommand:
    """The process that one worker keeps. The pool kills that worker after any failure."""

    def __init__(self, folder: RunFolder, control: command.Control) -> None:
        self._folder = folder
        self._control = control
        self._pid: int | None = None
        """The id of the process that waits for a batch, or None if there is none."""
        self._counts: KernelCounts | None = None
        """The kernel's counts of kills and refused tasks when the latest batch ended."""
        self._batches: Generator[int]
        """The run of the process, which goes on for one batch at each step."""

    def run(self, assignment: Assignment, blobs: ShardBlobs, output: Path) -> bool:
        """Run a batch, collect its files, and return whether its result is urgent.

        Raises:
            MeshError: As `command.run` and `pack_out_files` do.
        """
        folder = self._folder
        if self._pid is not None and self._is_intact(self._pid):
            folder.stdin.unlink()
            with blobs.copy(assignment.shard.inputs, folder.stdin).open("rb") as items:
                socket.send_fds(self._channel, [b"\0"], [items.fileno()])
        else:
            self._prepare(assignment, blobs)
        try:
            self._pid = next(self._batches, None)
        finally:
            self._files.finish()  # A limit takes precedence over the failure that it caused.
        self._counts = kernel_counts()
        finished = folder if self._pid is None else _move_out_files(folder)
        output.touch()
        folder.out_archive.unlink(missing_ok=True)
        finished.collect(output)
        is_urgent = finished.take_urgent_mark()
        pack_out_files(finished)
        finished.clear()
        return is_urgent

    def _is_intact(self, pid: int) -> bool:
        """Return whether the process lives, and the kernel cannot have killed a child of it."""
        has_ended = os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT)
        return not has_ended and kernel_counts() == self._counts

    def _prepare(self, assignment: Assignment, blobs: ShardBlobs) -> None:
        """End the earlier process, if there is one, and lay out the folder of a new one."""
        if self._pid is not None:
            self._batches.close()
            self._folder.clear()
        self._folder.prepare(assignment.shard, blobs)
        self._batches = self._serve(assignment)

    def _serve(self, assignment: Assignment) -> Generator[int]:
        shard = command.with_variables(assignment)
        folder = self._folder
        stdout = folder.folder / "stdout"  # The process sends its prints to stderr.
        # All batches share the limit on scratch space, so that their leftovers cannot pile up.
        self._files = FileWatch(shard, folder, stdout)
        self._channel, stdin = socket.socketpair()
        with closing(self._channel), closing(stdin):
            self._channel.setblocking(False)
            channel = command.BatchChannel(self._channel, stdin)
            confinement = assignment.confinement
            yield from command.run_batches(
                shard, folder, stdout, self._files, confinement, self._control, channel=channel
            )


def _move_out_files(folder: RunFolder) -> RunFolder:
    """Move the files in `out/` to a run folder that the process cannot reach, and return that.

    A process can wake itself with a timer, and then swap a file for a link while this unconfined
    worker reads it. So no path below `out/` is followed, and each file is checked after its move.
    """
    moved = RunFolder(folder.folder.with_name("finished"))
    moved.clear()
    moved.out.mkdir(mode=0o700, parents=True, exist_ok=True)

    def refuse(reason: object) -> None:
        raise MeshError("out-files-limit", f"its files in out/ cannot be returned: {reason}")

    for root, _, names, descriptor in os.fwalk(folder.out, onerror=refuse):
        parent = moved.out / Path(root).relative_to(folder.out)
        if parent != moved.out:
            parent.mkdir()
        for name in names:
            os.rename(name, parent / name, src_dir_fd=descriptor)
            if stat.S_ISDIR((parent / name).lstat().st_mode):
                refuse(f"{name!r} has changed after the end of its batch")
    return moved
