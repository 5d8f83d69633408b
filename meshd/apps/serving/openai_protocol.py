"""The responses of the OpenAI-compatible endpoint, as JSON or as server-sent events."""

from __future__ import annotations

import itertools
import math
import secrets
from typing import TYPE_CHECKING, Any

import msgspec
import trio
from starlette.responses import Response

from meshd.apps.serving.chat import Chats, Completion, Question
from meshd.apps.serving.logic.tool_calls import CallPiece
from meshd.apps.serving.openai_requests import (
    ChatRequest,
    CommonRequest,
    CompletionRequest,
    parse_request,
)
from meshd.daemon.api.http import cancel_on_disconnect
from meshd.daemon.tasks import task_group
from protocols.errors import InputError, MeshError, NotFound

if TYPE_CHECKING:
    from starlette.types import Receive, Scope, Send

_STATUS = {
    "over-quota": 429,
    "replica-busy": 429,
    "watchers-full": 429,
    "wrong-kind": 400,
    "streams-full": 429,
    "replica-lost": 502,
}
"""HTTP status for each meshd error code whose status does not follow from its exception class."""

_TYPES = {400: "invalid_request_error", 404: "invalid_request_error", 429: "rate_limit_error"}
"""OpenAI's error `type` for each HTTP status. Any other status has the type "server_error"."""

_CODES = {"unknown-model": "model_not_found", "context-full": "context_length_exceeded"}
"""Mapping from meshd error codes to the equivalent codes that OpenAI clients check for."""

_SSE = [(b"content-type", b"text/event-stream"), (b"cache-control", b"no-cache")]
"""The headers of a streamed response."""

HEADERS_S = 10
"""Time after which a stream begins even without text, because clients wait for headers only for a
limited time.
"""


def openai_error(error: MeshError) -> tuple[int, dict[str, Any]]:
    """Return the HTTP status and the JSON body that report an error in OpenAI's format."""
    other = 404 if isinstance(error, NotFound) else 400 if isinstance(error, InputError) else 503
    status = _STATUS.get(error.code, other)
    code = _CODES.get(error.code, error.code)
    kind = _TYPES.get(status, "server_error")
    return status, {"error": {"message": error.message, "type": kind, "param": None, "code": code}}


def error_response(error: MeshError) -> Response:
    """Return the response for an error, with headers that tell OpenAI's client whether to retry."""
    status, body = openai_error(error)
    headers = {"retry-after": "1"} if status == 429 else {"x-should-retry": "false"}
    return Response(msgspec.json.encode(body), status, headers, "application/json")


class _Choice:
    """One choice of a response, as far as it has been generated."""

    def __init__(self, index: int, question: Question) -> None:
        self.index = index
        self.question = question
        self.text = ""
        self.calls: list[dict[str, Any]] = []
        """The tool calls, in the form that a whole response has."""
        self.has_begun = False
        self.completion: Completion | None = None

    def add(self, piece: str | CallPiece) -> dict[str, Any]:
        """Append a piece of text or of a tool call, and return it as the delta of a chat chunk."""
        if isinstance(piece, str):
            self.text += piece
            return {"content": piece}
        head = {}
        function = {"arguments": piece.arguments}
        if piece.number == len(self.calls):
            # Mistral's chat templates accept only ids of nine letters and digits.
            head = {"id": secrets.token_hex(5)[:9], "type": "function"}
            function["name"] = piece.name
            self.calls.append({**head, "function": {"name": piece.name, "arguments": ""}})
        self.calls[piece.number]["function"]["arguments"] += piece.arguments
        return {"tool_calls": [{"index": piece.number, **head, "function": function}]}

    def entry(self, **fields: Any) -> dict[str, Any]:
        """Return an element of `choices` with the given fields."""
        reason = self.completion and self.completion.finish_reason
        return {"index": self.index, **fields, "logprobs": None, "finish_reason": reason}


