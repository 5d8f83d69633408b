"""The choice of the stored blob in which a `flip-bit` fault flips a bit."""

from collections.abc import Iterable, Iterator

from meshd.network.files.names import matches
from meshd.node.node import Node
from protocols.types import Cid
from sim.engine.host import Host
from sim.scenario.actions import BlobKind


def intact_blobs(host: Host, kind: BlobKind, pattern: str = "**") -> list[Cid]:
    """Return the sorted CIDs of a host's blobs of one kind that are neither empty nor damaged.

    The kind of a blob is known only while its node runs.

    Args:
        pattern: The names of the published files that count for the kind "file".
    """
    store = host.blobs
    node = host.node
    cids: Iterable[Cid]
    if kind == "any":
        cids = store.cids()
    elif node is None:
        cids = ()
    elif kind == "file":
        cids = (file.cid for file in node.files.view() if matches(pattern, file.name))
    else:
        cids = _programs(node) if kind == "program" else _results(node)
    return sorted({cid for cid in cids if store.size(cid) and cid not in store.flipped})


def _programs(node: Node) -> Iterator[Cid]:
    for duty in node.standing_member.view():
        yield from duty.program
    for standing in node.standing.jobs.values():
        yield from standing.row.order.spec.cids
    for rollout in node.residents.origin.rollouts.values():
        yield from rollout.cids
    for copy in node.residents.member.installed():
        yield from copy.row.cids
    for job in node.scheduler.coordinator.store.jobs.values():
        if job.row.spec.model:
            yield job.row.spec.model


def _results(node: Node) -> Iterator[Cid]:
    for duty in node.standing_member.view():
        for task in duty.tasks:
            yield from task.cids
    for standing in node.standing.jobs.values():
        for result in standing.results.values():
            yield from result.outcome.cids
    for row in node.scheduler.sink.rows.values():
        yield row.output
