"""Lets observers read the archived jobs of a simulated node, without the node noticing."""

from meshd.core import RowsRead
from meshd.node.node import Node
from meshd.scheduler.jobs.archive import stored_view
from meshd.scheduler.jobs.states import JobView
from protocols.types import JobId
from sim.engine.host import Host


def recorded_job(host: Host, node: Node, name: JobId) -> JobView | None:
    """Return an attempt from a node's coordinator or, if it is archived, from the host's disk."""
    archive = node.scheduler.archive
    if name not in archive.stubs.by_name:
        return node.scheduler.coordinator.find(name)
    read = RowsRead(tuple((key, host.rows.get(key)) for key in archive.keys_of(name)))
    return stored_view(name, read, host.id)