class CompletionResponse(Response):
    """An ASGI response that generates and sends the choices of one completion or chat completion.

    The headers of a stream are withheld until the first text is ready or `HEADERS_S` has passed, so
    that an early error gets its proper status code. Generation is cancelled if the client
    disconnects. It never waits for the client to read, because a stalled client would hold up the
    model's queue.

    Args:
        chats: Generates the choices.
        body: The body of the request.
        created_s: The Unix time of the request.
        is_chat: True for `/v1/chat/completions`, False for `/v1/completions`.
    """

    def __init__(self, chats: Chats, body: bytes, created_s: int, *, is_chat: bool) -> None:
        super().__init__()
        self._chats = chats
        self._request_body = body
        self._is_chat = is_chat
        kind = "chatcmpl" if is_chat else "cmpl"
        self._head = {"id": f"{kind}-{secrets.token_hex(12)}", "created": created_s}
        self._has_begun = False
        self._whole_response: Response | None = None
        self._events, self._unsent = trio.open_memory_channel[bytes](math.inf)
        """The server-sent events to write. The context length and timeouts bound their number."""

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async def generate() -> None:
            with self._events:
                self._whole_response = await self._answer()

        is_streaming = False
        async with task_group() as tasks:
            tasks.start_soon(cancel_on_disconnect, receive, tasks.cancel_scope)
            tasks.start_soon(generate)
            async for event in self._unsent:
                if not is_streaming:
                    is_streaming = True
                    await send({"type": "http.response.start", "status": 200, "headers": _SSE})
                await send({"type": "http.response.body", "body": event, "more_body": True})
            tasks.cancel_scope.cancel()
        if self._whole_response is not None:
            await self._whole_response(scope, receive, send)
        elif is_streaming:
            await send({"type": "http.response.body"})

    async def _answer(self) -> Response | None:
        """Generate all choices, and return the response to send, or None if it was streamed."""
        try:
            kind: type[CommonRequest] = ChatRequest if self._is_chat else CompletionRequest
            request = self._request = parse_request(self._request_body, kind)
            self._head["model"] = request.model
            choices = [_Choice(*numbered) for numbered in enumerate(request.questions())]
            async with task_group() as background:
                if request.stream:
                    background.start_soon(self._keep_alive)
                async with task_group() as tasks:
                    for choice in choices:
                        tasks.start_soon(self._generate, choice)
                background.cancel_scope.cancel()
        except MeshError as error:
            if not self._has_begun:
                return error_response(error)
            self._write(openai_error(error)[1])
            return None
        completions = [choice.completion for choice in choices if choice.completion]
        usage = _usage(completions, request.n or 1)
        if not request.stream:
            kind_name = "chat.completion" if self._is_chat else "text_completion"
            body = {**self._head, "object": kind_name, "choices": list(map(self._whole, choices))}
            body |= {"usage": usage, "meshd": self._extension(completions[0])}
            return Response(msgspec.json.encode(body), media_type="application/json")
        if (request.stream_options or {}).get("include_usage"):
            self._chunk(choices=[], usage=usage)
        self._events.send_nowait(b"data: [DONE]\n\n")
        return None

    async def _keep_alive(self) -> None:
        """Write an SSE comment every second once the stream has begun, against read timeouts."""
        for waited_s in itertools.count(1):
            await trio.sleep(1)
            if self._has_begun or waited_s >= HEADERS_S:
                self._has_begun = True
                self._events.send_nowait(b": waiting\n\n")

    async def _generate(self, choice: _Choice) -> None:
        async def emit(piece: str | CallPiece) -> None:
            self._begin(choice)
            self._delta(choice, choice.add(piece))

        completion = await self._chats.answer(choice.question, emit)
        self._begin(choice)
        choice.completion = completion
        self._delta(choice, {}, meshd=self._extension(completion))

    def _extension(self, completion: Completion) -> dict[str, Any]:
        """Return the response's field `meshd`, which has its speed and its warnings."""
        warnings = [*self._request.warnings, *completion.warnings]
        return msgspec.structs.asdict(completion.speed) | {"warnings": warnings}

    def _begin(self, choice: _Choice) -> None:
        """Start a choice with its role, or with the echo of its prompt, unless it has begun."""
        if choice.has_begun:
            return
        choice.has_begun = True
        prompt = choice.question.prompt
        if not isinstance(self._request, CompletionRequest):
            self._delta(choice, {"role": "assistant", "content": ""})
        elif self._request.echo and isinstance(prompt, str):
            self._delta(choice, choice.add(prompt))

    def _delta(self, choice: _Choice, delta: dict[str, Any], **more: Any) -> None:
        """Send a part of a choice, if the response is streamed."""
        if self._request.stream:
            fields = {"delta": delta} if self._is_chat else {"text": delta.get("content", "")}
            self._chunk(choices=[choice.entry(**fields)], **more)

    def _chunk(self, **fields: Any) -> None:
        kind = "chat.completion.chunk" if self._is_chat else "text_completion"
        self._write({**self._head, "object": kind, **fields})

    def _write(self, event: dict[str, Any]) -> None:
        self._has_begun = True
        self._events.send_nowait(b"data: %s\n\n" % msgspec.json.encode(event))

    def _whole(self, choice: _Choice) -> dict[str, Any]:
        """Return a finished choice as an element of `choices`."""
        if not self._is_chat:
            return choice.entry(text=choice.text)
        message: dict[str, Any] = {"role": "assistant", "content": choice.text, "refusal": None}
        if choice.calls:
            message |= {"content": choice.text.rstrip() or None, "tool_calls": choice.calls}
        return choice.entry(message=message)


def _usage(completions: list[Completion], choices_per_prompt: int) -> dict[str, Any]:
    """Return the token counts of a response, in which each prompt counts once."""
    firsts = completions[::choices_per_prompt]
    prompt = sum(completion.prompt_tokens for completion in firsts)
    generated = sum(completion.completion_tokens for completion in completions)
    return {
        "prompt_tokens": prompt,
        "completion_tokens": generated,
        "total_tokens": prompt + generated,
        "prompt_tokens_details": {"cached_tokens": sum(each.cached_tokens for each in firsts)},
    }
