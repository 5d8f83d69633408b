"""The invariants of nodes that come and go: they take queued work, and dial seeds as promised."""

from math import inf

from msgspec import UNSET

from meshd.core import BootstrapAddressChanged, LinkFailed, OpenLink, Started
from meshd.network.forwarding import bootstrap
from meshd.network.forwarding.standing_links import ADDRESSES_MAX
from meshd.node.node import Node
from meshd.scheduler.jobs.holder.held_shard import HeldShard, RunState, expected_run_ns
from meshd.scheduler.jobs.states import Phase
from protocols.gpus import GpuDemand
from protocols.jobspec import PlacementSpec
from protocols.types import MILLISECOND, SECOND, Instant, NodeId
from sim.engine.host import Host
from sim.invariants.invariant import Invariant, Step, require

IDLE_MAX_NS = 22 * SECOND
"""Longest time for which a node may idle beside a long queue. It exceeds the longest backoff."""

LONG_QUEUE_NS = 8 * SECOND
"""Expected wait from which a queue is certainly worth stealing from, for an equally fast node."""

SLOWER_RUN_WEIGHT = 1.5
"""Further wait that a slower node needs to gain, as a multiple of the time that its run adds."""

SHARD_MAX_NS = 10 * SECOND
"""Longest shard that is certain to gain by leaving such a queue."""

GAP_NOTICE_NS = 2 * SECOND
"""Time that a node may take to notice that a gap has begun, for example by an announced outage."""

DELAY_MAX_NS = 200 * MILLISECOND
"""Longest delay of a link over which such a shard is certain to gain."""

HOSTS_MAX = 32
"""Number of hosts above which idle slots are not checked, as a node sees only its nearest peers."""


class IdleSlots(Invariant):
    """Checks that no node stays idle beside a neighbour whose queue it could shorten.

    Once a second it looks at every pair of linked nodes. It demands a move only where nothing can
    excuse its absence: no fault is acting, and the queue holds only plain shards whose coordinator
    is near.
    """

    sees_heartbeats = True

    def __post_init__(self) -> None:
        self._hosts: dict[NodeId, Host] = {}
        self._since: dict[tuple[NodeId, NodeId], Instant] = {}
        """Time since which each (idle node, busy node) pair has been in that state."""
        self._check_at: Instant = 0

    def after_event(self, host: Host, step: Step) -> None:
        if type(step.event) is Started:
            self._hosts[host.id] = host
        if step.now < self._check_at or len(self._hosts) > HOSTS_MAX:
            return
        self._check_at = step.now + SECOND
        pairs = self._idle_pairs(step.now)
        self._since = {pair: self._since.get(pair, step.now) for pair in pairs}
        self.reached["a node was idle beside a long queue"] += bool(pairs)
        for pair, since in self._since.items():
            names = (self._hosts[node].name for node in pair)
            require(step.now - since < IDLE_MAX_NS, "a free slot takes queued work", *names)

    def _idle_pairs(self, now: Instant) -> list[tuple[NodeId, NodeId]]:
        if not all(map(_is_healthy, self._hosts.values())):
            return []
        nodes = {me: host.node for me, host in self._hosts.items() if host.node is not None}
        return [
            (idle, busy)
            for busy, victim in nodes.items()
            if victim.scheduler.runner.schedule.waiting and not victim.is_drained
            for idle, thief in nodes.items()
            if _is_idle(thief) and _are_linked(thief, victim) and _has_long_queue(victim, thief)
            if all(
                _may_move(shard, nodes.get(shard.scheduler), victim, thief, now)
                for shard in _queue_of(victim)
            )
        ]

    def on_killed(self, host: Host) -> None:
        self._since = {pair: since for pair, since in self._since.items() if host.id not in pair}


def _is_healthy(host: Host) -> bool:
    """Return whether no fault delays a host, misleads it or makes it drop packets."""
    return not ("clock" in host.waived or host.backlog or host.is_black_hole or host.blobs.full)


