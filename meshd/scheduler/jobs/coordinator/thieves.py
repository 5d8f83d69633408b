"""The coordinator's side of work stealing: the node to which a queued shard moves."""

from meshd.cluster.cluster import Cluster
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.job_ids import is_child
from meshd.scheduler.placement.broker import NODES_MAX
from meshd.scheduler.placement.constraints import PlacementConstraints, regions_of
from meshd.scheduler.placement.estimates import claimed_ns
from meshd.scheduler.placement.node_loads import LoadTable
from protocols.types import Instant, NodeId


def choose_thief(
    job: ActiveJob, number: int, proposed: NodeId, cluster: Cluster, loads: LoadTable, now: Instant
) -> NodeId | None:
    """Return the node to which a row may move from its holder's queue, or None if it must stay.

    The neighbourhoods of child jobs overlap at their edges, where a holder may propose a node that
    the child's host does not know. The nearest idle node that it knows then gets the shard. So it
    does if the proposed node is outside the job's region, of which the holder knows nothing.
    """
    spec = job.row.spec
    work = spec.work(job.spec_of(number))
    holder = job.shards[number].holder
    assert holder is not None
    constraints = PlacementConstraints(cluster)
    end = now + claimed_ns(work, job.spec_of(number))

    def is_inside(node: NodeId) -> bool:
        return not constraints.position_reason(spec.placement, node, now, end)

    def is_eligible(node: NodeId) -> bool:
        return (
            may_move(job, number, node, now)
            and not loads.speeds.is_much_slower(node, holder, now)
            and not constraints.permanent_reasons(spec, (node,), work)
            and loads.accepts(node, work.kind, job.sink, now)
            and is_inside(node)
        )

    if is_eligible(proposed):
        return proposed
    if not is_child(job.name) or (proposed in cluster.directory.members and is_inside(proposed)):
        return None
    # The substitute may turn out to be busy too, and must then not pass the shard back.
    job.watches[number].avoid((holder,), now)
    near = loads.candidates_in_contact(work.kind, now, NODES_MAX)
    return next((each.node for each in near if not each.wait_ns and is_eligible(each.node)), None)


def may_move(job: ActiveJob, number: int, thief: NodeId, now: Instant) -> bool:
    """Return whether a coordinator may move row `number` of a job to the node that asked for work.

    A shard stays if its node was chosen to spread the job, or for a region or sunlight. The latter
    does not hold in a child job, whose siblings may have chosen the same node. A shard never
    moves to a node that has failed it or holds a verification copy. A node that only declined it,
    for example during a drain, may take it once the time that it gave has passed.
    """
    placement = job.row.spec.placement
    if placement.spread or (regions_of(placement) and not is_child(job.name)):
        return False
    if any(job.shards[copy].holder == thief for copy in job.copies[job.shard_of(number)]):
        return False
    return job.watches[number].setbacks.allows_move(thief, now)
