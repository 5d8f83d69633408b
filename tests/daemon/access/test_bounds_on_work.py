"""Every bound of a token applies to every stage, and to every way of starting work."""

import biscuit_auth
import msgspec
import pytest
import trio

from meshd.daemon.access.owners import USERS_FILE
from meshd.daemon.api.auth import CapabilityBounds, attenuate
from protocols.client import Permit, Status, Submit
from protocols.jobspec import JobSpec, RegionSpec
from tests.daemon import operator_meshes
from tests.daemon.access.shared_daemon import ECHO, SLEEP, WAYS, SharedDaemon, code_of
from tests.daemon.client_streams import ask
from tests.daemon.conftest import until
from tests.host.adapters.client_harness import chunks

fast_group = operator_meshes.fast_group

pytestmark = pytest.mark.long

REFUSED = "capability-refused"

BOUNDS = {
    "kind": {"kinds": ("wasm",)},
    "slots": {"slots": 0},
    "priority": {"priority_max": 4},
    "regions": {"regions": (("there", RegionSpec(10, 20)),)},
}
"""Bounds that the tests' work exceeds, by a word of their refusals."""


async def test_each_bound_refuses_each_way_of_starting_work(fast_group) -> None:
    shared = await SharedDaemon(fast_group).start()
    for right in ("work", "manage"):
        wide = shared.token(right)
        assert await shared.outcome(wide, "jobs", right) == "ok"
        await shared.daemon.api.jobs.cancel(right)
        for word, bounds in BOUNDS.items():
            token = attenuate(wide, shared.ours.id, CapabilityBounds(**bounds))
            answers = [await shared.ask(token, "POST", f"/jobs/{right}/retry")]
            for way in WAYS:
                answers.append(await shared.ask(token, "POST", way, await shared.body(way, "new")))
            assert {(code_of(each), word in each.text) for each in answers} == {(REFUSED, True)}
        assert code_of(await shared.ask(wide, "POST", f"/jobs/{right}/retry")) == "ok"


def earlier_token(shared: SharedDaemon, code: str) -> str:
    """Sign Datalog as the releases up to 0.5.0 wrote it."""
    key = biscuit_auth.PrivateKey.from_bytes(shared.ours.seed(), biscuit_auth.Algorithm.Ed25519)
    return biscuit_auth.BiscuitBuilder(code).build(key).to_base64()


async def test_a_later_stage_must_be_of_an_allowed_kind(fast_group) -> None:
    shared = await SharedDaemon(fast_group).start()
    check = 'check if operation("put") or kind($k), {"wasm"}.contains($k);'
    earlier = earlier_token(shared, f'right("submit"); right("put"); {check}')
    for token in (earlier, shared.token("submit", "put", kinds=("wasm",))):
        module = (await ask(shared.daemon, Permit(token), *chunks(b"\0asm\1\0\0\0"))).cid
        plain = {"name": "j", "kind": "wasm", "model": module, "shards": [{}]}
        staged = plain | {
            "stage": "first",
            "stages": [{"name": "second", "kind": "command"}],
            "shards": [{}, {"command": ["true"], "stage": 1, "takes": [0]}],
        }
        refused, accepted = [
            await ask(shared.daemon, Permit(token), Submit("", msgspec.convert(spec, JobSpec)))
            for spec in (staged, plain)
        ]
        assert (refused.code, accepted.shards) == (REFUSED, 1)
        read = await ask(shared.daemon, Permit(token), Status(accepted.job), peer="another key")
        assert read.job == accepted.job


