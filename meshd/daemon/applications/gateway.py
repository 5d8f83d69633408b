"""This daemon as a client of served models: where each is, and which of its nodes are alive."""

from __future__ import annotations

import math
import secrets
from collections.abc import AsyncIterator, Iterable, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager
from itertools import count
from typing import Protocol, TypeAlias

import trio
from msgspec.structs import replace

from meshd.daemon.applications.messenger import ModelMessenger
from meshd.daemon.context import DaemonContext
from meshd.daemon.model_names import PublishedModel, find_model
from meshd.serving.choice import HEARTBEAT_NS, Liveness
from protocols.errors import MeshError
from protocols.serve import (
    CacheMiss,
    Directory,
    Inferred,
    Locate,
    ModelSpec,
    Rejected,
    SampledToken,
    Usage,
)
from protocols.types import SECOND, Duration, NodeId

SESSIONS_MAX = 1_024

LINGER_S = 60.0
"""A model that is no longer used stays located for so long."""

REFUSED_S = 0.5
"""A node that had not loaded the model is not asked again for so long."""

LOCATE_EVERY = 5
"""Pulses."""

SessionReply: TypeAlias = Inferred | Rejected | SampledToken | CacheMiss


class Session(Protocol):
    """A stream of frames, or one answer of a decoder."""

    def nodes(self) -> Iterable[NodeId]:
        """Those that it waits for."""

    def on_reply(self, node: NodeId, reply: SessionReply) -> None: ...

    def on_lost(self, node: NodeId) -> None:
        """What was sent there may never be answered."""

    def on_change(self) -> None:
        """Of the directory, or of the nodes that are barred; also at each pulse."""


class ModelClient:
    """What the sessions of one model share. All that a request needs is at hand here."""

    def __init__(
        self, context: DaemonContext, messenger: ModelMessenger, model: PublishedModel
    ) -> None:
        self.context = context
        self.messenger = messenger
        self.name = model.name
        self.controller = model.controller
        self.directory: Directory | None = None
        self.delays: Mapping[NodeId, Duration] = {}
        """One way, in mission time."""
        self.sessions: dict[int, Session] = {}
        self.liveness = Liveness()
        self.users = 0
        self.used_at = trio.current_time()
        self.located = trio.Event()
        self.ended = trio.Event()
        self._usage = Usage()
        self._refusing: dict[NodeId, float] = {}

    @property
    def spec(self) -> ModelSpec:
        return self.check_served()

    def check_served(self) -> ModelSpec:
        """Raises MeshError "not-running"."""
        assert self.directory is not None
        if self.directory.spec is None:
            raise MeshError("not-running", f"{self.name} is not served: {self.directory.message}")
        return self.directory.spec

    @property
    def excluded(self) -> set[NodeId]:
        return self.liveness.silent.union(self._refusing)

    def round_trip_ns(self, node: NodeId) -> Duration:
        """Of light, in real time; a minute where no route is known."""
        delay_ns = self.delays.get(node)
        return 60 * SECOND if delay_ns is None else round(2 * delay_ns / self.context.clock.speed)

    def seconds_to_switch(self) -> float:
        """Real time until the next planned hand-over."""
        clock = self.context.clock
        seats = self.directory.assignments if self.directory else ()
        waits = (clock.real_seconds_until(seat.switch_at or 0) for seat in seats)
        return min((wait_s for wait_s in waits if wait_s), default=math.inf)

    def silence(self, wait_s: float) -> MeshError:
        why = self.directory.message if self.directory else "its keeper does not answer"
        message = f"{self.name} did not answer within {wait_s:g} s"
        return MeshError("time-out", f"{message}: {why or 'its replicas are out of reach or busy'}")

    @contextmanager
    def session(self, session: Session) -> Iterator[int]:
        number = secrets.randbits(62)
        self.sessions[number] = session
        self._look()
        try:
            yield number
        finally:
            del self.sessions[number]

    def count_answer(self, node: NodeId | None, gap_ns: Duration | None) -> None:
        """With a gap: the first after a hand-over."""
        self._usage = replace(self._usage, answers=self._usage.answers + 1, node=node)
        if gap_ns is not None:
            self.count_handover(gap_ns)

    def count_handover(self, gap_ns: Duration) -> None:
        usage = self._usage
        self._usage = replace(
            usage, handovers=usage.handovers + 1, gap_ns=max(usage.gap_ns, gap_ns)
        )

    def on_directory(self, directory: Directory) -> None:
        self.directory = directory
        self.located.set()
        self.on_change()

    def on_refused(self, node: NodeId) -> None:
        self._refusing[node] = trio.current_time() + REFUSED_S
        self.on_lost(node)

    def on_lost(self, node: NodeId) -> None:
        for session in self.sessions.values():
            session.on_lost(node)

    def on_change(self) -> None:
        for session in self.sessions.values():
            session.on_change()

    async def run(self) -> None:
        """While it is in use, and served."""
        for tick in count():
            is_stopped = self.directory is not None and self.directory.spec is None
            if not self.users and (is_stopped or trio.current_time() > self.used_at + LINGER_S):
                return
            if tick % LOCATE_EVERY == 0:
                self.messenger.send(self.controller, Locate(self.name, self._usage))
            if self.sessions:
                self._look()
                self._send_heartbeats()
            await trio.sleep(HEARTBEAT_NS / SECOND)

    def _look(self) -> None:
        context = self.context
        self.delays = context.node.router.peek_delays_from(context.me, context.clock.now())

    def _send_heartbeats(self) -> None:
        before = self.liveness.silent
        now = trio.current_time()
        self._refusing = {node: end for node, end in self._refusing.items() if end > now}
        listed = {node for node, _ in self.directory.ready} if self.directory else set()
        awaited = {node for session in self.sessions.values() for node in session.nodes()}
        nodes = sorted(awaited | (before & listed))
        self.liveness.on_pulses({n: self.round_trip_ns(n) * (n in self.delays) for n in nodes})
        for node in nodes:
            self.messenger.send_heartbeat(node)
        new = sorted(self.liveness.silent - before)
        behind_another = [node for node in new if self._is_cut_off(node)]
        for node in behind_another:
            self.liveness.on_heard(node)
        self.messenger.streams.shun(node for node in new if node not in behind_another)
        for node in new:
            if node not in behind_another:
                self.on_lost(node)
        self.on_change()

    def _is_cut_off(self, node: NodeId) -> bool:
        """Whether the path to it leads over a node that has fallen silent at the same time."""
        context = self.context
        path = context.node.router.predict(context.me, node, context.clock.now())
        return path is not None and any(map(self.liveness.is_doubtful, path.path[1:-1]))


