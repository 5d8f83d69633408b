"""The check of an executor's GPUs before the bytes of its worker go to the caller."""

from itertools import batched
from types import SimpleNamespace

import pytest

from meshd.apps.executor import worker_pipe
from meshd.apps.executor.worker.frames import HEADER, FrameKind, raw_frame
from meshd.core.gpus import GpuGrant
from protocols.stream import SEGMENT_BYTES_MAX


@pytest.mark.parametrize(
    ("first_bytes", "segments"),
    [
        (100, 0),
        (SEGMENT_BYTES_MAX, 0),
        (2 * SEGMENT_BYTES_MAX - 4, 1),
        (3 * SEGMENT_BYTES_MAX + 1, 3),
    ],
)
async def test_no_whole_answer_of_a_sick_gpu_passes_in_full_segments(
    monkeypatch, first_bytes: int, segments: int
) -> None:
    sizes = (first_bytes - HEADER.size, 2 * SEGMENT_BYTES_MAX)
    stream = b"".join(raw_frame(FrameKind.ANSWERS, bytes(size)) for size in sizes)
    chunks = map(bytes, batched(stream, SEGMENT_BYTES_MAX, strict=False))

    async def receive_some(size: int) -> bytes:
        return next(chunks)

    async def are_sound(grant: GpuGrant) -> bool:
        return False

    monkeypatch.setattr(worker_pipe, "kernel_counts", lambda: None)
    context = SimpleNamespace(gpus=SimpleNamespace(are_sound=are_sound))
    socket = SimpleNamespace(receive_some=receive_some)
    pipe = worker_pipe.WorkerPipe(context, socket, "caller", None, GpuGrant((0,)))
    passed = b""
    while data := await pipe.receive_some():
        passed += data
    assert len(passed) == segments * SEGMENT_BYTES_MAX < first_bytes
