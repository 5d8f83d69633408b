"""The machines of a node cannot be built without the parts that they must share."""

from inspect import signature

import pytest

from meshd.network.gossip.gossip import Gossip
from meshd.scheduler.jobs.coordinator.coordinator import JobCoordinator
from meshd.scheduler.jobs.holder.shard_runner import ShardRunner
from meshd.scheduler.jobs.scheduler import Scheduler
from meshd.scheduler.jobs.sink.sink import Sink


@pytest.mark.parametrize("machine", [Scheduler, JobCoordinator, ShardRunner, Sink, Gossip])
def test_only_what_a_real_node_can_lack_has_a_default(machine: type) -> None:
    parameters = signature(machine).parameters.values()
    optional = {each.name for each in parameters if each.default is not each.empty}
    assert optional <= {"zones", "placement"}
