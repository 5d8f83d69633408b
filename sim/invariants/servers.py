"""Invariants of users' own servers, which compare what clients get with what the servers did."""

from collections import defaultdict
from collections.abc import Container, Sequence
from dataclasses import dataclass

from meshd.apps.serving.servers.relay import REPLICA_LOST, RUNS_MAX
from meshd.base.units import parse_duration
from protocols.types import SECOND, Duration, Instant
from sim.engine.simulator import Simulator
from sim.invariants.invariant import require
from sim.outcomes.outcome import RequestOutcome
from sim.scenario.actions import Action
from sim.scenario.node_selection import affected_nodes

NOTICE_NS = 10 * SECOND
"""Time within which all nodes learn that a fault has ended, or that a server is healthy."""

type Faults = Sequence[tuple[Instant, Action]]
"""The faults of a run, each with the time of its injection."""


@dataclass(slots=True)
class ServerLife:
    """The record of one process of a server."""

    number: int
    model: str
    node: str
    may_repeat: bool
    healthy_at: Instant | None = None
    ended_at: Instant | None = None

    def tokens(self, count: int) -> list[str]:
        """Return the tokens of an answer. Each names this process and its own position."""
        return [f"{self.number}.{position} " for position in range(count)]

    @property
    def is_running_healthy(self) -> bool:
        return self.healthy_at is not None and self.ended_at is None

    def is_healthy_at(self, at: Instant) -> bool:
        return self.healthy_at is not None and self.healthy_at <= at <= (self.ended_at or at)


@dataclass(slots=True)
class ServerTurn:
    """The record of one request in one server."""

    arrived_at: Instant
    started_at: Instant | None = None
    first_token_ns: Duration = 0
    """Time from `started_at` to the first token."""
    last_token_ns: Duration = 0
    """Time from `started_at` to the last token."""
    shortage: str = ""
    """The cause `power` or `heat`, if the server has worked beyond its spacecraft's limits."""


class ServerLog:
    """The processes of all servers, and the requests of `infer` that have reached them."""

    def __init__(self) -> None:
        self.lives: list[ServerLife] = []
        self.requests: dict[bytes, RequestOutcome] = {}
        """The requests that have been sent, by their ids."""
        self._runs: defaultdict[bytes, list[tuple[Instant, ServerLife]]] = defaultdict(list)
        self._turns: dict[int, ServerTurn | None] = {}
        """The latest turn of each request that has been sent, by the identity of its record."""

    def on_sent(self, request: RequestOutcome) -> bytes:
        """Record a request to a server, and return its id."""
        request_id = b"%d" % len(self.requests)
        self.requests[request_id] = request
        self._turns[id(request)] = None
        return request_id

    def has_sent(self, request: RequestOutcome) -> bool:
        return id(request) in self._turns

    def turn_of(self, request: RequestOutcome) -> ServerTurn | None:
        return self._turns.get(id(request))

    def on_arrival(self, life: ServerLife, request_id: bytes | None, now: Instant) -> ServerTurn:
        """Check a request that a server has received. That of a user's program has no id."""
        turn = ServerTurn(now)
        require(life.healthy_at is not None, "no request reaches a server before its health", life)
        if request_id in self.requests:
            runs = self._runs[request_id]
            runs.append((now, life))
            is_allowed = len(runs) == 1 or any(each.may_repeat for _, each in runs)
            require(is_allowed, "a request without `repeat` runs once", self.requests[request_id])
            self._turns[id(self.requests[request_id])] = turn
        return turn

    def check_answer(self, request_id: bytes, tokens: list[str], count: int) -> None:
        """Check the tokens of an answer that looks complete."""
        is_whole = any(tokens == life.tokens(count) for _, life in self._runs[request_id])
        request = self.requests[request_id]
        require(is_whole, "an answer that looks complete is whole, from one replica", request)

    def check_faults(self, simulator: Simulator, models: Container[str], faults: Faults) -> None:
        """Check that faults explain every late repetition, and every lost request to `models`."""
        for request_id, request in self.requests.items():
            runs = self._runs[request_id]
            simulator.sometimes("a request to a server was repeated", len(runs) > 1)
            for at, life in runs:
                # A fault may hold up an attempt until the next one has been answered.
                is_late = at > (request.first_token_at or at)
                is_excused = not is_late or _is_struck(simulator, faults, request, life.node)
                require(is_excused, "no request is repeated after its first byte", request)
            if request.code and request.model in models:
                is_excused = self._may_be_lost(simulator, faults, request)
                require(is_excused, "only a fault loses a request to a server", request)

    def _may_be_lost(self, simulator: Simulator, faults: Faults, request: RequestOutcome) -> bool:
        """Return whether a fault has cut a request, or no replica could take it in time."""
        if request.tokens:
            return _is_struck(simulator, faults, request, request.node)
        lives = [life for life in self.lives if life.model == request.model]
        struck = [life for life in lives if _is_struck(simulator, faults, request, life.node)]
        if request.code == REPLICA_LOST:
            nodes = {life.node for life in struck}
            strikes = sum(_is_struck(simulator, [f], request, n) for f in faults for n in nodes)
            return strikes >= RUNS_MAX or not all(life.may_repeat for life in struck)
        end = request.ended_at or simulator.now
        return all(
            life in struck or not (life.is_healthy_at(end - NOTICE_NS) and life.is_healthy_at(end))
            for life in lives
        )


def _is_struck(simulator: Simulator, faults: Faults, request: RequestOutcome, node: str) -> bool:
    """Return whether a fault has met a request at its source, at a node, or on a path between."""
    ends = {request.source, node}
    indices = {simulator.hosts[name].index for name in ends}
    links = simulator.hosts[node].links.values()
    is_direct = len(ends) == 1 or any(indices == set(link.ends) for link in links)
    for at, fault in faults:
        lasting = getattr(fault, "lasting", "")
        is_over = lasting and at + parse_duration(lasting) + NOTICE_NS < request.sent_at
        is_near = not (is_direct and ends.isdisjoint(affected_nodes(fault)))
        if is_near and not is_over and at <= (request.ended_at or at):
            return True
    return False
