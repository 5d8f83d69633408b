"""Finds the Python and opens the pipe of a command that is an executor's worker."""

from __future__ import annotations

import socket
import sys
from pathlib import Path
from typing import BinaryIO

from meshd.core import RunShard
from meshd.python_version import python_version
from protocols.errors import MeshError
from protocols.jobspec import PIPE_VARIABLE


def python_program(version: str) -> str:
    """Return the path of this node's Python of a minor version, such as "3.12".

    Raises:
        MeshError: "command-failed" if the node does not offer that version.
    """
    if version != python_version():
        raise MeshError("command-failed", f"the node has Python {python_version()}, not {version}")
    return sys.executable


def open_stdin(shard: RunShard, inputs: Path) -> BinaryIO | socket.socket:
    """Open a command's standard input: the file of its inputs, or its pipe if it is piped.

    The pipe is connected here, outside the sandbox, so the command itself needs no network.
    """
    if not shard.options.piped:
        return inputs.open("rb")
    pipe = socket.socket(socket.AF_UNIX)
    try:
        pipe.connect(shard.options.env[PIPE_VARIABLE])
    except OSError:
        pipe.close()
        raise
    return pipe
