"""Wildfire alerts from two satellites, written for asyncio, for trio and as plain functions.

As a script, it prints a line of JSON for each seed in its arguments, under random faults.
"""

import asyncio
import json
import random
import sqlite3
import sys
import time
import uuid
from contextlib import closing, suppress
from itertools import count

import trio

from meshd.client import MeshError
from sim import Simulation

PASSES = [
    {"between": [name, "ground"], "from": f"{begin}m", "to": f"{begin + 5}m"}
    for name in ("s-1", "s-2")
    for begin in (0, 40, 80, 120)
]
FLEET = {
    "members": ["s-1", "s-2", "ground"],
    "contacts": PASSES,
    "duration": "130m",
    "epoch": "2001-09-09T01:46:40Z",
}
LAST_FIRE_AT = (10**9 + 3600) * 10**9
"""One hour after the epoch."""
DEADLINE_S = 40 * 60
"""The age that no alert reaches without faults, because a gap lasts 35 minutes."""
LETTER = {"lifetime_s": 86_400, "wait": False}


class Camera:
    """The logic of a satellite. The bug "late" sends in batches, and "volatile" stores nothing."""

    def __init__(self, folder, seen, bug):
        self.database = sqlite3.connect(":memory:" if bug == "volatile" else folder / "alerts.db")
        self.database.execute("pragma synchronous = off")
        self.database.execute("create table if not exists unsent (body)")
        self.close = self.database.close
        self.seen = seen
        self.every = 4 if bug == "late" else 1
        self.looks = count()

    def look(self):
        """Yield the alerts of earlier looks, which are confirmed by now, and look for new fires."""
        if next(self.looks) % self.every == 0:
            for (body,) in self.database.execute("select body from unsent").fetchall():
                yield body.encode()
                with self.database:
                    self.database.execute("delete from unsent where body = ?", (body,))
        if time.time_ns() < LAST_FIRE_AT and random.uniform(0, 1) < 0.7:
            alert = [str(uuid.uuid4()), time.time_ns() / 1e9]
            with self.database:
                self.database.execute("insert into unsent values (?)", (json.dumps(alert),))
            self.seen.append(alert[0])


async def with_asyncio(client, *arguments):
    with closing(Camera(client.folder, *arguments)) as camera:
        while True:
            await asyncio.sleep(240)
            with suppress(MeshError):
                for body in camera.look():
                    await asyncio.create_task(client.send("ground", body, **LETTER))


async def with_trio(client, *arguments):
    with closing(Camera(client.folder, *arguments)) as camera:
        while True:
            await trio.sleep(240)
            with suppress(MeshError):
                for body in camera.look():
                    await client.send("ground", body, **LETTER)


def plain(client, *arguments):
    with closing(Camera(client.folder, *arguments)) as camera:
        while True:
            time.sleep(240)
            with suppress(MeshError):
                for body in camera.look():
                    client.send("ground", body, **LETTER)


STYLES = (with_asyncio, with_trio, plain)


def ground(client, ages):
    while True:
        with suppress(MeshError):
            for letter in client.receive():
                id, seen_at = json.loads(letter.body)
                ages.setdefault(id, round(time.time_ns() / 1e9 - seen_at, 3))
        time.sleep(10)


def run_seed(satellite, seed, *, has_faults=False, bug=""):
    """Return the fires that were seen, the age of each alert on the ground, and the trace."""
    seen, ages = [], {}
    with Simulation(FLEET, seed) as mesh:
        mesh.spawn("s-*", satellite, seen, bug)
        mesh.spawn("ground", ground, ages)
        if has_faults:
            mesh.random_faults("1h")
        trace = mesh.finish().trace_hash
    return sorted(seen), ages, trace


if __name__ == "__main__":
    for seed in map(int, sys.argv[1:]):
        runs = [run_seed(style, seed, has_faults=True) for style in STYLES]
        sys.stdout.write(json.dumps({"seed": seed, "runs": runs}) + "\n")
