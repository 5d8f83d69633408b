"""Chat completions as clients of OpenAI's protocol expect them, whole or as server-sent events."""

from __future__ import annotations

import secrets
from typing import TYPE_CHECKING, Annotated, Any

import msgspec
from msgspec import Meta
from starlette.responses import Response

from meshd.daemon.applications.chat import Chats, Completion, Question
from meshd.daemon.applications.tasks import task_group
from meshd.serving.generation import SamplingParameters
from protocols.errors import MALFORMED, InputError, MeshError, NotFound
from protocols.serve import TokenId

if TYPE_CHECKING:
    from starlette.types import Receive, Scope, Send

Penalty = Annotated[float, Meta(ge=-2, le=2)]
Tokens = Annotated[int, Meta(ge=1)]
Stop = Annotated[str, Meta(max_length=256)]
Biases = Annotated[dict[TokenId, Annotated[float, Meta(ge=-100, le=100)]], Meta(max_length=1_024)]

_STATUS = {"over-quota": 429, "replica-busy": 429, "watchers-full": 429, "wrong-kind": 400}
_TYPES = {400: "invalid_request_error", 404: "invalid_request_error", 429: "rate_limit_error"}
_CODES = {"unknown-model": "model_not_found", "context-full": "context_length_exceeded"}
"""Those that OpenAI's clients look for."""


class _Part(msgspec.Struct):
    type: str
    text: str = ""


class _Message(msgspec.Struct):
    role: str
    content: str | list[_Part] | None = None


class _ChatRequest(msgspec.Struct):
    """Fields that are not named here change no answer, such as `user` and `metadata`."""

    model: str
    messages: Annotated[list[_Message], Meta(min_length=1)]
    stream: bool | None = None
    stream_options: dict[str, Any] | None = None
    max_tokens: Tokens | None = None
    max_completion_tokens: Tokens | None = None
    temperature: Annotated[float, Meta(ge=0, le=2)] | None = None
    top_p: Annotated[float, Meta(ge=0, le=1)] | None = None
    seed: int | None = None
    stop: Stop | Annotated[list[Stop], Meta(max_length=16)] | None = None
    presence_penalty: Penalty | None = None
    frequency_penalty: Penalty | None = None
    logit_bias: Biases | None = None
    n: int | None = None
    logprobs: bool | None = None
    tools: list[Any] | None = None
    functions: list[Any] | None = None
    response_format: dict[str, Any] | None = None

    def question(self) -> Question:
        """Raises InputError "bad-request" for what would be ignored otherwise."""
        parts = [p for m in self.messages if isinstance(m.content, list) for p in m.content]
        unsupported = {
            "n above 1": self.n not in (None, 1),
            "logprobs": self.logprobs,
            "tools": self.tools or self.functions,
            "response_format": (self.response_format or {}).get("type", "text") != "text",
            "content other than text": any(part.type != "text" for part in parts),
        }
        if asked := [name for name, is_asked in unsupported.items() if is_asked]:
            raise InputError("bad-request", f"not supported here: {', '.join(asked)}")
        drawing = SamplingParameters(
            seed=secrets.randbits(62) if self.seed is None else self.seed % (1 << 62),
            temperature=1.0 if self.temperature is None else self.temperature,
            top_p=1.0 if self.top_p is None else self.top_p,
            presence_penalty=self.presence_penalty or 0.0,
            frequency_penalty=self.frequency_penalty or 0.0,
            logit_bias=self.logit_bias or {},
        )
        stops = (self.stop,) if isinstance(self.stop, str) else tuple(self.stop or ())
        tokens_max = self.max_completion_tokens or self.max_tokens
        return Question(self.model, list(map(_plain, self.messages)), drawing, tokens_max, stops)


def _plain(message: _Message) -> dict[str, str]:
    content = message.content or ""
    text = content if isinstance(content, str) else "".join(part.text for part in content)
    return {"role": "system" if message.role == "developer" else message.role, "content": text}