class Gateway:
    """The clients of one daemon, by model."""

    def __init__(
        self, context: DaemonContext, messenger: ModelMessenger, nursery: trio.Nursery
    ) -> None:
        self.nursery = nursery
        self._context = context
        self._messenger = messenger
        self._clients: dict[tuple[str, NodeId], ModelClient] = {}

    @asynccontextmanager
    async def using(self, name: str, kind: str, wait_s: float) -> AsyncIterator[ModelClient]:
        """Raises NotFound "unknown-model", MeshError "wrong-kind", "time-out", "watchers-full"."""
        model = self.find(name, kind)
        if sum(client.users for client in self._clients.values()) >= SESSIONS_MAX:
            raise MeshError("watchers-full", f"{SESSIONS_MAX:,} clients use models here already")
        key = model.name, model.controller
        client = self._clients.get(key)
        if client is None or (client.directory is not None and client.directory.spec is None):
            client = self._clients[key] = ModelClient(self._context, self._messenger, model)
            self.nursery.start_soon(self._run, client)
        client.users += 1
        try:
            with trio.move_on_after(wait_s):
                await client.located.wait()
            if client.directory is None:
                raise client.silence(wait_s)
            yield client
        finally:
            client.users = client.users - 1
            client.used_at = trio.current_time()

    def find(self, name: str, kind: str) -> PublishedModel:
        model = find_model(self._context, name)
        if model.kind != kind:
            takes = "messages, as meshd infer --prompt" if model.kind == "chat" else "arrays"
            raise MeshError(
                "wrong-kind", f"{model.name} is a model of kind {model.kind}: it takes {takes}"
            )
        return model

    async def _run(self, client: ModelClient) -> None:
        await client.run()
        client.ended.set()
        if self._clients.get((client.name, client.controller)) is client:
            del self._clients[client.name, client.controller]

    def on_directory(self, node: NodeId, directory: Directory) -> None:
        if (client := self._clients.get((directory.name, node))) is not None:
            client.on_directory(directory)

    def on_reply(self, node: NodeId, reply: SessionReply) -> None:
        for client in self._clients.values():
            if (session := client.sessions.get(reply.session)) is None:
                continue
            if isinstance(reply, Rejected) and reply.code == "not-loaded":
                client.on_refused(node)
            else:
                session.on_reply(node, reply)

    def on_heard(self, node: NodeId) -> None:
        for client in self._clients.values():
            if client.liveness.on_heard(node):
                client.on_change()

    def on_broken(self, node: NodeId) -> None:
        for client in self._clients.values():
            if any(node in session.nodes() for session in client.sessions.values()):
                client.on_refused(node)
