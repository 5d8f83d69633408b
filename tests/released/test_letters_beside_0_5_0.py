"""Letters and their streams between a daemon of release 0.5.0 and one of this commit."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from uuid import uuid4

import pytest

from tests.cli.conftest import meshd
from tests.patience import until
from tests.released.mixed_mesh import MixedMesh

pytestmark = [pytest.mark.long, pytest.mark.extended]


def linked(mesh: MixedMesh) -> None:
    """Start `a` with release 0.5.0 and `b` with this commit, and link them."""
    mesh.start("a", released=True)
    mesh.start("b", released=False)
    mesh.client("a").post("/v1/connect", address=mesh.address("b"))
    await_both(mesh)


def await_both(mesh: MixedMesh) -> None:
    until(lambda: all(sum(n["reachable"] for n in mesh[name].nodes()) == 2 for name in "ab"), 60)


def post(mesh: MixedMesh, source: str, to: str, stream: str = "s") -> list[bytes]:
    """Post three letters, and return their bodies, which no other letter has."""
    bodies = [uuid4().bytes for _ in range(3)]
    for body in bodies:
        mesh[source].send(to, body, port=stream or "p", stream=stream, wait=False)
    return bodies


def read(mesh: MixedMesh, name: str, port: str = "s") -> list[bytes]:
    """Wait until nothing is undelivered, and return the bodies of a port's letters in order."""
    until(lambda: not any(mesh.client(each).get("/v1/letters") for each in "ab"), 120)
    return [letter.body for letter in mesh[name].read(port, count=64)]


def test_letters_and_streams_go_both_ways(tmp_path: Path) -> None:
    with closing(MixedMesh(tmp_path, "0.5.0")) as mesh:
        linked(mesh)
        for source, to in ("ab", "ba"):
            assert post(mesh, source, to) == read(mesh, to)
            assert sorted(post(mesh, source, to, "")) == sorted(read(mesh, to, "p"))


def test_streams_keep_their_order_across_an_upgrade_and_a_rollback(tmp_path: Path) -> None:
    with closing(MixedMesh(tmp_path, "0.5.0")) as mesh:
        linked(mesh)
        there = post(mesh, "a", "b")
        back = post(mesh, "b", "a")
        for released in (False, True):
            assert meshd("down", home=tmp_path / "b").code == 0
            del mesh.facts["b"]
            there += post(mesh, "a", "b")  # These wait in the outbox while the release changes.
            mesh.start("a", released=released)
            mesh.start("b", released=False)
            await_both(mesh)
            there += post(mesh, "a", "b")
            back += post(mesh, "b", "a")
            assert (read(mesh, "b"), read(mesh, "a")) == (there, back)
        assert not any(word in mesh.logs() for word in ("Traceback", "bad-", "row-set-aside"))
