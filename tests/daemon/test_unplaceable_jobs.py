"""Tests that a job is refused at once if no current member of the mesh can run it."""

import pytest

from meshd.daemon.api.schema.jobs import SubmitJobRequest
from meshd.daemon.api.schema.services import StartServiceRequest
from meshd.host.config import Config
from protocols.errors import MeshError
from protocols.types import MINUTE
from tests.daemon.conftest import DaemonGroup, until

TURN = {"name": "s", "kind": "command", "shards": [{"command": ["true"]}]}
"""A trivial job with one shard, which is also valid as a service."""

LONDON = {"latitude_deg": 51.5, "longitude_deg": -0.1, "radius_km": 1_000.0}
"""The region within 1,000 km of London, as it is written in a job."""


@pytest.mark.long
async def test_nodes_that_left_or_are_excluded_are_no_candidates(group: DaemonGroup) -> None:
    a, b, c = [await group.up(name, Config(name=name, allow_command=True)) for name in "abc"]
    group.join(a, b)
    group.join(a, c)
    loads = a.node.scheduler.loads
    clock = group.shared.clock
    await until(lambda: len(loads.view(clock.now())) == 3)
    b.stop()
    await until(lambda: a.node.membership.verdict(b.identity.node_id) == "left")
    others = {node.name: node.why for node in a.api.placement.plan(SubmitJobRequest(TURN)).others}
    assert others["b"] == "it has left"
    with pytest.raises(MeshError, match="2 of the 2 nodes known here run work of kind 'command'"):
        await a.api.jobs.submit(SubmitJobRequest({**TURN, "verify": "vote:3"}))
    for _ in range(3):  # excluded for 16 minutes
        loads.penalize(c.identity.node_id, clock.now())
    short = {**TURN, "deadline_s": 60.0}
    with pytest.raises(MeshError, match="of the 1 nodes known here"):
        await a.api.jobs.submit(SubmitJobRequest({**short, "placement": {"nodes": ["c"]}}))
    await a.api.jobs.submit(SubmitJobRequest({**short, "verify": "dup"}))  # it still has a vote
    assert loads.reputation.trusts(c.identity.node_id, clock.now() + 17 * MINUTE)


@pytest.mark.parametrize("placement", [{"region": LONDON}, {"sunlit": True}])
async def test_placement_by_orbits_is_refused_where_none_are_known(
    group: DaemonGroup, placement: dict[str, object]
) -> None:
    a = await group.up("a", Config(name="a", allow_command=True))
    with pytest.raises(MeshError, match="no orbits are known") as refused:
        await a.api.jobs.submit(SubmitJobRequest({**TURN, "placement": placement}))
    assert refused.value.code == "no-candidates"
    with pytest.raises(MeshError, match="no orbits are known"):
        await a.api.services.start(StartServiceRequest("s", {**TURN, "placement": placement}, 1.0))
