"""The invariants of versions of the sky: nodes agree on them, keep them, and obey their limits.

These properties are checked:

- Nodes that hold the same versions have the same sky. This is checked whenever a node gets a plan.
- No version is used before its time, by the node's own clock. This is checked whenever a node gets
  a plan.
- A sky changes only by an author with authority. This is checked whenever a node gets a plan.
- A version survives a restart, unless the disk is lost. This is checked whenever a node starts.
- Every connected node holds every version. This is checked with `[liveness]` or `settled`.

A node counts as connected if, since the faults ended, a chain of contacts of two minutes each has
led to it from the author, and it predicts the last of them itself.
"""

from collections.abc import Iterable, Iterator

from meshd.core import Effect, HeldVersion, PlanLoaded, SkyVersionsHeld, Started
from meshd.orbits.contacts.plan_builder import sky_of
from meshd.orbits.sky import Sky
from meshd.orbits.sky.changes import (
    BookingChange,
    MergedChange,
    NewElements,
    NewEphemeris,
    NewStation,
    Retirement,
    SkyChange,
    decode_changes,
)
from protocols.errors import InputError
from protocols.types import MINUTE, Cid, Instant, NodeId
from sim.engine.disk_loss import DiskLoss
from sim.engine.host import Host
from sim.engine.simulator import Simulator
from sim.invariants.invariant import Invariant, Step, require
from sim.invariants.passes import predicted_passes

HANDOVER_NS = 2 * MINUTE
"""Length of a contact that must suffice to pass on versions, with a dial and a retry."""

Fact = tuple[str, str, object]
"""Something that a sky says about a site, as (site, subject, value)."""


class SkyAgreement(Invariant):
    """Checks each plan that a node is given against the versions that the node has held.

    Whatever distinguishes a node's sky from its first one must come from a version whose time has
    come, and whose author has authority over the site. The invariant reads the versions' blobs
    itself, and applies none of the nodes' rules.
    """

    triggers = (Started, PlanLoaded)
    effect_triggers = (SkyVersionsHeld,)

    def __post_init__(self) -> None:
        self._first: dict[NodeId, Sky] = {}
        self._held: dict[NodeId, tuple[HeldVersion, ...]] = {}
        self._sources: dict[NodeId, dict[Fact, set[tuple[Instant, bool]]]] = {}
        """The time of each change that a node has held, and whether its author had authority."""
        self._durable: dict[NodeId, dict[str, Instant]] = {}
        """The time of publication of each author's newest version on each node's disk."""
        self._digests: dict[tuple[str, frozenset[tuple[str, Cid]]], str] = {}
        """The digest of the sky that results from a first sky and some versions in effect."""

    def after_event(self, host: Host, step: Step) -> None:
        if type(step.event) is Started:
            self._check_kept(host)
        if type(step.event) is PlanLoaded and (sky := sky_of(step.event.plan)):
            self._check_sky(host, sky, step.local_time)

    def on_effect(self, host: Host, effect: Effect) -> None:
        assert isinstance(effect, SkyVersionsHeld)
        self._held[host.id] = effect.versions
        self._durable[host.id] = _newest(effect.versions)
        sources = self._sources.setdefault(host.id, {})
        for held in effect.versions:
            for change in _changes_in(host.blobs.peek(held.listed.cid)):
                source = held.listed.at, _is_entitled(host, held, change.site)
                self.reached["a change without authority was held"] += not source[1]
                for fact in _facts_of_change(change):
                    sources.setdefault(fact, set()).add(source)

    def on_killed(self, host: Host) -> None:
        self._held.pop(host.id, None)

    def on_disk_lost(self, host: Host, loss: DiskLoss) -> None:
        self._durable.pop(host.id, None)

    def _check_kept(self, host: Host) -> None:
        """Check that a node which has just started holds all that it held before."""
        for author, issued_at in self._durable.get(host.id, {}).items():
            kept = _newest(host.running.sky.held())
            self.reached["a node restarted with versions of the sky"] += 1
            is_revoked = host.running.trust.is_revoked(NodeId(author))
            is_kept = is_revoked or kept.get(author, 0) >= issued_at
            require(is_kept, "a version of the sky survives a restart", host.name, author)

    def _check_sky(self, host: Host, sky: Sky, now: Instant) -> None:
        first = self._first.setdefault(host.id, sky)
        if host.id not in self._sources:
            return
        facts = set(_facts_of_sky(sky)).difference(_facts_of_sky(first))
        facts.update((name, "retired", True) for name in set(first.names).difference(sky.names))
        for fact in sorted(facts, key=repr):
            sources = self._sources[host.id].get(fact, set())
            times = [at for at, is_entitled in sources if is_entitled]
            require(bool(times), "a sky changes only by an author with authority", host.name, fact)
            require(min(times) <= now, "no version is used before its time", host.name, fact, now)
        if host.backlog is None and host.id in self._held:  # Otherwise the plan may be outdated.
            self._check_agreement(host, first, sky, now)

    def _check_agreement(self, host: Host, first: Sky, sky: Sky, now: Instant) -> None:
        due = [held for held in self._held[host.id] if held.listed.at <= now]
        key = first.digest, frozenset((held.author, held.listed.cid) for held in due)
        is_same = self._digests.setdefault(key, sky.digest) == sky.digest
        require(is_same, "nodes that hold the same versions have the same sky", host.name, now)
        is_late = bool(due) and now > max(held.listed.at for held in due) + MINUTE
        self.reached["a version of the sky arrived after its time"] += is_late