def _is_idle(node: Node) -> bool:
    """Return whether a node on mains power holds nothing and would accept work."""
    runner = node.scheduler.runner
    work = runner.policy
    is_able = work.slots > 0 and work.remote and work.craft is None and not node.is_drained
    return is_able and not runner.held and not node.cluster.outages.schedules


def _are_linked(one: Node, other: Node) -> bool:
    return one is other or (_has_short_link(one, other) and _has_short_link(other, one))


def _has_short_link(node: Node, peer: Node) -> bool:
    links = (each for each in node.neighbours.view() if each.node == peer.config.node)
    return any(each.ready and each.delay_ns <= DELAY_MAX_NS for each in links)


def _is_near(node: Node, other: NodeId, now: Instant) -> bool:
    """Return whether a node has a route to another that waits for no contact."""
    path = node.router.predict(node.config.node, other, now)
    return path is not None and not path.is_estimate and path.arrive - now < SECOND


def _queue_of(node: Node) -> list[HeldShard]:
    held = node.scheduler.runner.held.values()
    return [shard for shard in held if shard.state in (RunState.FETCHING, RunState.QUEUED)]


def _has_long_queue(victim: Node, thief: Node) -> bool:
    """Return whether the last shard of a queue waits long enough to gain by moving to `thief`."""
    runs_ns = [expected_run_ns(shard.offer) for shard in _queue_of(victim)]
    if not runs_ns:
        return False
    slots = max(1, victim.config.work.slots)
    wait_ns = (sum(runs_ns[:-1]) - (slots - 1) * SHARD_MAX_NS) // slots  # list scheduling's bound
    slowdown = max(1.0, victim.config.work.speed / thief.config.work.speed)
    return wait_ns >= LONG_QUEUE_NS + SLOWER_RUN_WEIGHT * runs_ns[-1] * (slowdown - 1)


def _has_idle_gpus(node: Node, demand: GpuDemand) -> bool:
    return not demand.gpus or node.scheduler.runner.schedule.gpus.idle().can_serve(demand)


def _may_move(
    shard: HeldShard, coordinator: Node | None, victim: Node, thief: Node, now: Instant
) -> bool:
    """Return whether a queued shard is plain work that its coordinator could give to `thief`."""
    offer = shard.offer
    if coordinator is None or coordinator.config.placement is not None:
        return False
    job = coordinator.scheduler.view().jobs.get(offer.job)
    if job is None or shard.state is not RunState.QUEUED or expected_run_ns(offer) > SHARD_MAX_NS:
        return False
    me = thief.config.node
    is_plain = job.row.spec.placement == PlacementSpec() and not job.row.copies
    task = victim.scheduler.runner.schedule.view()[1].get((offer.job, offer.shard, offer.epoch))
    return (
        is_plain
        and task is not None
        and task.fed_ns < SECOND
        and task.begins_at is None
        and offer.limits.slots <= thief.config.work.slots
        and (offer.limits.reserved_mb or 0) <= (thief.config.work.memory_mb or inf)
        and _has_idle_gpus(thief, offer.limits.gpu_demand)
        and offer.kind in thief.config.work.kinds
        and job.shards[offer.shard].phase is Phase.HELD
        and me not in job.watches[offer.shard].declined
        and all(_is_near(coordinator, node, now) for node in (victim.config.node, me, job.sink))
        and coordinator.scheduler.loads.reputation.trusts(me, now)
        and thief.scheduler.loads.reputation.trusts(victim.config.node, now)
        and not {me, victim.config.node}
        & {*coordinator.cluster.directory.suspects, *thief.cluster.directory.suspects}
    )


