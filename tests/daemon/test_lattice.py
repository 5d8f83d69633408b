"""Real daemons along one path of `spacex-odc`, whose other million satellites never answer."""

import socket
from contextlib import closing
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from meshd.client import Mesh
from meshd.client.connection import Client
from meshd.daemon.daemon import Daemon
from meshd.daemon.planner import plan_source_of
from meshd.demo.fleet import DaemonFleet
from meshd.host.adapters.clock import parse_instant
from meshd.host.adapters.identity import verify
from meshd.host.config import Config
from meshd.orbits.lattice import Avoid, Lattice, PathFinder
from protocols.errors import MeshError
from sim.replay import replay_recording
from tests.daemon.blocking_calls import call
from tests.daemon.conftest import open_daemons, until

pytestmark = pytest.mark.long

ODC = Config(
    constellation="spacex-odc",
    stations=("London", "Sydney"),
    epoch="2026-06-28T12:59:00Z",
    allow_command=True,
    slots=0,
)
"""The filed constellation at a time when the best path between the cities lasts for 150 s."""


def two_paths() -> tuple[list[str], list[str]]:
    """Return the best path from London to Sydney, and the best without its first satellite."""
    source = plan_source_of(ODC)
    assert source is not None
    lattice = Lattice.from_sky(source.sky, source.policy)
    finder = PathFinder(lattice)
    ends = lattice.index_of("London"), lattice.index_of("Sydney")
    at = parse_instant(ODC.epoch)
    best = finder.find(*ends, at).sites
    rest = finder.find(ends[0], best[3], at, Avoid(sites=[best[2]])).sites
    return [*map(lattice.name_of, best)], [*map(lattice.name_of, rest)]


async def start_along(fleet: DaemonFleet, path: list[str], **settings: Any) -> None:
    """Start a daemon at each site of a path, which knows only the address of the one before."""
    previous: Daemon | None = None
    for name in path:
        if name not in fleet.daemons:
            where = {"city" if name in ODC.stations else "satellite": name}
            bootstrap = previous.addresses[:1] if previous else ()
            await fleet.start(
                name, replace(ODC, bootstrap=bootstrap, **where, **settings.get(name, {}))
            )
        previous = fleet.daemons[name]


def is_linked(fleet: DaemonFleet, path: list[str]) -> bool:
    pairs = ((fleet.daemons[a], fleet.daemons[b]) for a, b in pairwise(path))
    return all(
        a.node.neighbours.ready_link(b.context.me) and b.node.neighbours.ready_link(a.context.me)
        for a, b in pairs
    )


def through_tunnel(local_port: int, server: socket.socket) -> bytes:
    """Write to a forwarded local port, and return what the server at the far end reads."""
    server.settimeout(60)
    with socket.create_connection(("127.0.0.1", local_port)) as near:
        near.sendall(b"over a million")
        with server.accept()[0] as far:
            return far.recv(100)


async def check_queries(london: Client, path: list[str]) -> None:
    status = await call(london.get, "/v1/status")
    assert status["plan"] is None and status["lattice"]["sites"] > 1_000_000
    known = {row["name"] for row in await call(london.get, "/v1/nodes")}
    assert path[1] in known and "Sydney" not in known
    links = (await call(london.get, "/v1/links", {"for": "1s"}))["links"]
    assert path[1] in [link["peer"] for link in links if link["up"]] and len(links) > 10
    position = await call(london.get, "/v1/position")
    assert (round(position["latitude_deg"], 1), round(position["longitude_deg"])) == (51.5, 0)
    ends = {"from": "London", "to": "Sydney"}
    assert (await call(london.get, "/v1/route", ends))["basis"] == "lattice"
    (ping,) = (await call(london.post, "/v1/ping", node="sydney", count=1))["pings"]
    assert ping["ok"] and ping["path"][-3:] == path[-3:]
    route = await call(london.get, "/v1/route", ends)
    assert route["basis"] == "members" and 55 < route["one_way_ms"] < 80
    with pytest.raises(MeshError, match="no daemon answers at spacex-odc-3-1-7-17"):
        await call(london.post, "/v1/ping", node="spacex-odc-3-1-7-17")
    with pytest.raises(MeshError, match="no forwarding table"):
        await call(london.get, "/v1/table")


async def check_transports(fleet: DaemonFleet) -> None:
    london, sydney = (Client(fleet.home(name)) for name in ODC.stations)
    await call(Mesh(fleet.home("London")).send, "Sydney", b"hello")
    (letter,) = await call(Mesh(fleet.home("Sydney")).read, wait_s=30.0)
    assert letter.body == b"hello"

    data = bytes(range(256)) * 2_000
    cid = await call(sydney.put_blob, data)
    with closing(london.lines_of(f"/v1/blobs/{cid}/fetch", node="Sydney")) as reports:
        await call(next, (report for report in reports if report["event"] != "progress"))
    assert await call(london.blob, cid) == data

    job = {
        "name": "far",
        "kind": "command",
        "shards": [{"command": ["echo", "g'day"]}],
        "placement": {"nodes": ["Sydney"]},
    }
    name = (await call(london.post, "/v1/jobs", spec=job))["job"]
    await call(Mesh(fleet.home("London")).wait, name)
    assert await call(Mesh(fleet.home("London")).result, name) == [b"g'day\n"]

    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        await call(sydney.post, "/v1/tunnels/exposed", targets=[str(port)])
        saved = await call(london.post, "/v1/tunnels/saved", forwards=[f"0:Sydney:{port}"])
        local_port = int(saved[0]["address"].rpartition(":")[2])
        assert await call(through_tunnel, local_port, server) == b"over a million"


@pytest.mark.extended
async def test_a_dozen_daemons_carry_everything_and_survive_the_loss_of_one(tmp_path: Path) -> None:
    path, detour = two_paths()
    recording = tmp_path / "London.rec"
    async with open_daemons(ODC, tmp_path / "homes") as fleet:
        await start_along(fleet, path, London={"record": str(recording)}, Sydney={"slots": 1})
        await until(lambda: is_linked(fleet, path))
        london = Client(fleet.home("London"))
        await check_queries(london, path)
        await check_transports(fleet)

        await start_along(fleet, detour)
        await until(lambda: is_linked(fleet, detour))
        fleet.kill(path[2])
        trace = await call(london.post, "/v1/trace", node="Sydney")
        assert path[2] not in [hop["name"] for hop in trace["hops"]]
    replayed = replay_recording(recording.read_bytes(), verify)
    assert replayed.events > 50 and replayed.difference is None
