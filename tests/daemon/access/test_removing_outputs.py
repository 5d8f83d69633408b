"""Only a daemon's owner removes outputs without a record, and never another operator's."""

import pytest

from meshd.core import FileRemoved
from meshd.daemon.api.schema.jobs import RemoveJobRequest
from protocols.removal import RemoveJobs
from tests.daemon import operator_meshes
from tests.daemon.access.shared_daemon import ECHO, SharedDaemon, code_of
from tests.daemon.conftest import until
from tests.daemon.operator_meshes import member

fast_group = operator_meshes.fast_group

pytestmark = pytest.mark.long


async def leave_outputs(shared: SharedDaemon) -> str:
    """Run a job that publishes, remove its record, and return its identity."""
    token = shared.token("work")
    assert await shared.outcome(token, "jobs", "old", **ECHO, publish="left") == "ok"
    await until(lambda: shared.daemon.api.jobs.get("old").status == "completed")
    identity = shared.daemon.api.jobs.get("old").identity
    assert code_of(await shared.ask(token, "POST", "jobs/old/remove", {})) == "ok"
    return identity


async def test_a_user_cannot_force_the_removal_of_outputs_without_a_record(fast_group) -> None:
    shared = await SharedDaemon(fast_group).start()
    job = await leave_outputs(shared)
    removals = shared.daemon.node.scheduler.removals
    body = {"outputs": True, "force": True}
    answer = await shared.ask(shared.token("read", "manage"), "POST", f"jobs/{job}/remove", body)
    assert answer.is_error and removals.unrecorded_outputs(job)
    await shared.daemon.api.job_removal.remove(job, RemoveJobRequest(**body))
    assert not removals.unrecorded_outputs(job)


@pytest.mark.parametrize("operator", ["ours", "theirs"])
async def test_a_holder_removes_outputs_only_for_its_own_operator(fast_group, operator) -> None:
    shared = await SharedDaemon(fast_group).start()
    job = await leave_outputs(shared)
    by = getattr(shared, operator)
    other = await member(fast_group, "b", shared.ours, shared.theirs, by=by)
    fast_group.join(shared.daemon, other)
    node = shared.daemon.node
    await until(lambda: node.trust.operator_of(other.node.cluster.directory.me) == by.id)
    removals = node.scheduler.removals
    request = RemoveJobs((), outputs=tuple(removals.unrecorded_outputs(job)))
    effects = removals.on_request(
        other.node.cluster.directory.me, request, fast_group.shared.clock.now()
    )
    assert any(isinstance(each, FileRemoved) for each in effects) == (operator == "ours")
