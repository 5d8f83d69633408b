"""Frames are answered once and in order, and tokens are generated once, despite replica faults."""

import struct
from random import Random

import pytest

from meshd.apps.serving.logic.frame_session import FrameSession
from meshd.apps.serving.logic.generation import Generation, SamplingParameters, StopFilter
from protocols.serve import CacheMiss, Inferred, SampledToken
from protocols.types import MILLISECOND, NodeId

A, B, C = map(NodeId, "abc")


@pytest.mark.long
@pytest.mark.parametrize("seed", range(10))
def test_no_frame_is_lost_doubled_or_overtaken(seed: int) -> None:
    rng = Random(seed)
    session = FrameSession(4)
    offered = 0
    taken = []
    flying: list[tuple[NodeId, Inferred]] = []
    for now in range(5_000):
        if offered < 200 and session.has_room:
            session.offer(bytes([offered]), now)
            offered += 1
        for frame in session.dispatch(
            dict.fromkeys(rng.sample((A, B, C), rng.randrange(3)), 1), now
        ):
            flying.append((frame.node, Inferred(0, frame.number, frame.inputs, 0, 1)))
        if flying and rng.random() < 0.05:
            dead = rng.choice(flying)[0]
            flying = [each for each in flying if each[0] != dead]
            session.recall(dead)
        for _ in range(min(2, len(flying))):
            session.on_reply(*flying.pop(rng.randrange(len(flying))), now)
        taken += [frame.reply.outputs[0] for frame in iter(session.take, None)]
        assert offered - len(taken) <= 4
    assert taken == list(range(200))


def test_with_latest_the_newest_frame_waits_and_its_wait_counts_from_the_first() -> None:
    session = FrameSession(1, latest=True)
    for now in range(5):
        session.offer(b"", now)
        session.dispatch({A: 0}, now)
    assert session.waiting_since == 0
    session.on_reply(A, Inferred(0, 0, b"", 0, 0), 5)
    assert session.take().number == 0
    assert [frame.number for frame in session.dispatch({A: 0}, 5)] == [4]


def test_frames_spread_over_replicas_only_when_they_would_wait() -> None:
    session = FrameSession(4)
    round_trips = {A: 10 * MILLISECOND, B: 25 * MILLISECOND}
    session.offer(b"", 0)
    session.dispatch(round_trips, 0)
    session.on_reply(A, Inferred(0, 0, b"", 0, 10 * MILLISECOND), 1)
    session.take()
    for _ in range(4):
        session.offer(b"", 2)
    assert [frame.node for frame in session.dispatch(round_trips, 2)] == [A, A, B, A]


def next_token(history: list[int]) -> int:
    return hash(tuple(history)) % 1_000


@pytest.mark.parametrize("seed", range(10))
def test_an_answer_is_the_same_when_caches_are_lost_and_steps_are_doubled(seed: int) -> None:
    rng = Random(seed)
    wanted = prompt = [rng.randrange(1_000) for _ in range(rng.choice((1, 64, 150)))]
    for _ in range(40):
        wanted = [*wanted, next_token(wanted)]
    generation = Generation(1, 2, A, prompt, SamplingParameters(0))
    cache = list[int]()
    steps = generation.begin()
    while len(generation.generated) < 40:
        step = steps.pop(0)
        if rng.random() < 0.1:  # A standby with only part of the KV cache takes over.
            cache, steps = cache[: rng.randrange(len(cache) + 1)], steps + generation.retry()
        elif step.position > len(cache):
            steps += generation.on_miss(CacheMiss(2, step.attempt, len(cache)))
        else:
            end = step.position + step.tokens
            cache[step.position : end] = struct.unpack(f"<{step.tokens}q", step.data)
            sampled = SampledToken(2, end, next_token(cache[:end]), 0, True)
            if step.sampling and generation.on_sampled(sampled):
                steps += generation.proceed()
                assert not generation.on_sampled(sampled)
    assert generation.tokens == wanted


def test_a_planned_handover_waits_until_the_cache_is_copied() -> None:
    generation = Generation(1, 2, A, [0], SamplingParameters(0))
    loaded = [(A, 0), (B, 0)]
    generation.follow(((A, None),), loaded)
    for is_copied, route in ((True, (A, B)), (False, (A, B)), (True, (B, A))):
        generation.on_sampled(SampledToken(2, len(generation.tokens), 0, 0, is_copied))
        generation.follow(((B, A),), loaded)
        assert generation.route == (route,)


def test_penalties_are_those_of_openai() -> None:
    parameters = SamplingParameters(
        0, presence_penalty=0.5, frequency_penalty=1.0, logit_bias={3: 10.0}
    )
    assert dict(parameters.sampling([3, 4, 4]).biases) == {3: 8.5, 4: -2.5}


def test_text_holds_back_half_characters_and_what_may_become_a_stop() -> None:
    stop_filter = StopFilter(("END",))
    texts = ("a\ufffd", "aé", "aé E", "aé EN", "aé ENT E", "aé ENT END x")
    assert [stop_filter.advance(text) for text in texts] == ["a", "é", " ", "", "ENT ", ""]
    assert stop_filter.has_stopped


def test_a_cache_miss_counts_once_even_if_its_step_was_retried() -> None:
    generation = Generation(1, 2, A, [7] * 100, SamplingParameters(0))
    generation.retry()
    assert [step.position for step in generation.on_miss(CacheMiss(2, 0, 0))] == [0, 64]
    assert generation.on_miss(CacheMiss(2, 1, 0)) == []


@pytest.mark.parametrize("count", [4_096, 4_097])
def test_a_response_warns_if_a_token_has_escaped_its_penalty(count: int) -> None:
    parameters = SamplingParameters(0, presence_penalty=1.0)
    earlier = list(range(count))
    has_escaped = len(parameters.sampling(earlier).biases) < count
    assert bool(parameters.warnings([*earlier, count])) == has_escaped == (count > 4_096)
    assert SamplingParameters(0).warnings([*earlier, count]) == ()


def test_a_response_warns_of_a_bias_for_a_token_that_the_model_lacks() -> None:
    parameters = SamplingParameters(0, logit_bias={3: 1.0, 100: -100.0})
    assert "above 99, such as 100" in parameters.warnings([1], 100)[0]
    assert parameters.warnings([1], 101) == parameters.warnings([1], 0) == ()
