"""Client-side state of one language model response: its tokens, and the steps that compute them.

The client's daemon owns the token sequence. Each step (a request to run some tokens through the
model's stages) states its position in that sequence, and the token at a position never changes.
Steps are therefore idempotent: one can be retried, or sent to another replica, without losing or
duplicating a token. A stage whose KV cache lacks earlier tokens reports how many it has, and the
client replays the rest.
"""

import struct
from bisect import bisect_right
from collections import Counter
from collections.abc import Container, Mapping, Sequence
from dataclasses import dataclass, field

from meshd.apps.serving.logic.choice import Route
from protocols.serve import BIASES_MAX, CachedPrefix, CacheMiss, SampledToken, Sampling, Step
from protocols.types import NodeId

CHUNK_TOKENS = 64
"""Number of prompt tokens in one step (chunked prefill).

Splitting the prompt lets the stages of the pipeline work on different chunks at the same time.
"""

SINGLES_MAX = 8
"""Maximum number of generated tokens that are replayed one at a time after a KV cache miss.

Single steps repeat the original computation, so the result is bit-identical. Longer gaps are
replayed in chunks, which may round differently.
"""


@dataclass(frozen=True, slots=True)
class SamplingParameters:
    """The parameters that control token sampling, named as in the OpenAI chat completions API."""

    seed: int
    temperature: float = 1.0
    top_p: float = 1.0
    presence_penalty: float = 0.0
    frequency_penalty: float = 0.0
    logit_bias: Mapping[int, float] = field(default_factory=dict)
    top_k: int = 0
    """The number of most likely tokens to sample from, or 0 for all."""
    repetition_penalty: float = 1.0
    """The factor that lowers the logits of the prompt's and the response's tokens, or 1."""

    def needs_new_stages(self) -> list[str]:
        """Return the names of the parameters in use that only known stages are trusted with."""
        needs = ["top_k"] if self.top_k and self.temperature else []
        return needs + ["repetition_penalty"] * (self.repetition_penalty != 1)

    def warnings(self, generated: Sequence[int], vocabulary_size: int = 0) -> tuple[str, ...]:
        """Return a sentence for each parameter that was not fully applied to a response.

        Args:
            generated: All tokens of the response.
            vocabulary_size: The number of tokens that the model has, or 0 if that is not known.
        """
        warnings = []
        if 0 < vocabulary_size <= (token := max(self.logit_bias, default=0)):
            warnings.append(
                f"logit_bias is ignored for tokens above {vocabulary_size - 1}, such as {token}, "
                "because the model has none; use this model's own tokenizer"
            )
        has_penalty = self.presence_penalty or self.frequency_penalty
        if has_penalty and len({*self.logit_bias, *generated[:-1]}) > BIASES_MAX:
            warnings.append(
                "presence_penalty and frequency_penalty were not applied to the rarest tokens, "
                f"because the answer and logit_bias have over {BIASES_MAX:,} different ones"
            )
        return tuple(warnings)

    def sampling(
        self, generated: list[int], mask: bytes = b"", prompt: Sequence[int] = ()
    ) -> Sampling:
        """Return the sampling settings for the next token, given the tokens generated so far.

        The presence and frequency penalties are converted into logit biases.
        """
        biases = dict(self.logit_bias)
        if self.presence_penalty or self.frequency_penalty:
            for token, count in Counter(generated).most_common():
                penalty = self.presence_penalty + count * self.frequency_penalty
                biases[token] = biases.get(token, 0.0) - penalty
        pairs = tuple(biases.items())[:BIASES_MAX]
        penalty = self.repetition_penalty
        repeated = () if penalty == 1 else tuple(sorted({*prompt, *generated}))
        return Sampling(
            self.seed, self.temperature, self.top_p, pairs, self.top_k, mask, penalty, repeated
        )


