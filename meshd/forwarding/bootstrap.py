"""Bootstrapping: how a node that has no links joins the mesh.

The node dials its configured bootstrap nodes, a few at a time. If that fails for a minute, it also
tries the neighbours it had before its last restart. Once links from the contact plan are up and
stable, it closes the bootstrap links.
"""

from __future__ import annotations

import msgspec

from meshd.core import (
    BootstrapAddressChanged,
    Effect,
    Event,
    LinkLost,
    LinkReady,
    Note,
    Persist,
    StandingLinkRequested,
    Started,
    TimerFired,
)
from meshd.forwarding.neighbours import Neighbours
from protocols.errors import ProtocolError
from protocols.record import Presence, Record, read
from protocols.types import SECOND, Duration, Instant, NodeId

BOOTSTRAP_ROW = "bootstrap/"
"""Key prefix of the stored rows that hold configured bootstrap addresses, one per node."""

SAVED_ROW = "kept/"
"""Key prefix of the statements that gossip stores (`meshd/gossip/saved_statements.py`).

Bootstrap reads the addresses of former neighbours from these rows.
"""

BOOTSTRAP_MAX = 64
"""Maximum number of configured bootstrap nodes."""

DIALLED_AT_ONCE = 3
"""Number of bootstrap candidates that are dialled in parallel."""

SEARCH_AFTER_NS = 2 * SECOND
"""Time without any link after which a node starts dialling its configured bootstrap nodes."""

FORMER_AFTER_NS = 60 * SECOND
"""Time without any link after which a node also dials its neighbours from before a restart.

This helps when the contact plan offers no contact.
"""

ANSWER_NS = 20 * SECOND
"""Time that one group of bootstrap candidates has to answer before the next is dialled."""

STABLE_NS = 10 * SECOND
"""Time for which planned links must stay up before the bootstrap links are closed."""


class Bootstrap:
    """State machine that requests standing links to bootstrap nodes while this node has no link."""

    def __init__(
        self, neighbours: Neighbours, configured: tuple[tuple[NodeId, str], ...] = ()
    ) -> None:
        self._neighbours = neighbours
        self._configured = dict(configured)
        """Address of each bootstrap node that the user gave on the command line or stored."""
        self._former: dict[NodeId, str] = {}
        """Last known address of each node that was a neighbour before the restart."""
        self._requested: dict[NodeId, None] = {}
        """Nodes to which bootstrap has requested a standing link that it must release later."""
        self._planned_links: dict[NodeId, None] = {}
        """Neighbours that are connected by a ready link from the contact plan."""
        self._standing_links: dict[NodeId, None] = {}
        """Neighbours that are connected by a ready link outside the contact plan."""
        self._alone_since: Instant | None = None
        self._release_at: Instant | None = None
        self._next_index = 0
        self._dial_at: Instant | None = None

    def view(self) -> tuple[tuple[NodeId, str], ...]:
        """Return the configured bootstrap nodes as (node, address) pairs, sorted by node id."""
        return tuple(sorted(self._configured.items()))

    def handle(self, event: Event, now: Instant) -> list[Effect]:
        match event:
            case Started(rows=rows):
                self._restore(rows)
                self._begin_search(now)
                return []
            case BootstrapAddressChanged():
                return self._configure(event, now)
            case LinkReady(node=node, planned=planned):
                (self._planned_links if planned else self._standing_links)[node] = None
                self._alone_since = self._dial_at = None
                if self._planned_links and self._requested and self._release_at is None:
                    self._release_at = now + STABLE_NS
                return []
            case LinkLost(node=node):
                self._planned_links.pop(node, None)
                self._standing_links.pop(node, None)
                if not self._planned_links:
                    self._release_at = None
                if not (self._planned_links or self._standing_links) and self._alone_since is None:
                    self._begin_search(now)
                return []
            case _:
                assert isinstance(event, TimerFired)
                return self._wake(now)

    def next_deadline(self) -> Instant | None:
        return min((at for at in (self._release_at, self._dial_at) if at is not None), default=None)

    def _restore(self, rows: tuple[tuple[str, bytes], ...]) -> None:
        for key, value in rows:
            if key.startswith(BOOTSTRAP_ROW):
                self._configured[NodeId(key[len(BOOTSTRAP_ROW) :])] = value.decode()
            elif key.startswith(SAVED_ROW):
                self._restore_neighbour(value)

    def _restore_neighbour(self, row: bytes) -> None:
        """Read a former neighbour's address from a stored presence statement.

        Expired statements are used too. That is safe, because whoever answers at the address must
        still prove its identity.
        """
        try:
            statement = read(msgspec.msgpack.decode(row, type=Record))
        except (ProtocolError, msgspec.DecodeError):
            return
        if isinstance(statement.body, Presence) and statement.body.addresses:
            self._former[NodeId(statement.author)] = statement.body.addresses[0]

    def _configure(self, event: BootstrapAddressChanged, now: Instant) -> list[Effect]:
        key = BOOTSTRAP_ROW + event.node
        if not event.wanted:
            self._configured.pop(event.node, None)
            return [Persist(key, None), *self._release([event.node])]
        if len(self._configured) >= BOOTSTRAP_MAX and event.node not in self._configured:
            return [Note("bootstrap-full", {"node": event.node, "max": BOOTSTRAP_MAX})]
        self._configured[event.node] = event.address
        if self._alone_since is not None:
            self._dial_at = now
        return [Persist(key, event.address.encode())]

    # --- searching --------------------------------------------------------------------------------

    def _begin_search(self, now: Instant) -> None:
        self._alone_since = now
        if self._configured or self._former:
            self._dial_at = now + (SEARCH_AFTER_NS if self._configured else FORMER_AFTER_NS)

    def _wake(self, now: Instant) -> list[Effect]:
        effects: list[Effect] = []
        if self._release_at is not None and self._release_at <= now:
            self._release_at = None
            effects += self._release(list(self._requested))
        if self._dial_at is not None and self._dial_at <= now and self._alone_since is not None:
            effects += self._dial(now - self._alone_since)
            self._dial_at = now + ANSWER_NS
        return effects

    def _dial(self, searching_ns: Duration) -> list[Effect]:
        """Request links to the next group of candidates, and cancel the previous group's requests.

        Candidates are tried round-robin, with configured nodes ahead of former neighbours.
        """
        addresses = dict(self._configured)
        if searching_ns >= FORMER_AFTER_NS:
            addresses = {**self._former, **addresses}
        nodes = sorted(addresses, key=lambda node: (node not in self._configured, node))
        first = self._next_index % max(1, len(nodes))
        chosen = (nodes[first:] + nodes[:first])[:DIALLED_AT_ONCE]
        self._next_index += DIALLED_AT_ONCE
        effects = self._release([node for node in self._requested if node not in chosen])
        for node in chosen:
            if self._neighbours.wants_standing_link(node):
                continue
            self._requested[node] = None
            effects.append(StandingLinkRequested(node, addresses[node], keep=False))
        return effects

    def _release(self, nodes: list[NodeId]) -> list[Effect]:
        effects: list[Effect] = []
        for node in nodes:
            if node in self._requested:
                del self._requested[node]
                effects.append(StandingLinkRequested(node, "", wanted=False, keep=False))
        return effects
