"""A resident worker: opens one model, and answers calls until its daemon closes the socket."""

from __future__ import annotations

import resource
import socket
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import msgspec

from meshd.workers.child import limits
from meshd.workers.model_calls import (
    CALL_BYTES_MAX,
    Call,
    DecodeTokens,
    EncodeChat,
    FreeCache,
    OpenModel,
    Reply,
    RunFrames,
    RunStep,
    WriteRows,
)
from protocols.delimited import DelimitedReader, delimited
from protocols.errors import MeshError
from protocols.jobspec import ANY_ACCELERATOR, CPU


class _ModelHost:
    def __init__(self) -> None:
        self._model: Any = None
        self._memory_bytes = 0
        self._limits = ExitStack()

    def answer(self, call: Call) -> Reply:
        try:
            return self._carry_out(call)
        except MeshError as error:
            return Reply(error.code, error.message)
        except MemoryError:
            return Reply(*limits.out_of_memory(self._memory_bytes))

    def _carry_out(self, call: Call) -> Reply:
        reply: Reply
        match call:
            case OpenModel():
                reply = self._open(call)
            case RunFrames():
                reply = self._model.run(call.frames)
            case RunStep():
                reply = self._model.step(call)
            case WriteRows():
                reply = self._model.write_rows(call)
            case FreeCache():
                reply = self._model.free(call.session)
            case EncodeChat():
                reply = self._model.encode(call.messages)
            case DecodeTokens():
                reply = self._model.decode(call.tokens)
        return reply

    def _open(self, call: OpenModel) -> Reply:
        """Each kind imports its own libraries: a satellite needs no tokenizer."""
        self._memory_bytes = call.memory_bytes
        path = Path(call.path)
        if call.kind == "vocabulary":
            from meshd.workers.child.chat_text import ChatText

            self._limits.enter_context(limits.memory(call.memory_bytes))
            text = self._model = ChatText.from_file(path)
            return text.endings()
        from meshd.workers.child.decoder_stage import DecoderStage
        from meshd.workers.child.frame_model import FrameModel
        from meshd.workers.child.onnx import choose_accelerators, first_session

        offered = call.accelerators if call.kind == "onnx" else ()  # caches are in main memory
        choices = choose_accelerators(ANY_ACCELERATOR, offered)
        if choices == (CPU,):  # drivers map far more than they use
            self._limits.enter_context(limits.memory(call.memory_bytes))
        session = first_session(path, choices)
        is_whole = call.kind == "onnx"
        self._model = FrameModel(session) if is_whole else DecoderStage(session, call.context)
        return Reply()


def main() -> None:
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    resident = _ModelHost()
    reader = DelimitedReader(CALL_BYTES_MAX)
    calls: msgspec.msgpack.Decoder[Call] = msgspec.msgpack.Decoder(Call)
    with socket.socket(fileno=0) as channel, suppress(ConnectionError):
        channel.setblocking(True)
        while data := channel.recv(1 << 18):
            for call in reader.feed(data):
                reply = resident.answer(calls.decode(call))
                channel.sendall(delimited(msgspec.msgpack.encode(reply)))


if __name__ == "__main__":
    main()