def _newest(versions: Iterable[HeldVersion]) -> dict[str, Instant]:
    """Return the time of publication of each author's newest version."""
    ordered = sorted(versions, key=lambda held: held.listed.issued_at)
    return {held.author: held.listed.issued_at for held in ordered}


def _changes_in(data: bytes | None) -> tuple[SkyChange, ...]:
    """Return the changes in a version's blob. One that is missing or malformed has none."""
    try:
        return decode_changes(data) if data else ()
    except InputError:
        return ()


def _is_entitled(host: Host, held: HeldVersion, site: str) -> bool:
    """Return whether a site belongs to the operator that has certified a version's author."""
    policy = host.running.trust.policy
    is_own = policy.owner_of(site) == policy.keys.identity(held.operator) and held.only_site in (
        "",
        site,
    )
    return policy.open or is_own


def _facts_of_change(change: SkyChange) -> Iterator[Fact]:
    match change:
        case MergedChange():
            yield from _facts_of_change(change.change)
        case NewElements(elements=elements):
            yield change.site, "elements", (elements.epoch, elements.mean_anomaly_deg)
        case NewEphemeris():
            yield from ((change.site, "ephemeris", each.digest) for each in change.packed)
        case NewStation(station=station):
            yield change.site, "place", (station.latitude_deg, station.longitude_deg)
        case Retirement():
            yield change.site, "retired", True
        case BookingChange(booking=booking, is_booked=True):
            yield change.site, "booking", booking


def _facts_of_sky(sky: Sky) -> Iterator[Fact]:
    for name, elements in zip(sky.names, sky.elements, strict=False):
        yield name, "elements", (elements.epoch, elements.mean_anomaly_deg)
    yield from ((each.name, "ephemeris", each.digest) for each in sky.segments)
    yield from ((s.name, "place", (s.latitude_deg, s.longitude_deg)) for s in sky.stations)
    yield from ((each.station, "booking", each) for each in sky.booked.passes)


def check_versions_spread(simulator: Simulator, living: list[Host]) -> None:
    """Check that every node holds each version that has had a path to it since the faults ended.

    A path consists of contacts in the order of time, as that of an epidemic does. A contact counts
    only as far as its receiver predicts it too, because a node does not look for other passes.
    """
    hosts = {host.name: host for host in living}
    for version in simulator.sky_versions:
        if version.author not in hosts:
            continue
        author = hosts[version.author].id
        since = max(version.issued_at, simulator.recovered_at) + HANDOVER_NS
        for name in _reached(simulator, hosts, version.author, since):
            is_held = _newest(hosts[name].running.sky.held()).get(author, 0) >= version.issued_at
            require(is_held, "every connected node holds every version", name, version.number)


def _reached(
    simulator: Simulator, hosts: dict[str, Host], source: str, since: Instant
) -> list[str]:
    """Return the nodes that news from `source` can have reached between an instant and now."""
    plan = simulator.plan
    assert plan is not None
    heard_at = {source: since} if since < simulator.now else {}
    done: list[str] = []
    while waiting := sorted((at, name) for name, at in heard_at.items() if name not in done):
        at, name = waiting[0]
        done.append(name)
        for contact in plan.contacts_of(plan.index_of(name)):
            peer = plan.names[contact.peer]
            own = hosts[peer].running.router.plan if peer in hosts else None
            for begin, finish in predicted_passes(own, peer, name) if own else ():
                arrival = max(at, begin, contact.begin) + HANDOVER_NS
                if arrival <= min(finish, contact.finish, simulator.now):
                    heard_at[peer] = min(arrival, heard_at.get(peer, arrival))
    return done
