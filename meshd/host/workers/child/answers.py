"""The file in which a turn of a service may write one answer for each of its requests."""

import os
from pathlib import Path

from meshd.core.shard_runs import RunShard
from meshd.host.workers.child.passing_errors import raise_if_passing
from meshd.host.workers.child.program_error import ProgramError
from meshd.host.workers.child.run_folder import RunFolder
from meshd.host.workers.sandbox.beneath import open_beneath
from protocols.errors import MeshError
from protocols.job import ANSWERS_BYTES_MAX, ANSWERS_OVERFLOW, ANSWERS_VARIABLE, TurnFault

_PATH = "out/.answers"
"""The file's path in the working directory. A WebAssembly module can write only below `out`."""


def answers_environment(shard: RunShard, work: Path) -> dict[str, str]:
    """Return the variable that names a turn's file, given the working directory as it sees it."""
    return {ANSWERS_VARIABLE: str(work / _PATH)} if shard.is_turn else {}


def take_answers(folder: RunFolder) -> bytes | None:
    """Delete the answers file and return its content, or return None if the program wrote none.

    Raises:
        MeshError: "bad-answers" if it is not a regular file, is too large or is not UTF-8.
    """
    path = folder.work / _PATH
    if not os.path.lexists(path):
        return None
    try:
        with open_beneath(folder.folder, path) as file:
            data = file.read(ANSWERS_BYTES_MAX + 1)
    except OSError as error:
        raise_if_passing(error)
        raise _refusal("is not a readable, regular file; write to that path itself") from None
    if len(data) > ANSWERS_BYTES_MAX:
        raise _refusal(f"{ANSWERS_OVERFLOW}; write shorter answers", is_overflow=True)
    try:
        data.decode()
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        raise _refusal(f"is not UTF-8 in line {line}; encode binary answers as Base64") from None
    path.unlink()
    return data


def _refusal(fault: str, *, is_overflow: bool = False) -> MeshError:
    message = f"${ANSWERS_VARIABLE} {fault}"
    return ProgramError("bad-answers", message, TurnFault(is_overflow=is_overflow))
