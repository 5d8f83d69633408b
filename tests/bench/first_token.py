"""Compares the time to the first token on real daemons with the simulator's, for one server.

Both have the same ring of satellites and the same requests. The server has fixed speeds, and
answers one request at a time, so that requests which arrive together wait in it.
"""

import time
from statistics import median

import trio
from rich.console import Console
from rich.table import Table

from meshd.demo.constellation import running_fleet
from meshd.host.config import Config
from protocols.types import MILLISECOND
from sim import Simulation
from tests.apps.serving.own_servers import Fleet, http_client
from tests.daemon.conftest import DaemonGroup, until

CITY = "Singapore"
SKY = {"constellation": "D:13000:0:5/1/0", "stations": (CITY,), "epoch": "2026-01-01T00:00:00Z"}
FIRST_TOKEN_S = 0.1
TOKEN_S = 0.025
TOKENS = 9

BURSTS = 10
"""Number of times that a group of requests arrives."""

GAP_S = 1.5
"""Time from one group of requests to the next."""

SIZES = (1, 3)
"""The numbers of requests in a group."""


def simulated_ms(size: int) -> float:
    """Return the simulator's median time to the first token, for groups of `size` requests."""
    times = {"first_token": f"{FIRST_TOKEN_S}s", "compute": f"{TOKEN_S}s", "concurrency": 1}
    serve = {"do": "serve-model", "from": CITY, "over": [CITY], "server": True, "replicas_max": 1}
    infer = {"do": "infer", "from": CITY, "at": "10s", "count": BURSTS, "rate_hz": 1 / GAP_S}
    timeline = [serve | times, *[infer | {"tokens": TOKENS + 1}] * size]  # and `[DONE]`
    with Simulation(SKY | {"duration": "1m", "timeline": timeline}) as mesh:
        mesh.run_for(12 + BURSTS * GAP_S)
        return median(each.first_token_at - each.sent_at for each in mesh.requests()) / MILLISECOND


async def _real_ms(fleet: Fleet, size: int) -> float:
    request = {"model": "chat", "prompt": "x" * 1_000, "max_tokens": TOKENS, "token_s": TOKEN_S}
    request |= {"first_token_s": FIRST_TOKEN_S}
    times_ms = []

    async def ask() -> None:
        began = time.perf_counter()
        async with fleet.http.stream("POST", "/v1/completions", json=request) as response:
            ends = [time.perf_counter() async for _ in response.raise_for_status().aiter_lines()]
        times_ms.append(1_000 * (ends[0] - began))

    async with trio.open_nursery() as tasks:
        for _ in range(BURSTS):
            for _ in range(size):
                tasks.start_soon(ask)
            await trio.sleep(GAP_S)
    return median(times_ms)


async def _measure() -> list[float]:
    config = Config(**SKY, emulate_light=True, allow_command=True)
    async with running_fleet(config, id, lambda plan: plan.names) as daemons:
        station = daemons.daemons[CITY]
        async with await http_client(station) as http:
            fleet = Fleet(DaemonGroup(daemons), station, http)
            await fleet.serve("chat", "one", over=[CITY], replicas_max=1)
            await until(lambda: fleet.models.served_model("chat").status == "ready", 60)
            await fleet.ask("chat")
            return [await _real_ms(fleet, size) for size in SIZES]


def show(console: Console) -> None:
    """Print both medians for each size of a group."""
    table = Table("requests at once", "real daemons, ms", "simulator, ms", "difference")
    for size, real in zip(SIZES, trio.run(_measure), strict=True):
        simulated = simulated_ms(size)
        table.add_row(str(size), f"{real:.0f}", f"{simulated:.0f}", f"{real / simulated - 1:+.1%}")
    console.print(table)
