"""Serializes what a call returns or raises."""

import errno
import io
import os
import pickle
import re
import socket
import traceback
from contextlib import suppress
from typing import Any, TypeAlias

from .frames import FrameKind
from .pickler import CALLER_PACKAGE, ScriptPickler
from .pipe import Pipe

_CHAIN_MAX = 16
"""Maximum number of chained exceptions in which an error of the sandbox is sought."""

_OFFLINE = (errno.ENETUNREACH, errno.ECONNREFUSED, errno.EACCES, errno.EADDRNOTAVAIL)
"""The errors of a socket in a sandbox without the node's network."""

_GPU_WORDS = re.compile(r"\b(lib)?(cuda|nvidia|gpus?\b)", re.IGNORECASE)
"""Pattern of the words in an error that suggest that a call has looked for a GPU."""

PART_BYTES = 1 << 20
"""Size of the pieces in which a large result is streamed while it is being pickled."""

_OWN_PACKAGE = __name__.rpartition(".")[0]
"""The name of this package in this process."""

Failure: TypeAlias = tuple[bytes | None, str, str]
"""A pickled exception (None if it cannot be pickled), its summary and its traceback."""


class ResultWriter:
    """The file into which one result is pickled. It sends every full piece to the caller."""

    def __init__(self, pipe: Pipe, number: int) -> None:
        self._pipe = pipe
        self._number = number
        self.rest = bytearray()
        """The end of the pickle, which has not been sent."""

    def write(self, data: Any) -> None:
        unsent = pickle.PickleBuffer(data).raw()
        while len(self.rest) + len(unsent) >= PART_BYTES:
            room = PART_BYTES - len(self.rest)
            self.rest += unsent[:room]
            unsent = unsent[room:]
            self._pipe.send(FrameKind.PART, (self._number, self.rest))
            self.rest = bytearray()
        self.rest += unsent


def pickle_result(pipe: Pipe, number: int, result: object) -> bytearray:
    """Pickle the result of a call, stream all but its last piece, and return that piece."""
    writer = ResultWriter(pipe, number)
    ScriptPickler(writer, CALLER_PACKAGE).dump(result)
    return writer.rest


def failure_of(error: BaseException) -> Failure:
    """Describe an exception that has just been caught, without the frame that caught it.

    The pickle is loaded once on trial. If that fails, the exceptions in its chain are left out, or
    its own `__reduce__` is ignored.
    """
    if isinstance(error, FileNotFoundError) and error.filename is not None:
        with suppress(Exception):  # A subclass may be frozen.
            error.add_note("A worker has only the executor's `files` and those that calls save.")
    with suppress(Exception):  # Its message is made by the user's code.
        if not os.environ.get("CUDA_VISIBLE_DEVICES") and _GPU_WORDS.search(str(error)):
            error.add_note("The worker has no GPU. To give each one, use `executor(gpus=1)`.")
    if remedy := _sandbox_remedy(error):
        with suppress(Exception):
            error.add_note(f"If the node's sandbox is the cause, start the node with {remedy}.")
    frames = error.__traceback__ and error.__traceback__.tb_next
    text = "".join(traceback.format_exception(type(error), error, frames))
    summary = "".join(traceback.format_exception_only(error)).strip()
    for has_chain, has_own_reducers in ((True, True), (False, True), (True, False), (False, False)):
        with suppress(Exception):  # Pickling runs the user's code, which can raise anything.
            copy = pickle.loads(_pickled(error, _OWN_PACKAGE, has_chain, has_own_reducers))
            if not has_own_reducers or _message(copy) == _message(error):
                return _pickled(error, CALLER_PACKAGE, has_chain, has_own_reducers), summary, text
    return None, summary, text


def _sandbox_remedy(error: BaseException) -> str:
    """Return the options that may help against an exception or those that have led to it, or ""."""
    chain = [error]
    while (earlier := chain[-1].__context__) is not None and len(chain) < _CHAIN_MAX:
        chain.append(earlier)
    for each in (each for each in chain if isinstance(each, OSError)):
        if str(each.filename).startswith("/"):
            if each.errno in (errno.ENOENT, errno.EACCES, errno.EROFS):
                return "--share PATH or --share PATH:rw"
        elif isinstance(each, socket.gaierror) or (each.errno in _OFFLINE and not each.filename):
            return "--sandbox basic, which gives programs its network"
    return ""


def _pickled(error: BaseException, package: str, has_chain: bool, has_own_reducers: bool) -> bytes:
    file = io.BytesIO()
    pickler = ScriptPickler(file, package)
    pickler.sends_chains = has_chain
    pickler.trusts_exceptions = has_own_reducers
    pickler.dump(error)
    return file.getvalue()


def _message(error: object) -> str:
    """Return an exception's message without the addresses in it, which differ in a copy."""
    return re.sub(r"0x[0-9a-f]+", "", str(error))
