"""Generate language model responses token by token, on the daemon that the client program uses.

This daemon tokenises the prompt, sends each step to the first stage of the model, receives the
sampled token from the last stage, and decodes the tokens into text. It retries a step when a stage
fails or does not respond.
"""

import math
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, field, replace
from itertools import pairwise
from typing import Literal, TypeAlias

import msgspec
import trio

from meshd.apps.serving.gateway import Gateway, ModelClient, SessionReply
from meshd.apps.serving.logic.answer_queue import AnswerQueue
from meshd.apps.serving.logic.chat_statistics import ChatStatistics, statistics_of
from meshd.apps.serving.logic.choice import Route, replica_nodes, route_of
from meshd.apps.serving.logic.generation import Generation, SamplingParameters, StopFilter
from meshd.apps.serving.logic.grammar import OutputRules
from meshd.apps.serving.logic.prefix_cache import PrefixIndex
from meshd.apps.serving.logic.tool_calls import CallParser, CallPiece, CallSyntax
from meshd.apps.serving.model_calls import (
    Call,
    CompileRules,
    DecodeTokens,
    EncodeChat,
    EncodeText,
    NextMask,
    OpenModel,
    Reply,
    SamplingDefaults,
)
from meshd.apps.serving.model_worker import ModelWorker
from meshd.apps.serving.model_workers import model_worker_with
from meshd.base.waits import Backoff
from meshd.host.adapters.timeouts import real_now
from protocols.errors import InputError, MeshError
from protocols.features import OLDEST_PEER_RELEASE
from protocols.serve import MODEL_STAGES_MAX, CacheMiss, DropCache, Rejected, SampledToken, Step
from protocols.types import MILLISECOND, SECOND, Cid, Duration, NodeId

WAIT_S = 60.0
"""Timeout for the first reply from a model's controller, and for a stage to get a usable
replica.
"""

TOKEN_S = 600.0
"""Timeout for generating one token. It is long because the first token includes the whole
prompt.
"""

STEP_BACKOFF = Backoff(3 * SECOND)
"""Time, counted from its first transmission, at which an unanswered step is retried."""

BUSY_RETRY_NS = 200 * MILLISECOND
"""Delay before a step is retried at a stage that is busy with the responses of other daemons."""

QUEUE_S = 600.0
"""Timeout for a request's wait in the queue."""

REMEMBERED_MODELS_MAX = 256
"""Maximum number of idle models for which a daemon keeps prefixes."""

TEXT_S = 10.0
"""Timeout for one call to the tokenizer worker, including rendering the chat template."""

GRAMMAR_S = 60.0
"""Timeout for compiling a grammar. The first one also indexes the whole vocabulary."""

TEXT_MEMORY_BYTES = 2 << 30
"""Memory limit of the worker process that runs a model's tokenizer and chat template."""

_VOCABULARY_KINDS: dict[str, Literal["vocabulary", "embedding-vocabulary"]] = {
    "chat": "vocabulary",
    "onnx": "embedding-vocabulary",
}
"""The kind of file as which a worker opens the vocabulary of each kind of model."""

Prompt: TypeAlias = EncodeChat | str | list[int]
"""A conversation for the chat template, or the plain text or tokens that the model continues."""

FinishReason: TypeAlias = Literal["stop", "length", "tool_calls"]
"""Why a response has ended, in the words of OpenAI's API."""

EmitText = Callable[[str | CallPiece], Awaitable[None]]
"""Callback that receives each new piece of a response."""


@dataclass(frozen=True, slots=True)
class Question:
    """A request for one response of a served language model."""

    model: str
    prompt: Prompt
    sampling: SamplingParameters
    tokens_max: int | None = None
    """Maximum number of tokens to generate, or None to allow as many as fit in the context."""
    stops: tuple[str, ...] = ()
    """Stop strings: the response ends just before the first one that it would contain."""
    cache_key: str = ""
    """The partition of the prefix cache: only requests with the same key share KV caches."""
    rules: OutputRules = field(default_factory=OutputRules)
    unset: tuple[str, ...] = ()
    """The names of the sampling parameters that the request leaves to the model's defaults."""

    def with_defaults(self, defaults: SamplingDefaults) -> Question:
        """Return the question with a model's defaults for everything that it does not set."""
        sampling = replace(self.sampling, **{name: getattr(defaults, name) for name in self.unset})
        return replace(
            self, sampling=sampling, tokens_max=self.tokens_max or defaults.max_new_tokens
        )


