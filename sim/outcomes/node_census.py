"""The census of a simulator's nodes, which is updated incrementally."""

from collections import defaultdict
from collections.abc import Iterator, Sequence

import numpy as np

from meshd.cluster.directory import Directory
from meshd.core.roster import Roster
from meshd.node.node import Node
from meshd.orbits.contacts import ContactPlan
from meshd.scheduler.power.solar_supply import SolarSupply
from protocols.types import Instant, NodeId
from sim.engine.host import Host
from sim.engine.simulator import Simulator
from sim.outcomes.samples import Census, Pair, charge_and_temperature


class NodeCensus:
    """Takes the census of a simulator, in time proportional to what has changed since the last.

    It reads the hosts in `Simulator.changed_hosts`, and empties that set, so a simulator can have
    only one census. Batteries change without any event, and are read every time.

    If `has_work` is false, shards and batteries are not read.
    """

    def __init__(
        self, simulator: Simulator, cables: Sequence[Pair] = (), *, has_work: bool
    ) -> None:
        self._hosts = simulator.hosts_by_index
        self._changed = simulator.changed_hosts
        self._has_work = has_work
        self._nodes: dict[str, Node] = {}
        """The running nodes by name. The next four tables are by host index, and omit zeros."""
        self._held: dict[int, int] = {}
        self._shards: dict[int, int] = {}
        self._supplies: dict[int, SolarSupply] = {}
        self._learned_at: dict[int, Instant] = {}
        self._links = _LinkCount(simulator.plan, cables, self._nodes)
        self._knowledge = _Knowledge()

    def take(self, now: Instant) -> Census:
        """Return the census at `now`, which must not be earlier than the previous one."""
        changed = [self._hosts[index] for index in sorted(self._changed)]
        self._changed.clear()
        for host in changed:
            self._read(host)
        supplies = self._by_name(self._supplies)
        return Census(
            len(self._nodes),
            *self._count_links(changed, now),
            self._known_share(changed),
            held=self._by_name(self._held),
            shards=self._by_name(self._shards),
            supplies={name: charge_and_temperature(each, now) for name, each in supplies.items()},
            learned_at=max(self._learned_at.values(), default=0),
        )

    def _read(self, host: Host) -> None:
        node = host.node
        index = host.index
        _keep(self._nodes, host.name, node)
        if node is None:
            for table in (self._held, self._shards, self._supplies, self._learned_at):
                table.pop(index, None)
            return
        _keep(self._held, index, len(node.forwarder.tables().custody.packets))
        at = node.cluster.directory.grew_at
        _keep(self._learned_at, index, at if host.clock is None else host.clock.true_time_of(at))
        if self._has_work:
            runner = node.scheduler.runner
            _keep(self._shards, index, len(runner.held))
            if isinstance(runner.supply, SolarSupply):
                self._supplies[index] = runner.supply

    def _by_name[V](self, table: dict[int, V]) -> dict[str, V]:
        """Return a table keyed by node name, in the order of the hosts."""
        return {self._hosts[index].name: table[index] for index in sorted(table)}

    def _count_links(self, changed: Sequence[Host], now: Instant) -> tuple[int, int]:
        return self._links.update(changed, now)

    def _known_share(self, changed: Sequence[Host]) -> float:
        return self._knowledge.update(changed)


def _keep[K, V](table: dict[K, V], key: K, value: V | None) -> None:
    """Store a value in a table, or remove its key if the value is None or 0."""
    if value:
        table[key] = value
    else:
        table.pop(key, None)


