"""Runs one pipeline stage of a transformer decoder, with a KV cache for each session.

`meshd/apps/serving/models/stage_graph.py` builds the stage's ONNX graph. Each KV cache is a single
buffer that onnxruntime updates in place. Its rows, one per token, can be copied out and written
into the cache of a standby replica.
"""

import math
import mmap
import time
import zlib
from contextlib import suppress
from typing import Any

import numpy as np

from meshd.apps.serving.model_calls import ForkCache, Reply, RunStep, WriteRows
from meshd.host.workers.child import limits
from meshd.host.workers.child.arrays import Array
from meshd.host.workers.child.onnx import REFUSALS
from meshd.host.workers.child.onnx_runtime import onnxruntime
from protocols.errors import MeshError
from protocols.serve import MASK_BYTES_MAX, Sampling

COPY_BYTES_MAX = 2 << 20
"""Maximum size of the KV cache rows that one step returns for a standby replica.

The limit lets a new standby catch up gradually, without delaying the response.
"""


_WARM_UP = -1
"""The session of the step that a stage runs before it is ready. No client has this number."""


class DecoderStage:
    """A loaded range of decoder layers, with the KV cache of each active session.

    The daemon tracks how many tokens each cache holds, and decides when to free it.
    """

    def __init__(self, session: Any, context: int) -> None:
        self._session = session
        self._context = context
        self._inputs = {node.name: node for node in session.get_inputs()}
        self._cache_names = [name for name in self._inputs if name.startswith("past.")]
        if not self._cache_names:
            raise MeshError("bad-model", "the model is not a decoder stage: it has no KV cache")
        _, self._heads, _, self._head_size = self._inputs[self._cache_names[0]].shape
        self._output = session.get_outputs()[-1].name
        self._caches: dict[int, tuple[Array, list[Any]]] = {}

    def warm_up(self) -> None:
        """Run one step, because onnxruntime finds some faults of a graph only when it runs.

        Raises:
            MeshError: "bad-model" if the step fails or its output is not finite.
            MemoryError: If an allocation fails.
        """
        try:
            hidden = self._inputs.get("hidden")
            data = np.zeros(1, "<i8") if hidden is None else np.ones(hidden.shape[-1], "<f4")
            output = self._run(RunStep(_WARM_UP, 0, 1, data.tobytes(), None, None), 1)
        except REFUSALS as error:
            if limits.is_out_of_memory(str(error)):
                raise MemoryError from None
            raise MeshError("bad-model", f"a stage cannot run: {error}"[:500]) from None
        self.free(_WARM_UP)
        if not np.isfinite(output).all():
            raise MeshError(
                "bad-model", "a stage computes NaN or infinity; are its weights intact?"
            )

    def step(self, step: RunStep) -> Reply:
        """Run the layers on a step's tokens, extending the session's KV cache.

        Returns:
            A reply with the hidden states or, from the last stage, the sampled token. It also has
                any cache rows that `step.copy_from` requests.

        Raises:
            MeshError: "bad-input" if the step exceeds the context length or its data is invalid.
        """
        end = step.position + step.tokens
        if not step.position < end <= self._context:
            raise MeshError("bad-input", f"a step ends at token {end} of {self._context}")
        began = time.perf_counter_ns()
        try:
            output = self._run(step, end)
        except REFUSALS as error:
            raise MeshError("bad-input", f"a stage cannot run this step: {error}"[:500]) from None
        data = b""
        tokens = tuple[int, ...]()
        if self._output != "logits":
            data = output.tobytes()
        elif step.sampling is not None:
            tokens = (sample_token(output.reshape(-1), step.sampling, end),)
        compute_ns = time.perf_counter_ns() - began
        rows = b""
        count = 0
        if step.copy_from is not None:
            cache = self._caches[step.session][0]
            count = min(end - step.copy_from, max(1, COPY_BYTES_MAX // cache[..., 0, :].nbytes))
            rows = cache[..., step.copy_from : step.copy_from + count, :].tobytes()
        return Reply(compute_ns=compute_ns, data=data, tokens=tokens, rows=rows, row_count=count)

    def write_rows(self, write: WriteRows) -> Reply:
        """Write rows from another replica into a session's KV cache, at `write.position`.

        Raises:
            MeshError: "bad-input" if the rows have the wrong shape or do not fit.
        """
        cache = self._cache(write.session)[0]
        try:
            rows = np.frombuffer(write.rows, "<f4").reshape(*cache.shape[:3], -1, self._head_size)
            cache[..., write.position : write.position + rows.shape[3], :] = rows
        except ValueError:
            raise MeshError("bad-input", "the copied rows do not fit the KV cache") from None
        return Reply(row_count=rows.shape[3])

    def fork(self, fork: ForkCache) -> Reply:
        """Start a session's KV cache with a copy of the first rows of another session's cache."""
        rows = self._cache(fork.source)[0][..., : fork.tokens, :]
        self._cache(fork.session)[0][..., : fork.tokens, :] = rows
        return Reply(row_count=fork.tokens)

    def free(self, session: int) -> Reply:
        """Free a session's KV cache, if it has one."""
        self._caches.pop(session, None)
        return Reply()

    def _cache(self, session: int) -> tuple[Array, list[Any]]:
        """Return a session's KV cache and onnxruntime's views of it, allocating it on first use.

        The shape is (2 * layers, 1, heads, context, head size). Pages take no physical memory until
        they are written. NumPy's own allocation would ask for huge pages, and the first token would
        then touch them all.

        Raises:
            MemoryError: If the cache exceeds the worker's memory limit.
        """
        if session not in self._caches:
            shape = len(self._cache_names), 1, self._heads, self._context, self._head_size
            try:
                pages = mmap.mmap(-1, 4 * math.prod(shape), mmap.MAP_PRIVATE)
            except OSError:
                raise MemoryError from None
            with suppress(AttributeError, OSError):  # The system has no transparent huge pages.
                pages.madvise(mmap.MADV_NOHUGEPAGE)
            cache: Array = np.ndarray(shape, np.float32, pages)
            views = [onnxruntime.OrtValue.ortvalue_from_numpy(part) for part in cache]
            self._caches[session] = cache, views
        return self._caches[session]

    def _run(self, step: RunStep, end: int) -> Array:
        feed: dict[str, Array] = {
            "last": np.array([end - 1], np.int32),
            "total": np.array(end, np.int32),
            "positions": np.arange(step.position, end)[None],
        }
        if "ids" in self._inputs:
            feed["ids"] = np.frombuffer(step.data, "<i8").reshape(1, step.tokens)
        else:
            feed["hidden"] = np.frombuffer(step.data, "<f4").reshape(1, step.tokens, -1)
        binding = self._session.io_binding()
        for name, array in feed.items():
            if name in self._inputs:
                binding.bind_cpu_input(name, array)
        for name, view in zip(self._cache_names, self._cache(step.session)[1], strict=True):
            binding.bind_ortvalue_input(name, view)
            binding.bind_ortvalue_output(name.replace("past", "present"), view)
        binding.bind_output(self._output)
        self._session.run_with_iobinding(binding)
        output: Array = binding.get_outputs()[-1].numpy()
        return output


def sample_token(logits: Array, sampling: Sampling, position: int) -> int:
    """Sample the next token from `logits`.

    The repetition penalty, biases, mask, top-k, temperature and top-p apply in this order. The
    random number depends only on the seed and `position`, so a retry on any node samples the same
    token from the same logits.
    """
    scores = np.nan_to_num(logits.astype(np.float64), nan=-1e30, posinf=1e30, neginf=-1e30)
    repeated = [token for token in sampling.repeated if token < len(scores)]
    scores[repeated] *= sampling.repetition_penalty ** -np.sign(scores[repeated])
    for token, bias in sampling.biases:
        if token < len(scores):
            scores[token] += bias
    if sampling.mask:
        scores[~_allowed_tokens(sampling.mask, len(scores))] = -np.inf
    if sampling.temperature < 1e-6:
        return int(scores.argmax())
    if 0 < sampling.top_k < len(scores):  # Ties with the last token stay, as in transformers.
        scores[scores < np.partition(scores, -sampling.top_k)[-sampling.top_k]] = -np.inf
    weights = np.exp((scores - scores.max()) / sampling.temperature)
    tokens = np.arange(len(weights))
    if sampling.top_p < 1:
        # Tokens below this bound sum to less than 1 - top_p, so they need not be sorted.
        tokens = np.flatnonzero(weights >= (1 - sampling.top_p) / len(weights))
        tokens = tokens[np.argsort(-weights[tokens], kind="stable")]
        enough = np.searchsorted(weights[tokens].cumsum(), sampling.top_p * weights.sum())
        tokens = tokens[: enough + 1]
    sums = weights[tokens].cumsum()
    point = np.random.Generator(np.random.Philox(key=sampling.seed, counter=position)).random()
    return int(tokens[min(np.searchsorted(sums, point * sums[-1], side="right"), len(sums) - 1)])


def _allowed_tokens(mask: bytes, count: int) -> Array:
    """Expand a compressed mask into one boolean for each of `count` tokens.

    Raises:
        MeshError: "bad-input" if the mask is damaged or allows no token.
    """
    try:
        bits = zlib.decompressobj().decompress(mask, MASK_BYTES_MAX)
    except zlib.error:
        bits = b""
    allowed = np.unpackbits(np.frombuffer(bits, np.uint8), count=count, bitorder="little")
    if not bits or not allowed.any():
        raise MeshError("bad-input", "the mask of a step allows none of the model's tokens")
    return allowed.astype(bool)