def openai_error(error: MeshError) -> tuple[int, dict[str, Any]]:
    """Its status and its body."""
    other = 404 if isinstance(error, NotFound) else 400 if isinstance(error, InputError) else 503
    status = _STATUS.get(error.code, other)
    code = _CODES.get(error.code, error.code)
    kind = _TYPES.get(status, "server_error")
    return status, {"error": {"message": error.message, "type": kind, "param": None, "code": code}}


class ChatResponse(Response):
    """Its head waits for the first token, so that a refusal has its status. A client that goes
    ends the answer.
    """

    def __init__(self, chats: Chats, body: bytes, created_s: int) -> None:
        super().__init__()
        self._chats = chats
        self._asked = body
        self._head = {"id": f"chatcmpl-{secrets.token_hex(12)}", "created": created_s}
        self._has_begun = False
        self._text = ""

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async def watch() -> None:
            while (await receive())["type"] != "http.disconnect":
                pass
            tasks.cancel_scope.cancel()

        self._send = send
        last = None
        async with task_group() as tasks:
            tasks.start_soon(watch)
            last = await self._answer()
            tasks.cancel_scope.cancel()
        if last is not None:
            await last(scope, receive, send)
        elif self._has_begun:
            await send({"type": "http.response.body"})

    async def _answer(self) -> Response | None:
        """None once it has been streamed."""
        try:
            try:
                self._request = msgspec.json.decode(self._asked, type=_ChatRequest)
            except MALFORMED as error:
                raise InputError("bad-request", f"the request cannot be read: {error}") from None
            self._head["model"] = self._request.model
            completion = await self._chats.answer(self._request.question(), self._say)
        except MeshError as error:
            status, body = openai_error(error)
            if not self._has_begun:
                again = {"retry-after": "1"} if status == 429 else {"x-should-retry": "false"}
                return Response(msgspec.json.encode(body), status, again, "application/json")
            await self._write(b"data: %s\n\n" % msgspec.json.encode(body))
            return None
        if not self._request.stream:
            return Response(self._whole(completion), media_type="application/json")
        await self._finish(completion)
        return None

    async def _say(self, text: str) -> None:
        self._text += text
        if text and self._request.stream:
            await self._delta({"content": text})
        elif self._has_begun:
            await self._write(b": waiting\n\n")  # keeps the client's read time-out from passing

    async def _finish(self, completion: Completion) -> None:
        await self._delta({}, completion.finish_reason, meshd=completion.speed)
        if (self._request.stream_options or {}).get("include_usage"):
            await self._chunk(choices=[], usage=_usage(completion))
        await self._write(b"data: [DONE]\n\n")

    async def _delta(self, delta: dict[str, str], reason: str | None = None, **more: Any) -> None:
        if not self._has_begun:
            self._has_begun = True
            headers = [(b"content-type", b"text/event-stream"), (b"cache-control", b"no-cache")]
            await self._send({"type": "http.response.start", "status": 200, "headers": headers})
            await self._delta({"role": "assistant", "content": ""})
        choice = {"index": 0, "delta": delta, "logprobs": None, "finish_reason": reason}
        await self._chunk(choices=[choice], **more)

    async def _chunk(self, **fields: Any) -> None:
        chunk = {**self._head, "object": "chat.completion.chunk", **fields}
        await self._write(b"data: %s\n\n" % msgspec.json.encode(chunk))

    async def _write(self, data: bytes) -> None:
        await self._send({"type": "http.response.body", "body": data, "more_body": True})

    def _whole(self, completion: Completion) -> bytes:
        message = {"role": "assistant", "content": self._text, "refusal": None}
        ending = {"logprobs": None, "finish_reason": completion.finish_reason}
        body = {
            "object": "chat.completion",
            "choices": [{"index": 0, "message": message, **ending}],
        }
        counts = {"usage": _usage(completion), "meshd": completion.speed}
        return msgspec.json.encode({**self._head, **body, **counts})


def _usage(completion: Completion) -> dict[str, int]:
    asked = completion.prompt_tokens
    said = completion.completion_tokens
    return {"prompt_tokens": asked, "completion_tokens": said, "total_tokens": asked + said}
