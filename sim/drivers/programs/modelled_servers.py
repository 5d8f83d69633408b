"""Models of users' HTTP servers, which replace only the process that a replica starts."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from itertools import batched
from typing import Any

import h11
import msgspec
import trio
from trio.testing import memory_stream_pair

from meshd.apps.serving.servers.interface import ENDED, LINK_ERRORS, ServerProcess
from meshd.base.units import parse_duration
from meshd.core import RunShard
from meshd.daemon.tasks import task_group
from meshd.scheduler.jobs.lateness import LateCause
from protocols.errors import MeshError
from protocols.servers import ServerSpec
from protocols.types import SECOND, Duration
from sim.engine.host import Host
from sim.engine.modelled_residents import harm_resident
from sim.invariants.servers import ServerLife, ServerLog, ServerTurn
from sim.scenario.actions import ModelServer, ServeModel
from sim.world import World

GROUP_NS = SECOND
"""Time whose tokens are sent together, to save events. The first and the last one are on time."""

TOKENS = 16
"""Length of an answer whose request sets no limit."""

type Behaviour = ServeModel | ModelServer


class _Completion(msgspec.Struct):
    """The fields of a request in OpenAI's format that a modelled server reads."""

    model: str = ""
    prompt: Any = ""
    messages: Any = ""
    max_tokens: int | None = None
    max_completion_tokens: int | None = None
    stream: bool | None = None


class ModelledServers:
    """The servers on all hosts of a world."""

    def __init__(self, world: World) -> None:
        self.log = ServerLog()
        self.behaviours: dict[str, Behaviour] = {}
        """The behaviour that the next version of each model gets, by the model's name."""
        self._world = world
        self._versions: dict[int, Behaviour] = {}
        self._running: list[_Server] = []

    def behaviour_of(self, name: str, version: int) -> Behaviour:
        """Return the behaviour of a version of a model, which the first call fixes."""
        return self._versions.setdefault(version, self.behaviours.get(name, ModelServer()))

    def on_starved(self, host: Host) -> None:
        """Kill the servers of a host that has run out of memory."""
        for server in self._running:
            if server.host is host:
                server.tasks.start_soon(_kill, host)

    @asynccontextmanager
    async def open(
        self, host: Host, spec: ServerSpec, shard: RunShard, on_log: Callable[[str], None]
    ) -> AsyncIterator[ServerProcess]:
        """Run a server during the block, as the daemon's `open_server` does."""
        if host.kernel.lacking:
            await _kill(host)
        on_log("This server is modelled, so its program does not run.\n")
        behaviour = self.behaviour_of(spec.job.name, int(shard.run.removeprefix("server-")))
        async with task_group() as tasks:
            server = _Server(self._world, host, spec, behaviour, self.log, tasks)
            self._running.append(server)
            try:
                tasks.start_soon(server.start)
                yield server
            finally:
                server.life.ended_at = self._world.now
                self._running.remove(server)
            tasks.cancel_scope.cancel()


async def _kill(host: Host) -> None:
    message, code = harm_resident(host)
    raise MeshError(code or ENDED, message)


