"""The invariant that no statement undoes the revocation of a certificate."""

from meshd.node.subscribers import Part
from protocols.types import NodeId
from sim.engine.host import Host
from sim.invariants.invariant import Invariant, Step, require


class FinalRevocations(Invariant):
    """Checks that the set of certificates that a running node knows to be revoked only grows."""

    triggers = (Part.TRUST,)

    def __post_init__(self) -> None:
        self._known: dict[str, set[tuple[NodeId, int]]] = {}
        """The operator and serial number of each revocation that a node has enforced, by name."""

    def concerns(self, host: Host) -> bool:
        return bool(host.config.trust.operators)

    def after_event(self, host: Host, step: Step) -> None:
        revoked = host.running.trust.revoked
        known = {(operator, serial) for operator in revoked for serial in revoked[operator]}
        undone = self._known.get(host.name, set()) - known
        require(not undone, "a revocation is final", host.name, sorted(undone))
        self._known[host.name] = known

    def on_killed(self, host: Host) -> None:
        self._known.pop(host.name, None)  # The latest ones may not have reached the disk.
