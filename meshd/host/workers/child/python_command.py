"""Opens the pipe of a command that is an executor's worker."""

import socket
from pathlib import Path
from typing import BinaryIO

from meshd.core.shard_runs import RunShard
from protocols.jobspec import PIPE_VARIABLE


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
