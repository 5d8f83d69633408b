"""Frames to a served model, and its answers in their order."""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlencode

import msgspec

from meshd.api.serving_schema import FrameAnswer
from meshd.client.connection import Client, served_path
from meshd.workers.child.arrays import Array
from meshd.workers.child.tensors import pack_tensors, unpack_tensors
from protocols.delimited import DelimitedReader, delimited
from protocols.errors import MeshError
from protocols.serve import MESSAGE_BYTES_MAX

_answers = msgspec.msgpack.Decoder(FrameAnswer)


@dataclass(frozen=True, slots=True)
class Answer:
    """What a model has made of the frame with this `number`, counted from 0. Times are real."""

    number: int
    node: str
    """The name of the node that has answered."""
    skipped: int
    """Frames before it that newer ones have replaced."""
    round_trip_ms: float
    light_ms: float
    """There and back, as predicted."""
    queue_ms: float
    compute_ms: float
    gap_ms: float | None
    """Of the first answer after a hand-over: how much longer it took than the one before."""
    error: MeshError | None
    """Why this frame was refused: "over-quota", "replica-busy" or "bad-input". Others go on."""
    _outputs: dict[str, Array]

    @property
    def outputs(self) -> dict[str, Array]:
        """By name. Raises `error`, if there is one."""
        if self.error is not None:
            raise self.error
        return self._outputs

    @property
    def overhead_ms(self) -> float:
        """What is neither light nor the model."""
        return self.round_trip_ms - self.light_ms - self.compute_ms


class FrameChannel:
    """A thread sends the frames; `answers` reads. `close` ends both, from any thread."""

    def __init__(self, client: Client, window: int, latest: bool) -> None:
        self._client = client
        self._window = window
        self._latest = latest
        self._room = threading.Semaphore(window)
        self._sent: deque[tuple[int, float]] = deque()
        self._failure: Exception | None = None
        self._is_closed = False
        self._stack = ExitStack()

    def open(self, model: str, frames: Iterable[Any], wait_s: float) -> None:
        query = urlencode({"window": self._window, "latest": self._latest, "wait_s": wait_s})
        path = f"{served_path(model)}/frames?{query}"
        self._duplex = self._stack.enter_context(self._client.duplex(path))
        threading.Thread(target=self._send, args=(frames,), daemon=True).start()

    def close(self) -> None:
        self._is_closed = True
        self._room.release()
        self._stack.close()

    def answers(self) -> Iterator[Answer]:
        """Raises what ended the stream, or what the source of the frames has raised."""
        reader = DelimitedReader(MESSAGE_BYTES_MAX)
        while data := self._duplex.read():
            arrived = time.perf_counter()
            for message in reader.feed(data):
                yield self._answer(_answers.decode(message), arrived)
                self._room.release()
        if self._failure is not None:
            raise self._failure

    def _answer(self, row: FrameAnswer, arrived: float) -> Answer:
        if row.number is None:
            raise MeshError(row.code, row.message)
        skipped = row.number - self._sent[0][0]
        for _ in range(skipped):
            self._sent.popleft()
        return Answer(
            number=row.number,
            node=row.node_name,
            skipped=skipped,
            round_trip_ms=1e3 * (arrived - self._sent.popleft()[1]),
            light_ms=row.light_ms,
            queue_ms=row.queue_ms,
            compute_ms=row.compute_ms,
            gap_ms=row.gap_ms,
            error=MeshError(row.code, row.message) if row.code else None,
            _outputs={} if row.code else unpack_tensors(row.outputs),
        )

    def _send(self, frames: Iterable[Any]) -> None:
        """A frame is taken from its source only when there is room for it."""
        try:
            self._wait_for_room()
            for number, frame in enumerate(frames):
                self._sent.append((number, time.perf_counter()))
                arrays = frame if isinstance(frame, Mapping) else {"": frame}
                if not self._duplex.write(delimited(pack_tensors(arrays))):
                    return
                self._wait_for_room()
                if self._is_closed:
                    return
        except Exception as error:  # noqa: BLE001 - the reader raises it, in the caller's thread
            self._failure = error
        self._duplex.write(b"")

    def _wait_for_room(self) -> None:
        if not self._latest:
            self._room.acquire()
