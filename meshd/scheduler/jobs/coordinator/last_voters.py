"""Fallback placement of a verification copy when every trusted node has already run the shard."""

from dataclasses import dataclass

from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.coordinator.verification import nodes_to_ask_again
from meshd.scheduler.jobs.states import Phase
from meshd.scheduler.placement.constraints import PlacementConstraints
from meshd.scheduler.placement.node_loads import LoadTable
from meshd.scheduler.placement.request import PlacementRequest
from protocols.types import Instant, NodeId


@dataclass(frozen=True, slots=True)
class LastVoters:
    """Chooses a node for a tie-breaking run from the nodes that normal placement excludes."""

    loads: LoadTable
    constraints: PlacementConstraints

    def choose(self, job: ActiveJob, number: int, now: Instant) -> NodeId | None:
        """Return a node to run the verification copy in row `number`, or None if there is none.

        A node that is distrusted for an earlier wrong result, but has not run this shard, is
        preferred over a node that has already run the shard.
        """
        nodes = [
            n
            for n in self._nodes(job, number, now)
            if n not in job.watches[number].setbacks.avoided
        ]
        if not nodes:
            return None
        spec = job.row.spec
        own = job.spec_of(number)
        request = PlacementRequest(
            job.name, spec, spec.work(own), (number,), job.sink, own={number: own}
        )
        able = self.loads.voters(nodes, request.work.kind, job.sink, now)
        refused = self.constraints.reasons(request, able, now)
        return next((each.node for each in able if each.node not in refused), None)

    def _nodes(self, job: ActiveJob, number: int, now: Instant) -> list[NodeId]:
        shard = job.shard_of(number)
        if len(job.copies[shard]) == 1 or shard in job.outputs:
            return []
        runs = [job.shards[copy] for copy in job.copies[shard] if job.shards[copy].holder]
        holders = {run.holder for run in runs}
        fresh = [node for node in self.loads.reputation.distrusted(now) if node not in holders]
        if len(holders) < job.voting_rule(shard).agree:
            return fresh
        if any(run.phase is not Phase.FINISHED for run in runs):
            return []  # The runs in progress may still reach agreement.
        return [*fresh, *nodes_to_ask_again(runs, job.row.spec.tolerance)]
