"""Answers of a language model at the daemon that its client talks to, token by token."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from itertools import pairwise
from typing import Literal

import msgspec
import trio

from meshd.daemon.applications.gateway import Gateway, ModelClient, SessionReply
from meshd.daemon.applications.model_workers import model_worker_with
from meshd.daemon.applications.streams import real_now
from meshd.serving.choice import Route, route_of
from meshd.serving.generation import Generation, SamplingParameters, StopFilter
from meshd.workers.model_calls import DecodeTokens, EncodeChat, OpenModel
from meshd.workers.model_worker import ModelWorker
from protocols.errors import InputError, MeshError
from protocols.serve import MODEL_STAGES_MAX, CacheMiss, DropCache, Rejected, SampledToken, Step
from protocols.types import MILLISECOND, SECOND, Cid, Duration, NodeId

WAIT_S = 60.0
"""For the keeper, and for a stage that has no node."""

TOKEN_S = 600.0
"""For one token, which may have a long prompt before it."""

RETRY_NS = 3 * SECOND
"""A step that was not answered is sent again after so long, then after twice as long."""

TEXT_S = 10.0
TEXT_MEMORY_BYTES = 2 << 30
"""What a chat template and a tokenizer may take."""

Say = Callable[[str], Awaitable[None]]
"""Gets each piece of text, and "" each second in which there is none."""


@dataclass(frozen=True, slots=True)
class Question:
    model: str
    messages: list[dict[str, str]]
    sampling: SamplingParameters
    tokens_max: int | None = None
    stops: tuple[str, ...] = ()


class AnswerSpeed(msgspec.Struct):
    """How an answer went, from its first token on. The bound is what the time in the stages and
    the light time around them allow; a gap is how much longer a token took after a hand-over.
    """

    route: list[str]
    first_token_ms: float
    tokens_per_s: float | None
    bound_tokens_per_s: float | None
    compute_ms: float | None
    light_ms: float | None
    hand_overs: int
    gap_ms_max: float


@dataclass(frozen=True, slots=True)
class Completion:
    prompt_tokens: int
    completion_tokens: int
    finish_reason: Literal["stop", "length"]
    speed: AnswerSpeed


class _Tokenizer:
    """The worker that has the vocabulary of one model, for as long as that is in use here."""

    def __init__(self) -> None:
        self.life = trio.CancelScope()
        self.opened = trio.Event()
        self.error = MeshError("crashed", "the model's tokenizer has ended")
        self.worker: ModelWorker | None = None
        self.stop_tokens: tuple[int, ...] = ()
        self.stop_texts: tuple[str, ...] = ()

    async def run(self, client: ModelClient, cid: Cid) -> None:
        try:
            with self.life:
                async with model_worker_with(
                    client.context, {"text": cid}, client.controller
                ) as worker:
                    path = str(worker.folder / "text")
                    ends = await worker.ask(OpenModel("vocabulary", path, TEXT_MEMORY_BYTES))
                    self.worker = worker
                    self.stop_tokens = ends.tokens
                    self.stop_texts = ends.texts
                    self.opened.set()
                    await client.ended.wait()
        except MeshError as error:
            self.error = error
        self.life.cancel()
        self.opened.set()

    async def ask(self, call: EncodeChat | DecodeTokens) -> tuple[list[int], str]:
        await self.opened.wait()
        if self.worker is None or self.life.cancel_called:
            raise MeshError(self.error.code, self.error.message)
        try:
            reply = await self.worker.call(call, TEXT_S)
        except MeshError:
            self.life.cancel()
            raise
        if reply.code:
            raise InputError(reply.code, reply.message)
        return list(reply.tokens), reply.text


class Chats:
    """Answers questions. This daemon alone decides which tokens are said."""

    def __init__(self, gateway: Gateway) -> None:
        self._gateway = gateway
        self._tokenizers: dict[Cid, _Tokenizer] = {}

    async def answer(self, question: Question, say: Say) -> Completion:
        """Raises InputError "context-full" or "bad-input", and what a replica refuses with."""
        async with self._gateway.using(question.model, "chat", WAIT_S) as client:
            tokenizer = self._tokenizer(client)
            context = client.spec.context
            prompt, _ = await tokenizer.ask(EncodeChat(question.messages))
            if not 0 < len(prompt) < context:
                message = f"the messages are {len(prompt):,} tokens; {client.name} is served with "
                raise InputError("context-full", f"{message}room for {context:,}, answer included")
            tokens_max = min(context - len(prompt), question.tokens_max or context)
            answer = _Answer(client, tokenizer, question, say)
            with client.session(answer) as number:
                return await answer.run(number, prompt, tokens_max)

    def _tokenizer(self, client: ModelClient) -> _Tokenizer:
        cid = client.spec.vocabulary
        if cid is None:
            raise MeshError("bad-model", f"{client.name} is served without a vocabulary")
        self._tokenizers = {c: t for c, t in self._tokenizers.items() if not t.life.cancel_called}
        if cid not in self._tokenizers:
            self._tokenizers[cid] = _Tokenizer()
            self._gateway.nursery.start_soon(self._tokenizers[cid].run, client, cid)
        return self._tokenizers[cid]


class _Answer:
    """One answer. Replies only wait here: `run` acts on them, in one task."""

    def __init__(
        self, client: ModelClient, tokenizer: _Tokenizer, question: Question, say: Say
    ) -> None:
        self._client = client
        self._tokenizer = tokenizer
        self._question = question
        self._say = say
        self._model = client.spec.id
        self._replies: list[SessionReply] = []
        self._changed = trio.lowlevel.ParkingLot()
        self._must_retry = False
        self._used: dict[NodeId, None] = {}
        self._timing = _Timing(client)

    async def run(self, number: int, prompt: list[int], tokens_max: int) -> Completion:
        client = self._client
        drawing = self._question.sampling
        self._generation = Generation(self._model, number, client.context.me, prompt, drawing)
        try:
            reason = await self._generate(tokens_max)
        finally:
            for node in self._used:
                client.messenger.send(node, DropCache(self._model, number))
        client.count_answer(self._generation.route[0][0], None)
        speed = self._timing.speed(self._generation.route)
        return Completion(len(prompt), len(self._generation.generated), reason, speed)

    async def _generate(self, tokens_max: int) -> Literal["stop", "length"]:
        generation = self._generation
        tokenizer = self._tokenizer
        spoken = StopFilter(self._question.stops + tokenizer.stop_texts)
        await self._send(generation.begin)
        while True:
            drawn = await self._next_token()
            self._timing.on_token(drawn.compute_ns, generation.route)
            has_stopped = drawn.token in tokenizer.stop_tokens
            is_last = has_stopped or len(generation.generated) >= tokens_max
            if not is_last:  # the stages work while the text is made
                await self._send(generation.proceed)
            _, text = await tokenizer.ask(
                DecodeTokens(generation.generated[: -1 if has_stopped else None])
            )
            if piece := spoken.advance(text, is_final=is_last):
                await self._say(piece)
            if is_last or spoken.has_stopped:
                return "stop" if has_stopped or spoken.has_stopped else "length"

    async def _next_token(self) -> SampledToken:
        generation = self._generation
        began = real_now()
        retry_ns = RETRY_NS
        quiet_since = began
        while real_now() - began < TOKEN_S * SECOND:
            while self._replies:
                match self._replies.pop(0):
                    case SampledToken() as drawn if generation.on_sampled(drawn):
                        return drawn
                    case CacheMiss() as miss:
                        self._post(generation.on_miss(miss))
                    case Rejected(code=code, message=message):
                        raise MeshError(code, message)
            if self._must_retry or real_now() - began > retry_ns:
                retry_ns *= 1 if self._must_retry else 2
                await self._send(generation.retry)
            elif real_now() - quiet_since >= SECOND:
                quiet_since = real_now()
                await self._say("")
            else:
                await self._changed.park()
        raise self._client.silence(TOKEN_S)

    async def _send(self, steps: Callable[[], list[Step]]) -> None:
        """Along the route of this instant; while a stage has no node, wait for one."""
        client = self._client
        generation = self._generation
        began = trio.current_time()
        quiet_since = began
        while True:
            if client.spec.id != self._model:
                raise MeshError("not-running", f"{client.name} was served anew during the answer")
            assert client.directory is not None
            barred = client.excluded
            now = client.context.clock.now()
            if (route := route_of(client.directory, client.delays, barred, now)) is not None:
                break
            if trio.current_time() > began + WAIT_S:
                raise client.silence(WAIT_S)
            if trio.current_time() >= quiet_since + 1:
                quiet_since = trio.current_time()
                await self._say("")
            await self._changed.park()
        generation.follow(route, [key for key in client.directory.ready if key[0] not in barred])
        generation.silent = tuple(sorted(client.liveness.silent))[:MODEL_STAGES_MAX]
        self._used |= dict.fromkeys(self.nodes())
        self._must_retry = False
        self._post(steps())

    def _post(self, steps: list[Step]) -> None:
        for step in steps:
            self._client.messenger.send(step.route[0][0], step)

    # --- as a Session -----------------------------------------------------------------------------

    def nodes(self) -> Iterable[NodeId]:
        return [node for pair in self._generation.route for node in pair if node is not None]

    def on_reply(self, node: NodeId, reply: SessionReply) -> None:
        if node in self._used:
            self._replies.append(reply)
            self.on_change()

    def on_lost(self, node: NodeId) -> None:
        """Also a spare: a step may have been on its way over it."""
        self._must_retry = self._must_retry or node in self.nodes()
        self.on_change()

    def on_change(self) -> None:
        self._changed.unpark_all()


class _Timing:
    """Adds up what the tokens of one answer took, and what they had to take."""

    def __init__(self, client: ModelClient) -> None:
        self._client = client
        self._began = self._first_at = self._last_at = real_now()
        self._tokens = self._compute_ns = self._light_ns = self._last_ns = 0
        self._gaps_ns: list[Duration] = []
        self._stages: list[NodeId] = []
        self._ring: tuple[Duration, float] = (0, -math.inf)
        """Its light time, and until when that is taken to hold."""

    def on_token(self, compute_ns: Duration, route: Route) -> None:
        now = real_now()
        stages = [node for node, _ in route]
        if stages != self._stages or trio.current_time() > self._ring[1]:
            self._ring = self._ring_ns(stages), trio.current_time() + 1
        if self._stages:
            self._tokens += 1
            self._compute_ns += compute_ns
            self._light_ns += self._ring[0]
            if stages != self._stages:
                self._gaps_ns.append(max(0, now - self._last_at - self._last_ns))
                self._client.count_handover(self._gaps_ns[-1])
            self._last_ns = now - self._last_at
        else:
            self._first_at = now
        self._stages = stages
        self._last_at = now

    def _ring_ns(self, stages: list[NodeId]) -> Duration:
        context = self._client.context
        router = context.node.router
        now = context.clock.now()
        paths = (router.predict(a, b, now) for a, b in pairwise([context.me, *stages, context.me]))
        flights = (hop.arrive - hop.depart for path in paths if path for hop in path.hops)
        return round(sum(flights) / context.clock.speed)

    def speed(self, route: Route) -> AnswerSpeed:
        tokens = self._tokens
        name_of = self._client.context.names.name_of

        def rate(spent_ns: Duration) -> float | None:
            return round(tokens * SECOND / max(1, spent_ns), 2) if tokens else None

        return AnswerSpeed(
            route=[name_of(node) for node, _ in route],
            first_token_ms=round((self._first_at - self._began) / MILLISECOND, 1),
            tokens_per_s=rate(self._last_at - self._first_at),
            bound_tokens_per_s=rate(self._compute_ns + self._light_ns),
            compute_ms=round(self._compute_ns / tokens / MILLISECOND, 2) if tokens else None,
            light_ms=round(self._light_ns / tokens / MILLISECOND, 2) if tokens else None,
            hand_overs=len(self._gaps_ns),
            gap_ms_max=round(max(self._gaps_ns, default=0) / MILLISECOND, 1),
        )
