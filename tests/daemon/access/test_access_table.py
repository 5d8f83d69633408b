"""Every route and every client request answers each kind of caller as `access_table.py` says."""

import re
from typing import get_args

import httpx
import msgspec
import pytest

from meshd.daemon.access.rules import RULES, SOCKET_ONLY, rule_of
from meshd.daemon.api.auth import CapabilityBounds, Permission, attenuate
from meshd.daemon.api.routes import control_app
from meshd.daemon.api.server import CapabilityGuard
from meshd.daemon.operations import OPERATIONS, describe
from protocols.cid import cid_of
from protocols.client import (
    BlobStreamMessage,
    Failure,
    Get,
    JobStreamMessage,
    Permit,
    Result,
    Status,
    Submit,
)
from protocols.jobspec import JobSpec
from protocols.join import Join
from tests.daemon import operator_meshes
from tests.daemon.access.access_table import ALLOWED, CALLERS
from tests.daemon.access.shared_daemon import ECHO, SharedDaemon, code_of
from tests.daemon.client_streams import STRANGER, ask
from tests.daemon.conftest import until
from tests.host.adapters.client_harness import chunks

fast_group = operator_meshes.fast_group

NOT_REQUESTS = {"Permit", "State", "Outputs", "Kept", "Failure"}

REFUSALS = {
    "none": "no-capability",
    "revoked": "capability-revoked",
    "another-operator": "bad-capability",
}
"""The code with which a caller is refused, unless it is "capability-refused"."""

SAMPLES = {"string": "x", "integer": 1, "number": 1, "boolean": True, "object": {}, "null": None}


def routes(document: dict) -> dict[str, dict]:
    paths = document["paths"].items()
    return {f"{verb.upper()} {path}": route for path, each in paths for verb, route in each.items()}


@pytest.mark.long
def test_every_request_has_a_row_and_a_rule() -> None:
    messages = (*get_args(JobStreamMessage), *get_args(BlobStreamMessage), Join)
    clients = {f"libp2p {name}" for name in {each.__name__ for each in messages} - NOT_REQUESTS}
    assert set(ALLOWED) == {*routes(describe()), *clients}
    assert set(RULES) == {*(each.request for each in OPERATIONS), *clients}


def test_a_request_without_a_rule_is_closed() -> None:
    assert rule_of("GET /v1/future") == SOCKET_ONLY


def test_every_route_that_takes_a_job_describes_its_work() -> None:
    undescribed = {
        operation.path
        for operation in OPERATIONS
        for record in operation.records.values()
        if "spec" in getattr(record, "__struct_fields__", ()) and operation.starts is None
    }
    assert undescribed == {"/v1/jobs/plan"}  # It only predicts.


def sample(schema: dict, document: dict):
    """Return a small value that a JSON schema accepts."""
    if "$ref" in schema:
        return sample(document["components"]["schemas"][schema["$ref"].split("/")[-1]], document)
    if "anyOf" in schema:
        return sample(schema["anyOf"][0], document)
    if "enum" in schema:
        return schema["enum"][0]
    if "properties" in schema:
        return {key: sample(schema["properties"][key], document) for key in schema["required"]}
    if "contentEncoding" in schema:
        return ""
    if schema["type"] == "array":
        return [sample(schema["items"], document) for _ in range(schema.get("minItems", 0))]
    return SAMPLES[schema["type"]]


async def tokens_of(shared: SharedDaemon) -> dict[str, str]:
    everything = get_args(Permission)
    work = shared.token("work")
    user = shared.id_of(work)
    revoked = shared.token(*everything, user=user)
    await shared.revoke(revoked)
    return {
        "none": "",
        "read": shared.token("read"),
        "manage": shared.token("read", "manage"),
        "infer": shared.token("infer"),
        "work": work,
        "grant": shared.token("submit", "put", user=user),
        "narrowed": attenuate(work, shared.ours.id, CapabilityBounds(kinds=("wasm",))),
        "expired": shared.token(*everything, user=user, until=shared.group.shared.clock.now()),
        "revoked": attenuate(revoked, shared.ours.id, CapabilityBounds(slots=99)),
        "another-user": shared.token("work"),
        "another-operator": shared.token(*everything, user=user, by=shared.theirs),
    }