class BootstrapDials(Invariant):
    """Checks that a node dials every address of a seed, and dials no seed during a planned gap."""

    sees_heartbeats = True

    def __post_init__(self) -> None:
        self._addresses: dict[NodeId, dict[NodeId, set[str]]] = {}
        """The addresses of each seed that each running node has been given since it started."""
        self._wanted: dict[NodeId, set[NodeId]] = {}
        """The seeds to which each node wanted a link after its previous event."""
        self._joined: dict[NodeId, Instant] = {}
        """The running nodes that have had a planned link since they were last given an address.

        Each has the last time at which it had a link, since it joins anew after a day without one.
        """

    def concerns(self, host: Host) -> bool:
        return host.id in self._addresses

    def after_event(self, host: Host, step: Step) -> None:
        if type(step.event) is BootstrapAddressChanged:
            self._on_address(host, step.event)
        if host.id not in self._addresses:
            return
        node = host.running
        if step.now - self._joined.get(host.id, step.now) >= bootstrap.GAP_MAX_NS:
            del self._joined[host.id]
        for effect in step.effects:
            if type(effect) is OpenLink and effect.node in self._addresses[host.id]:
                self._check_dial(host, effect, step.local_time)
        seeds = self._addresses[host.id]
        self._wanted[host.id] = set(filter(node.neighbours.wants_standing_link, seeds))
        if host.config.site and _uses_planned_link(node):
            self._joined[host.id] = step.now

    def _on_address(self, host: Host, event: BootstrapAddressChanged) -> None:
        seeds = self._addresses.setdefault(host.id, {})
        if event.wanted:
            seeds.setdefault(event.node, set()).add(event.address)
            self._joined.pop(host.id, None)
        else:
            seeds.pop(event.node, None)

    def _check_dial(self, host: Host, dial: OpenLink, now: Instant) -> None:
        """Check a dial of a seed, unless a user, a caller or the plan has asked for it.

        Args:
            now: The time on the node's own clock, by which it reads its plan.
        """
        node = host.running
        neighbours = node.neighbours
        if not neighbours.wants_standing_link(dial.node) or neighbours.keeps_standing_link(
            dial.node
        ):
            return
        self.reached["a seed was dialled"] += 1
        given = self._addresses[host.id][dial.node]
        is_complete = given <= set(dial.addresses) or len(dial.addresses) >= ADDRESSES_MAX
        router = node.router
        # The plan's own dial may precede the request for the seed within one event.
        is_new = dial.node not in self._wanted.get(host.id, ())
        is_planned = is_new and router.contact(dial.node, now) is not None
        require(is_complete or is_planned, "every address of a seed is tried", host.name, dial)
        is_gap = not any(router.planned_peers(at).sites for at in (now - GAP_NOTICE_NS, now))
        # A pass may begin early by this clock, and the search goes on until its link is stable.
        is_joining = not is_new and _uses_planned_link(node)
        is_bridged = is_gap and not is_joining and host.id in self._joined and _is_healthy(host)
        require(not is_bridged, "a planned gap stays a gap", host.name, dial)

    def on_killed(self, host: Host) -> None:
        self._addresses.pop(host.id, None)
        self._wanted.pop(host.id, None)
        self._joined.pop(host.id, None)


class PinnedLinks(Invariant):
    """Checks that a link from `meshd connect` is never tried with another node at its address."""

    triggers = (LinkFailed,)

    def after_event(self, host: Host, step: Step) -> None:
        event = step.event
        if type(event) is not LinkFailed or event.answered_by is UNSET:
            return
        other, address = event.answered_by
        neighbours = host.running.neighbours
        is_dialled = OpenLink(other, (address,)) in step.effects
        is_followed = is_dialled and not neighbours.keeps_standing_link(other)
        is_pinned = neighbours.keeps_standing_link(event.node)
        require(not (is_pinned and is_followed), "a user's link keeps its key", host.name, other)


def _uses_planned_link(node: Node) -> bool:
    neighbours = node.neighbours
    for each in neighbours.view():
        if not each.standing and neighbours.ready_link(each.node) == each.link:
            return True
    return False
