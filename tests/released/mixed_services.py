"""Programs and helpers for tests of services in a mesh of two releases."""

from meshd.client import Job
from tests.cli.conftest import WITHIN_S
from tests.patience import until
from tests.released.mixed_mesh import MixedMesh

COUNTER = ("sh", "-c", "read n; echo $((n + $#))", "counter")
"""A program that counts its requests, and so would show one that is applied twice."""

TENFOLD = ("sh", "-c", "read n; echo $((n + 10 * $#))", "tenfold")
"""The update of `COUNTER`."""


def move(mesh: MixedMesh, names: str, *, released: bool) -> None:
    """Start or restart some nodes with a release, one after another, each linked to all others."""
    for name in names:
        others = [] if name in mesh.facts else list(mesh.facts)
        mesh.start(name, "--allow-command", "--slots", "2", released=released)
        for other in others:
            mesh[name].connect(mesh.address(other))
        until(lambda: all(working(mesh, each) == len(mesh.facts) for each in mesh.facts), WITHIN_S)


def working(mesh: MixedMesh, at: str) -> int:
    return sum(bool(node["reachable"] and node["slots"]) for node in mesh[at].nodes())


def start(mesh: MixedMesh, service: str, guardians: int = 3, at: str = "a", **keys) -> None:
    mesh[at].start_service(service, Job(command=COUNTER, **keys), every_s=600, guardians=guardians)


def ask(mesh: MixedMesh, service: str, id: str | None = None, at: str = "a") -> str:
    return mesh[at].ask_service(service, "x", id=id, wait_s=WITHIN_S)["text"].strip()
