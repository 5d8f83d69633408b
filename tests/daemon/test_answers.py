"""Tests that every GET of a live daemon's API returns the type that its handler declares."""

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, get_args, get_origin

import httpx
import msgspec
import pytest
import trio

from meshd.apps.files.schema import WatchFolderRequest
from meshd.apps.serving.schema import ServeRequest, ServerRequest
from meshd.apps.tunnels.schema import ExposeRequest, SaveForwardsRequest
from meshd.core import FilePublished, StandingLinkRequested
from meshd.daemon.api.routes import Operation, control_app
from meshd.daemon.api.schema import BootstrapRequest, SendLetterRequest
from meshd.daemon.api.schema.jobs import SubmitJobRequest
from meshd.daemon.api.schema.residents import StartResidentRequest
from meshd.daemon.api.schema.services import StartServiceRequest
from meshd.daemon.api.schema.standing import StartStandingRequest
from meshd.daemon.daemon import Daemon
from meshd.daemon.operations import OPERATIONS
from meshd.daemon.planner import PlanSource
from meshd.demo.fleet import open_fleet
from meshd.host.config import Config
from meshd.orbits.contacts import build_plan, policy_for
from meshd.orbits.sky import find_city, parse_time, sky_from_preset
from protocols.types import MILLISECOND, MINUTE, Cid
from sim.drivers.clocks import SimClock
from sim.drivers.daemons.environment import SimulatedEnvironment

pytestmark = pytest.mark.long

CITIES = ("London", "Sydney")
"""The two ground stations at which the test runs daemons."""

QUERIES = {
    "/v1/route": "from=London&to=Sydney",
    "/v1/region": "place=London",
    "/v1/regions/forecast": "place=europe",
    "/v1/scene/frame": "at_s=1767229200",
    **dict.fromkeys(("/v1/scene/route", "/v1/scene/pair"), "at_s=1767229200&a=London&b=Sydney"),
}
"""The query string for each path that has required parameters."""

NO_LATTICE = ("/v1/zones",)
"""Paths that return 404 here, because the test's constellation is not a lattice."""

JOB = {"name": "j", "kind": "command", "estimate_s": 0.5, "shards": [{"command": ["true"]}] * 2}
"""A trivial command job with two shards."""

PROGRAM = {"name": "filter", "kind": "command", "shards": [{"command": ["true"]}]}
"""A resident program with the default settings."""


async def answers(clock: SimClock, folder: Path) -> dict[str, httpx.Response]:
    """Return all GET responses of a daemon with a plan, a link, jobs, services and a letter."""
    sky = sky_from_preset("S:1400:86.4:24/3/1", [find_city(name) for name in CITIES])
    start = parse_time("2026-01-01T00:58:00Z")
    plan = build_plan(sky, policy_for(sky), start, start + 10 * MINUTE)
    environment = SimulatedEnvironment(5, clock, start, plan)
    environment.add_hosts(plan.names, ((*CITIES, 20 * MILLISECOND),))
    async with open_fleet(environment, folder) as fleet:
        london, sydney = [
            await fleet.start(
                city, Config(city=city, allow_command=True), PlanSource(sky, policy_for(sky))
            )
            for city in CITIES
        ]
        fleet.load_presences()
        london.driver.post(StandingLinkRequested(sydney.identity.node_id, sydney.addresses[0]))
        await london.driver.wait_until(lambda: len(london.node.neighbours.view()) == 1, 5.0)
        await london.api.records.set_bootstrap(BootstrapRequest(sydney.addresses[0]))
        await london.api.jobs.submit(SubmitJobRequest(JOB, "done"))
        await trio.sleep(5.0)
        turn = {**JOB, "shards": JOB["shards"][:1]}
        await london.api.services.start(StartServiceRequest("count", turn, 1.0))
        await trio.sleep(5.0)
        part = london.api.blobs.all()[0].cid
        await london.api.standing.start(StartStandingRequest("filter", "*", ["London"], turn))
        london.driver.post(FilePublished("picture", Cid(part), 1))
        (folder / "camera").mkdir()
        london.api.files.watch(WatchFolderRequest(str(folder / "camera")))
        await london.api.models.serve(ServeRequest("m", "onnx", [(part, None)], 64, on=["Sydney"]))
        await london.api.models.serve(
            ServeRequest("s", "server", server=ServerRequest(PROGRAM), on=["Sydney"])
        )
        london.api.tunnels.expose(ExposeRequest(["80"]))
        await london.api.tunnels.save(SaveForwardsRequest(["0:Sydney:80"]))
        fleet.kill("Sydney")
        await london.api.residents.start(StartResidentRequest("filter", ["Sydney"], PROGRAM))
        await london.api.letters.send(SendLetterRequest("Sydney", lifetime_s=60.0), b"hello")
        return await get_all(london)


async def get_all(daemon: Daemon) -> dict[str, httpx.Response]:
    (letter,) = daemon.api.letters.pending()
    (blob, *_) = daemon.api.blobs.all()
    ids = {"job": "done", "service": "count", "letter": letter.letter, "cid": blob.cid}
    ids |= {"model": "m", "name": "filter", "node": daemon.identity.node_id}
    transport = httpx.ASGITransport(app=control_app(OPERATIONS, daemon.api.bind))
    async with httpx.AsyncClient(transport=transport, base_url="http://meshd") as client:
        return {
            operation.path: await client.get(
                operation.path.replace("{model}/logs", "s/logs").replace(":path", "").format(**ids),
                params=QUERIES.get(operation.path, ""),
            )
            for operation in OPERATIONS
            if operation.method == "GET"
        }


def check(operation: Operation, answer: httpx.Response) -> None:
    kind: Any = operation.types["return"]
    if get_origin(kind) is AsyncIterator:
        (row,) = get_args(kind)
        for line in answer.content.splitlines():
            msgspec.json.decode(line, type=row)
    elif answer.headers["content-type"] == "application/json":
        msgspec.json.decode(answer.content, type=kind)


def test_each_answer_is_of_the_type_that_its_handler_names(tmp_path: Path) -> None:
    clock = SimClock(5)
    responses = trio.run(answers, clock, tmp_path, clock=clock)
    for operation in OPERATIONS:
        if operation.method == "GET":
            answer = responses[operation.path]
            if operation.path in NO_LATTICE:
                assert (answer.status_code, "no-sky" in answer.text) == (404, True)
            else:
                assert (operation.path, answer.status_code) == (operation.path, 200)
                check(operation, answer)
    empty = {path for path, answer in responses.items() if answer.content in (b"[]", b"")}
    without_numbers = "/v1/outages/catalog"  # synthetic satellites have no catalogue numbers
    assert empty == {"/v1/mail", "/v1/jobs/{job}/logs", "/v1/served/{model}/logs", without_numbers}
