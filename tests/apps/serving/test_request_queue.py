"""A replica lets a short query overtake bulk requests, and lets no request starve."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from meshd.apps.serving import hosted_replica, replicas
from meshd.apps.serving.logic.request_queue import RequestQueue
from meshd.apps.serving.model_calls import Call, Reply, RunFrames
from meshd.host.config import Config
from protocols.errors import MeshError
from protocols.serve import Infer, Inferred, Load, ModelPart, ModelSpec, Rejected
from protocols.types import SECOND, Cid, NodeId

CLIENT = NodeId("client")
"""The node that sends all frames."""


@pytest.mark.parametrize("bulks", [1, 8])
def test_a_query_is_next_however_long_the_bulk_requests_have_run(bulks: int) -> None:
    queue = RequestQueue[int]()
    for flow in list(range(bulks)) * 16:
        queue.push(flow, flow, 6_000)
    for query in range(100, 1_100):
        flow = queue.pop()
        queue.push(flow, flow, 6_000)
        queue.push(query, query, 20)
        assert queue.pop() == query


def test_endless_queries_leave_a_bulk_request_its_share() -> None:
    """Two queries of 100 bytes are always waiting, and nine of them may overtake a document."""
    queue = RequestQueue[str]()
    for _ in range(100):
        queue.push("bulk", "bulk", 1_000)
    served = {"bulk": 0, "query": 0}
    for query in range(500):
        queue.push(query, "query", 100)
        while len(queue) > 101 - served["bulk"] // 1_000:
            size = queue.next_size
            served[queue.pop()] += size
    assert served["bulk"] > served["query"] / 2


def test_each_flow_keeps_its_order_and_nothing_is_lost() -> None:
    rng = Random(0)
    queue = RequestQueue[tuple[int, int]]()
    pushed = [(rng.randrange(5), number) for number in range(2_000)]
    popped = []
    for item in pushed:
        queue.push(item[0], item, rng.choice((0, 1, 7, 5_000)))
        if rng.random() < 0.8:
            popped.append(queue.pop())
    popped += [queue.pop() for _ in range(len(queue))]
    assert sorted(popped, key=lambda item: item[0]) == sorted(pushed)
    assert queue.size == 0


class Replica:
    """An embedding model's replica, whose worker takes 1 ms for each byte and crashes on "!"."""

    folder = Path()

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        @asynccontextmanager
        async def open_worker(*_: object) -> AsyncIterator[Replica]:
            yield self

        monkeypatch.setattr(replicas, "model_worker_with", open_worker)
        for module in (replicas, hosted_replica):
            monkeypatch.setattr(module, "real_now", lambda: round(trio.current_time() * SECOND))
        node = SimpleNamespace(config=SimpleNamespace(features=()))
        context: Any = SimpleNamespace(node=node, config=Config())
        messenger: Any = self
        claims: Any = None
        spec = ModelSpec(7, "m", "onnx", (ModelPart(Cid("x")),), 0, vocabulary=Cid("v"))
        self.part = replicas.LoadedPart(context, messenger, claims, CLIENT, Load(spec, 0))
        self.batches: list[int] = []
        self.replies: list[Inferred | Rejected] = []

    def send(self, node: NodeId, message: object) -> None:
        if isinstance(message, Inferred | Rejected):
            self.replies.append(message)

    async def ask(self, call: Call) -> Reply:
        frames = call.frames if isinstance(call, RunFrames) else []
        if b"!" in frames:
            raise MeshError("crashed", "the worker has ended")
        self.batches += [len(frames)] if frames else []
        await trio.sleep(sum(map(len, frames)) / 1_000)
        return Reply(frames=tuple(Reply(data=frame) for frame in frames))

    async def run(self, *requests: tuple[float, list[bytes]]) -> None:
        """Send the frames of each request after its delay in seconds, and wait for the replies."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._serve)
            for session, (delay_s, frames) in enumerate(requests):
                await trio.sleep(delay_s)
                for number, frame in enumerate(frames):
                    self.part.take(CLIENT, Infer(7, session, number, frame))
            await trio.sleep(60)
            nursery.cancel_scope.cancel()

    async def _serve(self) -> None:
        try:
            await self.part.run()
        except MeshError:
            self.part.abandon()


async def test_a_query_waits_only_for_the_running_document(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock
) -> None:
    replica = Replica(monkeypatch)
    documents = [b"d" * 100] * 16
    await replica.run((1, documents), (0.01, documents), (0.24, [b"q"]))
    assert [reply.session for reply in replica.replies].index(2) == 3
    assert len(replica.replies) == 33


async def test_short_texts_still_run_in_full_batches(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock
) -> None:
    replica = Replica(monkeypatch)
    await replica.run((1, [b"t"] * 33))
    assert replica.batches == [1, 16, 16]


async def test_a_crash_rejects_the_running_and_the_queued_frames(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock
) -> None:
    replica = Replica(monkeypatch)
    await replica.run((1, [b"a", b"b", b"!", b"c" * 100]))
    assert [type(reply) for reply in replica.replies] == [Inferred, Rejected, Rejected, Rejected]
