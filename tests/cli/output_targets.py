"""The kinds of target that users give to `-o`, each with a check of what `cp` would leave there.

Each function gets an empty folder, a file ending, and a function that writes to a path. It returns
the bytes that have arrived.
"""

import os
import stat
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

OLD = b"old content\n" * 20_000
"""The content of an existing target, which is longer than most outputs."""


def existing(path: Path, mode: int = 0o644) -> Path:
    path.write_bytes(OLD)
    path.chmod(mode)
    return path


def private_file(folder, ending, write) -> bytes:
    path = existing(folder / f"out{ending}", 0o600)
    if os.geteuid() == 0:
        os.chown(path, 1_234, 1_234)
    before = path.stat()
    write(path)
    after = path.stat()
    assert stat.S_IMODE(after.st_mode) == 0o600
    assert (after.st_uid, after.st_gid) == (before.st_uid, before.st_gid)
    return path.read_bytes()


def long_name(folder, ending, write) -> bytes:
    path = folder / f"{'写' * 83}{ending}"
    write(path)
    return path.read_bytes()


def symbolic_link(folder, ending, write) -> bytes:
    link = folder / f"link{ending}"
    link.symlink_to(existing(folder / "real").name)
    write(link)
    assert link.is_symlink()
    return (folder / "real").read_bytes()


def dangling_link(folder, ending, write) -> bytes:
    (folder / f"link{ending}").symlink_to("real")
    write(folder / f"link{ending}")
    return (folder / "real").read_bytes()


def hard_link(folder, ending, write) -> bytes:
    (folder / f"out{ending}").hardlink_to(existing(folder / "twin"))
    write(folder / f"out{ending}")
    return (folder / "twin").read_bytes()


def named_pipe(folder, ending, write) -> bytes:
    path = folder / f"pipe{ending}"
    os.mkfifo(path)
    reader = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
    writer = os.open(path, os.O_WRONLY)  # This ends the stream even if the command never opens it.
    os.set_blocking(reader, True)
    data = _drained(reader, writer, lambda: write(path))
    assert path.is_fifo()
    return data


def process_substitution(folder, ending, write) -> bytes:
    reader, writer = os.pipe()
    return _drained(reader, writer, lambda: write(Path(f"/dev/fd/{writer}")))


def appended_log(folder, ending, write) -> bytes:
    with existing(folder / "log").open("ab") as log:
        (folder / f"link{ending}").symlink_to(f"/dev/fd/{log.fileno()}")
        write(folder / f"link{ending}")
    data = (folder / "log").read_bytes()
    assert data.startswith(OLD)
    return data.removeprefix(OLD)


def _drained(reader: int, writer: int, write) -> bytes:
    with os.fdopen(reader, "rb") as pipe, ThreadPoolExecutor(1) as pool:
        data = pool.submit(pipe.read)
        try:
            write()
        finally:
            os.close(writer)
        return data.result()


TARGETS = (
    *(private_file, long_name, symbolic_link, dangling_link, hard_link),
    *(named_pipe, process_substitution, appended_log),
)
"""Every kind of target."""
