"""Carries out a node's effects on the links, the disk and the workers of a daemon."""

from collections.abc import Callable

import trio

from meshd.core import (
    CloseLink,
    DeleteResidentFolder,
    Effect,
    EndResident,
    Event,
    FindPath,
    KeepEnvironments,
    OpenLink,
    PayloadOffered,
    ProbeGpu,
    ReadRows,
    ReadTails,
    ReportJob,
    RowsRead,
    RunResident,
    RunShard,
    SendFrame,
    StopShard,
    TailsRead,
)
from meshd.core.ports import StoreBlocked
from meshd.daemon.blob_disk import BlobDisk
from meshd.daemon.commit_queue import RETRY_COMMIT_S, CommitQueue
from meshd.daemon.delayed_acks import DelayedAcks
from meshd.daemon.disk_watch import DiskWatch
from meshd.daemon.node_ports import NodePorts
from meshd.network.blobs.disk_effects import (
    DISK_EFFECTS,
)
from protocols.errors import MeshError
from protocols.priority import Priority
from protocols.types import LinkId


class EffectPerformer:
    """Passes each effect of a node to the port that performs it, and posts the results as events.

    Args:
        disk: The watch over the daemon's disk.
        blob_disk: The queue of the effects on blobs.
        acks: The delayed acknowledgements, which leave before any other frame on their link.
        post: Queues an event for the node.
        report: Receives the effects that only inform the daemon of something.
        on_committed: Is called after each commit.
    """

    _ports: NodePorts
    """The I/O interfaces that were passed to `attach`."""

    def __init__(
        self,
        disk: DiskWatch,
        blob_disk: BlobDisk,
        acks: DelayedAcks,
        *,
        post: Callable[[Event], None],
        report: Callable[[Effect], None],
        on_committed: Callable[[], None],
    ) -> None:
        self.commits = CommitQueue(disk, self._perform_one, on_committed)
        self._disk = disk
        self._blob_disk = blob_disk
        self._acks = acks
        self._post = post
        self._report = report

    def attach(self, ports: NodePorts, nursery: trio.Nursery) -> None:
        """Take the ports, and the nursery for effects that wait. This must precede `perform`."""
        self._ports = ports
        self._start_task = nursery.start_soon

    def perform(self, effects: list[Effect]) -> None:
        """Perform effects in order. Those that follow a `Persist` wait for its commit."""
        self.commits.perform(effects)

    def send_acks(self, link: LinkId) -> None:
        """Send the acknowledgements that are being delayed on a link."""
        for frame in self._acks.take(link):
            self._ports.links.send(link, frame, Priority.CONTROL)

    def _perform_one(self, effect: Effect) -> None:
        ports = self._ports
        match effect:
            case SendFrame(link=link, frame=frame, priority=priority):
                self.send_acks(link)
                ports.links.send(link, frame, priority)
            case OpenLink(node=node, addresses=addresses):
                ports.links.open(node, addresses)
            case CloseLink(link=link, code=code):
                self.send_acks(link)
                ports.links.close(link, code)
            case RunShard() | StopShard() | ReadTails():
                self._order_workers(effect)
            case RunResident() | EndResident() | DeleteResidentFolder() | KeepEnvironments():
                ports.on_resident(effect)
            case ReportJob():
                ports.on_work(effect)
                self._report(effect)
            case for_disk if isinstance(for_disk, DISK_EFFECTS):
                self._blob_disk.add(for_disk)
            case ReadRows(keys=keys):
                self._start_task(self._read_for_node, keys)
            case FindPath():
                self._start_task(self._find_path, effect)
            case ProbeGpu(device=device) if ports.probe_gpu is not None:
                self._start_task(ports.probe_gpu, device)
            case PayloadOffered():
                self._post(effect)
            case _:
                self._report(effect)

    async def _find_path(self, request: FindPath) -> None:
        assert self._ports.find_path is not None
        self._post(await self._ports.find_path(request))

    def _order_workers(self, effect: RunShard | StopShard | ReadTails) -> None:
        ports = self._ports
        match effect:
            case RunShard():
                self._disk.on_use()
                ports.workers.run(effect)
                ports.on_work(effect)
            case ReadTails(runs=runs):
                self._post(TailsRead(effect, tuple(map(ports.workers.tail, runs))))
            case StopShard(run=run):
                ports.workers.stop(run)
                ports.on_work(effect)

    async def _read_for_node(self, keys: tuple[str, ...]) -> None:
        """Answer a `ReadRows`, retrying for as long as the store is blocked."""
        while True:
            try:
                return self._post(await self.commits.read_rows(keys, self._ports.store))
            except StoreBlocked:
                await trio.sleep(RETRY_COMMIT_S)
            except MeshError:  # A peer can cause this read, and the node reports the damage.
                return self._post(RowsRead(tuple((key, b"") for key in keys)))
