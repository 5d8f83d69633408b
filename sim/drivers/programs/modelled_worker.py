"""A model worker for simulated hosts, which waits for its computing time and runs no process."""

from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path

import trio

from meshd.apps.serving.model_calls import (
    Call,
    DecodeTokens,
    ForkCache,
    FreeCache,
    OpenModel,
    Reply,
    RunFrames,
    RunStep,
    WriteRows,
)
from meshd.apps.serving.model_worker import ModelWorker
from protocols.errors import MeshError
from protocols.types import SECOND, Cid, Duration
from sim.engine.host import Host
from sim.engine.modelled_models import (
    ROW_BYTES,
    compute_ns_of,
    extend_rows,
    output_of,
    padded,
    text_of,
    token_costs_of,
    token_of,
    unpadded,
)

LOADING_S = 0.5
"""Time that a modelled worker takes to start and load its model."""

COPY_BYTES_MAX = 2 << 20
"""Maximum size of the KV cache rows in one reply, the same as in a real worker."""


@asynccontextmanager
async def open_modelled_worker(host: Host, files: Mapping[str, Path]) -> AsyncIterator[ModelWorker]:
    """Yield a worker for the first blob in `files`, whose path is its CID in the host's store."""
    path, *_ = files.values()
    model = host.blobs.get(Cid(path.name))
    assert model is not None
    yield _ModelledWorker(host, model)


class _ModelledWorker(ModelWorker):
    """A worker for a modelled model, one of its stages, or its tokenizer."""

    def __init__(self, host: Host, model: bytes) -> None:
        self.folder = Path()
        self._host = host
        self._model = model
        self._costs = token_costs_of(model)
        self._caches: dict[int, bytes] = {}

    async def call(self, call: Call, within_s: float = 0.0) -> Reply:
        lacking = self._host.kernel.lacking
        if "memory" in lacking or (lacking and isinstance(call, OpenModel)):
            raise MeshError("crashed", "the model's worker has ended")
        match call:
            case OpenModel():
                await trio.sleep(LOADING_S)
            case RunFrames(frames=frames):
                return Reply(frames=tuple([await self._run_frame(each) for each in frames]))
            case RunStep():
                return await self._run_step(call)
            case WriteRows():
                rows = unpadded(call.rows, self._costs.cache_row_bytes)
                return self._write(call.session, call.position, rows)
            case ForkCache():
                rows = self._caches[call.source][: call.tokens * ROW_BYTES]
                return self._write(call.session, 0, rows)
            case FreeCache():
                self._caches.pop(call.session, None)
            case DecodeTokens():
                return Reply(text=text_of(call.tokens))
            case _:
                raise AssertionError(f"a modelled worker cannot {call!r}")
        return Reply()

    async def _compute(self, tokens: int = 1) -> Duration:
        """Wait for the time of one frame or step. A step of several tokens is a prefill."""
        is_prefill = tokens > 1 and self._costs.prompt_ns >= 0
        work_ns = tokens * self._costs.prompt_ns if is_prefill else compute_ns_of(self._model)
        speed = self._host.speed * self._host.speed_factor
        compute_ns = round(work_ns / speed)
        await trio.sleep(compute_ns / SECOND)
        return compute_ns

    async def _run_frame(self, inputs: bytes) -> Reply:
        return Reply(data=output_of(self._model, inputs), compute_ns=await self._compute())

    async def _run_step(self, step: RunStep) -> Reply:
        offset = step.position * ROW_BYTES
        inputs = unpadded(step.data, len(step.data) // step.tokens)
        rows = extend_rows(self._caches.get(step.session, b"")[:offset], inputs)
        self._write(step.session, 0, rows)
        copied = b"" if step.copy_from is None else rows[step.copy_from * ROW_BYTES :]
        copied = copied[: COPY_BYTES_MAX // self._costs.cache_row_bytes * ROW_BYTES]
        return Reply(
            compute_ns=await self._compute(step.tokens),
            data=padded(rows[offset:], self._costs.hidden_bytes),
            tokens=() if step.sampling is None else (token_of(rows),),
            rows=padded(copied, self._costs.cache_row_bytes),
            row_count=len(copied) // ROW_BYTES,
        )

    def _write(self, session: int, position: int, rows: bytes) -> Reply:
        cache = self._caches.get(session, b"")
        offset = position * ROW_BYTES
        self._caches[session] = cache[:offset] + rows + cache[offset + len(rows) :]
        return Reply(row_count=len(rows) // ROW_BYTES)
