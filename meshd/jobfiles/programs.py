"""Checks on a job's command or WebAssembly program that are made before the job is submitted."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path

from meshd.jobfiles.content import Content
from meshd.jobfiles.named_files import collect_files
from meshd.jobfiles.schema import WorkSpec
from meshd.names import did_you_mean


def program_faults(work: WorkSpec, files: Mapping[str, Path]) -> Iterator[tuple[str, str]]:
    """Yield (key, message) for each error that would make the program fail on every node.

    `files` holds the files that are sent with the job, keyed by relative path.
    """
    if work.kind == "onnx":
        return
    if any("\0" in str(text) for text in (*work.command, *work.env.values())):
        yield "command", "arguments and environment variables cannot contain a NUL character"
    if not files:
        return
    from meshd.workers.child.run_folder import RESERVED_NAMES

    for name in RESERVED_NAMES:
        if any(path.partition("/")[0] == name for path in files):
            yield "files", f"{name!r} would hide the folder {name}/ that each shard has: rename it"
    program = files.get(_sent_name(work.command[0])) if work.command else None
    if work.kind == "command" and program is not None:
        line = bytes(Content.of(program).between(0, 256)).partition(b"\n")[0]
        if line.startswith(b"#!") and line.endswith(b"\r"):
            yield "files", f"{program} has Windows line endings and cannot start: save it with LF"


def program_warnings(work: WorkSpec, folder: Path) -> Iterator[str]:
    """Yield a warning for each program or file that a command names but a node may not have."""
    if work.kind != "command":
        return
    from meshd.workers.child.limits import environment

    files, _ = collect_files(folder, work.files)
    name = work.command[0]
    search_path = str(work.env.get("PATH", environment(folder)["PATH"]))
    unsent = [word for word in work.command if _is_unsent(word, folder, files)]
    for word in unsent:
        yield f"{word!r} is in the job's folder, but is not sent along: add it to 'files'"
    folders = search_path.split(os.pathsep)
    is_sent = any(_sent_name(f"{place}/{name}") in files for place in (".", *folders))
    if is_sent or name in unsent or shutil.which(name, path=search_path):
        return
    if found := shutil.which(name):
        yield f"{name!r} is {found} here, but nodes look in {search_path}: give its full path"
    else:
        hint = did_you_mean(_sent_name(name), [*files, *_programs_in(folders)])
        yield f"{name!r} is neither sent along nor on this machine, so the nodes must have it{hint}"


def _sent_name(argument: str) -> str:
    return os.path.normpath(argument).removeprefix("files/")


def _is_unsent(word: str, folder: Path, files: Mapping[str, Path]) -> bool:
    name = _sent_name(word)
    with suppress(OSError):  # the argument may be too long to be a path
        return not word.startswith("/") and name not in files and (folder / name).is_file()
    return False


def _programs_in(folders: list[str]) -> Iterator[str]:
    for folder in folders:
        with suppress(OSError):
            yield from sorted(path.name for path in Path(folder).iterdir())
