"""Serves `streaming_server.py` on real daemons, and calls it as a client that never retries."""

from contextlib import asynccontextmanager
from pathlib import Path

import httpx
import trio

from meshd.apps.serving.schema import (
    EndpointRequest,
    ServeRequest,
    ServerRequest,
    UpdateModelRequest,
)
from meshd.client.connection import Client
from meshd.client.resident_program import build_resident
from meshd.client.upload import upload
from meshd.host.config import Config
from protocols.servers import ServerSettings
from tests import patience
from tests.daemon.conftest import DaemonGroup, open_daemons, until

PROGRAM = Path(__file__).with_name("streaming_server.py")


class Fleet:
    """A station without slots, with a client of its endpoint, and the nodes that run servers."""

    def __init__(self, group, station, http):
        self.group = group
        self.station = station
        self.models = station.api.models
        self.http = http

    async def request_for(self, name, version, port, secrets, settings):
        def build():
            client = Client(self.station.home)
            command = ["python", PROGRAM.name, port, version]
            options = {"files": [PROGRAM.name], "folder": PROGRAM.parent}
            job = build_resident(client, name, command, ["*"], options, print)
            upload(client, job.blobs)
            return job.spec

        spec = await trio.to_thread.run_sync(build)
        return ServerRequest(spec, ServerSettings(**settings or {}), secrets or {})

    async def serve(self, name, version, *, port="{port}", secrets=None, settings=None, **options):
        server = await self.request_for(name, version, port, secrets, settings)
        await self.models.serve(ServeRequest(name, "server", server=server, **options))

    async def update(self, name, version, *, port="{port}", secrets=None, settings=None, **options):
        server = await self.request_for(name, version, port, secrets, settings)
        return self.models.update(name, UpdateModelRequest(kind="server", server=server, **options))

    def output(self, name):
        return "".join(log.text for log in self.models.logs(name))

    def rows(self, name):
        return sorted((row.version, row.state) for row in self.models.served_model(name).replicas)

    async def until_ready(self, name, count=1, version=1):
        await until(lambda: self.rows(name) == [(version, "ready")] * count, 60)

    async def ask(self, name, **fields):
        """Return the version that has given a whole answer. A cut answer raises an error."""
        response = await self.http.post("/v1/chat/completions", json={"model": name, **fields})
        *chunks, last = response.raise_for_status().text.split("\n\n")[:-1]
        assert (len(chunks), last) == (fields.get("max_tokens", 5), "data: [DONE]")
        return chunks[0].split('"model": "')[1].partition('"')[0]


async def http_client(station):
    """Open a daemon's endpoint, and return a client of it."""
    endpoint = await station.api.endpoint.open_endpoint(EndpointRequest(port=0))
    return httpx.AsyncClient(
        base_url=endpoint.base_url.removesuffix("/v1"),
        headers={"Authorization": f"Bearer {endpoint.api_key}"},
        timeout=patience.HUNG_S,
        trust_env=False,
    )


@asynccontextmanager
async def open_fleet(folder, *names, **settings):
    async with open_daemons(Config(allow_command=True, **settings), folder) as daemons:
        group = DaemonGroup(daemons)
        station = await group.up(
            "station", Config(name="station", slots=0, emulate_light=True, allow_command=True)
        )
        for name in names:
            config = Config(name=name, emulate_light=True, allow_command=True, **settings)
            group.join(station, await group.up(name, config))
        members = station.node.cluster.directory.members
        await until(lambda: len(members) > len(names))
        async with await http_client(station) as http:
            with patience.fail_after(120):
                yield Fleet(group, station, http)
