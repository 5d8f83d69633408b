"""Send each HTTP request for a user's server to one of its replicas, and read the answer."""

from collections import Counter
from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from typing import NamedTuple

import h11
import trio

from meshd.apps.serving.gateway import Gateway, ModelClient, SessionReply
from meshd.apps.serving.logic.choice import HEARTBEAT_NS, place_nodes
from meshd.daemon.applications.streams import MeshStream
from protocols.errors import InputError, MeshError
from protocols.serve import NOT_LOADED
from protocols.stream import Target
from protocols.types import SECOND, NodeId

WAIT_S = 120.0
"""Time for which a request waits for a replica that takes it."""

SILENCE_S = 30.0
"""Time after which a silent replica is given up, if its request cannot go to another."""

RUNS_MAX = 3
"""Maximum number of times that one request is passed to a server, since it may make them crash."""

REPLICA_LOST = "replica-lost"
"""The code of a request whose replica has failed before the end of the answer."""

_NOT_PASSED = (NOT_LOADED, "no-route")
"""The codes with which a stream ends before the server has seen any of its request."""

_PASSED_ON = ("over-quota", "streams-full")
"""The codes of the refusals that the caller gets unchanged."""


class ServerCall(NamedTuple):
    """An HTTP request for a server, with the headers that it should get."""

    method: str
    target: bytes
    headers: Sequence[tuple[bytes, bytes]]
    body: bytes


class Exchange:
    """One attempt at a request, on a stream to one replica. It is a `Session` of its client."""

    def __init__(self, client: ModelClient, stream: MeshStream) -> None:
        self.stream = stream
        self.response: h11.Response | None = None
        """The status and the headers of the answer, once they have arrived."""
        self.may_repeat = bool(client.directory and client.directory.repeat)
        self.is_complete = False
        self._client = client
        self._http = h11.Connection(h11.CLIENT)
        self._heard_at = trio.current_time()

    async def begin(self, call: ServerCall) -> None:
        """Send a request and wait for `response`, or raise `MeshError`."""
        own = [(b"content-length", b"%d" % len(call.body)), (b"connection", b"close")]
        try:
            head = h11.Request(
                method=call.method, target=call.target, headers=[*call.headers, *own]
            )
            data = self._http.send(head) + self._http.send(h11.Data(call.body))
        except h11.LocalProtocolError as error:
            raise InputError("bad-request", f"the request is not valid HTTP: {error}") from None
        self._http.send(h11.EndOfMessage())
        self.stream.write(data)
        while not isinstance(event := await self._next_event(), h11.Response):
            pass
        self.response = event
        self.may_repeat = False

    async def body(self) -> AsyncIterator[bytes]:
        """Yield the answer's body as it arrives, or raise `REPLICA_LOST` if it is cut."""
        try:
            while isinstance(event := await self._next_event(), h11.Data):
                yield bytes(event.data)
        except MeshError as error:
            raise self.loss(error) from None
        self.is_complete = True
        self._client.count_answer(self.stream.node, None)

    async def _next_event(self) -> object:
        try:
            while (event := self._http.next_event()) is h11.NEED_DATA:
                self._http.receive_data(await self.stream.receive_some())
                self._heard_at = trio.current_time()
                self._client.answering.add(self.stream.node)
        except h11.RemoteProtocolError as error:
            raise MeshError(REPLICA_LOST, f"its answer is cut or is not HTTP ({error})") from None
        return event

    def loss(self, cause: MeshError) -> MeshError:
        name = self._client.context.names.name_of(self.stream.node)
        return MeshError(REPLICA_LOST, f"{self._client.name} has failed on {name}: {cause.message}")

    def close(self) -> None:
        """End the stream. Unless the answer is complete, that closes the server's connection."""
        if self.is_complete:
            self.stream.send_eof()
        else:
            self.stream.reset(MeshError("stream-closed", "the client has left"))

    def nodes(self) -> Iterable[NodeId]:
        return (self.stream.node,)

    def on_reply(self, node: NodeId, reply: SessionReply) -> None:
        """Ignore a reply, since the answer arrives on the stream."""

    def on_lost(self, node: NodeId) -> None:
        """Do nothing, because a node that takes no new requests still finishes its open ones."""

    def on_change(self) -> None:
        """Give up a silent replica: at once if another can start again, and else with patience."""
        client = self._client
        node = self.stream.node
        if node not in client.liveness.silent and not client.is_behind_gap(node):
            self._heard_at = trio.current_time()
            return
        is_dead = client.context.node.membership.verdict(node) in ("gone", "left")
        is_overdue = trio.current_time() > self._heard_at + SILENCE_S
        if is_dead or is_overdue or (self.may_repeat and _candidates(client)):
            self.stream.reset(MeshError("time-out", "its node does not respond"))


class ServerRelay:
    """Balances this daemon's requests over the replicas of servers, one request at a time."""

    def __init__(self, gateway: Gateway) -> None:
        self._gateway = gateway
        self._open: Counter[tuple[str, NodeId]] = Counter()
        """The number of this daemon's open requests, by model name and node."""
        self._turns: Counter[str] = Counter()

    @asynccontextmanager
    async def request(self, name: str, call: ServerCall) -> AsyncIterator[Exchange]:
        """Yield the exchange of a request once its answer has begun. The block's end cancels it.

        Raises:
            MeshError: "unknown-model", "over-quota", "time-out" if no replica takes the request,
                or `REPLICA_LOST` if it may not be sent again.
        """
        deadline = trio.current_time() + WAIT_S
        runs = 0
        while True:  # Each attempt goes to the version that is the latest by then.
            async with self._gateway.using(name, "server", WAIT_S) as client:
                client.check_served()
                client.refresh_delays()
                if not (nodes := _candidates(client)):
                    if trio.current_time() > deadline:
                        raise client.timeout_error(WAIT_S)
                    await trio.sleep(HEARTBEAT_NS / SECOND)
                    continue
                with self._attempt(client, nodes) as exchange:
                    try:
                        await exchange.begin(call)
                    except MeshError as error:
                        if isinstance(error, InputError) or error.code in _PASSED_ON:
                            raise
                        if error.code not in _NOT_PASSED:
                            runs += 1
                            deadline = trio.current_time() + WAIT_S
                            if runs == RUNS_MAX or not exchange.may_repeat:
                                raise exchange.loss(error) from None
                        elif trio.current_time() > deadline:
                            raise client.timeout_error(WAIT_S) from None
                        client.on_refused(exchange.stream.node)
                    else:
                        yield exchange
                        return

    @contextmanager
    def _attempt(self, client: ModelClient, nodes: list[NodeId]) -> Iterator[Exchange]:
        """Open a stream to the node with the fewest open requests. Equal ones take turns."""
        fewest = min(self._open[client.name, node] for node in nodes)
        nodes = [node for node in nodes if self._open[client.name, node] == fewest]
        self._turns[client.name] += 1
        node = nodes[self._turns[client.name] % len(nodes)]
        stream = client.messenger.streams.open(node, Target("http", str(client.spec.id)))
        exchange = Exchange(client, stream)
        self._open[client.name, node] += 1
        try:
            with client.session(exchange):
                yield exchange
        finally:
            exchange.close()
            self._open -= Counter([(client.name, node)])


def _candidates(client: ModelClient) -> list[NodeId]:
    """Return the nodes that may take a new request now."""
    assert client.directory is not None
    now = client.context.clock.now()
    away = {node for node, _ in client.directory.ready if client.is_behind_gap(node)}
    return place_nodes(client.directory, client.delays, client.excluded | away, now)