class _LinkCount:
    """Counts the cables and open contacts between running nodes, and those that are ready.

    A contact is identified by its row in the plan, and a cable by a negative number.
    """

    def __init__(
        self, plan: ContactPlan | None, cables: Sequence[Pair], nodes: dict[str, Node]
    ) -> None:
        self._plan = plan
        self._nodes = nodes
        self._cabled = {*cables, *((b, a) for a, b in cables)}
        self._open: defaultdict[str, dict[int, Pair]] = defaultdict(dict)
        """The cables and open contacts of each node."""
        for number, ends in enumerate(cables, start=1):
            for name in ends:
                self._open[name][-number] = ends
        self._planned: set[int] = set()
        self._up: set[int] = set()
        edges = np.concatenate([plan.begin, plan.finish]) if plan else np.zeros(0, np.int64)
        self._order = np.argsort(edges)
        self._edges = edges[self._order]
        """The times at which contacts begin or end, in order, of which `_passed` are past."""
        self._passed = 0

    def update(self, changed: Sequence[Host], now: Instant) -> tuple[int, int]:
        """Return the numbers of planned and of ready links, given the hosts that have changed."""
        links = dict(self._follow_plan(now))
        for host in changed:
            links.update(self._open[host.name])
        for link, (a, b) in links.items():
            near = self._nodes.get(a)
            far = self._nodes.get(b)
            self._planned.discard(link)
            self._up.discard(link)
            if near is not None and far is not None and link in self._open[a]:
                self._planned.add(link)
                is_ready = near.neighbours.ready_link(far.config.node) is not None
                if is_ready and far.neighbours.ready_link(near.config.node) is not None:
                    self._up.add(link)
        return len(self._planned), len(self._up)

    def _follow_plan(self, now: Instant) -> Iterator[tuple[int, Pair]]:
        """Update `_open`, and yield each contact that has begun or ended since the last call."""
        plan = self._plan
        first = self._passed
        self._passed = int(self._edges.searchsorted(now, "right"))
        if plan is None or first == self._passed:
            return
        rows = self._order[first : self._passed] % len(plan.begin)
        columns = rows, plan.a[rows], plan.b[rows], now < plan.finish[rows]
        for row, a, b, is_open in zip(*(column.tolist() for column in columns), strict=True):
            ends = plan.names[a], plan.names[b]
            if ends not in self._cabled:
                for name in ends:
                    _keep(self._open[name], row, ends if is_open else None)
                yield row, ends


class _Knowledge:
    """Keeps a running count of the pairs of running nodes in which one knows the other."""

    def __init__(self) -> None:
        self._running: dict[NodeId, Directory] = {}
        self._known: dict[NodeId, int] = {}
        """The number of other running nodes that each running node knows."""
        self._total = 0
        self._listed: dict[Roster, int] = {}
        """The number of running nodes in each roster, which its users need not count again."""

    def update(self, changed: Sequence[Host]) -> float:
        """Return the `known_share` of the running nodes, given the hosts that have changed."""
        for host in changed:
            self._total -= self._known.pop(host.id, 0)
        for host in changed:
            if step := (host.node is not None) - (host.id in self._running):
                self._on_start_or_stop(host.id, step)
            _keep(
                self._running, host.id, None if host.node is None else host.node.cluster.directory
            )
        for host in changed:
            if host.node is not None:
                self._known[host.id] = self._count_known(host.id)
                self._total += self._known[host.id]
        pairs = len(self._running) * (len(self._running) - 1)
        return 1.0 - (pairs - self._total) / pairs if pairs else 1.0

    def _on_start_or_stop(self, node: NodeId, step: int) -> None:
        """Add `step`, which is 1 or -1, to the counts of the unchanged nodes that know `node`."""
        self._listed.clear()
        for other in self._known:
            if node in self._running[other].members:
                self._known[other] += step
                self._total += step

    def _count_known(self, node: NodeId) -> int:
        directory = self._running[node]
        roster = directory.roster
        running = self._running.keys()
        if roster not in self._listed:
            self._listed[roster] = len(running & roster.members.keys())
        learned = running & directory.unlisted.keys()
        twice = roster.members.keys() & learned
        return self._listed[roster] + len(learned) - len(twice) - (node in directory.members)
