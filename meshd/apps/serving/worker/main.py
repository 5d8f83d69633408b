"""The entry point of a model worker, which loads one model and serves calls from its daemon."""

from __future__ import annotations

import resource
import socket
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec

from meshd.apps.serving.model_calls import (
    CALL_BYTES_MAX,
    Call,
    CompileRules,
    DecodeTokens,
    EncodeChat,
    EncodeForEmbedding,
    EncodeText,
    ForkCache,
    FreeCache,
    NextMask,
    OpenModel,
    Reply,
    RunFrames,
    RunStep,
    WriteRows,
)
from meshd.host.workers.child import limits
from protocols.delimited import DelimitedReader, delimited
from protocols.errors import MeshError
from protocols.gpus import GPU_ACCELERATORS
from protocols.jobspec import CPU

if TYPE_CHECKING:
    from meshd.apps.serving.worker.conversation import Conversation

_STACK_BYTES = 8 << 20
"""The usual size of a thread's stack, which Linux counts in a worker's memory limit."""


class _ModelHost:
    """The state of a model worker: its loaded model and its memory limit."""

    def __init__(self) -> None:
        self._model: Any = None
        self._memory_bytes = 0
        self._gpu_memory_mb = 0
        self._limits = ExitStack()

    def answer(self, call: Call) -> Reply:
        """Execute a call and return its reply, which carries an error code if the call failed."""
        try:
            return self._dispatch(call)
        except MeshError as error:
            return Reply(error.code, error.message)
        except limits.GpuMemoryError:
            return Reply(*limits.out_of_gpu_memory(self._gpu_memory_mb))
        except MemoryError:
            return Reply(*limits.out_of_memory(self._memory_bytes))

    def _dispatch(self, call: Call) -> Reply:
        reply: Reply
        match call:
            case OpenModel():
                reply = self._open(call)
            case RunFrames():
                reply = self._model.run(call.frames)
            case EncodeForEmbedding():
                reply = self._model.encode(call)
            case RunStep():
                reply = self._model.step(call)
            case WriteRows():
                reply = self._model.write_rows(call)
            case ForkCache():
                reply = self._model.fork(call)
            case FreeCache():
                reply = self._model.free(call.session)
            case _:
                reply = self._dispatch_text(call)
        return reply

    def _dispatch_text(
        self, call: EncodeChat | EncodeText | CompileRules | NextMask | DecodeTokens
    ) -> Reply:
        conversation: Conversation = self._model
        match call:
            case EncodeChat():
                return conversation.encode_chat(call)
            case EncodeText():
                return conversation.encode_text(call.text)
            case CompileRules():
                return conversation.compile_rules(call.rules)
            case NextMask():
                return conversation.masks.next_mask(call)
            case DecodeTokens():
                return conversation.decode_response(call)

    def _open(self, call: OpenModel) -> Reply:
        """Load a model or vocabulary, importing only the libraries that its kind needs.

        A satellite that only runs a stage therefore needs no tokenizer installed.
        """
        self._memory_bytes = call.memory_bytes
        self._gpu_memory_mb = call.gpus.memory_mb
        path = Path(call.path)
        if call.kind == "vocabulary":
            from meshd.apps.serving.worker.conversation import Conversation

            self._limits.enter_context(limits.memory(call.memory_bytes))
            text = self._model = Conversation.from_file(path)
            return text.endings()
        if call.kind == "embedding-vocabulary":
            from meshd.apps.serving.worker.embedding_text import EmbeddingText

            self._limits.enter_context(limits.memory(call.memory_bytes))
            self._model = EmbeddingText.from_file(path)
            return Reply()
        from meshd.apps.serving.worker.decoder_stage import DecoderStage
        from meshd.apps.serving.worker.frame_model import FrameModel
        from meshd.apps.serving.worker.warm_up import warm_up
        from meshd.host.workers.child.onnx import choose_accelerators, first_session

        offered = call.accelerators if call.kind == "onnx" else ()  # KV caches live in CPU memory
        choices = choose_accelerators(call.accelerator, offered)
        if call.gpus.gpus:
            choices = tuple(each for each in choices if each in GPU_ACCELERATORS) or ("cuda",)
        if call.threads > 1:  # The import must not count in the model's memory limit.
            from meshd.apps.serving.worker.stage_threads import exact_threads
        if choices == (CPU,):  # GPU drivers map far more than they use, so they get no rlimit
            stacks = (call.threads - 1) * _STACK_BYTES
            self._limits.enter_context(limits.memory(call.memory_bytes + stacks))
        threads = exact_threads(path, call.threads) if call.threads > 1 else 1
        session = first_session(path, choices, threads)
        if call.kind == "onnx":
            self._model = FrameModel(session)
            warm_up(session, takes_tokens=call.takes_tokens)
        else:
            self._model = DecoderStage(session, call.context)
            self._model.warm_up()
        return Reply()


def main() -> None:
    """Serve calls on the socket that is stdin, until the daemon closes it."""
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    host = _ModelHost()
    reader = DelimitedReader(CALL_BYTES_MAX)
    calls: msgspec.msgpack.Decoder[Call] = msgspec.msgpack.Decoder(Call)
    with socket.socket(fileno=0) as channel, suppress(ConnectionError):
        channel.setblocking(True)
        while data := channel.recv(1 << 18):
            for call in reader.feed(data):
                reply = host.answer(calls.decode(call))
                channel.sendall(delimited(msgspec.msgpack.encode(reply)))
