"""The Python client for meshd. `Mesh` has blocking calls, and `AsyncMesh` wraps them for trio.

    from meshd.client import Job, Mesh

    mesh = Mesh()                        # uses the daemon in MESHD_HOME, as the command line does
    mesh.send("bob", b"hello")           # returns once the letter is on bob's disk
    for letter in mesh.receive():        # blocks; the next iteration acknowledges the letter
        print(letter.name, letter.body)

    job = mesh.submit(Job(kind="wasm", model="count.wasm", input="text.txt", shards=8))
    if mesh.wait(job)["status"] == "completed":
        counts = mesh.result(job)        # the output of each shard, as bytes

    for answer in mesh.infer("digits", frames):  # one answer for each frame, in order
        print(answer.node, answer.outputs)

Failed requests raise `protocols.errors.MeshError`, which has a stable `code` and a `message`.
"""

from meshd.client.aio import AsyncMesh
from meshd.client.mesh import Letter, Mesh
from meshd.jobfiles.schema import Job, Placement, Region, Stage
from protocols.jobspec import Limits

__all__ = ["AsyncMesh", "Job", "Letter", "Limits", "Mesh", "Placement", "Region", "Stage"]