async def test_all_work_of_a_token_is_counted_across_a_restart(fast_group) -> None:
    shared = await SharedDaemon(fast_group).start()
    token = shared.token("work", slots=4)
    ends = {"jobs": "cancel", "services": "stop", "standing": "stop", "served": "stop"}
    for way in ends:
        assert await shared.outcome(token, way, way) == "ok"
    await shared.restart()
    assert await shared.outcome(token, "jobs", "jobs") == "ok"  # It repeats the first request.
    for way, end in ends.items():
        assert await shared.outcome(token, "jobs", f"after-{way}") == REFUSED
        assert code_of(await shared.ask(token, "POST", f"/{way}/{way}/{end}")) == "ok"
        assert await shared.outcome(token, "jobs", f"after-{way}") == "ok"


async def test_an_executor_and_its_workers_are_counted_once(fast_group) -> None:
    shared = await SharedDaemon(fast_group).start()
    token = shared.token("work", slots=2)
    running = shared.daemon.node.scheduler.coordinator.store.running
    async with shared.started(token, "executors", ""):
        await until(lambda: len(running) == 1)
        assert [await shared.outcome(token, "jobs", name) for name in "ab"] == ["ok", REFUSED]


async def test_cores_and_copies_count_as_slots(fast_group) -> None:
    shared = await SharedDaemon(fast_group).start()
    spec = SLEEP | {"limits": {"cores": 2}, "verify": "vote:3"}
    answer = await shared.ask(shared.token("work", slots=5), "POST", "/jobs", {"spec": spec})
    assert "would need 6 slots, and its limit is 5" in answer.text


async def test_simultaneous_requests_stay_within_the_bound(fast_group) -> None:
    shared = await SharedDaemon(fast_group).start()
    token = shared.token("work", slots=3)
    outcomes = []

    async def start(number: int) -> None:
        outcomes.append(await shared.outcome(token, WAYS[number % 3], f"n{number}"))

    async with trio.open_nursery() as nursery:
        for number in range(30):
            nursery.start_soon(start, number)
    assert sorted(outcomes) == [REFUSED] * 27 + ["ok"] * 3


async def test_work_whose_claim_cannot_be_saved_does_not_start(fast_group) -> None:
    shared = await SharedDaemon(fast_group).start()
    (shared.daemon.home / USERS_FILE).mkdir()
    token = shared.token("work", label="alice")
    assert await shared.outcome(token, "services", "one") == "unwritable-file"
    assert shared.daemon.api.services.all() == []
    assert await shared.outcome(token, "jobs", "one") == "ok"


async def test_an_updated_service_keeps_its_user_and_counts_against_its_token(fast_group) -> None:
    shared = await SharedDaemon(fast_group).start(slots=4)
    token = shared.token("work", slots=3)

    async def update(token: str, name: str, cores: int, program: str = "true") -> str:
        spec = ECHO | {"limits": {"cores": cores}, "shards": [{"command": [program]}]}
        return code_of(await shared.ask(token, "POST", f"/services/{name}/update", {"spec": spec}))

    for name in ("one", "two"):
        assert await shared.outcome(token, "services", name, **ECHO) == "ok"
    assert await update(token, "one", 3) == "capability-refused"
    assert await update(token, "one", 2, "false") == "command-failed"
    assert await update(token, "two", 2) == "ok"
    assert await update(shared.token("manage"), "two", 2) == "ok"
    assert await update(token, "one", 2) == "capability-refused"
    assert (await shared.ask(token, "GET", "/services/two")).json()["user"] == shared.id_of(token)


async def test_an_update_of_a_model_counts_only_its_new_slots(fast_group) -> None:
    shared = await SharedDaemon(fast_group).start()
    token = shared.token("work", slots=2)
    assert await shared.outcome(token, "served", "m") == "ok"

    async def update(**keys) -> str:
        body = await shared.body("served", "m") | keys
        return code_of(await shared.ask(token, "POST", "/served/m/update", body))

    assert await update(replicas=3) == REFUSED
    assert await update(replicas=2, dry_run=True) == "ok"
    assert await shared.outcome(token, "served", "other") == "ok"
    assert await update(replicas=2) == REFUSED
    assert await update(quota_hz=1) == "ok"
