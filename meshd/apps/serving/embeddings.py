"""The OpenAI-compatible embeddings endpoint.

This daemon tokenises the texts, and sends each as one frame to the replicas of the model. Frames
survive handovers and failures as those of any ONNX model do.
"""

from __future__ import annotations

import base64
from collections.abc import AsyncIterator
from typing import TYPE_CHECKING, Annotated, Any, Literal

import msgspec
import numpy as np
import trio
from msgspec import Meta
from starlette.responses import Response

from meshd.apps.serving.chat import Chats
from meshd.apps.serving.frames import FrameStream
from meshd.apps.serving.gateway import Gateway, ModelClient
from meshd.apps.serving.model_calls import EncodeForEmbedding
from meshd.apps.serving.openai_protocol import error_response
from meshd.apps.serving.openai_requests import NO_EFFECT
from meshd.apps.serving.schema import FrameAnswer, FramesRequest
from meshd.apps.serving.worker.tensors import unpack_tensors
from meshd.daemon.api.http import cancel_on_disconnect
from meshd.daemon.api.json_size import check_json_size
from meshd.daemon.tasks import task_group
from protocols.delimited import DelimitedReader, delimited
from protocols.errors import MALFORMED, InputError, MeshError
from protocols.serve import MESSAGE_BYTES_MAX

if TYPE_CHECKING:
    from starlette.types import Receive, Scope, Send

TEXTS_MAX = 2_048
"""Maximum number of texts in one request for embeddings, as in OpenAI's API."""

TEXT_CHARS_MAX = 1 << 20
"""Maximum length of one text to embed, in characters, before any truncation."""

REQUEST_TOKENS_MAX = 1 << 20
"""Maximum number of tokens in all the texts of one request for embeddings."""

RETRY_S = 0.5
"""Delay before texts are resent that a replica rejected because of its queue or its rate limit."""

_FLOW = FramesRequest(window=16)
"""The flow control of one request. A replica's queue holds the windows of 64 requests."""


class _Request(msgspec.Struct):
    """The body of a request for embeddings, with the extensions of vLLM, Ollama and TEI."""

    model: str
    input: str | Annotated[list[Any], Meta(min_length=1, max_length=TEXTS_MAX)]
    encoding_format: Literal["float", "base64"] | None = None
    dimensions: Annotated[int, Meta(ge=1, le=1 << 31)] | None = None
    prompt_name: str | None = None
    truncate: bool | None = None
    truncate_prompt_tokens: Annotated[int, Meta(ge=-1, le=1 << 31)] | None = None

    def calls(self) -> list[EncodeForEmbedding]:
        """Return the call that tokenises each text, or raise InputError if one is not a text."""
        texts = [self.input] if isinstance(self.input, str) else self.input
        for index, text in enumerate(texts):
            if isinstance(text, int | list):
                raise InputError(
                    "bad-request",
                    "input must be text, not arrays of tokens, which may come from another model's "
                    "tokenizer; in LangChain, pass check_embedding_ctx_length=False",
                )
            if not isinstance(text, str) or len(text) > TEXT_CHARS_MAX:
                message = f"input[{index}] must be a text of at most {TEXT_CHARS_MAX:,} characters"
                raise InputError("bad-request", message)
        limit = self.truncate_prompt_tokens
        if limit is not None and self.truncate is False:
            raise InputError("bad-request", "truncate_prompt_tokens contradicts truncate: false")
        if limit is None and self.truncate:
            limit = -1
        return [EncodeForEmbedding(t, self.prompt_name, limit, self.dimensions) for t in texts]


def _parse_request(body: bytes) -> _Request:
    """Decode a request, and refuse any unsupported field that may affect its vectors."""
    check_json_size(body)
    try:
        fields = msgspec.json.decode(body, type=dict[str, Any])
        request = msgspec.convert(fields, _Request)
    except MALFORMED as error:
        raise InputError("bad-request", f"the request cannot be read: {error}") from None
    known = _Request.__struct_fields__
    given = [key for key, value in fields.items() if value is not None and key not in NO_EFFECT]
    if unknown := [key for key in given if key not in known]:
        message = f"not supported here: {', '.join(unknown[:8])}; supported: {', '.join(known)}"
        raise InputError("bad-request", message)
    return request


