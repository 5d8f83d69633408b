"""The Python client for meshd. `Mesh` has blocking calls, and `AsyncMesh` wraps them for trio.

    from meshd.client import Job, Mesh

    mesh = Mesh()                        # uses the daemon in MESHD_HOME, as the command line does
    mesh.send("bob", b"hello")           # returns once the letter is on bob's disk
    for letter in mesh.receive():        # blocks; the next iteration acknowledges the letter
        print(letter.name, letter.body)

    with mesh.executor() as pool:        # a concurrent.futures.Executor with workers on the nodes
        squares = list(pool.map(lambda n: n * n, range(1000)))

    job = mesh.submit(Job(kind="wasm", model="count.wasm", input="text.txt", shards=8))
    if mesh.wait(job)["status"] == "completed":
        counts = mesh.result(job)        # the output of each shard, as bytes

    for answer in mesh.infer("digits", frames):  # one answer for each frame, in order
        print(answer.node, answer.outputs)

Failed requests raise `protocols.errors.MeshError`, which has a stable `code` and a `message`.
"""

from meshd.client.aio import AsyncMesh
from meshd.client.joblib_hook import offer_to_joblib
from meshd.client.mesh import Letter, Mesh
from meshd.executor.errors import BrokenMeshExecutor, RemoteError, RemoteTraceback, WorkerLost
from meshd.jobfiles.schema import Job, Placement, Region, Stage
from protocols.jobspec import Limits

__all__ = [
    "AsyncMesh",
    "BrokenMeshExecutor",
    "Job",
    "Letter",
    "Limits",
    "Mesh",
    "Placement",
    "Region",
    "RemoteError",
    "RemoteTraceback",
    "Stage",
    "WorkerLost",
]

offer_to_joblib()
