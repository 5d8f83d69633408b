"""Simulates a day of resident programs under stored faults, and prints its cost as JSON.

It runs as a script under this commit and under an earlier one, so it imports no test code.
"""

import argparse
import json
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from meshd.client import AsyncMesh
from sim import Simulation

FLEET = {
    "constellation": "D:550:97.6:12/3/1",
    "stations": ["Svalbard=78.2,15.4", "Fairbanks=64.8,-147.7", "Punta=-53.2,-70.9"],
    "duration": "30h",
    "link": {"isl": "none", "min_elevation_deg": 10, "terrestrial_rate_bps": 1e9},
}
"""Twelve satellites without lasers, and three stations."""

FAULTS = Path(__file__).with_name("resident_faults.json")
"""One day's result of `random_faults`, and an outage of three hours at the receiving station."""

PROGRAM = """
import time

import trio


async def watch(client):
    site = (await client.position())["site"]
    while True:
        position = await client.position()
        await client.heartbeat(metrics={"latitude_deg": position["latitude_deg"]})
        minute = int(time.time() // 60)
        if minute % 30 == 0:
            body = f"{site}/{minute}".encode()
            await client.send("Svalbard", body, port="ships", lifetime_s=86_400, wait=False)
        await trio.sleep(60)
"""
"""The resident program, which reports every minute and sends a letter every half hour."""


async def ground(client: AsyncMesh, arrivals: dict[str, float]) -> None:
    async for letter in client.receive("ships"):
        arrivals.setdefault(letter.body.decode(), time.time())  # noqa: TID251 - the node's clock


def simulate(hours: float, faults: list[dict[str, Any]]) -> dict[str, Any]:
    """Return a run's CPU time, its number of events and effects, and each letter's arrival."""
    began = time.process_time()
    arrivals: dict[str, float] = {}
    with tempfile.TemporaryDirectory() as folder, Simulation(FLEET, allow_commands=True) as mesh:
        Path(folder, "ships.py").write_text(PROGRAM)
        for fault in faults:
            mesh.do(fault)
        mesh.spawn("Svalbard", ground, arrivals)
        mesh.run_for("10s")
        mesh.client("Svalbard").start_resident(
            "ships", "ships:watch", on=["s-*"], files=["ships.py"], folder=folder, watchdog_s=300
        )
        mesh.run_for(f"{hours}h")
        steps = mesh.work()
    return {"cpu_s": time.process_time() - began, "steps": steps, "arrivals": arrivals}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("hours", type=float)
    hours = parser.parse_args().hours
    simulate(0.1, [])  # Only the first seed of a process pays for imports.
    json.dump(simulate(hours, json.loads(FAULTS.read_text())), sys.stdout)


if __name__ == "__main__":
    main()
