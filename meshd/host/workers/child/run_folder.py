"""Manages the folder in which a command or WebAssembly shard runs: its inputs and results."""

import contextlib
import errno
import os
import shutil
import stat
from collections.abc import Callable, Container
from dataclasses import dataclass
from functools import cached_property, partial
from pathlib import Path
from typing import Any, BinaryIO

from meshd.base.log_text import decode_excerpt
from meshd.core.files import UPSTREAM_MISSING
from meshd.core.shard_runs import RunShard
from meshd.host.adapters.file_copy import COPY_BYTES, append_file, append_reflink
from meshd.host.adapters.folder_archive import ArchiveError, unpack
from meshd.host.workers.child.kept_files import KeptFiles
from meshd.host.workers.child.passing_errors import raise_if_passing
from meshd.host.workers.child.shard_blobs import ShardBlobs
from protocols.errors import MeshError

RUN_FOLDER = "run"
"""Name of the folder, inside a worker's scratch folder, that holds the current shard's files."""

STDERR_FILE = "said"
"""Name of the file, in a worker's scratch folder, that captures the program's stderr.

The pool reads the file as it grows.
"""

RESERVED_NAMES = ("in", "files", "out")
"""The subfolders that meshd creates in every program's working directory."""

PASSED_FOLDER = "upstream-out"
"""The subfolder of the working directory with the files of earlier stages, if there are any."""

_PROGRAM_HEADS = (b"#!", b"\x7fELF", b"\xcf\xfa\xed\xfe", b"\xca\xfe\xba\xbe")
"""The magic bytes of executable files: `#!` scripts, and ELF and Mach-O binaries."""

_TAIL_BYTES = 2000
"""Maximum number of bytes from the end of a program's stderr that an error message quotes."""

_END_BYTES = 65_536
"""Number of bytes at each end of a program's stderr that are searched for signs of a limit."""

_TAIL_LINES = 5
"""Maximum number of lines from the end of a program's stderr that an error message quotes."""


