"""Attribution of blobs and packets to the jobs that have lost a majority of their guardians."""

from __future__ import annotations

import msgspec

import protocols
from meshd.core import OwnerKind
from meshd.network.blobs.disk_effects import BLOB_PORT
from meshd.network.forwarding.batching import PARCEL_PORT
from meshd.node.node import Node
from meshd.scheduler.jobs.guardian.replicator import GUARD_PORT
from meshd.scheduler.placement.messenger import JOB_PORT
from protocols.forward import Packet
from protocols.guard import NodeHeartbeat, NodeHeartbeatReply
from protocols.job import Bid, Probe
from protocols.types import Cid, JobId
from sim.engine.simulator import Simulator
from sim.invariants.encryption import plain_text_of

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


class StuckJobs:
    """Tells what belongs to the given jobs, which may be unable to end until they expire."""

    def __init__(self, simulator: Simulator, jobs: set[JobId]) -> None:
        self._simulator = simulator
        self._jobs = jobs

    def count_holds(self, node: Node, cid: Cid) -> int:
        """Return the number of a blob's owners at a node that work for one of the jobs."""
        keys = (key for kind in WORKING_KINDS for key in node.blobs.holds.keys(kind, cid))
        names = (key[0] if isinstance(key, tuple) else key for key in keys)
        return sum(name.partition("/")[0] in self._jobs for name in names)

    def owns_packet(self, packet: Packet) -> bool:
        """Return whether all that a packet carries is sent for one of the jobs."""
        source = self._simulator.host_of(packet.source)
        if source is None or not self._jobs:
            return False
        hosts = (source, self._simulator.host_of(packet.destination))
        ends = [host.node for host in hosts if host and host.node]
        return self._owns_payload(packet.port, plain_text_of(packet, source), ends)

    def _owns_payload(self, port: str, payload: bytes, ends: list[Node]) -> bool:
        if port == PARCEL_PORT:
            parts = protocols.PARCEL.decode(payload).parts
            return all(self._owns_payload(part.port, part.payload, ends) for part in parts)
        if port == BLOB_PORT:
            held = ((node, cid) for node in ends for cid in node.blobs.holds.owners)
            return any(_names(payload, cid) and self.count_holds(node, cid) for node, cid in held)
        if _is_shared_by_jobs(port, payload):
            return any(not self._jobs.isdisjoint(node.scheduler.replicator.live) for node in ends)
        return any(_names(payload, job) for job in self._jobs)


def _names(payload: bytes, name: str) -> bool:
    """Return whether a message has a field, at any depth, whose whole value is `name`."""
    return msgspec.msgpack.encode(name) in payload


def _is_shared_by_jobs(port: str, payload: bytes) -> bool:
    """Return whether a payload is a message that a running job causes without being named in it."""
    if port == GUARD_PORT:
        return isinstance(protocols.GUARD.decode(payload), NodeHeartbeat | NodeHeartbeatReply)
    return port == JOB_PORT and isinstance(protocols.JOB.decode(payload), Probe | Bid)