class AnswerSpeed(msgspec.Struct):
    """Performance statistics of one language model response, returned in its `meshd` field.

    Rates and means cover the tokens after the first, and are None if there was only one token.
    """

    route: list[str]
    """Name of the node that ran each stage at the end of the response."""
    first_token_ms: float
    """Time to the first token."""
    tokens_per_s: float | None
    bound_tokens_per_s: float | None
    """Upper bound on the token rate if only compute time and light time counted."""
    compute_ms: float | None
    """Mean compute time per token, summed over all stages."""
    light_ms: float | None
    """Mean predicted light time per token, from the client through all stages and back."""
    hand_overs: int
    """Number of times the route changed during the response."""
    gap_ms_max: float
    """The largest extra time that a token took after a handover, compared with the token before."""


@dataclass(frozen=True, slots=True)
class Completion:
    """Summary of a finished language model response: token counts, why it ended, and its speed."""

    prompt_tokens: int
    cached_tokens: int
    completion_tokens: int
    finish_reason: FinishReason
    speed: AnswerSpeed
    warnings: tuple[str, ...] = ()
    """Sentences about the parts of the request that the chat template or sampling left out."""


class _Tokenizer:
    """A worker process that runs one model's tokenizer for as long as this daemon uses
    the model.
    """

    def __init__(self) -> None:
        self.life = trio.CancelScope()
        self.opened = trio.Event()
        self.error = MeshError("crashed", "the model's tokenizer process has exited")
        self.worker: ModelWorker | None = None
        self.stop_tokens: tuple[int, ...] = ()
        self.stop_texts: tuple[str, ...] = ()
        self.defaults = SamplingDefaults()
        self.vocabulary_size = 0
        """The number of tokens that the model knows, or 0 if the worker has not reported it."""

    async def run(self, client: ModelClient, cid: Cid) -> None:
        """Fetch the vocabulary blob, start the worker, and keep it running until the
        client ends.
        """
        try:
            with self.life:
                async with model_worker_with(
                    client.context, {"text": cid}, client.controller, client.spec.id
                ) as worker:
                    path = str(worker.folder / "text")
                    kind = _VOCABULARY_KINDS[client.spec.kind]
                    ends = await worker.ask(OpenModel(kind, path, TEXT_MEMORY_BYTES))
                    self.worker = worker
                    self.stop_tokens = ends.tokens
                    self.stop_texts = ends.texts
                    self.defaults = ends.defaults or self.defaults
                    self.vocabulary_size = ends.vocabulary_size
                    self.opened.set()
                    await client.ended.wait()
        except MeshError as error:
            self.error = error
        self.life.cancel()
        self.opened.set()

    async def call(self, call: Call, within_s: float = TEXT_S) -> Reply:
        """Send a call to the worker, and return its successful reply.

        Raises:
            InputError: If the worker rejects the input.
            MeshError: If the worker could not start, has crashed or timed out.
        """
        await self.opened.wait()
        if self.worker is None or self.life.cancel_called:
            raise MeshError(self.error.code, self.error.message)
        try:
            reply = await self.worker.call(call, within_s)
        except MeshError:
            self.life.cancel()
            raise
        if reply.code:
            raise InputError(reply.code, reply.message)
        return reply


