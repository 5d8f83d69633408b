"""The rows of the table of requests, and the two meshes on which each of them runs.

A row is a short script that ends with a request, and the code and words of its answer. The modules
`*_rows.py` hold the rows. A state that takes hours or a disaster to reach is patched into the node,
alike on both meshes.
"""

import re
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial

import httpx
import msgspec
import pytest
from msgspec.structs import replace

from meshd.core.answers import RequestRefusal, RequestResult
from meshd.core.requests import HostFacts, RequestCaller, UserRequest
from meshd.core.trust.policy import TrustPolicy
from meshd.daemon.api.socket_path import find_socket
from meshd.daemon.context import DaemonContext
from meshd.host.config import Config
from meshd.node.node import Node
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from protocols.types import MINUTE, NodeId
from sim.engine.requests import Answer, ClientRequest, RequestWatcher
from sim.world import World
from sim.world_options import WorldOptions
from tests.daemon.conftest import DaemonGroup, until
from tests.orbits.contacts.skies import NOON
from tests.patience import HUNG_S


@dataclass(frozen=True)
class Row:
    script: Callable[[TableMesh], Awaitable[Answer]]
    code: str
    """The code of the last answer, or "ok"."""
    words: str
    """A part of its message, or of its warnings."""
    nodes: str
    """The one-letter names of the nodes, which all have links to each other."""
    settings: dict[str, dict]
    """The keys of `Config` that differ at a node: `slots`, `allow_command` or `accept_jobs`."""

    def config(self, name: str) -> Config:
        settings = {"slots": 2, "allow_command": True, "accept_jobs": "yes", "memory": "4GB"}
        return Config(name=name, **settings | self.settings.get(name, {}))


ROWS: dict[str, Row] = {}


def row(code: str, words: str, nodes: str = "a", **settings: dict):
    """Add the decorated script to the table, under its name."""

    def add(script):
        assert script.__name__ not in ROWS
        ROWS[script.__name__] = Row(script, code, words, nodes, settings)
        return script

    return add


class TableMesh:
    """What a row can do with a mesh."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.patch = monkeypatch.setattr

    async def start(self, row: Row) -> None:
        raise NotImplementedError

    def node(self, name: str) -> Node:
        raise NotImplementedError

    async def until(self, condition: Callable[[], object]) -> None:
        raise NotImplementedError

    async def ask(self, at: str, body: UserRequest, path: str, json=None, method="POST") -> Answer:
        """Make one request, given both as the node takes it and as its route below `/v1` does.

        A request with an empty path has no route: an application of the daemon makes it.
        """
        raise NotImplementedError

    def id_of(self, name: str) -> NodeId:
        return self.node(name).config.node

    def call_as(self, caller: RequestCaller) -> None:
        """Make the later requests for this caller, as if a guard had accepted its token."""
        self.patch(ClientRequest, "caller", caller)
        self.patch(DaemonContext, "caller", caller)

    def assume(self, **facts) -> None:
        """Have the hosts report these `HostFacts` for new work."""
        self.patch("sim.engine.requests.HostFacts", partial(HostFacts, **facts))
        self.patch(
            DaemonContext, "facts_for", lambda context, *_, **__: replace(context.facts, **facts)
        )

    async def run(self, row: Row) -> Answer:
        """Return a row's answer, without the tags and times that differ from run to run."""
        await self.start(row)
        await self.until(lambda: all(self._knows_all(name, row) for name in row.nodes))
        answer = await row.script(self)
        if isinstance(answer, RequestRefusal):
            return replace(answer, message=_timeless(answer.message))
        return RequestResult(warnings=tuple(map(_timeless, answer.warnings)))

    def _knows_all(self, name: str, row: Row) -> bool:
        node = self.node(name)
        others = [self.id_of(other) for other in row.nodes if other != name]
        has_links = all(node.neighbours.ready_link(other) is not None for other in others)
        return has_links and len(node.router.cluster.directory.members) == len(row.nodes)


def _timeless(text: str) -> str:
    return re.sub(r"\d{4}-\d\d-\d\dT[\d:.]+Z", "TIME", re.sub(r"@[0-9a-f]{8}", "@TAG", text))


class HeapMesh(TableMesh):
    """Simulated nodes, which are asked as the clients of a scenario ask them."""

    async def start(self, row: Row) -> None:
        # The rows patch nodes in ways that the invariants would take for faults.
        self.world = World(1, start=NOON, physics=WorldOptions(check_invariants=False))
        for name in row.nodes:
            config = row.config(name)
            memory = {"memory_mb": config.memory_mb, "is_memory_configured": True}
            work = WorkPolicy(config.slots, config.kinds, config.accepts_remote_jobs, **memory)
            self.world.add(name, work=work)
        self.world.start(*row.nodes)
        for index, name in enumerate(row.nodes):
            for other in row.nodes[:index]:
                self.world.connect(name, other)
        self.world.run_until(NOON + 1)

    def node(self, name: str) -> Node:
        return self.world.node(name)

    async def until(self, condition: Callable[[], object]) -> None:
        self.world.run_while(lambda: not condition(), self.world.now + 10 * MINUTE)
        assert condition()

    async def ask(self, at: str, body: UserRequest, path: str, json=None, method="POST") -> Answer:
        answers = []
        watcher = RequestWatcher()
        watcher.on_answer = answers.append
        self.world.requests.ask(ClientRequest(at, body, path), watcher)
        await self.until(lambda: answers)
        return answers[0]


class SocketMesh(TableMesh):
    """Real daemons, which are asked through their control sockets."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, group: DaemonGroup) -> None:
        super().__init__(monkeypatch)
        self.group = group
        self.daemons = {}

    async def start(self, row: Row) -> None:
        # The simulated nodes have no operator either, so that both give the same answers.
        self.patch(self.group.shared.__class__, "trust", lambda *_: TrustPolicy())
        for name in row.nodes:
            daemon = await self.group.up(name, row.config(name))
            for other in self.daemons.values():
                self.group.join(daemon, other)
            self.daemons[name] = daemon

    def node(self, name: str) -> Node:
        return self.daemons[name].node

    async def until(self, condition: Callable[[], object]) -> None:
        await until(condition)

    async def ask(self, at: str, body: UserRequest, path: str, json=None, method="POST") -> Answer:
        if not path:
            context = self.daemons[at].context
            return await context.driver.request(body, context.caller, context.facts_for())
        socket = str(find_socket(self.daemons[at].home))
        transport = httpx.AsyncHTTPTransport(uds=socket, verify=False)
        content = None if json is None else msgspec.json.encode(json)
        async with httpx.AsyncClient(transport=transport, timeout=HUNG_S) as client:
            response = await client.request(method, f"http://localhost/v1{path}", content=content)
        answer = response.json()
        if response.is_error:
            cause = {400: "input", 404: "name"}.get(response.status_code, "state")
            error = answer["error"]
            parts = tuple(error.get("parts", ())) or msgspec.UNSET
            return RequestRefusal(error["code"], error["message"], cause, parts)
        return RequestResult(warnings=tuple(answer["warnings"]) if "warnings" in answer else ())


def done(answer: Answer) -> None:
    """Check that a request which prepares a row has succeeded."""
    assert isinstance(answer, RequestResult), answer