@dataclass(frozen=True)
class RunFolder:
    """The files of one run of a program. Its working directory, `work`, has this layout:

    - `in/0`, `in/1`, ...: the inputs.
    - `in/state`: the checkpoint to resume from.
    - `files/`: the job's files. A command also finds them at their own relative paths.
    - `upstream-out/shard-0003/`, ...: the other files that each earlier shard left in its `out/`.
    - `out/result`: the output, if the program writes it here instead of to stdout.
    - `out/state`: the program's latest checkpoint, which it must replace atomically.
    - `out/.urgent`: a file that marks the result as urgent, so that it travels before others.
    - `out/`: any other files to return with the output.
    """

    folder: Path

    @cached_property
    def work(self) -> Path:
        return self.folder / "work"

    @cached_property
    def out(self) -> Path:
        """The folder for the program's files, and the only one that a module can change."""
        return self.work / "out"

    @cached_property
    def stdin(self) -> Path:
        """The file that is the program's stdin: all of its inputs, concatenated."""
        return self.folder / "stdin"

    @cached_property
    def stderr(self) -> Path:
        """The file that captures the program's stderr.

        It is outside the run folder, because the pool reads it after that folder has been cleared.
        """
        return self.folder.with_name(STDERR_FILE)

    @cached_property
    def out_archive(self) -> Path:
        """The archive of the program's other files in `out/`, which the pool takes after a run."""
        return self.folder.with_name("out.tar")

    @cached_property
    def state(self) -> Path:
        """The path at which the running program saves its checkpoint."""
        return self.out / "state"

    @cached_property
    def result(self) -> Path:
        """The path at which the program may write its output instead of to stdout."""
        return self.out / "result"

    def prepare(self, shard: RunShard, blobs: ShardBlobs) -> None:
        """Copy the shard's inputs, checkpoint and files here, so the program may modify them."""
        self.place_inputs(shard, blobs)
        self.place_files(shard, blobs)

    def place_inputs(self, shard: RunShard, blobs: ShardBlobs) -> None:
        """Create the standard folders, and copy the shard's inputs and checkpoint here."""
        for name in RESERVED_NAMES:
            if not os.access(f"{self.work}/{name}", os.F_OK):
                self.work.mkdir(mode=0o700, parents=True, exist_ok=True)
                (self.work / name).mkdir(mode=0o700)
        if shard.inputs or shard.kind == "command":
            blobs.copy(shard.inputs, self.stdin)
        if len(shard.inputs) == 1 and shard.inputs[0] not in blobs.contents:
            _duplicate(self.stdin, self.work / "in" / "0")
        else:
            for number, cid in enumerate(shard.inputs):
                blobs.copy([cid], self.work / "in" / str(number))
        if shard.state is not None:
            blobs.copy([shard.state], self.work / "in" / "state")

    def place_files(self, shard: RunShard, blobs: ShardBlobs) -> None:
        """Copy the job's files into `files/` and, for a command, beside it too."""
        copies = [self.work] if shard.kind == "command" else []
        for path, cid in shard.files:
            if path in shard.options.archives:
                archive = blobs.whole(cid, self.folder)
                with archive.open("rb") as source:
                    unpack(source, self.work / "files", archive.stat().st_size, *copies)
                continue
            file = blobs.copy([cid], self.work / "files" / path)
            if shard.kind != "command":
                continue
            if is_program(file):
                file.chmod(0o755)
            top = path.partition("/")[0]
            if top not in RESERVED_NAMES or (top == "in" and shard.options.image):
                _duplicate(file, self.work / path)

    def record_files(self, shard: RunShard) -> KeptFiles | None:
        """Record the files that were just placed, if they are worth keeping for another shard."""
        if not shard.options.archives:
            return None
        sent = list((self.work / "files").iterdir())
        if any(path.name in RESERVED_NAMES for path in sent):  # They lie among a run's own files.
            return None
        beside = [path for path in self.work.iterdir() if path.name not in RESERVED_NAMES]
        return KeptFiles.record(shard, map(str, sent + beside), str(self.folder))

    def unpack_passed(self, shard: RunShard, blobs: ShardBlobs, taken: Container[str]) -> None:
        """Unpack the files of earlier shards.

        Args:
            taken: The names that the job or its image has in the working directory.

        Raises:
            MeshError: "disk-full" if the disk has no room for the files, or "upstream-missing".
        """
        if not shard.passed_files:
            return
        if PASSED_FOLDER in taken or (self.work / "files" / PASSED_FOLDER).exists():
            message = f"its own {PASSED_FOLDER!r} would hide the files of earlier stages: rename it"
            raise MeshError(UPSTREAM_MISSING, message)
        try:
            for name, cid in shard.passed_files:
                with blobs.open(cid) as source:
                    size = source.seek(0, os.SEEK_END)
                    source.seek(0)
                    unpack(source, self.work / PASSED_FOLDER / name, bytes_max=size)
        except ArchiveError as error:
            cause = error.__context__
            raise_if_passing(cause)
            if isinstance(cause, OSError) and cause.errno in (errno.ENOSPC, errno.EDQUOT):
                message = f"no room for the files of earlier stages: {error.message}"
                raise MeshError("disk-full", message) from error
            message = f"the files of earlier stages cannot be unpacked: {error.message}"
            raise MeshError(UPSTREAM_MISSING, message) from error

    def clear(self, spared: Container[str] = ()) -> None:
        """Delete the run's files. The standard folders stay, since removing one can take 4 ms.

        Args:
            spared: The paths of entries of the standard folders that stay too.
        """
        try:
            _clear(str(self.folder), {"work": {name: {} for name in RESERVED_NAMES}}, spared)
        except OSError, RecursionError:
            # Links that stayed in place could redirect the files of the next run.
            with contextlib.suppress(OSError):
                self.folder.rename(self.folder.with_name(f"undeletable-{os.urandom(8).hex()}"))

    def collect(self, target: Path) -> None:
        """Copy `out/result`, if it is a regular file, over the program's stdout in `target`."""
        result = self.result
        # A symbolic link could lead outside the folder.
        if result.is_file() and not result.is_symlink() and not result.parent.is_symlink():
            with result.open("rb") as source, target.open("w+b") as copy:
                append_file(source, copy)

    def take_urgent_mark(self) -> bool:
        """Return whether the program has created `out/.urgent`, and delete that file."""
        mark = self.out / ".urgent"
        # A symbolic link could lead outside the folder.
        is_marked = mark.is_file() and not (self.work.is_symlink() or mark.parent.is_symlink())
        if is_marked:
            mark.unlink()
        return is_marked

    def stderr_ends(self) -> bytes:
        """Return the program's stderr, without its middle if it is long."""
        try:
            with self.stderr.open("rb") as file:
                head = file.read(_END_BYTES)
                file.seek(max(len(head), os.fstat(file.fileno()).st_size - _END_BYTES))
                return head + file.read(_END_BYTES)
        except FileNotFoundError:  # the program did not start
            return b""

    def stderr_tail(self) -> str:
        """Return the last lines of stderr prefixed with ": " for an error message, or ""."""
        with self.stderr.open("rb") as file:
            file.seek(max(0, self.stderr.stat().st_size - _TAIL_BYTES))
            lines = decode_excerpt(file.read()).strip().splitlines()
        return ": " + "\n".join(lines[-_TAIL_LINES:]) if lines else ""