class ChatModel:
    """This daemon's queue, prefix index and statistics for one language or embedding model."""

    def __init__(self, statistics: ChatStatistics) -> None:
        self.queue = AnswerQueue[trio.Event]()
        self.prefixes = PrefixIndex()
        self.statistics = statistics
        self.requests = 0
        """The number of requests that have arrived and not yet ended."""

    @asynccontextmanager
    async def turn(self, client: ModelClient) -> AsyncIterator[None]:
        """Wait in the queue, and count as running for the duration of the block.

        Raises:
            MeshError: "replica-busy" if the queue is full, or "time-out" after `QUEUE_S`.
        """
        began = real_now()
        ticket = trio.Event()
        self.queue.enter(ticket)
        try:
            while ticket not in self.queue.running:
                if real_now() - began > QUEUE_S * SECOND:
                    raise client.timeout_error(QUEUE_S)
                with trio.move_on_after(1):
                    await ticket.wait()
            self.statistics.queue_time.add(real_now() - began)
            yield
        finally:
            self.queue.leave(ticket)
            for each in self.queue.running:
                each.set()


class Chats:
    """Answers the chat requests that programs send to this daemon, using served language models.

    This daemon, not the replicas, holds the authoritative token sequence of each response.
    """

    def __init__(self, gateway: Gateway) -> None:
        self.models: dict[str, ChatModel] = {}
        """The models that were used here, by name, with the most recently used last."""
        self.statistics: dict[str, ChatStatistics] = {}
        """The totals by model. They are never evicted, because counters must not fall."""
        self._gateway = gateway
        self._tokenizers: dict[tuple[ModelClient, Cid], _Tokenizer] = {}
        """The tokenizer of each client. It ends with its client, so models never share one."""

    async def answer(self, question: Question, emit: EmitText) -> Completion:
        """Generate a response to a chat request, passing its text to `emit` piece by piece.

        Raises:
            InputError: "context-full" if the messages do not fit in the model's context, or
                "bad-input" if the tokenizer rejects them.
            MeshError: "time-out", or the code with which a replica rejected the request.
        """
        with self.counting(question.model, "chat") as model:
            completion = await self._answer(model, question, emit)
            model.statistics.outcomes[completion.finish_reason] += 1
        return completion

    @contextmanager
    def counting(self, name: str, kind: str) -> Iterator[ChatModel]:
        """Count a request to a model during the block, and its outcome if the block fails.

        Raises:
            MeshError: "unknown-model" or "wrong-kind".
        """
        model = self._model(self._gateway.find(name, kind).name)
        model.requests += 1
        try:
            yield model
        except BaseException as error:
            outcome = error.code if isinstance(error, MeshError) else "cancelled"
            model.statistics.outcomes[outcome] += 1
            raise
        finally:
            model.requests -= 1

    def _model(self, name: str) -> ChatModel:
        model = self.models.pop(name, None) or ChatModel(statistics_of(self.statistics, name))
        idle = [other for other, each in self.models.items() if not each.requests]
        if len(idle) >= REMEMBERED_MODELS_MAX:
            del self.models[idle[0]]
        self.models[name] = model
        return model

    async def _answer(self, model: ChatModel, question: Question, emit: EmitText) -> Completion:
        """Generate a response, and begin anew if its version is gone before any text is out."""
        has_begun = False

        async def note_and_emit(piece: str | CallPiece) -> None:
            nonlocal has_begun
            has_begun = True
            await emit(piece)

        while True:
            async with self._gateway.using(question.model, "chat", WAIT_S) as client:
                try:
                    return await self._attempt(client, model, question, note_and_emit)
                except MeshError:
                    if has_begun or not client.is_outdated:
                        raise

    async def _attempt(
        self, client: ModelClient, model: ChatModel, question: Question, emit: EmitText
    ) -> Completion:
        tokenizer = self.tokenizer(client)
        await tokenizer.opened.wait()
        question = question.with_defaults(tokenizer.defaults)
        answer = _Answer(client, model, tokenizer, question, emit)
        prompt = await answer.prepare()
        context = client.spec.context
        tokens_max = min(context - len(prompt), question.tokens_max or context)
        async with model.turn(client):
            with client.session(answer) as number:
                return await answer.run(number, prompt, tokens_max)

    def tokenizer(self, client: ModelClient) -> _Tokenizer:
        """Return the tokenizer for a model, and start its worker if it is not running."""
        cid = client.spec.vocabulary
        if cid is None:
            raise MeshError("bad-model", f"{client.name} is served without a vocabulary")
        self._tokenizers = {c: t for c, t in self._tokenizers.items() if not t.life.cancel_called}
        if (key := (client, cid)) not in self._tokenizers:
            self._tokenizers[key] = _Tokenizer()
            self._gateway.nursery.start_soon(self._tokenizers[key].run, client, cid)
        return self._tokenizers[key]


