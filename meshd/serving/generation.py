"""Generation: the tokens of one answer, owned by the daemon that its client talks to.

Every step names its position, and the token at a position never changes. So a step may be sent
twice, or to another node, and no token is lost or said twice. A stage that lacks earlier tokens
says how many it has, and is fed the rest again.
"""

from __future__ import annotations

import struct
from collections import Counter
from collections.abc import Container, Mapping
from dataclasses import dataclass, field

from meshd.serving.choice import Route
from protocols.serve import BIASES_MAX, CacheMiss, SampledToken, Sampling, Step
from protocols.types import NodeId

CHUNK_TOKENS = 64
"""A prompt goes in pieces, so that the stages work on it at the same time."""

SINGLES_MAX = 8
"""So many tokens are fed again one by one, as at first: that gives the same bits."""


@dataclass(frozen=True, slots=True)
class SamplingParameters:
    """How tokens are drawn, in the terms of OpenAI's protocol."""

    seed: int
    temperature: float = 1.0
    top_p: float = 1.0
    presence_penalty: float = 0.0
    frequency_penalty: float = 0.0
    logit_bias: Mapping[int, float] = field(default_factory=dict)

    def sampling(self, said: list[int]) -> Sampling:
        biases = dict(self.logit_bias)
        if self.presence_penalty or self.frequency_penalty:
            for token, count in Counter(said).most_common():
                penalty = self.presence_penalty + count * self.frequency_penalty
                biases[token] = biases.get(token, 0.0) - penalty
        return Sampling(self.seed, self.temperature, self.top_p, tuple(biases.items())[:BIASES_MAX])


class Generation:
    """Each method returns steps for the first stage of `route`."""

    def __init__(
        self,
        model: int,
        session: int,
        client: NodeId,
        prompt: list[int],
        drawing: SamplingParameters,
    ) -> None:
        self.tokens = list(prompt)
        self.prompt_tokens = len(prompt)
        self.route: Route = ()
        self.attempt = 0
        self.silent: tuple[NodeId, ...] = ()
        """Nodes that the stages are to send around."""
        self._names = (model, session)
        self._client = client
        self._parameters = drawing
        self._is_copied = False

    @property
    def generated(self) -> list[int]:
        return self.tokens[self.prompt_tokens :]

    def on_sampled(self, drawn: SampledToken) -> bool:
        """Whether this is the next token, and not one that came before."""
        if drawn.position != len(self.tokens):
            return False
        self.tokens.append(drawn.token)
        self._is_copied = drawn.is_copied
        return True

    def follow(self, wanted: Route, loaded: Container[tuple[NodeId, int]]) -> None:
        """Take a planned route. A stage that is still there moves once its cache is copied."""
        route = list(wanted)
        for stage, (node, spare) in enumerate(self.route):
            heir = wanted[stage][0]
            is_warm = heir == spare and self._is_copied
            if heir != node and not is_warm and (node, stage) in loaded:
                route[stage] = node, heir
        self.route = tuple(route)

    def begin(self) -> list[Step]:
        return self._steps(0)

    def proceed(self) -> list[Step]:
        """For the newest token."""
        return self._steps(self._pieces(0 if not self.generated else len(self.tokens) - 1)[-1])

    def retry(self) -> list[Step]:
        """The same again, after a stage was lost or stood still."""
        self.attempt += 1
        return self.proceed()

    def on_miss(self, miss: CacheMiss) -> list[Step]:
        if miss.attempt != self.attempt:
            return []
        self.attempt += 1
        return self._steps(min(miss.held, len(self.tokens) - 1))

    def _pieces(self, position: int) -> list[int]:
        """Where each step from a position on begins."""
        prompt = self.prompt_tokens
        end = len(self.tokens)
        aligned = range(position - position % CHUNK_TOKENS, prompt, CHUNK_TOKENS)
        first = max(position, prompt)
        rest = range(first, end, 1 if end - first <= SINGLES_MAX else CHUNK_TOKENS)
        return [*(aligned if position < prompt else ()), *rest]

    def _steps(self, position: int) -> list[Step]:
        begins = self._pieces(position)
        last = len(self.tokens)
        return [
            Step(
                *self._names,
                attempt=self.attempt,
                client=self._client,
                route=self.route,
                stage=0,
                position=begin,
                tokens=end - begin,
                data=struct.pack(f"<{end - begin}q", *self.tokens[begin:end]),
                sampling=self._parameters.sampling(self.generated) if end == last else None,
                silent=self.silent,
            )
            for begin, end in zip(begins, [*begins[1:], last], strict=True)
        ]


class StopFilter:
    """What may be said of a text that grows: no half character, and nothing of a stop string."""

    def __init__(self, stops: tuple[str, ...]) -> None:
        self._stops = [stop for stop in stops if stop]
        self._emitted = 0
        self.has_stopped = False

    def advance(self, text: str, *, is_final: bool = False) -> str:
        """The new part of the whole text so far."""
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
