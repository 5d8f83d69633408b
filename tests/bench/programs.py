"""The CPU time of users' programs in simulated time. Each workload checks its own results."""

import json
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

import psutil
import trio
from rich.console import Console
from rich.table import Table

from meshd.client import AsyncMesh, Job, MeshError
from sim import Simulation
from tests.bench.measure import in_a_process

DAY = {
    "constellation": "D:550:97.6:3/3/0",
    "stations": ["London"],
    "epoch": "2026-01-01T00:00:00Z",
    "duration": "24h",
    "sample_every": "1h",
    "node": {"roster": "all"},
}
"""A day of three satellites that pass over one station."""

TRIANGLE = {
    "members": ["a", "b", "c"],
    "cables": [{"between": list(ends)} for ends in ("ab", "bc", "ca")],
    "duration": "5m",
    "sample_every": "5m",
    "node": {"commit": "10ms"},
}
"""The mesh of the small test and of the service."""

PICTURES = 24
"""Number of files that each satellite publishes, early enough for a pass to follow the last."""

SEEDS = 20
"""Number of seeds with which the small test runs."""


def day_of_passes(seed: int) -> None:
    """Count the bytes of each satellite's files on board, and collect the counts at the station."""

    async def camera(client: AsyncMesh) -> None:
        for number in range(PICTURES):
            await client.publish(f"pic/{number}", bytes(1_000 + number))
            await client.send("London", b"%d" % number, wait=False, lifetime_s=86_400)
            await trio.sleep(1_800)

    with Simulation(DAY, seed, allow_commands=True) as mesh:
        mesh.run_for(1)
        london = mesh.client("London")
        london.start_standing("size", Job(command=["wc", "-c"]), "pic/*", ["s-*"], existing=True)
        mesh.spawn("s-*", camera)
        mesh.run_until(86_300)
        expected = sorted([*range(PICTURES)] * 3)
        assert sorted(int(letter.body) for letter in london.receive(wait_s=0)) == expected
        results = london.follow("size")
        assert sorted(int(next(results)["data"]) - 1_000 for _ in expected) == expected
        assert mesh.finish().met


def idle_listeners(seed: int) -> None:
    """Let a program on each node wait a whole day for its only letter."""
    heard = []

    async def listen(client: AsyncMesh) -> None:
        async for letter in client.receive():
            heard.append(letter.body.decode())

    with Simulation(DAY, seed) as mesh:
        mesh.spawn("*", listen)
        mesh.run_until(86_300)
        for name in mesh.names:
            mesh.client(name).send(name, name.encode())
        assert mesh.finish().met
        assert heard == list(mesh.names)


def idle_service(seed: int) -> None:
    """Let a counter with three guardians wait an hour for its only request."""
    counter = Job(command=["sh", "-c", "read n; echo $((n + $#))", "counter"])
    with Simulation(TRIANGLE | {"duration": "61m"}, seed, allow_commands=True) as mesh:
        mesh.run_for(3)
        mesh.client("a").start_service("counter", counter, every_s=1_800, guardians=3)
        mesh.run_for("1h")
        assert mesh.client("b").ask_service("counter", "one")["text"].strip() == "1"


def small_test(seed: int) -> None:
    """Send ten letters during 30 s of random faults, and check that a program gets them all."""
    orders = [b"%d" % number for number in range(10)]
    unsent = orders.copy()
    paid = set()

    async def customer(client: AsyncMesh) -> None:
        while unsent:
            with suppress(MeshError):  # The node may be paused, or its disk full.
                await client.send("b", unsent[-1], wait=False)
                unsent.pop()
            await trio.sleep(3)

    async def cashier(client: AsyncMesh) -> None:
        while True:
            with suppress(MeshError):
                async for letter in client.receive():
                    paid.add(letter.body)
            await trio.sleep(1)

    with Simulation(TRIANGLE, seed) as mesh:
        mesh.run_for(3)
        mesh.spawn("a", customer)
        mesh.spawn("b", cashier)
        mesh.random_faults("30s")
        mesh.run_until(120)
    assert sorted(paid) == orders, f"seed {seed} has delivered only {sorted(paid)}"


class Workload(NamedTuple):
    """One row of the table, whose time is the mean of `seeds` runs."""

    label: str
    run: Callable[[int], None]
    seeds: int = 1


WORKLOADS = {
    "passes": Workload(
        f"four nodes, a day of passes with {3 * PICTURES} real shards", day_of_passes
    ),
    "idle": Workload("four nodes, a day of idle listeners", idle_listeners),
    "service": Workload("three nodes, an hour of an idle service with guardians", idle_service),
    "faults": Workload("three nodes, a small test with random faults, per seed", small_test, SEEDS),
}
"""The workloads, by the argument with which this module runs one."""


def cpu_s() -> tuple[float, float]:
    """Return the CPU time of this process, and that of its running and reaped descendants."""
    process = psutil.Process()
    own = process.cpu_times()
    running = sum(sum(child.cpu_times()[:4]) for child in process.children(recursive=True))
    return own.user + own.system, own.children_user + own.children_system + running


def measure(workload: Workload) -> dict[str, float]:
    """Return the CPU seconds of one run in the simulator and in its workers, without imports."""
    with Simulation(DAY | {"duration": "1m"}) as mesh:
        mesh.run_for(1)
        mesh.client("London").status()
    before = cpu_s()
    for seed in range(1, workload.seeds + 1):
        workload.run(seed)
    own, workers = ((b - a) / workload.seeds for a, b in zip(before, cpu_s(), strict=True))
    return {"own": own, "workers": workers}


def show(console: Console) -> None:
    """Run each workload in a fresh process, and print its CPU time."""
    table = Table("workload", "CPU seconds", "of which in workers")
    for name, workload in WORKLOADS.items():
        spent = in_a_process("programs", name)
        table.add_row(workload.label, f"{sum(spent.values()):.3g}", f"{spent['workers']:.3g}")
    console.print(table)


if __name__ == "__main__":
    sys.stdout.write(json.dumps(measure(WORKLOADS[sys.argv[1]])))
