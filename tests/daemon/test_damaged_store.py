"""A daemon whose store is damaged starts, and other nodes learn of the loss."""

import pytest

from meshd.daemon.health import node_problems
from meshd.daemon.problems import problems_at_start
from meshd.node.health.own_problems import DAMAGE_ROW
from tests.daemon.conftest import until

pytestmark = pytest.mark.long


async def test_a_daemon_starts_from_a_ruined_store_and_reports_it_once(group) -> None:
    ground = await group.up("ground")
    path = (await group.up("sat")).store.path
    await group.kill("sat")
    path.write_bytes(b"no database at all" * 1_000)
    sat = await group.up("sat")
    assert [each.code for each in problems_at_start(sat.context)] == ["store-damaged"]
    group.join(sat, ground)
    await until(lambda: bool(node_problems(ground.context, sat.context.me)))
    await sat.driver.wait_for_commits()
    assert not await sat.store.read((DAMAGE_ROW.prefix,))
    await group.kill("sat")
    again = await group.up("sat")
    for context in (ground.context, again.context):
        (problem,) = node_problems(context, sat.context.me)
        assert (problem.code, problem.count) == ("store-damaged", 1)
