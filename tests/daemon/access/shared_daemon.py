"""A real daemon that trusts two operators, with its control API as callers with tokens reach it."""

from contextlib import asynccontextmanager

import httpx
import msgspec

from meshd.core.trust.revoked_tokens import revocation_statement
from meshd.daemon.api.auth import Capability, CapabilityBounds, grant
from meshd.daemon.api.schema import RecordsRequest
from meshd.daemon.daemon import Daemon
from meshd.host.adapters.identity import Identity
from protocols.record import sign
from protocols.types import HOUR
from tests.daemon.operator_meshes import member, operator
from tests.free_ports import free_port
from tests.patience import HUNG_S

SLEEP = {"name": "j", "kind": "command", "shards": [{"command": ["sleep", "60"]}]}
"""A job that stays unfinished for the length of a test."""

ECHO = {**SLEEP, "shards": [{"command": ["echo", "kept"]}]}

WAYS = ("jobs", "services", "standing", "executors", "served")
"""The path below `/v1` of each way to start work."""


class SharedDaemon:
    daemon: Daemon

    def __init__(self, group) -> None:
        self.group = group
        self.ours = operator(group, "ours", "A-*")
        self.theirs = operator(group, "theirs", "B-*")

    async def start(self, **config) -> SharedDaemon:
        self.address = f"127.0.0.1:{free_port()}"
        config |= {"api": self.address, "accept_jobs": "yes", "allow_command": True}
        config.setdefault("slots", 1)
        self.daemon = await member(self.group, "a", self.ours, self.theirs, **config)
        return self

    async def restart(self, **config) -> None:
        await self.group.kill("a")
        await self.start(**config)

    def token(self, *rights, label="", user="", by=None, **bounds) -> str:
        bounds.setdefault("until", self.group.shared.clock.now() + 10 * HOUR)
        seed = (by or self.ours).seed()
        return grant(seed, CapabilityBounds(**bounds), rights, label=label, user=user)

    def id_of(self, token: str) -> str:
        return Capability.read(token, (self.ours.id,)).id

    async def revoke(self, token: str) -> None:
        statement = revocation_statement(self.ours.id, self.id_of(token), None)
        record = sign(statement, Identity.from_seed(self.ours.seed()).sign)
        await self.daemon.api.records.load(RecordsRequest([msgspec.msgpack.encode(record)]))

    def client(self, token: str) -> httpx.AsyncClient:
        return httpx.AsyncClient(
            base_url=f"http://{self.address}/v1",
            headers={"authorization": f"Bearer {token}"},
            timeout=HUNG_S,
            trust_env=False,
            verify=False,  # Loading certificates takes longer than the request, which needs none.
        )

    async def ask(self, token: str, method: str, path: str, body=None) -> httpx.Response:
        async with self.client(token) as client:
            return await client.request(method, path, json=body)

    async def body(self, way: str, name: str, /, **spec) -> dict:
        """Return the request that starts work of one slot in one of `WAYS`."""
        spec = SLEEP | {"deadline_s": 36_000} | spec
        if way == "served":
            async with self.client(self.token("work")) as client:
                cid = (await client.put("/blobs", content=b"a model")).json()["cid"]
            size = {"memory_mb": 64, "replicas_max": 1}
            return {"name": name, "kind": "onnx", "parts": [[cid, None]], **size}
        worker = spec | {"piped": True, "guardians": 1}
        return {
            "jobs": {"id": name, "spec": spec},
            "services": {"service": name, "spec": spec},
            "standing": {"name": name, "pattern": "in/*", "nodes": ["a"], "spec": spec},
            "executors": {"spec": worker, "workers": 1, "wait_s": 600},
        }[way]

    @asynccontextmanager
    async def started(self, token: str, way: str, name: str, /, **spec):
        """Start work, and yield the response. An executor stays open during the block."""
        body = await self.body(way, name, **spec)
        async with self.client(token) as client, client.stream("POST", way, json=body) as response:
            if way != "executors" or response.is_error:
                await response.aread()
            yield response

    async def outcome(self, token: str, way: str, name: str, /, **spec) -> str:
        async with self.started(token, way, name, **spec) as response:
            return code_of(response)


def code_of(response: httpx.Response) -> str:
    """Return the error code of a response, or "ok"."""
    return response.json()["error"]["code"] if response.is_error else "ok"