class _Answer:
    """The generation of one language model response, as a `Session` of the model's client.

    Callbacks only queue the replies from replicas. `run` processes them, all in one task.
    """

    def __init__(
        self,
        client: ModelClient,
        shared: ChatModel,
        tokenizer: _Tokenizer,
        question: Question,
        emit: EmitText,
    ) -> None:
        self._client = client
        self._shared = shared
        self._tokenizer = tokenizer
        self._question = question
        self._emit = emit
        self._model = client.spec.id
        self._replies: list[SessionReply] = []
        self._changed = trio.lowlevel.ParkingLot()
        self._must_retry = False
        self._used: dict[NodeId, None] = {}
        self._timing = _Timing(client)
        self._grammar = ""
        self._syntax = CallSyntax()
        self._warnings: tuple[str, ...] = ()

    async def prepare(self) -> list[int]:
        """Tokenize the prompt and compile the grammar, and return the prompt's tokens.

        This comes before the queue, so that a bad request is refused at once.
        """
        client = self._client
        prompt = self._question.prompt
        if not isinstance(prompt, list):
            call = EncodeText(prompt) if isinstance(prompt, str) else prompt
            encoded = await self._tokenizer.call(call)
            prompt = list(encoded.tokens)
            self._warnings = encoded.texts
        if not prompt:
            raise InputError("bad-request", "the prompt is empty")
        if 0 < (size := self._tokenizer.vocabulary_size) <= max(prompt):
            message = f"the prompt has the token {max(prompt)}, but {client.name} knows only the "
            message += f"tokens 0 to {size - 1}; use this model's own tokenizer"
            raise InputError("bad-request", message)
        if len(prompt) >= (context := client.spec.context):
            message = f"the prompt has {len(prompt):,} tokens, but {client.name} is served "
            message += f"with a context of {context:,} for prompt and answer together"
            raise InputError("context-full", message)
        rules = self._question.rules
        if rules.tools or rules.schema is not None:
            compiled = await self._tokenizer.call(CompileRules(rules), GRAMMAR_S)
            self._grammar = compiled.text
            self._syntax = msgspec.msgpack.decode(compiled.data, type=CallSyntax)
        return prompt

    async def run(self, number: int, prompt: list[int], tokens_max: int) -> Completion:
        """Generate the response, then tell every replica involved that it has ended."""
        client = self._client
        client.check_served()  # The model may have been stopped while the request was queued.
        parameters = self._question.sampling
        key = f"{self._model} {self._question.cache_key}"  # Versions share no KV caches.
        prefixes = self._shared.prefixes
        # An unknown stage may have no prefixes, and would not count the request in its quota.
        prefix = None if self._unknown_nodes() else prefixes.find(key, prompt)
        generation = Generation(self._model, number, client.context.me, prompt, parameters, prefix)
        self._generation = generation
        try:
            reason = await self._generate(number, tokens_max)
        finally:
            if retain := bool(generation.generated):
                prefixes.add(key, number, generation)
            for node in self._used:
                client.messenger.send(node, DropCache(self._model, number, retain or None))
        client.count_answer(generation.route[0][0], None)
        counts = len(prompt), generation.cached_tokens, len(generation.generated)
        size = self._tokenizer.vocabulary_size
        warnings = self._warnings + parameters.warnings(generation.generated, size)
        return Completion(*counts, reason, self._timing.speed(generation.route), warnings)

    def _count_token(self, sampled: SampledToken) -> None:
        generation = self._generation
        statistics = self._shared.statistics
        self._timing.on_token(sampled.compute_ns, generation.route)
        statistics.tokens["completion"] += 1
        if sampled.position == generation.prompt_tokens:
            statistics.tokens.update(prompt=sampled.position, cached=generation.cached_tokens)
            statistics.first_token_time.add(self._timing.first_token_ns)

    async def _generate(self, number: int, tokens_max: int) -> FinishReason:
        """Generate and emit tokens until the response ends, and return the finish reason."""
        generation = self._generation
        question = self._question
        tokenizer = self._tokenizer
        is_chat = isinstance(question.prompt, EncodeChat)
        after = [] if is_chat else generation.tokens[-4:]  # A character is at most 4 tokens.
        stop_filter = StopFilter(question.stops + (tokenizer.stop_texts if is_chat else ()))
        names = [tool.name for tool in question.rules.tools]
        calls = CallParser(self._syntax, names) if names else None
        await self._update_mask(number)
        await self._send(generation.begin)
        while True:
            sampled = await self._next_token()
            self._count_token(sampled)
            is_stop_token = sampled.token in tokenizer.stop_tokens
            has_ended = is_stop_token or not await self._update_mask(number)
            is_last = has_ended or len(generation.generated) >= tokens_max
            if not is_last:  # Let the stages compute the next token while this one is decoded.
                await self._send(generation.proceed)
            tokens = generation.generated[: -1 if is_stop_token else None]
            decoded = await tokenizer.call(DecodeTokens(tokens, after, self._syntax.opening))
            text = stop_filter.advance(decoded.text, is_final=is_last)
            is_last = is_last or stop_filter.has_stopped
            pieces: list[str | CallPiece] = calls.feed(text, is_final=is_last) if calls else [text]
            for piece in pieces:
                if piece:
                    await self._emit(piece)
            if stop_filter.has_stopped:
                return "stop"
            if has_ended:
                return "tool_calls" if calls and calls.has_calls else "stop"
            if is_last:
                return "length"

    async def _update_mask(self, number: int) -> bool:
        """Compute which tokens the grammar allows next, and return whether it allows any."""
        if not self._grammar:
            return True
        generation = self._generation
        reply = await self._tokenizer.call(NextMask(number, self._grammar, generation.generated))
        generation.mask = reply.data
        return bool(reply.data)

    async def _next_token(self) -> SampledToken:
        """Wait for the next sampled token, replaying after cache misses and retrying with
        backoff.
        """
        generation = self._generation
        began = real_now()
        timeouts = 0
        busy_until = math.inf
        while real_now() - began < TOKEN_S * SECOND:
            while self._replies:
                match self._replies.pop(0):
                    case SampledToken() as sampled if generation.on_sampled(sampled):
                        return sampled
                    case CacheMiss() as miss:
                        self._post(generation.on_miss(miss))
                    case Rejected(code="replica-busy"):
                        busy_until = min(busy_until, real_now() + BUSY_RETRY_NS)
                    case Rejected(code=code, message=message):
                        raise (InputError if code == "bad-input" else MeshError)(code, message)
            if real_now() >= busy_until:
                busy_until = math.inf
                self._must_retry = True
            if self._must_retry or real_now() - began > STEP_BACKOFF.delay_ns(timeouts):
                timeouts += 0 if self._must_retry else 1
                await self._send(generation.retry)
            else:
                await self._changed.park()
        raise self._client.timeout_error(TOKEN_S)

    async def _send(self, steps: Callable[[], list[Step]]) -> None:
        """Update the route, then send the steps that `steps()` returns to its first stage.

        If a stage has no usable replica, wait up to `WAIT_S` for one.
        """
        client = self._client
        generation = self._generation
        began = trio.current_time()
        while True:
            if client.spec.id != self._model:
                raise MeshError("not-running", f"{client.name} was redeployed during the answer")
            assert client.directory is not None
            excluded = client.excluded | self._unsuitable_nodes()
            now = client.context.clock.now()
            if (route := route_of(client.directory, client.delays, excluded, now)) is not None:
                break
            if trio.current_time() > began + WAIT_S:
                raise client.timeout_error(WAIT_S)
            await self._changed.park()
        generation.follow(route, [key for key in client.directory.ready if key[0] not in excluded])
        generation.silent = tuple(sorted(client.liveness.silent))[:MODEL_STAGES_MAX]
        self._used |= dict.fromkeys(self.nodes())
        self._must_retry = False
        self._post(steps())

    def _unknown_nodes(self) -> set[NodeId]:
        """Return the nodes of the model's replicas that are unknown or too old."""
        assert self._client.directory is not None
        knows = self._client.context.node.cluster.directory.knows
        nodes = set[NodeId]().union(*replica_nodes(self._client.directory))
        return {node for node in nodes if not knows(node)}

    def _unsuitable_nodes(self) -> set[NodeId]:
        """Return the nodes that are not known to honour every part of the request.

        Raises:
            InputError: "node-too-old" if some stage has replicas only on nodes that are too old.
        """
        client = self._client
        assert client.directory is not None
        rules = self._question.rules
        needs = self._question.sampling.needs_new_stages()
        needs += ["tools"] * bool(rules.tools) + ["response_format"] * (rules.schema is not None)
        if not needs:
            return set()
        directory = client.context.node.cluster.directory
        for nodes in replica_nodes(client.directory):
            if nodes and all(map(directory.is_too_old, nodes)):
                names = ", ".join(sorted(map(directory.name_of, nodes)))
                message = f"{' and '.join(needs)} cannot be used, because {client.name} runs on a "
                message += f"release before {OLDEST_PEER_RELEASE} at {names}; upgrade there"
                raise InputError("node-too-old", message)
        return self._unknown_nodes()

    def _post(self, steps: list[Step]) -> None:
        for step in steps:
            self._client.messenger.send(step.route[0][0], step)

    # --- Session protocol -------------------------------------------------------------------------

    def nodes(self) -> Iterable[NodeId]:
        return [node for pair in self._generation.route for node in pair if node is not None]

    def on_reply(self, node: NodeId, reply: SessionReply) -> None:
        if node in self._used:
            self._replies.append(reply)
            self.on_change()

    def on_lost(self, node: NodeId) -> None:
        """Schedule a retry if the failed node is on the route.

        A failed standby also causes a retry, because it may have been relaying a step.
        """
        self._must_retry = self._must_retry or node in self.nodes()
        self.on_change()

    def on_change(self) -> None:
        self._changed.unpark_all()


