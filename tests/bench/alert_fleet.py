"""Simulates wildfire alerts from twelve satellites, and prints their ages and the CPU time.

It runs as a script under this commit and under the latest release, so it imports no test code.
"""

import argparse
import json
import random
import sqlite3
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from contextlib import closing
from datetime import datetime

import trio

from meshd.client import AsyncMesh
from sim import Simulation

FLEET = {
    "constellation": "D:550:97.6:12/3/1",
    "stations": ["Svalbard=78.2,15.4", "Fairbanks=64.8,-147.7", "Punta=-53.2,-70.9"],
    "duration": "28h",
    "link": {"isl": "none", "min_elevation_deg": 10, "terrestrial_rate_bps": 1e9},
}
"""Twelve satellites without lasers, and three stations."""

DEADLINE_S = 3 * 3_600
"""Age at which an alert is useless."""

EVERY_S = 300
"""Interval at which a satellite looks for a fire."""

SEED = 1
"""The seed of the simulation and of the fires."""

Clock = Callable[[AsyncMesh], Awaitable[float]]


async def time_of_status(client: AsyncMesh) -> float:
    return datetime.fromisoformat((await client.status())["mission_time"]).timestamp()


async def standard_time(client: AsyncMesh) -> float:
    return time.time()  # noqa: TID251 - a simulated program reads the clock of its node


async def satellite(client: AsyncMesh, now: Clock, folder: str) -> None:
    """Store each alert in a database, and send those that have not been sent."""
    me = (await client.status())["name"]
    with closing(sqlite3.connect(f"{folder}/{me}.db")) as db:
        db.execute("pragma synchronous = off")
        db.execute("create table if not exists alerts (id primary key, body, sent)")
        while True:
            seen = await now(client)
            slot = int(seen // EVERY_S)
            if random.Random(f"{SEED} {me} {slot}").random() < 0.1:
                alert = {"id": f"{me}/{slot}", "seen": seen, "deadline": seen + DEADLINE_S}
                row = (alert["id"], json.dumps(alert))
                db.execute("insert or ignore into alerts values (?, ?, 0)", row)
                db.commit()
                await client.nodes()  # The application logs its next pass.
            for key, body in db.execute("select id, body from alerts where sent = 0").fetchall():
                if (left_s := json.loads(body)["deadline"] - seen) > 0:
                    await client.send(
                        "Svalbard", body.encode(), port="alerts", lifetime_s=left_s, wait=False
                    )
                db.execute("update alerts set sent = 1 where id = ?", (key,))
                db.commit()
            await trio.sleep(EVERY_S)


async def ground(client: AsyncMesh, now: Clock, ages: dict[str, float]) -> None:
    async for letter in client.receive("alerts"):
        alert = json.loads(letter.body)
        ages.setdefault(alert["id"], await now(client) - alert["seen"])


def simulate(hours: float, now: Clock, *, has_faults: bool) -> dict[str, object]:
    """Return the CPU time of a run, its number of faults, and each alert's age on arrival."""
    began = time.process_time()
    ages: dict[str, float] = {}
    with tempfile.TemporaryDirectory() as folder, Simulation(FLEET, SEED, trace=True) as mesh:
        mesh.spawn("s-*", satellite, now, folder)
        mesh.spawn("Svalbard", ground, now, ages)
        faults = mesh.random_faults(f"{hours}h") if has_faults else []
        mesh.run_for(f"{hours}h")
    return {"cpu_s": time.process_time() - began, "faults": len(faults), "ages": ages}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("hours", type=float)
    parser.add_argument("clock", choices=["status", "standard"])
    options = parser.parse_args()
    now = time_of_status if options.clock == "status" else standard_time
    simulate(0.1, now, has_faults=False)  # Only the first seed of a process pays for imports.
    runs = [simulate(options.hours, now, has_faults=each) for each in (False, True)]
    json.dump(runs, sys.stdout)


if __name__ == "__main__":
    main()