class Generation:
    """The token sequence of one language model response, and the route of replicas that computes
    it.

    `begin`, `proceed`, `retry` and `on_miss` return steps, which the caller must send to the first
    stage of `route`.

    Args:
        model: The id of the served model.
        session: A number that identifies this response, and its KV cache, at every stage.
        client: The node to which the last stage sends each sampled token.
        prompt: The token ids of the prompt.
        parameters: How to sample each token.
        prefix: The start of the prompt that the stages may hold in another session's KV cache.
    """

    def __init__(
        self,
        model: int,
        session: int,
        client: NodeId,
        prompt: list[int],
        parameters: SamplingParameters,
        prefix: CachedPrefix | None = None,
    ) -> None:
        self.tokens = list(prompt)
        """The prompt followed by all tokens generated so far."""
        self.prompt_tokens = len(prompt)
        self.prefix_tokens = prefix.tokens if prefix else 0
        """The position at which the first step begins."""
        self.cached_tokens = self.prefix_tokens
        """Number of tokens of the prompt that no stage had to compute."""
        self.mask = b""
        """The tokens that may come next, as in `Sampling.mask`. The caller keeps it current."""
        self.route: Route = ()
        self.attempt = 0
        """Retry counter carried by each step, so that stale cache misses can be ignored."""
        self.silent: tuple[NodeId, ...] = ()
        """Unresponsive nodes that the stages should route their packets around."""
        self._ids = (model, session)
        self._client = client
        self._parameters = parameters
        self._prefix = prefix
        self._is_copied = False
        self._fresh_from = 0
        """The first attempt whose cache misses are not stale."""

    @property
    def generated(self) -> list[int]:
        """The tokens generated so far, without the prompt."""
        return self.tokens[self.prompt_tokens :]

    def on_sampled(self, sampled: SampledToken) -> bool:
        """Append a sampled token if it is the next in sequence, and return whether it was.

        A duplicate of an earlier token, caused by a retry, is ignored.
        """
        if sampled.position != len(self.tokens):
            return False
        self.tokens.append(sampled.token)
        self._is_copied = sampled.is_copied
        self._fresh_from = self.attempt
        return True

    def follow(self, wanted: Route, loaded: Container[tuple[NodeId, int]]) -> None:
        """Switch to a new route, but delay each planned handover until the KV cache is copied.

        If a stage's current node is still usable and its successor lacks the full KV cache, the
        current node keeps serving and the successor becomes its standby.

        Args:
            wanted: The route according to the controller's latest directory.
            loaded: The (node, stage) pairs of all usable replicas.
        """
        route = list(wanted)
        for stage, (node, standby) in enumerate(self.route):
            successor = wanted[stage][0]
            is_warm = successor == standby and self._is_copied
            if successor != node and not is_warm and (node, stage) in loaded:
                route[stage] = node, successor
        self.route = tuple(route)

    def begin(self) -> list[Step]:
        """Return the steps that process the prompt (prefill) and sample the first token."""
        return self._steps(self.prefix_tokens)

    def proceed(self) -> list[Step]:
        """Return the step that processes the newest token and samples the next one.

        Before the first token has been generated, this is the last chunk of the prompt.
        """
        return self._steps(
            self._chunk_starts(0 if not self.generated else len(self.tokens) - 1)[-1]
        )

    def retry(self) -> list[Step]:
        """Return the latest step as a new attempt, after a stage has failed or timed out."""
        self.attempt += 1
        return self.proceed()

    def on_miss(self, miss: CacheMiss) -> list[Step]:
        """Return the steps that replay the tokens missing from a stage's KV cache.

        A miss from an attempt before the latest replay or token is stale and yields no steps. A
        retry alone makes none stale, because a stage may drop the retry as a duplicate.
        """
        if not self._fresh_from <= miss.attempt <= self.attempt:
            return []
        self.attempt += 1
        self._fresh_from = self.attempt
        position = min(miss.held, len(self.tokens) - 1)
        if not self.generated:
            self.cached_tokens = min(self.cached_tokens, self._chunk_starts(position)[0])
        return self._steps(position)

    def _chunk_starts(self, position: int) -> list[int]:
        """Return the start position of each step needed to process the tokens from
        `position` on.
        """
        prompt = self.prompt_tokens
        end = len(self.tokens)
        bounds = sorted({*range(0, prompt, CHUNK_TOKENS), self.prefix_tokens})
        aligned = bounds[bisect_right(bounds, position) - 1 :]
        first = max(position, prompt)
        rest = range(first, end, 1 if end - first <= SINGLES_MAX else CHUNK_TOKENS)
        return [*(aligned if position < prompt else ()), *rest]

    def _steps(self, position: int) -> list[Step]:
        """Build the steps for all tokens from `position` on. Only the last step samples a token."""
        begins = self._chunk_starts(position)
        last = len(self.tokens)
        prompt = self.tokens[: self.prompt_tokens]
        sampling = self._parameters.sampling(self.generated, self.mask, prompt)
        return [
            Step(
                *self._ids,
                attempt=self.attempt,
                client=self._client,
                route=self.route,
                stage=0,
                position=begin,
                tokens=end - begin,
                data=struct.pack(f"<{end - begin}q", *self.tokens[begin:end]),
                sampling=sampling if end == last else None,
                silent=self.silent,
                prefix=self._prefix,
            )
            for begin, end in zip(begins, [*begins[1:], last], strict=True)
        ]


class StopFilter:
    """Filters streamed text so that no stop string or incomplete character reaches the client.

    Text that could be the beginning of a stop string is held back until later tokens decide it.
    """

    def __init__(self, stops: tuple[str, ...]) -> None:
        self._stops = [stop for stop in stops if stop]
        self._emitted = 0
        self.has_stopped = False
        """Whether a complete stop string has appeared, which ends the response."""

    def advance(self, text: str, *, is_final: bool = False) -> str:
        """Return the part of the text that is safe to emit and has not been emitted yet.

        Args:
            text: All text generated so far.
            is_final: True if no more text will follow, so that nothing needs to be held back.
        """
        hits = [at for stop in self._stops if (at := text.find(stop)) >= 0]
        if hits:
            text = text[: min(hits)]
            self.has_stopped = True
        elif not is_final:
            text = text.rstrip("\ufffd")
            heads = (stop[:size] for stop in self._stops for size in range(1, len(stop)))
            text = text[: len(text) - max((len(h) for h in heads if text.endswith(h)), default=0)]
        new = text[self._emitted :]
        self._emitted = max(self._emitted, len(text))
        return new
