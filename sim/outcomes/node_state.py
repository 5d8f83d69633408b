"""Observations of a simulated node: its true state, and what another node believes about it.

Nothing here changes a node or the event queue, so a run has the same trace with and without them.
"""

from collections.abc import Iterator

import msgspec
from msgspec.structs import replace

from meshd.node.node import Node
from meshd.orbits.geometry import Geometry
from meshd.orbits.sunlight import Sunlight
from meshd.scheduler.jobs.holder.held_shard import HeldShard, RunState
from meshd.scheduler.jobs.states import Phase
from meshd.scheduler.power.solar_supply import SolarSupply
from meshd.scheduler.power.spacecraft import ZERO_CELSIUS_K
from protocols.types import HOUR, SECOND, Instant, NodeId
from sim.engine.host import Host
from sim.engine.medium import Medium
from sim.engine.simulator import Simulator
from sim.outcomes.samples import charge_and_temperature


class ObservedLink(msgspec.Struct, frozen=True):
    """The direction of a link that leads from the observed node to a neighbour."""

    peer: str
    rate_bps: float | None = None
    """The data rate to the peer, or None if the observer does not know it."""
    remaining_s: float | None = None
    """Time until the contact ends, or None if no end is known, as for a cable."""
    queued_bytes: int | None = None
    """Payload that waits for this link or for its acknowledgement. Flows are not included."""


class NodeState(msgspec.Struct, frozen=True):
    """An observation of one node. A field is None if it is unknown or does not apply."""

    node: str
    up: bool | None = None
    """Whether the node runs. In a belief, it is false for a node that is suspected or gone."""
    charge: float | None = None
    """State of charge of the battery, from 0 to 1."""
    temperature_c: float | None = None
    sunlight: float | None = None
    """The visible fraction of the Sun, from 0 to 1."""
    light_change_s: float | None = None
    """Time until `sunlight` next changes."""
    slots: int | None = None
    running: int | None = None
    """Number of slots in use."""
    queued: int | None = None
    """Number of shards that the node has accepted and has not started."""
    unplaced: int | None = None
    """Number of shards that have no node yet, in the jobs that this node coordinates."""
    backlog_s: float | None = None
    """Sum of the remaining run times of running and queued shards, from their jobs' estimates."""
    wait_s: float | None = None
    """The wait for a free slot that another node has reported in its load beacon."""
    spare_charge: float | None = None
    """The charge above its floor that another node forecasts after its eclipse, at most 0.15."""
    peak_temperature_c: float | None = None
    """The peak temperature that another node forecasts. Beacons report no less than 59.85."""
    age_s: float | None = None
    """Age of the information about the node's load."""
    links: tuple[ObservedLink, ...] = ()
    """The node's links, in the order of their peers' names."""


def true_state(world: Simulator, medium: Medium, geometry: Geometry, host: Host) -> NodeState:
    """Return the state of a running host, with the links that really carry its frames."""
    state = _on_board(host, world.now)
    supply = host.running.scheduler.runner.supply
    shadow = supply.craft.shadow if isinstance(supply, SolarSupply) else "cylinder"
    if geometry.has_orbits:
        light = geometry.sunlight(geometry.site_of(host.config.site), shadow)
        state = with_sunlight(state, light, world.now)
    links = {link.peer: link for link in _true_links(world, medium, host)}
    return replace(state, links=tuple(links[peer] for peer in sorted(links)))


def _true_links(world: Simulator, medium: Medium, host: Host) -> Iterator[ObservedLink]:
    now = world.now
    queued = host.running.forwarder.tables().custody.queued_bytes()
    for link in host.links.values():
        side = link.side(host.index)
        peer = world.hosts_by_index[link.ends[1 - side]]
        is_open = link.channel.open_at(now) and medium.partitions.is_open(host.index, peer.index)
        if is_open and (peer.node or peer.is_dormant):
            impairment = medium.impairment_on(link, side)
            rate_bps = link.channel.rate_at(now, side) * (impairment.rate if impairment else 1)
            remaining_s = _seconds_until(link.channel.finish, now)
            yield ObservedLink(peer.name, rate_bps, remaining_s, queued[peer.id])


