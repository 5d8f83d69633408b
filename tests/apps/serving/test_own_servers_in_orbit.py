"""A user's own server follows a place on real daemons, under requests that are never retried.

Five satellites form a ring over the equator. One rises every 22 s of real time, and two passes
overlap by 21 s. Run the tests with `-s` to see their counts.
"""

# ruff: noqa: T201

from collections import Counter
from contextlib import asynccontextmanager

import httpx
import pytest
import trio

from meshd.demo.constellation import running_fleet
from meshd.host.config import Config
from tests import patience
from tests.apps.serving.own_servers import Fleet, http_client
from tests.apps.serving.serving_daemons import silence
from tests.daemon.conftest import DaemonGroup, until

pytestmark = [pytest.mark.long, pytest.mark.extended, pytest.mark.alone]

CITY = "Singapore"

TOKEN_S = 0.5

TOKENS = (1, 3, 7)
"""The length of each client's answers. The longest outlasts the margin of a handover."""


class Clients:
    """Clients that each send a request as soon as their last one has ended."""

    def __init__(self, fleet):
        self.fleet = fleet
        self.answers = Counter()
        """The number of whole answers of each version."""
        self.losses = []
        self.is_done = False

    async def ask_steadily(self, tokens):
        while not self.is_done:
            try:
                self.answers[await self.fleet.ask("chat", max_tokens=tokens, token_s=TOKEN_S)] += 1
            except httpx.HTTPError as error:
                self.losses.append(error)

    @property
    def model(self):
        return self.fleet.models.served_model("chat")

    async def until_handovers(self, count):
        """Wait for `count` further handovers."""
        total = self.model.hand_over_count + count
        with patience.fail_after(40 * count):
            while self.model.hand_over_count < total:  # noqa: ASYNC110
                await trio.sleep(0.2)


@asynccontextmanager
async def steady_clients(isl, **options):
    config = Config(
        constellation="D:13000:0:5/1/0",
        stations=(CITY,),
        isl=isl,
        min_elevation_deg=0,
        epoch="2026-01-01T01:05:00Z",
        speed=360,
        emulate_light=True,
        allow_command=True,
    )
    async with running_fleet(config, id, lambda plan: plan.names) as daemons:
        station = daemons.daemons[CITY]
        async with await http_client(station) as http, trio.open_nursery() as tasks:
            clients = Clients(Fleet(DaemonGroup(daemons), station, http))
            await clients.fleet.serve("chat", "one", over=[CITY], **options)
            await until(lambda: clients.model.status == "ready", 60)
            for tokens in TOKENS:
                tasks.start_soon(clients.ask_steadily, tokens)
            yield clients
            clients.is_done = True
    print(f"{isl}: {dict(clients.answers)}, lost: {clients.losses}")


@pytest.mark.parametrize("isl", ["plus-grid", "none"])
async def test_updates_and_handovers_lose_no_request_and_a_kill_only_those_that_it_cuts(isl):
    async with steady_clients(isl) as clients:
        fleet = clients.fleet
        await clients.until_handovers(2)
        await fleet.update("chat", "two", over=[CITY])
        await until(lambda: clients.answers["two"], 60)
        await clients.until_handovers(2)
        await fleet.update("chat", "sick", over=[CITY], settings={"start_timeout_s": 3})
        await until(lambda: clients.model.rolled_back, 60)
        await clients.until_handovers(6)
        assert clients.answers.keys() == {"one", "two"} and not clients.losses
        assert {each.why for each in clients.model.hand_overs} == {"begun", "left"}
        print(f"{isl}: {dict(clients.answers)} in {clients.model.hand_over_count} handovers")

        [holder] = (row.node_name for row in clients.model.replicas if row.role == "serving")
        before = clients.answers.total()
        await until(lambda: clients.answers.total() > before + 10, 60)
        silence(fleet.group, holder)
        await until(lambda: clients.losses, 90)
        before = clients.answers.total()
        await until(lambda: clients.answers.total() > before + 10, 90)
    assert len(clients.losses) <= len(TOKENS)
    assert all(isinstance(each, httpx.RemoteProtocolError) for each in clients.losses)


async def test_without_lasers_a_second_replica_serves_only_while_it_stays_in_sight():
    async with steady_clients("none", replicas=2) as clients:
        seen = set()
        with patience.fail_after(120):
            while len(seen) < 5:
                rows = clients.model.replicas
                names = [r.node_name for r in rows if (r.role, r.state) == ("serving", "ready")]
                seen.update(names if len(names) == 2 else ())
                await trio.sleep(0.2)
    assert not clients.losses