class _Server:
    """One process. It answers its health path, and any other request with a completion."""

    def __init__(
        self,
        world: World,
        host: Host,
        spec: ServerSpec,
        behaviour: Behaviour,
        log: ServerLog,
        tasks: trio.Nursery,
    ) -> None:
        self.host = host
        self.tasks = tasks
        self.life = ServerLife(len(log.lives), spec.job.name, host.name, spec.settings.repeat)
        log.lives.append(self.life)
        self._world = world
        self._log = log
        self._health = spec.settings.health.encode()
        self._behaviour = behaviour
        self._places = trio.Semaphore(behaviour.concurrency or spec.settings.concurrency)
        self._busy_until = world.now
        self._busy_ns = 0
        """The time with any work until `_busy_until`, less that which has been taken."""

    async def start(self) -> None:
        await self._compute(parse_duration(self._behaviour.start or "1s"))
        if self._behaviour.healthy is not False:
            self.life.healthy_at = self._world.now

    async def connect(self) -> trio.abc.Stream:
        if self.life.ended_at is not None:
            raise ConnectionRefusedError("the server has ended")
        ours, theirs = memory_stream_pair()
        self.tasks.start_soon(self._serve, ours)
        return theirs

    async def take_cpu_seconds(self) -> float:
        ahead_ns = max(0, self._busy_until - self._world.now)
        taken_ns = self._busy_ns - ahead_ns
        self._busy_ns = ahead_ns
        return (self._behaviour.cores or 1) * taken_ns / SECOND

    def _duration_of(self, work_ns: Duration) -> Duration:
        return round(work_ns / (self.host.speed * self.host.speed_factor))

    def _shortage(self) -> str:
        """Return the cause `power` or `heat` if the spacecraft is beyond a limit now, or "".

        A replica that cannot move goes on working, but a fleet that needs this is too small.
        """
        craft = self.host.config.work.craft
        node = self.host.node
        if not (
            craft and node and (gauges := node.scheduler.runner.supply.gauges(self._world.now))
        ):
            return ""
        charge, temperature_k = gauges
        if charge < craft.floor:
            return LateCause.POWER.value
        return LateCause.HEAT.value if temperature_k > craft.hot_k else ""

    async def _compute(self, work_ns: Duration) -> None:
        """Wait for some work. Concurrent requests share the cores, as those of a batch do."""
        now = self._world.now
        end = now + self._duration_of(work_ns)
        self._busy_ns += max(0, end - max(now, self._busy_until))
        self._busy_until = max(end, self._busy_until)
        await trio.sleep((end - now) / SECOND)

    async def _serve(self, link: trio.abc.Stream) -> None:
        http = h11.Connection(h11.SERVER)
        events: list[Any] = []
        with suppress(h11.RemoteProtocolError, *LINK_ERRORS):  # The client has left.
            async with link:
                while http.their_state in (h11.IDLE, h11.SEND_BODY):
                    if (event := http.next_event()) is h11.NEED_DATA:
                        http.receive_data(await link.receive_some())
                    else:
                        events.append(event)
                if not isinstance(head := events[0], h11.Request):
                    return
                if head.target == self._health:
                    status = 503 if self.life.healthy_at is None else 200
                    await link.send_all(b"HTTP/1.1 %d \r\nContent-Length: 0\r\n\r\n" % status)
                    return
                request_id = dict(head.headers).get(b"x-meshsim-request")
                turn = self._log.on_arrival(self.life, request_id, self._world.now)
                self._world.sometimes("a request waited in a server", not self._places.value)
                async with self._places:
                    body = b"".join(each.data for each in events[1:-1])
                    await self._complete(link, http, head, body, turn)

    async def _complete(
        self,
        link: trio.abc.Stream,
        http: h11.Connection,
        head: h11.Request,
        body: bytes,
        turn: ServerTurn,
    ) -> None:
        """Generate an answer. Its head leaves with the first token, or else with the last."""
        try:
            request = msgspec.json.decode(body, type=_Completion)
        except msgspec.DecodeError:
            request = _Completion()
        behaviour = self._behaviour
        token_ns = parse_duration(behaviour.compute)
        prompt_tokens = len(str(request.prompt or request.messages))
        work_ns = parse_duration(behaviour.first_token or behaviour.compute)
        work_ns += prompt_tokens * parse_duration(behaviour.prompt_compute or "0s")
        kind = "text/event-stream" if request.stream else "application/json"
        data = http.send(h11.Response(status_code=200, headers=[("content-type", kind)]))
        count = request.max_completion_tokens or request.max_tokens or 0
        tokens = self.life.tokens(count if count > 0 else TOKENS)
        whole_ns = work_ns + (len(tokens) - 1) * token_ns
        turn.started_at = self._world.now
        turn.first_token_ns = self._duration_of(work_ns)
        turn.last_token_ns = self._duration_of(whole_ns)
        if request.stream:
            groups = batched(tokens[1:], max(1, GROUP_NS // max(1, token_ns)), strict=False)
            for group in (tokens[:1], *groups):
                await self._compute(work_ns if data else len(group) * token_ns)
                turn.shortage = turn.shortage or self._shortage()
                events = (b"data: %s\n\n" % _encoded(head, request, each) for each in group)
                await link.send_all(data + http.send(h11.Data(b"".join(events))))
                data = b""
            last = b"data: [DONE]\n\n"
        else:
            await self._compute(whole_ns)
            last = _encoded(head, request, "".join(tokens))
        if head.method != b"HEAD":
            data += http.send(h11.Data(last))
        await link.send_all(data + http.send(h11.EndOfMessage()))


def _encoded(head: h11.Request, request: _Completion, text: str) -> bytes:
    """Return a completion, or a chunk of one, in OpenAI's format."""
    choice: dict[str, Any] = {"text": text}
    if b"/chat/" in head.target:
        choice = {"delta" if request.stream else "message": {"role": "assistant", "content": text}}
    return msgspec.json.encode({"model": request.model, "choices": [{"index": 0, **choice}]})
