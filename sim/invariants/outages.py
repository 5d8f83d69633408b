"""The invariant of planned outages: a node that knows of one acts on it."""

from meshd.core import Note, RunShard
from protocols.outage import OutageSchedule
from protocols.tag import tag_of
from protocols.types import Instant, NodeId
from sim.engine.host import Host
from sim.invariants.invariant import Invariant, Step, require
from sim.invariants.waivers import Waiver, waive


class OutagePlanning(Invariant):
    """Checks that a node starts no shard during its announced outage, and is not suspected then.

    It reads the schedules from each node's gossip table, not from the machine that acts on them.
    """

    triggers = (RunShard, Note)

    def __post_init__(self) -> None:
        self._suspected: dict[NodeId, set[str]] = {}
        """The nodes on which each node has a verdict, which an outage does not lift."""

    def after_event(self, host: Host, step: Step) -> None:
        for effect in step.effects:
            if type(effect) is RunShard and not effect.beside:
                is_clear = not _meets_outage(host, host.id, step.local_time)
                require(is_clear, "no shard starts during an announced outage", host.name)
            elif type(effect) is Note and effect.code.startswith("node-"):
                self._check_verdict(host, effect, step.local_time)

    def _check_verdict(self, host: Host, note: Note, local_time: Instant) -> None:
        node = NodeId(str(note.fields.get("node")))
        suspected = self._suspected.setdefault(host.id, set())
        if note.code == "node-cleared":
            suspected.discard(node)
        elif note.code in ("node-suspected", "node-gone", "node-left") and node not in suspected:
            suspected.add(node)
            is_fair = note.code == "node-left" or not _meets_outage(host, node, local_time)
            is_fair = is_fair or waive(self.reached, Waiver.WRONG_CLOCK, "clock" in host.waived)
            require(is_fair, "no node is suspected during its announced outage", host.name, node)

    def on_killed(self, host: Host) -> None:
        self._suspected.pop(host.id, None)


def _meets_outage(host: Host, node: NodeId, at: Instant) -> bool:
    """Return whether `host` holds a statement in which `node` announces an outage at that time."""
    entry = host.running.gossip.tables().statements.get(tag_of(node, f"outages/{node}"))
    schedule = None if entry is None else entry.statement.body
    if not isinstance(schedule, OutageSchedule):
        return False
    return any(outage.begin <= at < outage.finish for outage in schedule.outages)