def expected(request: str) -> dict[str, str]:
    refusal = "capability-refused" if ALLOWED[request] else "unknown-path"
    return {who: "ok" if who in ALLOWED[request] else REFUSALS.get(who, refusal) for who in CALLERS}


def harmless_api(shared: SharedDaemon) -> httpx.AsyncClient:
    """Return a client of the daemon's real guard, before handlers that change nothing."""
    api = shared.daemon.api
    guard = shared.daemon.guard
    descriptions = {operation.starts for operation in OPERATIONS}

    async def reached(**arguments) -> dict:
        return {}

    def bind(handler):
        return api.bind(handler) if handler in descriptions else reached

    app = control_app(OPERATIONS, bind, guard.around)
    transport = httpx.ASGITransport(CapabilityGuard(app, guard.check_bearer, api.paths))
    return httpx.AsyncClient(transport=transport, base_url="http://localhost")


async def arguments(shared: SharedDaemon, request: str, route: dict, document: dict) -> dict:
    """Return a valid request for a route, about the objects that are named after their paths."""
    method, path = request.split()
    way = path.removeprefix("/v1/").split("/")[0]
    (executor,) = shared.daemon.context.owners.inventories["executor"]()
    names = {"job": way, "service": way, "name": way, "model": "served", "executor": executor}
    required = (each for each in route["parameters"] if each["required"] and each["in"] == "query")
    content = route.get("requestBody", {}).get("content", {})
    body = {"model": "served"} if content else None
    if "application/json" in content:
        body = sample(content["application/json"]["schema"], document)
        if path.endswith(("update", "}/check")) and way != "served":
            body = {"spec": ECHO}
        elif path == "/v1/residents":
            body |= {"spec": ECHO}
        elif body.keys() & {"spec", "parts"} and not path.endswith("plan"):
            body = await shared.body(way, "new")
    return {
        "method": method,
        "url": re.sub(r"{(\w+)}", lambda match: names.get(match[1], "1"), path),
        "params": {each["name"]: sample(each["schema"], document) for each in required},
        "json": body,
    }


@pytest.mark.long
async def test_every_route_answers_each_caller_as_its_row_says(fast_group) -> None:
    shared = await SharedDaemon(fast_group).start()
    tokens = await tokens_of(shared)
    document = describe()
    for way in ("jobs", "services", "standing", "served"):
        assert await shared.outcome(tokens["work"], way, way) == "ok"
    wrong = {}
    async with shared.started(tokens["work"], "executors", ""), harmless_api(shared) as client:
        for request, route in routes(document).items():
            given = await arguments(shared, request, route, document)
            for who, right in expected(request).items():
                headers = {"authorization": f"Bearer {tokens[who]}"}
                answer = await client.request(**given, headers=headers)
                if code_of(answer) != right:
                    wrong[request, who] = answer.text
    assert wrong == {}


@pytest.mark.long
async def test_every_client_request_answers_each_caller_as_its_row_says(fast_group) -> None:
    shared = await SharedDaemon(fast_group).start()
    daemon = shared.daemon
    tokens = await tokens_of(shared)
    assert await shared.outcome(tokens["work"], "jobs", "mine", **ECHO) == "ok"
    await until(lambda: daemon.api.jobs.get("mine").status == "completed")
    submit = Submit("", msgspec.convert(ECHO, JobSpec))
    messages = (submit, Status("mine"), Result("mine"), Get(cid_of(b"kept\n"), 0, 9), *chunks(b"x"))
    seen = {}
    for message in messages:
        row = seen[f"libp2p {type(message).__name__}"] = {}
        for who, token in tokens.items():
            answer = await ask(daemon, Permit(token), message)
            row[who] = answer.code if isinstance(answer, Failure) else "ok"
    # The stream of a join carries no token. Its invitation is checked by the command that waits.
    refusal = await ask(daemon, Join("unknown", STRANGER, "", b""))
    seen["libp2p Join"] = dict.fromkeys(CALLERS, "ok" if "invit" in refusal.code else refusal.code)
    assert seen == {request: expected(request) for request in ALLOWED if "libp2p" in request}
    assert len(daemon.requests.protocols) == 3, "a new protocol needs rows too"