class Beliefs:
    """The view that one running node has of the mesh, from its own tables, plan and clock."""

    def __init__(self, host: Host, now: Instant) -> None:
        self._host = host
        self._true_now = now
        self._now = host.local_time(now)
        self._cluster = host.running.cluster
        self._loads = host.running.scheduler.loads.view(self._now)

    def about(self, name: str, node: NodeId) -> NodeState:
        """Return what the observer believes about the node with this name and id."""
        geometry = self._cluster.geometry
        directory = self._cluster.directory
        site = geometry.site_of(name)
        planned = {} if site is None else _planned_links(geometry, site, self._now)
        if node == self._host.id:
            links = sorted(self._own_links(planned), key=lambda link: link.peer)
            return replace(_on_board(self._host, self._true_now), links=tuple(links))
        up = node not in directory.suspects if node in directory.members else None
        state = NodeState(name, up, links=tuple(planned[peer] for peer in sorted(planned)))
        if site is not None and geometry.has_orbits:
            state = with_sunlight(state, geometry.sunlight(site), self._now)
        if node not in self._loads:
            return state
        beacon, issued_at = self._loads[node]
        power = beacon.power
        return replace(
            state,
            slots=beacon.slots,
            running=beacon.running,
            queued=beacon.queued,
            wait_s=beacon.wait_ns / SECOND,
            spare_charge=power.charge / 100 if power else None,
            peak_temperature_c=power.temperature_k - ZERO_CELSIUS_K if power else None,
            age_s=max(0, self._now - issued_at) / SECOND,
        )

    def _own_links(self, planned: dict[str, ObservedLink]) -> Iterator[ObservedLink]:
        node = self._host.running
        queued = node.forwarder.tables().custody.queued_bytes()
        for each in node.neighbours.view():
            if node.neighbours.ready_link(each.node) == each.link:
                peer = self._cluster.directory.name_of(each.node)
                link = planned.get(peer) or ObservedLink(peer, each.thin_bps)
                yield replace(link, queued_bytes=queued[each.node])


def _planned_links(geometry: Geometry, site: int, now: Instant) -> dict[str, ObservedLink]:
    """Return a site's open contacts by peer. Each lasts through those that follow without a gap."""
    start = now - now % HOUR  # A lattice caches its contacts by their period.
    rates_bps: dict[int, float] = {}
    ends: dict[int, Instant] = {}
    for contact in geometry.contacts_of(site, start, start + 2 * HOUR):
        if contact.begin <= ends.get(contact.peer, now) < contact.finish:
            rates_bps.setdefault(contact.peer, contact.rate_bps)
            ends[contact.peer] = contact.finish
    names = geometry.names
    return {
        names[peer]: ObservedLink(names[peer], rates_bps[peer], _seconds_until(end, now))
        for peer, end in ends.items()
    }


def _on_board(host: Host, true_now: Instant) -> NodeState:
    """Return what a running node measures of itself, without its links."""
    now = host.local_time(true_now)
    node = host.running
    runner = node.scheduler.runner
    shards = [shard for shard in runner.held.values() if shard.state != RunState.DONE]
    state = NodeState(
        host.name,
        up=True,
        slots=runner.policy.slots,
        running=runner.schedule.running,
        queued=sum(shard.state != RunState.RUNNING for shard in shards),
        unplaced=_unplaced(node),
        backlog_s=sum(_remaining_ns(shard, host.speed, now) for shard in shards) / SECOND,
        age_s=0.0,
    )
    if not isinstance(runner.supply, SolarSupply):
        geometry = node.cluster.geometry
        site = geometry.site_of(host.config.site) if geometry.has_orbits else None
        return with_sunlight(state, geometry.sunlight(site), now)
    charge, temperature_k = charge_and_temperature(runner.supply, now)
    state = replace(state, charge=charge, temperature_c=temperature_k - ZERO_CELSIUS_K)
    return with_sunlight(state, runner.supply.light(), now)


def _unplaced(node: Node) -> int:
    jobs = (job for job in node.scheduler.coordinator.store.jobs.values() if not job.has_ended)
    return sum(row.phase == Phase.WAITING for job in jobs for row in job.shards)


def _remaining_ns(shard: HeldShard, speed: float, now: Instant) -> float:
    ran_ns = shard.ran_ns(now) if shard.state == RunState.RUNNING else shard.offer.ran_ns
    return max(0.0, shard.offer.estimate_ns / (speed * shard.speed) - ran_ns)


def with_sunlight(state: NodeState, light: Sunlight, now: Instant) -> NodeState:
    """Return a state with the sunlight at `now`, and the time until that changes."""
    change_s = _seconds_until(light.next_change(now), now)
    return replace(state, sunlight=light.share(now), light_change_s=change_s)


def _seconds_until(at: Instant | None, now: Instant) -> float | None:
    return None if at is None else (at - now) / SECOND
