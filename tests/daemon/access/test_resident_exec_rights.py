"""Only the permission `manage` runs a command beside a resident program, by whichever way."""

import msgspec
import pytest

from meshd.daemon.access.decision import AccessPolicy, AccessQuery, Principal, decide
from meshd.daemon.access.programs import ProgramIdentity
from meshd.daemon.access.rules import rule_of
from meshd.daemon.access.work import RequestedWork
from protocols.client import Permit, Submit
from protocols.errors import MeshError
from protocols.jobspec import JobSpec
from tests.daemon import operator_meshes
from tests.daemon.access.shared_daemon import SLEEP, SharedDaemon, code_of
from tests.daemon.client_streams import ask

fast_group = operator_meshes.fast_group

REFUSED = "capability-refused"

EXEC = SLEEP | {"beside": "fire", "guardians": 1, "retries": 0, "placement": {"nodes": ["a"]}}

FIRE = ProgramIdentity("fire-0123456789abcdef", "fire")


def test_a_program_whose_other_jobs_need_no_token_is_refused() -> None:
    principal, route = Principal(user=FIRE.user, program=FIRE), "POST /v1/jobs"
    policy = AccessPolicy((), lambda *_: False, accepts_remote_jobs=True, has_public_jobs=True)
    spec = msgspec.convert(SLEEP, JobSpec)
    plain, beside = (
        AccessQuery(principal, rule_of(route), work=RequestedWork.from_spec("", each))
        for each in (spec, msgspec.structs.replace(spec, beside="fire"))
    )
    decide(plain, policy, 0)
    with pytest.raises(MeshError, match="needs the permission manage"):
        decide(beside, policy, 0)


@pytest.mark.long
async def test_a_user_without_manage_can_neither_submit_nor_retry(fast_group) -> None:
    shared = await SharedDaemon(fast_group).start()
    manager = shared.token("manage")
    worker = shared.token("work", "submit", user=shared.id_of(manager))
    program = {"name": "fire", "nodes": ["a"], "spec": SLEEP | {"resident": {}}}
    assert code_of(await shared.ask(manager, "POST", "/residents", program)) == "ok"

    for path in ("/jobs", "/jobs/run", "/jobs/check"):
        assert code_of(await shared.ask(worker, "POST", path, {"spec": EXEC})) == REFUSED
    spec = msgspec.convert(EXEC | {"placement": {"nodes": [shared.daemon.context.me]}}, JobSpec)
    assert (await ask(shared.daemon, Permit(worker), Submit("", spec))).code == REFUSED
    for token in (worker, manager):
        for way in ("services", "standing", "executors"):
            assert await shared.outcome(token, way, "other", **EXEC) in (REFUSED, "bad-job")
    lasting = program | {"name": "other", "spec": EXEC | {"resident": {}}}
    assert code_of(await shared.ask(manager, "POST", "/residents", lasting)) == "bad-job"

    assert await shared.outcome(manager, "jobs", "mend", **EXEC) == "ok"
    assert code_of(await shared.ask(worker, "POST", "/jobs/mend/cancel")) == "ok"  # It owns it.
    assert code_of(await shared.ask(worker, "POST", "/jobs/mend/retry")) == REFUSED
    assert code_of(await shared.ask(manager, "POST", "/jobs/mend/retry")) == "ok"
