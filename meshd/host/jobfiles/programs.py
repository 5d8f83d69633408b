"""Checks on a job's command or WebAssembly program that are made before the job is submitted."""

import os
import re
import shutil
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path

from meshd.base.names import did_you_mean
from meshd.host.jobfiles.content import Content
from meshd.host.jobfiles.named_files import ListingCache, is_unicode
from meshd.host.jobfiles.schema import Stage, WorkSpec
from protocols.faults import keyed

_BESIDE_INPUTS = re.compile(r"in(/(?!([0-9]+|state)(/|\Z)).+)?", re.DOTALL)
"""Pattern of the folder `in` and of the paths in it that are neither an input nor a checkpoint."""

_UNUSED_RANGE = "'range' has no effect, because the command has neither {begin} nor {end}"
"""The message about a range that no shard learns of."""


def program_faults(
    work: WorkSpec, folder: Path, files: Collection[str]
) -> Iterator[tuple[str, str]]:
    """Yield (key, message) for each error that would make the program fail on every node.

    `files` holds the paths, relative to `folder`, of the files and folders sent with the job.
    """
    if work.kind == "onnx":
        return
    arguments = (*work.entrypoint_arguments, *work.arguments)
    if any("\0" in str(text) for text in (*arguments, *work.env.values())):
        yield "command", "arguments and environment variables cannot contain a NUL character"
    for key, texts in (("command", arguments), ("env", map(str, work.env.values()))):
        for text in texts:
            if not is_unicode(text):
                yield key, f"{os.fsencode(text)!r} is not valid UTF-8; match it with a wildcard"
    yield from _placeholder_faults(work)
    if not files:
        return
    from meshd.host.workers.child.run_folder import PASSED_FOLDER, RESERVED_NAMES

    # In an image, sent files may lie beside the inputs, under names that meshd does not use.
    beside = work.image and (folder / "in").is_dir()
    hiding = [path for path in files if not beside or not _BESIDE_INPUTS.fullmatch(path)]
    has_upstream = isinstance(work, Stage) and work.after
    for name in (*RESERVED_NAMES, PASSED_FOLDER) if has_upstream else RESERVED_NAMES:
        if any(path.partition("/")[0] == name for path in hiding):
            yield "files", f"{name!r} would hide the folder {name}/ that each shard has: rename it"
    name = _sent_name(work.arguments[0]) if work.command else ""
    if work.kind == "command" and name in files and (program := folder / name).is_file():
        line = bytes(Content.of(program).between(0, 256)).partition(b"\n")[0]
        if line.startswith(b"#!") and line.endswith(b"\r"):
            yield "files", f"{program} has Windows line endings and cannot start: save it with LF"


def program_warnings(
    work: WorkSpec, folder: Path, listings: ListingCache, supplied: Collection[str] = ()
) -> Iterator[str]:
    """Yield a warning for each program or file that a command names but a node may not have.

    `supplied` holds the names of the programs that every node provides for this work.
    """
    if work.kind != "command" or not work.command:
        return
    from meshd.host.workers.child.limits import environment

    files, _ = listings.collect(folder, work.file_names)
    name = work.arguments[0]
    search_path = str(work.env.get("PATH", environment(folder)["PATH"]))
    unsent = [word for word in _words(work.arguments) if _is_unsent(word, folder, files)]
    for word in unsent:
        yield keyed(t"{word!r} is in the job's folder, but is not sent along: add it to <'files'>")
    if work.image:  # Its programs are not those of this machine.
        return
    folders = search_path.split(os.pathsep)
    is_sent = any(_sent_name(f"{place}/{name}") in files for place in (".", *folders))
    if is_sent or name in supplied or name in unsent or shutil.which(name, path=search_path):
        return
    if found := shutil.which(name):
        yield f"{name!r} is {found} here, but nodes look in {search_path}: give its full path"
    else:
        hint = did_you_mean(_sent_name(name), [*files, *_programs_in(folders)])
        yield f"{name!r} is neither sent along nor on this machine, so the nodes must have it{hint}"


def _placeholder_faults(work: WorkSpec) -> Iterator[tuple[str, str]]:
    """Yield (key, message) for each use of {begin} and the like that gives shards wrong work."""
    text = "\n".join(work.arguments)
    if work.range and (work.shards or 1) > 1 and not re.search(r"\{(begin|end|shard)\}", text):
        yield "range", f"{_UNUSED_RANGE}, so all shards would do the same work"
    if work.range is None and "{begin}" in text and "{end}" in text:
        yield "command", "{begin} and {end} are not replaced, because there is no 'range'"
    if match := re.search(rf"\$(\{{(?:{_placeholders(work)})\}})", text):
        advice = f"for the number alone, write {match[1]}"
        yield "command", f"{match[0]} would become $0, $1 and so on; {advice}"


def _placeholders(work: WorkSpec) -> str:
    """Return a pattern for the names that are replaced in a command."""
    return "shards?" if work.range is None else "shards?|begin|end"


def placeholder_warnings(work: WorkSpec) -> Iterator[str]:
    """Yield a warning for each use of {shard} and the like that may not do what it seems to."""
    text = "\n".join(work.arguments)
    if work.range is not None and not re.search(r"\{(begin|end)\}", text):
        yield _UNUSED_RANGE
    names = _placeholders(work)
    for name, value in work.env.items():
        if match := re.search(rf"\{{({names})\}}", str(value)):
            yield f"{match[0]} is replaced only in the command, not in the variable {name}"
    if getattr(work, "takes", "") == "all" and re.search(r"(?<![\w-])in/\*", text):
        yield "in/* puts in/10 before in/2; for the order of the shards, read standard input"
    if work.split not in ("", "whole") and not work.input:
        yield "'split' has no effect, because it applies only to 'input'"


def _words(command: tuple[str, ...]) -> list[str]:
    """Return a command's arguments and, for `sh -c`, the words that its script may read as files.

    A missing file at the start of a shell pipeline does not make the shard fail.
    """
    words = list(command)
    if Path(command[0]).name in ("sh", "bash") and command[1:2] == ("-c",):
        script = re.sub(r">+\s*[^\s|;&]+", " ", " ".join(command[2:3]))
        words += re.findall(r"""[^\s|;&<()'"]+""", script)
    return list(dict.fromkeys(words))


def _sent_name(argument: str) -> str:
    return os.path.normpath(argument).removeprefix("files/")


def _is_unsent(word: str, folder: Path, files: Collection[str]) -> bool:
    name = _sent_name(word)
    with suppress(OSError):  # the argument may be too long to be a path
        return not word.startswith("/") and name not in files and (folder / name).is_file()
    return False


def _programs_in(folders: list[str]) -> Iterator[str]:
    for folder in folders:
        with suppress(OSError):
            yield from sorted(path.name for path in Path(folder).iterdir())
