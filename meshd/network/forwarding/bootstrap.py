"""Bootstrapping: how a node joins the mesh, and returns to it after it has been cut off.

The node dials its configured bootstrap nodes, a few at a time. If that fails for a minute, it also
tries the neighbours it had before its last restart. Once links from the contact plan are up and
stable, it closes the bootstrap links.

A node with a constellation has joined once it has had a planned link. From then on it dials only
if a contact with another daemon is open and brings no link, for longer than a pass may be late. It
closes any bootstrap link when a predicted gap begins (`planned_gaps.py`).

A node that has links, but no route to any seed, dials its seeds too (`partitions.py`). It leaves
out those from which a user has disconnected it.

A seed is an address and an operator, not a key. If another node answers at the address of a seed, a
former neighbour or a planned peer, that replacement is dialled too. The handshake checks its
certificate as on any link, and nothing about it is stored before that.
"""

from typing import NamedTuple

from msgspec import UNSET

from meshd.cluster.tolerances import PASS_TOLERANCE_NS
from meshd.core import (
    BootstrapAddressChanged,
    Effect,
    Event,
    LinkFailed,
    LinkLost,
    LinkReady,
    Note,
    StandingLinkRequested,
    Started,
    TimerFired,
)
from meshd.network.forwarding.dialing import dial_timeout_ns
from meshd.network.forwarding.neighbours import Neighbours
from meshd.network.forwarding.partitions import PartitionDetector
from meshd.network.forwarding.planned_gaps import PlannedGaps
from meshd.network.forwarding.seeds import Seeds
from meshd.network.gossip.saved_statements import SAVED_ROW
from protocols.record import Presence, Statement
from protocols.types import HOUR, MINUTE, SECOND, Duration, Instant, NodeId

DIALLED_AT_ONCE = 3
"""Number of bootstrap candidates that are dialled in parallel."""

SEARCH_AFTER_NS = 2 * SECOND
"""Time without any link after which a node starts dialling its configured bootstrap nodes."""

FORMER_AFTER_NS = 60 * SECOND
"""Time without any link after which a node also dials its neighbours from before a restart.

This helps when its addresses have changed, or the others have forgotten it.
"""

ANSWER_NS = 20 * SECOND
"""Time that one group of bootstrap candidates has to answer before the next is dialled."""

STABLE_NS = 10 * SECOND
"""Time for which planned links must stay up before the bootstrap links are closed."""

PLAN_REVIEW_NS = SECOND
"""Interval at which a node with a bootstrap link checks whether a predicted gap has begun."""

GAP_REVIEW_NS = 10 * MINUTE
"""Interval at which a node without seeds checks that a gap is still predicted."""

RECORD_GAP_NS = MINUTE
"""Minimum interval at which a linked node updates its record of the sites that run a daemon."""

GAP_MAX_NS = 24 * HOUR
"""Time without any link after which a node joins anew, because all others have forgotten it."""

REPLACEMENTS_MAX = 8
"""Maximum number of nodes that are being dialled because they answered at another's address."""


class _Replacement(NamedTuple):
    """A node that has answered at another's address, and the time by which it must have linked."""

    node: NodeId
    until: Instant


