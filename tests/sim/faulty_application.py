"""A small application under random faults. It prints a line of JSON for each seed in its arguments.

Programs on three nodes exchange letters and submit real shards, of which some fail.
"""

import json
import sys

import trio

from meshd.client import AsyncMesh, Job, MeshError
from sim import Simulation

TRIANGLE = {
    "members": ["a", "b", "c"],
    "cables": [{"between": list(pair)} for pair in ("ab", "bc", "ca")],
    "duration": "60s",
    "node": {"commit": "10ms"},
}


def inverse(number: int) -> float:
    return 1 / number


RAISING = Job(function=inverse, items=[0], estimate_s=4, retries=0)
"""The job of one seed in three, because starting Python for a shard is slow."""

JOBS = {
    "b": Job(command=["echo", "42"], estimate_s=6),
    "c": Job(command=["sh", "-c", "pwd >&2; exit 1"], estimate_s=2, retries=0),
}


async def listen(client: AsyncMesh, log: list[object]) -> None:
    async for letter in client.receive():
        log.append((trio.current_time(), letter.body.decode()))
        await trio.sleep(2)


async def work(client: AsyncMesh, job: Job, peer: str, log: list[object]) -> None:
    try:
        await trio.sleep(3)
        id = await client.submit(job)
        with trio.move_on_after(1):
            await client.send(peer, id.encode())
        summary = await client.wait(id)
        await client.send(peer, summary["status"].encode())
    except MeshError as error:
        log.append((trio.current_time(), error.code))


def run_seed(seed: int) -> dict[str, object]:
    log: list[object] = []
    with Simulation(TRIANGLE, seed, allow_commands=True) as mesh:
        mesh.run_for(3)
        mesh.spawn("*", listen, log)
        for node, peer in ("bc", "ca"):
            mesh.spawn(node, work, JOBS[node], peer, log)
        if seed % 3 == 0:
            mesh.spawn("a", work, RAISING, "b", log)
        mesh.random_faults("20s")
        return {"seed": seed, "trace": mesh.finish().trace_hash, "log": log}


if __name__ == "__main__":
    for argument in sys.argv[1:]:
        sys.stdout.write(json.dumps(run_seed(int(argument))) + "\n")
