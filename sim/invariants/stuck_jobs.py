"""The jobs that cannot end, for want of guardians or of room, and their blobs and packets."""

import msgspec

import protocols
from meshd.core import OwnerKind
from meshd.network.forwarding.batching import PARCEL_PORT
from meshd.network.forwarding.compression import expanded
from meshd.node.node import Node
from meshd.scheduler.jobs.guardian.replicator import GUARD_PORT
from meshd.scheduler.jobs.states import JobStatus
from meshd.scheduler.placement.messenger import JOB_PORT
from protocols.blob import BLOB_PORT
from protocols.forward import Packet
from protocols.guard import NodeHeartbeat, NodeHeartbeatReply
from protocols.job import Bid, Probe
from protocols.types import Cid, JobId
from sim.engine.host import Host
from sim.engine.simulator import Simulator
from sim.invariants.encryption import plain_text_of
from sim.outcomes.recorder import OutcomeRecorder, job_view

WORKING_KINDS = (
    OwnerKind.JOB,
    OwnerKind.CHECKPOINT,
    OwnerKind.GUARDIAN,
    OwnerKind.ARRIVING_COPY,
    OwnerKind.SHARD,
    OwnerKind.CHILD,
    OwnerKind.LISTING,
    OwnerKind.OUTPUTS,
    OwnerKind.STAGED,
)
"""The kinds of owners that hold a blob only until their job ends. Their keys begin with its id."""


def jobs_awaiting_room(simulator: Simulator, recorder: OutcomeRecorder) -> dict[JobId, str]:
    """Return the running jobs that need a node whose store is full, each with that node's name.

    A job needs its sink. A verified job also needs a second node on which to run.
    """
    hosts = [host for host in simulator.hosts.values() if host.node]
    waiting = {}
    for log in recorder.jobs.values():
        view = None if log.ended_at else job_view(hosts, log.job, log.node)
        if view is None or view.row.status is not JobStatus.RUNNING:
            continue
        spec = view.row.spec
        cids = [cid for cid in (spec.model, spec.shards[0].input) if cid]
        sizes = {cid: max(host.blobs.size(cid) or 0 for host in hosts) for cid in cids}
        full = [host for host in hosts if not _has_room(host, sizes)]
        lacks_workers = len(hosts) - len(full) < (1 if spec.verify == "none" else 2)
        for host in full:
            if lacks_workers or (host.id == view.sink and not _has_room(host, {})):
                waiting[log.job] = host.name
    return waiting


def _has_room(host: Host, sizes: dict[Cid, int]) -> bool:
    """Return whether these blobs and a tiny result fit beside what a node keeps for its users."""
    ledger = host.blobs.ledger
    if not ledger.bytes_max:
        return True
    owners = host.running.blobs.holds.owners
    kept = (cid for cid, kinds in owners.items() if kinds.keys() - set(WORKING_KINDS))
    stored = {cid: size for cid in kept if (size := host.blobs.size(cid))}
    needed = sum(map(ledger.space_for, (1, *(stored | sizes).values())))
    return needed <= ledger.bytes_max


class StuckJobs:
    """Tells what belongs to the given jobs, which may be unable to end until they expire."""

    def __init__(self, simulator: Simulator, jobs: set[JobId]) -> None:
        self._simulator = simulator
        self.jobs = jobs

    def count_holds(self, node: Node, cid: Cid) -> int:
        """Return the number of a blob's owners at a node that work for one of the jobs."""
        keys = (key for kind in WORKING_KINDS for key in node.blobs.holds.keys(kind, cid))
        names = (key[0] if isinstance(key, tuple) else key for key in keys)
        return sum(name.partition("/")[0] in self.jobs for name in names)

    def owns_packet(self, packet: Packet) -> bool:
        """Return whether all that a packet carries is sent for one of the jobs."""
        source = self._simulator.host_of(packet.source)
        if source is None or not self.jobs:
            return False
        hosts = (source, self._simulator.host_of(packet.destination))
        ends = [host.node for host in hosts if host and host.node]
        return self._owns_payload(packet.port, plain_text_of(packet, source), ends)

    def _owns_payload(self, port: str, payload: bytes, ends: list[Node]) -> bool:
        if port == PARCEL_PORT:
            parts = protocols.PARCEL.decode(payload).parts
            return all(self._owns_payload(part.port, part.payload, ends) for part in parts)
        payload = expanded(port, payload)
        if port == BLOB_PORT:
            held = ((node, cid) for node in ends for cid in node.blobs.holds.owners)
            return any(_names(payload, cid) and self.count_holds(node, cid) for node, cid in held)
        if _is_shared_by_jobs(port, payload):
            return any(not self.jobs.isdisjoint(node.scheduler.replicator.live) for node in ends)
        return any(_names(payload, job) for job in self.jobs)


def _names(payload: bytes, name: str) -> bool:
    """Return whether a message has a field, at any depth, whose whole value is `name`."""
    return msgspec.msgpack.encode(name) in payload


def _is_shared_by_jobs(port: str, payload: bytes) -> bool:
    """Return whether a payload is a message that a running job causes without being named in it."""
    if port == GUARD_PORT:
        return isinstance(protocols.GUARD.decode(payload), NodeHeartbeat | NodeHeartbeatReply)
    return port == JOB_PORT and isinstance(protocols.JOB.decode(payload), Probe | Bid)