class _Timing:
    """Accumulates the measured time per token of one response, and the lower bound on that time."""

    def __init__(self, client: ModelClient) -> None:
        self._client = client
        self._began = self._first_at = self._last_at = real_now()
        self._tokens = self._compute_ns = self._light_ns = self._last_ns = 0
        self._gaps_ns: list[Duration] = []
        self._stages: list[NodeId] = []
        self._ring: tuple[Duration, float] = (0, -math.inf)
        """Cached light time of one trip through all stages, and the trio time at which it
        expires.
        """

    @property
    def first_token_ns(self) -> Duration:
        """Time from the start of the request to its first token, including the queue."""
        return self._first_at - self._began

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
        """Return the predicted light time, in real time, from here through all stages and back."""
        context = self._client.context
        router = context.node.router
        now = context.clock.now()
        paths = (router.predict(a, b, now) for a, b in pairwise([context.me, *stages, context.me]))
        return round(sum(path.travel_ns for path in paths if path) / context.clock.speed)

    def speed(self, route: Route) -> AnswerSpeed:
        tokens = self._tokens
        name_of = self._client.context.names.name_of

        def rate(spent_ns: Duration) -> float | None:
            return round(tokens * SECOND / max(1, spent_ns), 2) if tokens else None

        return AnswerSpeed(
            route=[name_of(node) for node, _ in route],
            first_token_ms=round(self.first_token_ns / MILLISECOND, 1),
            tokens_per_s=rate(self._last_at - self._first_at),
            bound_tokens_per_s=rate(self._compute_ns + self._light_ns),
            compute_ms=round(self._compute_ns / tokens / MILLISECOND, 2) if tokens else None,
            light_ms=round(self._light_ns / tokens / MILLISECOND, 2) if tokens else None,
            hand_overs=len(self._gaps_ns),
            gap_ms_max=round(max(self._gaps_ns, default=0) / MILLISECOND, 1),
        )
