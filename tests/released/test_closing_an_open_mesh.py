"""Real daemons of the last release that have no operator are upgraded, with one visit to each."""

import shlex
import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from meshd.client import Job, MeshError, Placement
from meshd.host.adapters.trust_files import ADOPTED
from tests.cli.conftest import WITHIN_S, meshd
from tests.patience import until
from tests.released.diary_program import LOUD_DIARY, add_to_diary, await_status, deploy
from tests.released.mixed_mesh import LATEST, MixedMesh, allow_only

pytestmark = pytest.mark.long


@pytest.fixture
def mesh(tmp_path: Path) -> Iterator[MixedMesh]:
    """The chain ground - relay - far, which was open, and a stranger who would link to it."""
    members = [tmp_path / name for name in ("ground", "relay", "far")]
    with closing(MixedMesh(tmp_path, LATEST)) as mixed:
        for name in ("ground", "relay", "far", "stranger"):
            allow_only(tmp_path / name, members)
            mixed.start(name, "--allow-command", released=True)
        for name in ("ground", "far"):
            mixed[name].connect(mixed.address("relay"))
        await_route(mixed, "ground", "far")
        yield mixed


def await_route(mesh: MixedMesh, one: str, other: str) -> None:
    def reaches(at: str, name: str) -> bool:
        return any(n["name"] == name and n["reachable"] and n["slots"] for n in mesh[at].nodes())

    until(lambda: reaches(one, other) and reaches(other, one), WITHIN_S)


def runs_on(mesh: MixedMesh, name: str) -> bool:
    await_route(mesh, "ground", name)
    job = Job(command=("printenv", "MESHD_WORKER_NODE"), placement=Placement(nodes=(name,)))
    return mesh["ground"].run(job) == [f"{name}\n".encode()]


def refusal(mesh: MixedMesh, name: str, other: str) -> str:
    with pytest.raises(MeshError) as refused:
        mesh[name].connect(mesh.address(other))
    return refused.value.message


def findings(mesh: MixedMesh, what: str) -> list[dict]:
    everything = meshd("doctor", "--json", home=mesh.folder / "ground").json
    return [each for each in everything if each["what"] == what]


def test_without_preparation_a_node_keeps_its_mesh_and_refuses_strangers(mesh: MixedMesh) -> None:
    for released in (False, True):
        mesh.start("far", released=released)
        assert runs_on(mesh, "far")
        assert "not-allowed" in refusal(mesh, "stranger", "far")


@pytest.mark.extended
def test_the_doctors_command_closes_the_mesh_in_any_order_of_visits(mesh: MixedMesh) -> None:
    ground = mesh["ground"]
    deploy(ground.start_resident, "diary", on=["far"])
    await_status(ground, "diary", "running")

    # A restart makes the ground forget the node that is away, as a day without news would.
    assert meshd("down", home=mesh.folder / "far").code == 0
    assert meshd("down", home=mesh.folder / "relay").code == 0
    mesh.start("ground", released=True)
    assert "far" not in [node["name"] for node in ground.nodes()]
    ((command,),) = (each["commands"] for each in findings(mesh, "trust"))
    _, *words = shlex.split(command)
    assert set(words[2:]) == {mesh.facts[name]["id"] for name in ("ground", "relay", "far")}
    assert meshd(*words, "--out", str(mesh.folder / ADOPTED)).code == 0

    def visit(name: str) -> None:
        shutil.copy(mesh.folder / ADOPTED, mesh.folder / name)
        mesh.start(name, released=False)
        assert "no-certificate" in refusal(mesh, "stranger", name)

    visit("ground")
    mesh.start("far", released=True)
    mesh["far"].connect(mesh.address("ground"))  # These two have never linked.
    assert runs_on(mesh, "far")
    assert add_to_diary(ground, b"old ", on="far") == b"old "
    visit("far")
    visit("relay")
    deploy(ground.update_resident, "diary", LOUD_DIARY, canary=["far"])
    await_status(ground, "diary", "running")
    assert [each["state"] for each in findings(mesh, "trust")] == ["ok"]

    mesh.start("newcomer", "--allow-command", released=False)
    mesh["newcomer"].connect(mesh.address("far"))
    assert runs_on(mesh, "newcomer")

    mesh.start("far", released=True)
    assert runs_on(mesh, "far")
    assert add_to_diary(ground, b"back", on="far") == b"old BACK"
    assert "no-certificate" in refusal(mesh, "stranger", "far")
    revoke = ("operator", "revoke", mesh.facts["far"]["id"])
    assert "too old to be readmitted" in meshd(*revoke, home=mesh.folder / "ground").err
    assert meshd(*revoke, "--yes", home=mesh.folder / "ground").code == 0
    until(lambda: not any(n["name"] == "far" and n["reachable"] for n in ground.nodes()), WITHIN_S)