class EmbeddingsResponse(Response):
    """An ASGI response that embeds the texts of one request, unless the client disconnects."""

    def __init__(self, gateway: Gateway, chats: Chats, body: bytes) -> None:
        super().__init__()
        self._gateway = gateway
        self._chats = chats
        self._request_body = body

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        response = None
        async with task_group() as tasks:
            tasks.start_soon(cancel_on_disconnect, receive, tasks.cancel_scope)
            try:
                response = Response(await self._answer(), media_type="application/json")
            except MeshError as error:
                response = error_response(error)
            tasks.cancel_scope.cancel()
        if response is not None:
            await response(scope, receive, send)

    async def _answer(self) -> bytes:
        request = _parse_request(self._request_body)
        calls = request.calls()
        with self._chats.counting(request.model, "embedding") as model:
            outputs, tokens = await self._embed(request.model, calls)
            data = []
            for index, output in enumerate(outputs):
                row = {"object": "embedding", "index": index, "embedding": _vector(output, request)}
                data.append(msgspec.Raw(msgspec.json.encode(row)))
                await trio.lowlevel.checkpoint()  # Encoding many vectors must not delay a query.
            model.statistics.outcomes["stop"] += 1
            model.statistics.tokens["prompt"] += tokens
        usage = {"prompt_tokens": tokens, "total_tokens": tokens}
        body = {"object": "list", "data": data, "model": request.model, "usage": usage}
        return msgspec.json.encode(body)

    async def _embed(self, name: str, calls: list[EncodeForEmbedding]) -> tuple[list[bytes], int]:
        """Return the model's output for each text, and the number of tokens in all of them."""
        while True:
            async with self._gateway.using(name, "embedding", _FLOW.wait_s) as client:
                deployment = client.spec.id
                try:
                    frames, tokens = await self._tokenise(client, calls)
                    outputs = await _run_frames(client, frames)
                except MeshError:
                    if client.is_outdated:  # The next version embeds all texts anew.
                        continue
                    raise
                if client.spec.id != deployment:
                    raise MeshError("not-running", f"{name} was redeployed during the request")
                return outputs, tokens

    async def _tokenise(
        self, client: ModelClient, calls: list[EncodeForEmbedding]
    ) -> tuple[list[bytes], int]:
        """Return the frame of each text, and the number of tokens in all of them."""
        tokenizer = self._chats.tokenizer(client)
        frames = []
        tokens = 0
        for index, call in enumerate(calls):
            try:
                reply = await tokenizer.call(call)
            except InputError as error:
                where = "" if error.code == "bad-request" else f"input[{index}]: "
                raise InputError(error.code, where + error.message) from None
            frames.append(reply.data)
            tokens += len(reply.tokens)
            if tokens > REQUEST_TOKENS_MAX:
                message = f"a request has at most {REQUEST_TOKENS_MAX:,} tokens; send fewer texts"
                raise InputError("bad-request", message)
        return frames, tokens


async def _run_frames(client: ModelClient, frames: list[bytes]) -> list[bytes]:
    """Run frames on a model's replicas, and return the outputs in the same order.

    A request that has had an answer is slowed down by a full queue or a rate limit, not refused.
    Otherwise a request with more texts than the limit allows at once could never succeed.

    Raises:
        MeshError: "time-out", or the code with which a replica rejected a frame.
    """
    outputs: dict[int, bytes] = {}
    deadline = trio.current_time()
    while pending := [index for index in range(len(frames)) if index not in outputs]:
        rejected = None
        for answer in await _run_until_rejected(client, [frames[index] for index in pending]):
            assert answer.number is not None
            if not answer.code:
                outputs[pending[answer.number]] = answer.outputs
                deadline = trio.current_time() + _FLOW.wait_s
            elif answer.code in ("over-quota", "replica-busy"):
                rejected = MeshError(answer.code, answer.message)
            else:
                raise MeshError(answer.code, f"input[{pending[answer.number]}]: {answer.message}")
        if rejected is not None:
            if trio.current_time() >= deadline:
                raise rejected
            await trio.sleep(RETRY_S)
    return [outputs[index] for index in range(len(frames))]


async def _run_until_rejected(client: ModelClient, frames: list[bytes]) -> list[FrameAnswer]:
    """Send frames until a replica rejects one, and return the answers to all that were sent."""
    answers: list[FrameAnswer] = []
    reader = DelimitedReader(MESSAGE_BYTES_MAX)
    enough = trio.Event()

    async def read() -> AsyncIterator[bytes]:
        for frame in frames:
            if not enough.is_set():
                yield delimited(frame)

    async def write(data: bytes) -> None:
        for message in reader.feed(data):
            answers.append(msgspec.msgpack.decode(message, type=FrameAnswer))
            if answers[-1].code:
                enough.set()

    await FrameStream(client, _FLOW).run(read(), write)
    return answers


def _vector(output: bytes, request: _Request) -> str | list[float]:
    """Convert a frame's output to a list of numbers, or to little-endian float32 in base64."""
    try:
        (vectors,) = unpack_tensors(output).values()
        (vector,) = np.atleast_2d(vectors).astype("<f4", casting="equiv")
    except InputError, TypeError, ValueError:
        raise MeshError("bad-model", "a replica did not answer with one vector") from None
    if not np.isfinite(vector).all():
        raise MeshError("bad-model", "the model's vector for a text has NaN or infinity in it")
    if request.encoding_format == "base64":
        return base64.b64encode(vector.tobytes()).decode()
    return list(vector.tolist())