def text_end(
    path: Path, size: int, start: int = 0, opener: Callable[[Path], BinaryIO] | None = None
) -> str:
    """Return at most the last `size` bytes of a file after `start`, or "" if they are not text."""
    try:
        with opener(path) if opener else path.open("rb") as file:
            file.seek(max(start, os.fstat(file.fileno()).st_size - size))
            text = decode_excerpt(file.read(size))
    except OSError:  # the program did not start
        return ""
    return "" if "\0" in text or 10 * text.count("\ufffd") > len(text) else text


def _clear(folder: str, kept: dict[str, Any], spared: Container[str] = ()) -> None:
    """Empty `folder`, keeping the tree of subfolders in `kept` unless their modes have changed."""
    for entry in list(os.scandir(folder)):
        if entry.path in spared:
            continue
        mode = entry.stat(follow_symlinks=False).st_mode
        if entry.name in kept and mode & ~stat.S_ISGID == stat.S_IFDIR | 0o700:
            _clear(entry.path, kept[entry.name], spared)
        elif stat.S_ISDIR(mode):
            if mode & 0o700 != 0o700:  # A worker for modules may be unable to change modes.
                Path(entry).chmod(0o700)
            _clear(entry.path, {})
            Path(entry).rmdir()
        else:
            os.unlink(entry)  # noqa: PTH108 (a `Path` costs as much as the system call)


def is_program(path: Path) -> bool:
    """Return whether a file starts like a script or binary that the kernel can execute.

    The content decides because jobs carry no file modes.
    """
    with path.open("rb", buffering=0) as file:
        return file.read(4).startswith(_PROGRAM_HEADS)


def _duplicate(file: Path, target: Path) -> None:
    """Copy a file of the run to `target`, by a reflink if it is large and the disk allows one.

    A hard link would be quicker, but a command such as `sort files/x > x` would empty its input.
    """
    target.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    status = file.stat()
    create = partial(os.open, mode=status.st_mode & 0o777)  # A confined worker may lack `chmod`.
    with file.open("rb") as source, open(target, "w+b", opener=create) as copy:
        if status.st_size < COPY_BYTES or not append_reflink(source, copy):
            shutil.copyfileobj(source, copy, COPY_BYTES)
