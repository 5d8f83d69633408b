"""Cached prefixes never change an answer, and waiting responses are admitted in order."""

import struct
from random import Random

import pytest

from meshd.apps.serving.logic.answer_queue import WAITING_ANSWERS_MAX, AnswerQueue
from meshd.apps.serving.logic.generation import Generation, SamplingParameters
from meshd.apps.serving.logic.kv_caches import (
    ANSWERS_MAX,
    CACHE_IDLE_NS,
    CACHES_MAX,
    RETAINED_NS,
    TURNED_AWAY_MAX,
    TURNED_AWAY_NS,
    KvCaches,
)
from meshd.apps.serving.logic.prefix_cache import PrefixIndex
from protocols.errors import MeshError
from protocols.serve import CachedPrefix, CacheMiss, SampledToken
from protocols.types import NodeId


def next_token(history: list[int]) -> int:
    return hash(tuple(history)) % 1_000


class Stage:
    """A one-stage model whose KV cache is the list of tokens, with a client's prefix index."""

    def __init__(self) -> None:
        self.caches = KvCaches()
        self.rows: dict[int, list[int]] = {}
        self.index = PrefixIndex()
        self.computed: list[tuple[int, int]] = []

    def answer(self, session: int, prompt: list[int], key: str = "") -> Generation:
        prefix = self.index.find(key, prompt)
        generation = Generation(1, session, NodeId("a"), prompt, SamplingParameters(0), prefix)
        self.computed = []
        steps = generation.begin()
        while len(generation.generated) < 5:
            step = steps.pop(0)
            cache = self.caches.admit(session, session, step.prefix)
            for freed in self.caches.take_freed():
                del self.rows[freed]
            rows = self.rows.setdefault(session, [])
            if prefix and cache.held < (tokens := self.caches.reusable(prefix)):
                rows[:] = self.rows[prefix.session][:tokens]
                cache.held = tokens
            if step.position > cache.held:
                steps += generation.on_miss(CacheMiss(session, step.attempt, cache.held))
                continue
            cache.held = end = step.position + step.tokens
            rows[step.position :] = struct.unpack(f"<{step.tokens}q", step.data)
            self.computed.append((step.position, end))
            if step.sampling:
                generation.on_sampled(SampledToken(session, end, next_token(rows), 0, True))
                steps += generation.proceed()
        self.caches.end(session, session, retain=True)
        self.index.add(key, session, generation)
        return generation


@pytest.mark.parametrize("seed", range(3))
def test_edited_and_evicted_conversations_get_the_answers_of_an_empty_cache(seed: int) -> None:
    rng = Random(seed)
    stage = Stage()
    histories = [[1]]
    for session in range(100):
        history = rng.choice(histories)
        kept = rng.choice((len(history), rng.randint(1, len(history))))
        wanted = prompt = history[:kept] + rng.choices(range(3), k=rng.choice((0, 1, 70)))
        if rng.random() < 0.2:
            stage.caches.end(session - 1, session)
        generation = stage.answer(session, prompt)
        for _ in range(5):
            wanted = [*wanted, next_token(wanted)]
        assert generation.tokens == wanted
        assert generation.cached_tokens == stage.computed[0][0]
        assert len(stage.rows) <= CACHES_MAX
        histories.append(wanted)


def test_a_follow_up_computes_only_what_is_new_and_a_repeat_takes_the_same_steps() -> None:
    stage = Stage()
    first = stage.answer(0, list(range(100)))
    follow_up = [*first.tokens, 7, 7, 7]
    for session in (1, 2):
        stage.answer(session, follow_up)
        assert stage.computed[0] == (104, 108)
    assert stage.answer(3, [*range(90), 0]).cached_tokens == 64
    assert stage.answer(4, follow_up, key="another").cached_tokens == 0


def test_a_full_stage_admits_in_the_order_of_arrival_and_forgets_who_gave_up() -> None:
    caches = KvCaches()
    assert all(caches.admit(session, 0) for session in range(ANSWERS_MAX))
    assert [caches.admit(session, 0) for session in (100, 101)] == [None, None]
    caches.end(0, 0, retain=True)
    assert [bool(caches.admit(session, 1)) for session in (102, 101, 100)] == [False, False, True]
    caches.end(1, 1)
    assert not caches.admit(102, TURNED_AWAY_NS)
    assert caches.admit(102, TURNED_AWAY_NS + 1)


def test_a_full_stage_remembers_a_bounded_number_of_turns(monkeypatch: pytest.MonkeyPatch) -> None:
    assert TURNED_AWAY_MAX > WAITING_ANSWERS_MAX
    monkeypatch.setattr("meshd.apps.serving.logic.kv_caches.TURNED_AWAY_MAX", 1)
    caches = KvCaches()
    for session in range(ANSWERS_MAX + 2):
        caches.admit(session, 0)
    caches.end(0, 0)
    caches.end(ANSWERS_MAX, 0)
    assert caches.admit(100, 0)


def test_only_retained_caches_are_evicted_and_they_are_kept_longer() -> None:
    caches = KvCaches()
    for session in range(CACHES_MAX):
        caches.open(session, 0).held = 9
    assert caches.open(100, 0) is None
    caches.end(0, 1, retain=True)
    caches.end(1, 2, retain=True)
    assert caches.admit(100, 3, CachedPrefix(0, 5)) and caches.take_freed() == [1]
    assert 0 not in caches.idle(2 * CACHE_IDLE_NS) and 0 in caches.idle(2 * RETAINED_NS)


def test_the_queue_is_first_in_first_out_and_bounded() -> None:
    queue = AnswerQueue[int]()
    for ticket in range(ANSWERS_MAX + WAITING_ANSWERS_MAX):
        queue.enter(ticket)
    with pytest.raises(MeshError, match="already waiting"):
        queue.enter(-1)
    queue.leave(ANSWERS_MAX)
    queue.leave(0)
    assert queue.running == [*range(1, ANSWERS_MAX), ANSWERS_MAX + 1]
