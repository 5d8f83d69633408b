"""Checks that a sleeping Raft member never ignores what its own node knows of a failure."""

from meshd.node.subscribers import Part
from meshd.scheduler.replication.sleep import SLEEP_MAX_NS
from sim.engine.host import Host
from sim.invariants.invariant import Invariant, Step, require


class WatchfulSleep(Invariant):
    """Checks that groups sleep for a bounded time, and only on members that are not in doubt."""

    triggers = (Part.ROUTER,)

    def after_event(self, host: Host, step: Step) -> None:
        node = host.running
        directory = node.cluster.directory
        groups = [replica.sleep for replica in node.scheduler.replicator.idle.sleeping()]
        groups += [service.sleep for service in node.guarded.view()]
        for group in groups:
            for peer, pause in group.pauses.items():
                about = (host.name, group.raft.job, directory.name_of(peer))
                epochs = (directory.presence_at(host.id), directory.presence_at(peer))
                is_trusted = peer not in directory.verdicts and pause.epochs == epochs
                require(is_trusted, "a suspicion or a restart wakes a Raft group", *about)
                others = group.raft.others
                can_sleep = all(map(directory.knows, others))
                require(can_sleep, "a group with an unknown member stays awake", *about)
                latest = step.local_time + group.raft.pace.stretch(SLEEP_MAX_NS)
                require(pause.until <= latest, "the sleep of a Raft group ends", *about)