class Bootstrap:
    """State machine that requests standing links to bootstrap nodes while this node is cut off."""

    def __init__(
        self, neighbours: Neighbours, configured: tuple[tuple[NodeId, str], ...] = ()
    ) -> None:
        self._neighbours = neighbours
        self._router = neighbours.router
        self._cluster = neighbours.cluster
        self._seeds = Seeds(configured)
        neighbours.seeds = self._seeds
        self._gaps = PlannedGaps(neighbours.me, neighbours.router, neighbours.cluster)
        self._partition = PartitionDetector(neighbours, self._seeds, self._gaps)
        self._attempt: list[NodeId] = []
        """The seeds that are being dialled to end a partition."""
        self._attempt_until: Instant | None = None
        self._former: dict[NodeId, tuple[str, ...]] = {}
        """Last known addresses of each node that was a neighbour before the restart."""
        self._requested: dict[NodeId, None] = {}
        """Nodes to which bootstrap has requested a standing link that it must release later."""
        self._replacements: dict[NodeId, _Replacement] = {}
        """The replacements that have not linked yet, by the node at whose address they answered."""
        self._turns: dict[NodeId, int] = {}
        """Number of times that each candidate has been chosen, which rotates its addresses."""
        self._planned_links: dict[NodeId, None] = {}
        """Neighbours that are connected by a ready link from the contact plan."""
        self._standing_links: dict[NodeId, None] = {}
        """Neighbours that are connected by a ready link outside the contact plan."""
        self._alone_since: Instant | None = None
        self._missed_since: Instant | None = None
        """Time since which a node that has joined has had an open contact, but no link."""
        self._recorded_at: Instant = 0
        self._release_at: Instant | None = None
        self._next_index = 0
        self._dial_at: Instant | None = None
        """Earliest time at which the next group of candidates may be dialled."""
        self._review_at: Instant | None = None

    def view(self) -> tuple[tuple[NodeId, str], ...]:
        """Return a (node, address) pair for every configured address, sorted by node id."""
        seeds = self._seeds.addresses()
        return tuple((node, address) for node in seeds for address in seeds[node])

    def handle(self, event: Event, now: Instant) -> list[Effect]:
        match event:
            case Started(rows=rows):
                effects = self._restore(rows)
                self._begin_search(now)
                return effects
            case BootstrapAddressChanged():
                return self._configure(event, now) + self._watch_partition(now)
            case LinkReady():
                effects = self._on_link_ready(event, now)
                effects += self._accept_replacement(event.node, now)
                return effects + self._watch_partition(now)
            case LinkFailed(node=node, answered_by=answer):
                return [] if answer is UNSET else self._try_replacement(node, *answer, now)
            case LinkLost(node=node):
                return self._on_link_lost(node, now) + self._watch_partition(now)
            case _:
                assert isinstance(event, TimerFired)
                return self._wake(now)

    def next_deadline(self) -> Instant | None:
        times = [self._release_at, self._review_at, self._attempt_until]
        times.append(self._partition.next_deadline())
        times += [each.until for each in self._replacements.values()]
        return min((at for at in times if at is not None), default=None)

    def _restore(self, rows: tuple[tuple[str, bytes], ...]) -> list[Effect]:
        effects = self._seeds.restore(rows)
        self._gaps.restore(rows, self._seeds.addresses())
        for _, entry in SAVED_ROW.read(rows):
            self._restore_neighbour(entry.statement)
        return effects

    def _restore_neighbour(self, statement: Statement) -> None:
        """Read a former neighbour's addresses from a stored presence statement.

        Expired statements are used too. That is safe, because whoever answers at the address must
        still prove its identity.
        """
        if isinstance(statement.body, Presence) and statement.body.addresses:
            self._former[NodeId(statement.author)] = statement.body.addresses

    def _configure(self, event: BootstrapAddressChanged, now: Instant) -> list[Effect]:
        """Add or remove an address. A node without a link dials an added one even during a gap."""
        node = event.node
        self._turns.pop(node, None)
        if not event.wanted:
            effects = self._seeds.remove(node, event.address)
            if node not in self._seeds.addresses():
                return [*effects, *self._release([node])]
            if node not in self._standing_links:
                effects += self._release([node])  # The next group gets the remaining addresses.
            return effects
        effects = self._seeds.add(node, event.address)
        if node not in self._seeds.addresses():
            return effects
        effects += self._neighbours.removed.forget(node)
        if self._alone_since is None:
            return [*effects, *self._join(list(self._planned_links), now)]
        self._dial_at = self._review_at = now
        return [*effects, *self._gaps.forget()]

    # --- links ------------------------------------------------------------------------------------

    def _on_link_ready(self, event: LinkReady, now: Instant) -> list[Effect]:
        (self._planned_links if event.planned else self._standing_links)[event.node] = None
        if self._alone_since is not None:
            self._alone_since = self._dial_at = self._review_at = None
            if self._requested and self._gaps.site:
                self._review_at = now + SEARCH_AFTER_NS
        if self._planned_links and self._requested and self._release_at is None:
            self._release_at = now + STABLE_NS
        is_due = not self._gaps.has_joined or self._recorded_at + RECORD_GAP_NS <= now
        effects = self._join(list(self._planned_links), now) if event.planned and is_due else []
        if not event.planned and event.node in self._requested and event.node in self._seeds:
            effects += self._neighbours.removed.forget(event.node)  # The seed has done the same.
        return effects

    def _on_link_lost(self, node: NodeId, now: Instant) -> list[Effect]:
        was_planned = node in self._planned_links
        self._planned_links.pop(node, None)
        self._standing_links.pop(node, None)
        if not (self._planned_links or self._standing_links) and self._alone_since is None:
            self._begin_search(now)
        if self._planned_links:
            return []
        if was_planned or not self._standing_links:
            self._release_at = None
        if was_planned and self._requested:
            self._review_at = now
        return self._join([node], now) if was_planned else []

    def _join(self, peers: list[NodeId], now: Instant) -> list[Effect]:
        """Record that the node has joined, if it has planned `peers` and anyone to dial."""
        if not (peers and self._gaps.site and (self._seeds or self._former)):
            return []
        self._recorded_at = now
        return self._gaps.join(self._seeds.addresses(), peers, now)

    def _peers_in_contact(self, now: Instant) -> list[NodeId]:
        """Return the linked neighbours that have an open contact, whatever the kind of their link.

        A seed that is in view gets no planned link while the bootstrap link to it is up.
        """
        linked = (*self._planned_links, *self._standing_links)
        return [node for node in linked if self._router.contact(node, now) is not None]

    def _review_links(self, now: Instant) -> list[Effect]:
        """Release the bootstrap links at a predicted gap, or schedule that during a contact."""
        if not self._requested or not self._gaps.site:
            return []
        if self._gaps.is_gap(now):
            return self._release(list(self._requested))
        self._review_at = self._next_plan_review(now)
        seeds = [node for node in self._peers_in_contact(now) if node in self._requested]
        if not seeds or self._release_at is not None:
            return []
        self._release_at = now + STABLE_NS
        return self._join(seeds, now)

    def _next_plan_review(self, now: Instant, idle_ns: Duration = ANSWER_NS) -> Instant:
        """Return when the contacts next change, or sooner, as the plan or members may change."""
        latest = now + (PLAN_REVIEW_NS if self._requested else idle_ns)
        return min(latest, self._router.planned_peers(now).until or latest)

    # --- replacements -----------------------------------------------------------------------------

    def _try_replacement(
        self, old: NodeId, new: NodeId, address: str, now: Instant
    ) -> list[Effect]:
        """Request a link to the node `new`, which has answered at an address of `old`."""
        neighbours = self._neighbours
        if neighbours.keeps_standing_link(old):  # `meshd connect` pins the key.
            return []
        if old in self._requested:
            is_removed = new in neighbours.removed and not (self._gaps.site or old in self._seeds)
            is_cut_off = self._alone_since is not None or self._partition.leads_out(new, now)
            is_wanted = is_cut_off and not is_removed
        else:  # The plan itself says when to link to a known node.
            is_planned = self._router.contact(old, now) is not None
            is_wanted = is_planned and new not in self._cluster.directory.members
        is_busy = old in self._replacements or len(self._replacements) >= REPLACEMENTS_MAX
        if not is_wanted or is_busy or new == neighbours.me or neighbours.wants_standing_link(new):
            return []
        self._replacements[old] = _Replacement(new, now + ANSWER_NS)
        self._requested[new] = None
        return [StandingLinkRequested(new, address, keep=False)]

    def _accept_replacement(self, node: NodeId, now: Instant) -> list[Effect]:
        """Stop dialling the nodes that a new neighbour replaces. Its link is a bootstrap link."""
        effects: list[Effect] = []
        for old in [old for old, each in self._replacements.items() if each.node == node]:
            del self._replacements[old]
            self._partition.on_replaced(old, node)
            effects.append(Note("node-replaced", {"node": old, "by": node}))
            if self._neighbours.ready_link(old) is None:
                effects += self._release([old])
            if self._gaps.site:
                self._review_at = now + SEARCH_AFTER_NS
        return effects

    def _expire_replacements(self, now: Instant) -> list[Effect]:
        """Stop dialling the replacements that have not linked in time, such as strangers."""
        late = [old for old, each in self._replacements.items() if each.until <= now]
        return self._release([self._replacements.pop(old).node for old in late])

    # --- partitions -------------------------------------------------------------------------------

    def _watch_partition(self, now: Instant) -> list[Effect]:
        """Report the links to the partition detector, and end the attempt if its checks stop."""
        if not (self._seeds or self._partition.next_deadline()):
            return []
        self._partition.on_links({*self._planned_links, *self._standing_links}, now)
        return self._end_attempt() if self._partition.next_deadline() is None else []

    def _rejoin(self, now: Instant) -> list[Effect]:
        """Dial the next group of seeds for a limited time, if this node is cut off from all."""
        is_over = self._attempt_until is not None and self._attempt_until <= now
        effects = self._end_attempt() if is_over else []
        if not self._partition.poll(now) or self._attempt:
            return effects
        seeds = self._seeds.addresses()
        neighbours = self._neighbours
        idle = [node for node in seeds if not neighbours.wants_standing_link(node)]
        self._attempt = self._next_group([node for node in idle if node not in neighbours.removed])
        for node in self._attempt:
            effects += self._request(node, seeds[node])
        if self._attempt:
            self._attempt_until = now + self._cluster.pace.stretch(ANSWER_NS)
            self._review_at = now  # The dials must end if a gap begins.
        return effects

    def _end_attempt(self) -> list[Effect]:
        """Stop dialling the seeds that have not answered. The other links are bootstrap links."""
        silent = [node for node in self._attempt if node not in self._standing_links]
        self._attempt = []
        self._attempt_until = None
        return self._release(silent)

    # --- searching --------------------------------------------------------------------------------

    def _begin_search(self, now: Instant) -> None:
        self._alone_since = now
        self._missed_since = self._dial_at = self._review_at = None
        if self._seeds or self._former:
            self._dial_at = now + (SEARCH_AFTER_NS if self._seeds else FORMER_AFTER_NS)
            self._review_at = self._dial_at

    def _wake(self, now: Instant) -> list[Effect]:
        effects = self._expire_replacements(now) + self._rejoin(now)
        if self._release_at is not None and self._release_at <= now:
            self._release_at = None
            effects += self._join(self._peers_in_contact(now), now)
            effects += self._release(list(self._requested))
        if self._review_at is not None and self._review_at <= now:
            self._review_at = None
            since = self._alone_since
            effects += self._review_links(now) if since is None else self._search(now - since, now)
        return effects

    def _search(self, alone_ns: Duration, now: Instant) -> list[Effect]:
        """Dial the next candidates if that is due and the plan does not explain the silence."""
        if self._dial_at is None:
            return []
        effects = self._gaps.forget() if alone_ns >= GAP_MAX_NS else []
        if alone_ns < GAP_MAX_NS and not (self._seeds or self._gaps.has_joined):
            self._gaps.infer_join(self._former)
        if self._gaps.is_gap(now):
            self._missed_since = None
            idle_ns = ANSWER_NS if self._seeds else GAP_REVIEW_NS
            self._review_at = self._next_plan_review(now, idle_ns)
            return self._release(list(self._requested))
        if self._gaps.has_joined and self._missed_since is None:
            self._missed_since = now
            late_ns = PASS_TOLERANCE_NS if self._gaps.may_be_late(now) else 0
            self._dial_at = max(self._dial_at, now + late_ns + dial_timeout_ns(self._cluster.pace))
        if self._dial_at <= now:
            effects += self._dial(alone_ns)
            self._dial_at = now + ANSWER_NS
        self._review_at = self._dial_at
        if self._gaps.has_joined:
            self._review_at = min(self._dial_at, self._next_plan_review(now))
        return effects

    def _dial(self, searching_ns: Duration) -> list[Effect]:
        """Request links to the next group of candidates, and cancel the previous group's requests.

        Candidates are tried round-robin, with configured nodes ahead of former neighbours.
        """
        seeds = self._seeds.addresses()
        addresses = dict(seeds)
        if searching_ns >= FORMER_AFTER_NS:
            for node, former in self._former.items():
                # A node with a site needs its former neighbours to find its planned links.
                if self._gaps.site or node not in self._neighbours.removed:
                    addresses[node] = tuple(dict.fromkeys((*seeds.get(node, ()), *former)))
        chosen = self._next_group(sorted(addresses, key=lambda node: (node not in seeds, node)))
        kept = {*chosen, *(each.node for each in self._replacements.values())}
        effects = self._release([node for node in self._requested if node not in kept])
        for node in chosen:
            effects += self._request(node, addresses[node])
        return effects

    def _next_group(self, nodes: list[NodeId]) -> list[NodeId]:
        """Return the candidates whose turn it is, round-robin."""
        first = self._next_index % max(1, len(nodes))
        self._next_index += DIALLED_AT_ONCE
        return (nodes[first:] + nodes[:first])[:DIALLED_AT_ONCE]

    def _request(self, node: NodeId, addresses: tuple[str, ...]) -> list[Effect]:
        """Request a link to a candidate, beginning with another of its addresses each time.

        A dial tries only a few addresses, and one that never answers delays those after it.
        """
        if self._neighbours.keeps_standing_link(node):
            return []
        turn = self._turns.get(node, 0)
        self._turns[node] = turn + 1
        # A `disconnect` at either end cancels the request, which must then be made again.
        is_pending = node in self._requested and self._neighbours.wants_standing_link(node)
        if turn and len(addresses) == 1 and is_pending:
            return []
        self._requested[node] = None
        index = turn % len(addresses)
        first, *others = addresses[index:] + addresses[:index]
        return [StandingLinkRequested(node, first, keep=False, fallbacks=tuple(others) or UNSET)]

    def _release(self, nodes: list[NodeId]) -> list[Effect]:
        """Cancel the requests for some nodes, except for links that a user has requested since."""
        effects: list[Effect] = []
        for node in nodes:
            if node in self._requested:
                del self._requested[node]
                if not self._neighbours.keeps_standing_link(node):
                    effects.append(StandingLinkRequested(node, "", wanted=False, keep=False))
        return effects
