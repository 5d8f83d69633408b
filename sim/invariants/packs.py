"""The invariants of packs: tenants share no bases, and no pack keeps its disk space."""

from meshd.core import BasesFound, BlobPacked, BlobRejected, KeepAsBase, Started, UnpackBlob
from meshd.network.blobs.pins import IDLE_NS
from protocols.types import MINUTE, Cid, Instant
from sim.engine.host import Host
from sim.engine.simulator import Simulator
from sim.invariants.invariant import Invariant, Step, require
from sim.outcomes.recorder import OutcomeRecorder


class PackSafety(Invariant):
    """Checks that a node offers only the bases of a fetch's tenant, and releases every pack."""

    triggers = (BasesFound, BlobPacked, BlobRejected, KeepAsBase, Started, UnpackBlob)

    def __post_init__(self) -> None:
        self._bases: set[tuple[int, str, Cid]] = set()
        """Each host's fetched blobs, with the tenants for which it has fetched them."""
        self._users: dict[tuple[int, str], str | None] = {}
        """The user whose shards each tenant has stood for on each host."""
        self._packs: set[Cid] = set()
        self._used_at: Instant = 0
        """The latest time at which the grace period of any pack may have begun."""

    def after_event(self, host: Host, step: Step) -> None:
        self._used_at = step.now
        match step.event:
            case BasesFound(cid=cid, bases=bases):
                for fetch in (each for each in host.running.blobs.fetches() if each.cid == cid):
                    offered = {(host.index, fetch.negotiation.tenant, base) for base in bases}
                    require(offered <= self._bases, "no base of another tenant is offered", cid)
            case BlobPacked(pack=str(pack), packing=packing) if packing:
                self._packs.add(Cid(pack))
                self.reached["a pack had a base"] += bool(packing.bases)
            case BlobRejected(cid=cid) if cid in self._packs:
                self.reached["a pack could not be unpacked"] += 1
        for effect in step.effects:
            if type(effect) is KeepAsBase and not host.blobs.is_modelled(effect.cid):
                self._on_base(host, effect)

    def _on_base(self, host: Host, base: KeepAsBase) -> None:
        self._bases.add((host.index, base.tenant, base.cid))
        shards = host.running.scheduler.runner.held.values()
        users = {shard.offer.user for shard in shards if base.cid in dict(shard.blobs)}
        if len(users) == 1:
            user = users.pop()
            known = self._users.setdefault((host.index, base.tenant), user)
            require(known == user, "two users are not one tenant", host.name, known, user)

    def check_recovery(self, simulator: Simulator, recorder: OutcomeRecorder) -> None:
        if simulator.now > self._used_at + IDLE_NS + MINUTE:
            for host in (each for each in simulator.hosts.values() if each.node):
                pinned = sorted(filter(host.blobs.is_pinned, self._packs))
                require(not pinned, "no pack stays pinned", host.name, pinned)
