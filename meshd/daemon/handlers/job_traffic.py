"""Adds up the bytes that a job has sent up, down and across lasers."""

from collections.abc import Callable, Mapping, Sequence

from meshd.cluster.blob_traffic import is_in_orbit, total_traffic
from meshd.cluster.cluster import Cluster
from meshd.daemon.api.schema.jobs import JobTraffic
from meshd.node.requests.job_waits import counted
from meshd.routing.router import Router
from meshd.scheduler.jobs.job_ids import is_child
from meshd.scheduler.jobs.states import JobView, Phase, ShardRow
from protocols.job import Traffic
from protocols.receipt import WorkReceipt, read_receipt
from protocols.types import Cid, NodeId


def measured_traffic(
    router: Router,
    cluster: Cluster,
    view: JobView,
    guardians: Sequence[NodeId],
    copies: Mapping[NodeId, Traffic],
    size_of: Callable[[Cid], int | None],
) -> JobTraffic:
    """Return the traffic of a job's finished runs, of its results and of its guardians' copies.

    Args:
        guardians: The nodes that hold the job, starting with its coordinator.
        copies: The traffic that each guardian has reported for its copy of the job's files.
        size_of: Returns the size of a blob that is stored on this node, or None.
    """
    done = [row for row in view.rows if row.phase in (Phase.FINISHED, Phase.DELIVERED)]
    runs = [(row, read_receipt(row.receipt)) for row in done if row.receipt]
    byte_hops = sum(row.byte_hops + receipt.input_byte_hops for row, receipt in runs)
    shards = [row for row in view.rows[: view.size] if not row.reused]
    unsigned = sum(row.phase is Phase.DELIVERED and row.receipt is None for row in shards)
    unknown = [f"{counted(unsigned, 'shard')} without a receipt at this node"] if unsigned else []
    if hosted := sum(is_child(receipt.job) for _, receipt in runs):
        unknown.append(f"the transfers to the hosts of {counted(hosted, 'shard')} in child jobs")
    if not cluster.geometry.names:
        return JobTraffic(None, None, None, byte_hops, unknown)
    unmeasured = sum(
        row.traffic is None and not all(map(cluster.directory.knows, (receipt.node, guardians[0])))
        for row, receipt in runs
        if receipt.input_byte_hops and not is_child(receipt.job)
    )
    if unmeasured:
        unknown.append(f"the inputs of {counted(unmeasured, 'shard')} on unknown or outdated nodes")
    results = [_result_traffic(router, cluster, view.sink, *run, size_of) for run in runs]
    if unsized := results.count(None):
        unknown.append(f"{counted(unsized, 'result')} with files that only the sink has")
    silent = [node for node in guardians if node != view.row.home and node not in copies]
    if silent and view.row.spec.cids:
        unknown.append(f"the copies of {counted(len(silent), 'guardian')}")
    total = total_traffic([*(row.traffic for row in view.rows), *results, *copies.values()])
    figures = (total.up_bytes, total.down_bytes, total.laser_bytes)
    up, down, laser = (None if unknown and not figure else figure for figure in figures)
    return JobTraffic(up, down, laser, byte_hops, unknown)


def _result_traffic(
    router: Router,
    cluster: Cluster,
    sink: NodeId,
    row: ShardRow,
    receipt: WorkReceipt,
    size_of: Callable[[Cid], int | None],
) -> Traffic | None:
    """Divide the byte hops that a sink reported for a result among the kinds of link.

    The result is taken to have crossed between ground and orbit no more often than it had to.
    Returns None if its size is not known here.
    """
    if not row.byte_hops:
        return Traffic()
    archives = [size_of(cid) for cid in row.out_files or ()]
    if None in archives:
        return None
    size = min(row.byte_hops, receipt.output_bytes + sum(filter(None, archives)))
    directory = cluster.directory
    grounded = [not is_in_orbit(directory, node) for node in (receipt.node, sink)]
    # A node without a site is wired to a station, and that link is of none of the three kinds.
    wired = sum(
        is_grounded and directory.site(node) is None
        for node, is_grounded in zip((receipt.node, sink), grounded, strict=True)
    )
    up, down = (size * is_grounded for is_grounded in grounded)
    rest = row.byte_hops - up - down - wired * size
    if rest < 0 and all(grounded):
        return Traffic()
    rest = max(0, rest)
    if router.has_lasers:
        return Traffic(up, down, rest)
    return Traffic(up + rest // 2, down + rest // 2)
