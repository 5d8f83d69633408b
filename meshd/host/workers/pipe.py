"""Messages between the pool and a worker process, sent over the worker's stdin and stdout.

The pool writes one `Assignment` at a time to stdin, and the worker replies to each with one
`ShardFinished` on stdout. Both are msgpack with a four-byte big-endian length prefix. The worker's
first message has the code `READY` and means that its libraries are loaded. While a command
runs, the pool may write nil to stop it, and the worker may write a message with the code
`LISTENING`. The reply to a batch is one message for each shard that succeeded, then `BATCH_END`.

Workers import this module, so it must not import trio or libp2p.
"""

import struct
from collections.abc import Iterator
from typing import BinaryIO, NamedTuple

import msgspec

from meshd.core.folder_quota import FolderAccount
from meshd.core.shard_runs import RunShard, ShardFinished
from meshd.host.workers.sandbox.confinement import Confinement
from protocols.errors import MeshError
from protocols.types import MILLISECOND, Cid

READY = "ready"
"""The code of a worker's first message, which reports that the worker has finished starting."""

LISTENING = "listening"
"""The code of a worker's notice that its command listens on the TCP port in the message."""

STARTED = "started"
"""The code of a worker's notice that the process of its resident program runs."""

BATCH_END = "batch-end"
"""The code of the last message of a worker's reply to a batch."""

BATCH_RUN_NS = 40 * MILLISECOND
"""Time limit of a shard in a batch, and the time after which a batch starts no further shard."""

COMMANDS_OPTION = "--commands"
"""The option of a worker that runs only commands, and so loads no runtime."""

USER_NAMESPACE_OPTION = "--user-namespace"
"""The option that has a worker enter a user namespace, where its threads may mount."""

BROKER_OPTION = "--broker"
"""The option that gives a confined worker the descriptor of its socket to the file broker."""

UNLOADABLE = "unloadable"
"""The code with which a worker reports that it cannot load a module's cached machine code."""

NOT_LOADED = "not-loaded"
"""The code with which a worker asks for a program that it was expected to have in memory."""

BAD_MODULE_STATUS = 3
"""The exit status with which the WebAssembly compiler reports an invalid module."""

ANSWER_BYTES_MAX = 64 * 1024
"""Maximum encoded size of a worker's reply. A longer reply is treated as a crash."""

_LENGTH = struct.Struct(">I")
"""The length prefix of a message on the pipe: four bytes, big-endian."""


class ResidentFiles(NamedTuple):
    """The folder of a resident program, and the descriptors that its worker has inherited."""

    folder: bytes
    """The folder that outlasts the run, as a path without symbolic links."""
    mark: str
    """The value by which the daemon recognises the program's processes."""
    log: int
    """The pipe that takes the program's stdout and stderr to the daemon."""
    channel: int
    """The socket through which the program reaches its daemon, or its daemon a server."""
    lock: int
    """The locked file that keeps a second copy from starting while any process has it open."""
    account: FolderAccount
    """The account with which the folder's quota is checked."""
    http_port: int | None = None
    """The `http_port` of a served server, or None for a resident program."""

    @property
    def is_server(self) -> bool:
        return self.http_port is not None

    @property
    def descriptors(self) -> tuple[int, ...]:
        """The open files that the program inherits besides its streams."""
        return (self.lock,) if self.is_server else (self.channel, self.lock)


class LentFiles(NamedTuple):
    """The folder and the channel that a command beside a resident program gets.

    It has neither the program's mark nor its lock, so a restart of the program spares it.
    """

    folder: bytes
    """The program's folder, as a path without symbolic links."""
    channel: int | None
    """The socket that has the program's rights at its daemon, or None on a simulated node."""

    @property
    def descriptors(self) -> tuple[int, ...]:
        """The open files that the worker and the command inherit."""
        return () if self.channel is None else (self.channel,)


class Assignment(NamedTuple):
    """The pool's request that a worker run a shard, with the paths to read and write."""

    shard: RunShard
    files: dict[Cid, str]
    """The path of each blob that the shard needs, keyed by CID, except for a loaded program."""
    output: str
    """The path to which the worker writes the shard's output."""
    accelerators: tuple[str, ...] = ()
    """The names of the accelerators that the shard's daemon offers."""
    inline: bool = False
    """Whether a small output is returned in the reply instead of being left at `output`."""
    compiled: str | None = None
    """The path of a WebAssembly module's machine code, or None if the worker must compile it."""
    confinement: Confinement | None = None
    """The confinement of a command, or None if it runs without a sandbox."""
    batch: tuple[RunShard, ...] = ()
    """The shards to run in order, beginning with `shard`, if this is a batch (see `batches`)."""
    contents: dict[Cid, bytes] | None = None
    """The verified blobs of a batch, which spare a confined worker a request for each file."""
    node_name: str = ""
    """The name of the node that runs the shard."""
    resident: ResidentFiles | None = None
    """The further files of a command that is a resident program."""
    lent: LentFiles | None = None
    """The further files of a command beside a resident program."""
    variables: dict[str, str] | None = None
    """The environment of a command. With its image's and its GPUs', it can exceed a job's limit."""


_assignments: msgspec.msgpack.Decoder[Assignment | None] = msgspec.msgpack.Decoder(
    Assignment | None
)
_answers = msgspec.msgpack.Decoder(ShardFinished)


def encode_message(message: Assignment | ShardFinished | None) -> bytes:
    """Encode a message as msgpack with its length prefix."""
    data = msgspec.msgpack.encode(message)
    return _LENGTH.pack(len(data)) + data


def read_assignments(stdin: BinaryIO) -> Iterator[Assignment | None]:
    """Yield assignments, and None for each request to stop, until the pool closes the pipe.

    Raises:
        msgspec.DecodeError: If a message is malformed.
    """
    while len(head := stdin.read(_LENGTH.size)) == _LENGTH.size:
        (length,) = _LENGTH.unpack(head)
        yield _assignments.decode(stdin.read(length))


def take_answer(received: bytearray) -> ShardFinished | None:
    """Remove the first reply from `received` and return it, or return None if it is incomplete.

    Raises:
        MeshError: "crashed" if the reply is too long or malformed.
    """
    if len(received) < _LENGTH.size:
        return None
    (length,) = _LENGTH.unpack_from(received)
    end = _LENGTH.size + length
    if length > ANSWER_BYTES_MAX:
        raise MeshError("crashed", f"a worker's reply of {length} bytes is too long")
    if len(received) < end:
        return None
    data = bytes(received[_LENGTH.size : end])
    del received[:end]
    try:
        return _answers.decode(data)
    except msgspec.DecodeError as error:
        raise MeshError("crashed", f"a worker's reply cannot be read: {error}") from None
