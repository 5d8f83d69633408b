"""The client side of streaming inference: sends frames to a served model and reads its answers."""

import threading
import time
from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlencode

import msgspec

from meshd.apps.serving.schema import FrameAnswer
from meshd.apps.serving.worker.tensors import pack_tensors, unpack_tensors
from meshd.client.connection import Client, served_path
from meshd.host.workers.child.arrays import Array
from protocols.delimited import DelimitedReader, delimited
from protocols.errors import MeshError
from protocols.serve import MESSAGE_BYTES_MAX

_answers = msgspec.msgpack.Decoder(FrameAnswer)


@dataclass(frozen=True, slots=True)
class Answer:
    """A served model's response to one input frame. Durations are in real time, not
    mission time.
    """

    number: int
    """Index of the frame in the input, starting at 0."""
    node: str
    """Name of the node that processed the frame."""
    skipped: int
    """Number of frames directly before this one that were dropped in favour of newer ones."""
    round_trip_ms: float
    """Time from sending the frame to receiving this answer, as measured by the client."""
    light_ms: float
    """Predicted round-trip light time to the replica."""
    queue_ms: float
    """Time that the frame waited at the replica."""
    compute_ms: float
    """Time that the model took to process the frame."""
    gap_ms: float | None
    """Extra latency of the first answer after a handover, compared with the previous answer.

    None for all other answers.
    """
    error: MeshError | None
    """The reason why this frame was rejected, or None if it was processed.

    The code is "over-quota", "replica-busy" or "bad-input". Later frames are not affected.
    """
    _outputs: dict[str, Array]

    @property
    def outputs(self) -> dict[str, Array]:
        """The model's output arrays, by output name.

        Raises:
            MeshError: The answer's `error`, if the frame was rejected.
        """
        if self.error is not None:
            raise self.error
        return self._outputs

    @property
    def overhead_ms(self) -> float:
        """The part of the round-trip time that was spent neither on light time nor in the model."""
        return self.round_trip_ms - self.light_ms - self.compute_ms


class FrameChannel:
    """A full-duplex inference stream to a served model.

    A background thread sends the frames while the caller iterates over `answers`. Any thread may
    call `close` to stop both directions.
    """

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
        """Connect to a served model and start sending `frames` in a background thread.

        Args:
            model: Name of the served model.
            frames: The inputs, each an array or a dict of arrays by input name.
            wait_s: Time in seconds without an answer after which the stream fails.

        Raises:
            MeshError: "unknown-model" if no such model is served, or "wrong-kind" for a chat model.
        """
        query = urlencode({"window": self._window, "latest": self._latest, "wait_s": wait_s})
        path = f"{served_path(model)}/frames?{query}"
        self._duplex = self._stack.enter_context(self._client.duplex(path))
        threading.Thread(target=self._send, args=(frames,), daemon=True).start()

    def close(self) -> None:
        """Stop sending frames and close the connection. This is safe to call from any thread."""
        self._is_closed = True
        self._room.release()
        self._stack.close()

    def answers(self) -> Iterator[Answer]:
        """Iterate over the model's answers in frame order, until all frames have been answered.

        Raises:
            MeshError: The error that ended the stream, such as "time-out" or "not-running".
            Exception: Any exception that the iterable of frames raised.
        """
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
        """Send the frames, reading the next one only when the window has room (unless `latest`)."""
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
        except Exception as error:  # noqa: BLE001 - `answers` re-raises it in the caller's thread
            self._failure = error
        self._duplex.write(b"")

    def _wait_for_room(self) -> None:
        if not self._latest:
            self._room.acquire()
