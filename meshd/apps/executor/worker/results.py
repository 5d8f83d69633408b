"""Serializes what a call returns or raises."""

from __future__ import annotations

import pickle
import traceback
from contextlib import suppress
from typing import Any, TypeAlias

import cloudpickle

from .frames import FrameKind
from .pipe import Pipe

PART_BYTES = 1 << 20
"""Size of the pieces in which a large result is streamed while it is being pickled."""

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
    cloudpickle.dump(result, writer, pickle.HIGHEST_PROTOCOL)
    return writer.rest


def failure_of(error: BaseException) -> Failure:
    """Describe an exception that has just been caught, without the frame that caught it."""
    frames = error.__traceback__ and error.__traceback__.tb_next
    text = "".join(traceback.format_exception(type(error), error, frames))
    summary = "".join(traceback.format_exception_only(error)).strip()
    for form in (error, _WithoutConstructor(error)):
        with suppress(Exception):  # Pickling runs the user's code, which can raise anything.
            data = cloudpickle.dumps(form)
            if str(pickle.loads(data)) == str(error) or form is not error:
                return data, summary, text
    return None, summary, text


class _WithoutConstructor:
    """Pickles an exception so that it is restored without a call of its `__init__`.

    By default an exception is restored as `cls(*args)`. That fails, or garbles the message, if the
    constructor's parameters differ from `args`.
    """

    def __init__(self, error: BaseException) -> None:
        self._error = error

    def __reduce__(self) -> tuple[Any, ...]:
        error = self._error
        return type(error).__new__, (type(error), *error.args), vars(error) | {"args": error.args}
