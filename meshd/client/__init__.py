"""The Python client for meshd: `Mesh` has blocking calls, and `AsyncMesh` asynchronous ones.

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

Failed requests raise `MeshError`, which has a stable `code` and a `message`.
"""

from importlib import import_module
from typing import TYPE_CHECKING

from meshd.client.joblib_hook import offer_to_joblib

_MODULES = {
    "meshd.client.aio": ("AsyncMesh",),
    "meshd.client.letters": ("Letter",),
    "meshd.client.mesh": ("Mesh",),
    "meshd.apps.executor.errors": (
        "BrokenMeshExecutor",
        "CallStopped",
        "RemoteError",
        "RemoteTraceback",
        "WorkerLost",
    ),
    "meshd.host.jobfiles.schema": ("Job", "Placement", "Region", "Stage"),
    "protocols.errors": ("InputError", "MeshError", "NotFound"),
    "protocols.jobspec": ("Limits",),
}
"""The public names of this package, by the module that defines them."""

if TYPE_CHECKING:
    from meshd.apps.executor.errors import (
        BrokenMeshExecutor,
        CallStopped,
        RemoteError,
        RemoteTraceback,
        WorkerLost,
    )
    from meshd.client.aio import AsyncMesh
    from meshd.client.letters import Letter
    from meshd.client.mesh import Mesh
    from meshd.host.jobfiles.schema import Job, Placement, Region, Stage
    from protocols.errors import InputError, MeshError, NotFound
    from protocols.jobspec import Limits
else:

    def __getattr__(name: str) -> object:
        """Import a public name on first use. Most commands need only `connection`."""
        for module, names in _MODULES.items():
            if name in names:
                return getattr(import_module(module), name)
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__})


__all__ = [
    "AsyncMesh",
    "BrokenMeshExecutor",
    "CallStopped",
    "InputError",
    "Job",
    "Letter",
    "Limits",
    "Mesh",
    "MeshError",
    "NotFound",
    "Placement",
    "Region",
    "RemoteError",
    "RemoteTraceback",
    "Stage",
    "WorkerLost",
]

offer_to_joblib()
