"""An image works wherever a command does, on real daemons, and its layers cross a link once."""

import os
import re
import subprocess
import sys
import sysconfig
from dataclasses import replace
from pathlib import Path

import pytest
from msgspec import structs

from meshd.apps.executor import program
from meshd.apps.executor.errors import BrokenMeshExecutor
from meshd.base.python_version import python_version
from meshd.client import Job, Mesh, Placement, Stage
from meshd.client.connection import Client
from protocols.errors import InputError, MeshError
from tests.cli.conftest import WITHIN_S, CommandRun, Homes, meshd, up
from tests.cli.image_support import OWN, runs_images
from tests.host.images.image_builder import (
    Image,
    busybox_layer,
    file,
    layer,
    needs,
    symlink,
    write_archive,
)
from tests.patience import until

pytestmark = [pytest.mark.long, pytest.mark.linux, needs("busybox")]


def image_of(*entries, **config) -> Image:
    """Return busybox with a layer of these entries, and a program that no machine has."""
    greet = file("bin/greet", '#!/bin/sh\necho "hello ${*:-nobody}"\n', 0o755)
    return Image([busybox_layer(), layer(greet, *entries)], {"Env": ["PATH=/bin"], **config})


@pytest.fixture
def alice(mesh: Homes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return the home of a daemon that runs images, in a working directory that has `app.tar`."""
    if not runs_images(Mesh(mesh["alice"])):
        pytest.skip("this machine cannot run images")
    monkeypatch.chdir(tmp_path)
    own = image_of(Cmd=["greet", "world"])
    write_archive(tmp_path / "app.tar", replace(own, architecture="s390x", layers=[]), own)
    return mesh["alice"]


def job_run(home: Path, *words: str) -> CommandRun:
    return meshd("job", "run", "--home", str(home), *words)


def test_job_run_takes_a_command_or_the_image_s_own(alice: Path) -> None:
    run = job_run(alice, "--image", "app.tar", "--on", "carol")
    assert (run.code, run.out, run.err) == (0, "hello world\n", "")
    run = job_run(alice, "--image", "app.tar", "--", "greet", "{shard}")
    assert (run.code, run.out, run.err) == (0, "hello 0\n", "")
    Path("in").mkdir()
    Path("in/scene.tif").write_text("clouds")
    run = job_run(alice, "--image", "app.tar", "-f", "in/scene.tif", "--", "cat", "in/scene.tif")
    assert (run.code, run.out) == (0, "clouds")


def test_an_image_that_cannot_run_is_refused_with_the_reason(alice: Path) -> None:
    foreign = write_archive(Path("foreign.tar"), replace(image_of(), architecture="s390x"))
    Path("in").mkdir()
    Path("in/0").touch()
    refusals = {
        ("--image", "foreign.tar", "true"): f"{OWN}, and this one is for linux/s390x",
        ("--image", "app.tar", "--on", "bob"): "bob: it runs no container images",
        ("--image", "foreign.tar"): "no entrypoint or command",
        ("--image", "app.tar", "-f", "in"): "would hide the folder in/",
        ("--image", "", "true"): "--image needs",
        (): "give a command",
    }
    for words, reason in refusals.items():
        run = job_run(alice, *words)
        assert run.code != 0
        assert reason in " ".join(run.err.split())
    mesh = Mesh(alice)
    stages = {"one": Stage(command=["true"]), "two": Stage(command=["true"], image=foreign)}
    with pytest.raises(MeshError, match="linux/s390x"):
        mesh.submit(Job(stages=stages))
    with pytest.raises(MeshError, match=r"carol cannot run this standing job: .* linux/s390x"):
        mesh.start_standing("foreign", Job(command=["true"], image=foreign), "*", ["carol"])
    for job in (Job(function=abs, items=[1]), Job(command=["python"], requirements=["numpy"])):
        with pytest.raises(InputError, match="'image'"):
            mesh.submit(structs.replace(job, image="app.tar"))


def test_stages_of_a_job_file_and_of_the_client_have_their_own_images(alice: Path) -> None:
    Path("jobs").mkdir()
    Path("jobs/two.toml").write_text(
        '[stages.first]\nimage = "../app.tar"\n'
        '[stages.second]\nafter = ["first"]\ncommand = ["tr", "a-z", "A-Z"]\n'
    )
    assert Mesh(alice).run(Path("jobs/two.toml")) == [b"HELLO WORLD\n"]
    first = Stage(command=["echo", "you"])
    second = Stage(after=["first"], image=Path("app.tar"), command=["xargs", "greet"])
    assert Mesh(alice).run(Job(stages={"first": first, "second": second})) == [b"hello you\n"]


def test_a_standing_job_runs_in_an_image_on_board(alice: Path, mesh: Homes) -> None:
    flags = ("--home", str(alice), "--published", "names/", "--on", "carol", "--image", "app.tar")
    assert meshd("standing", "run", "greetings", *flags, "--", "xargs", "greet").code == 0
    Mesh(mesh["carol"]).publish("names/1", b"Ada")
    assert next(Mesh(alice).follow("greetings"))["data"] == b"hello Ada\n"
    assert meshd("standing", "stop", "greetings", "--home", str(alice)).code == 0
    assert meshd("standing", "rm", "greetings", "--home", str(alice)).code == 0
    Mesh(mesh["carol"]).unpublish("names/1")


@pytest.mark.extended
def test_only_a_new_top_layer_crosses_the_link(alice: Path, mesh: Homes) -> None:
    def received() -> int:
        return sum(link["received_bytes"] for link in Client(mesh["carol"]).get("/v1/peers"))

    base = layer(file("base", os.urandom(8 << 20)), compression="")
    crossed = []
    for version in ("one", "two"):
        top = layer(file("top", os.urandom(1 << 20)), file("version", version), compression="")
        path = write_archive(Path(f"{version}.tar"), Image([busybox_layer(), base, top]))
        before = received()
        job = Job(
            image=path, command=["/bin/cat", "/version"], placement=Placement(nodes=["carol"])
        )
        assert Mesh(alice).run(job) == [version.encode()]
        crossed.append(received() - before)
    assert crossed[0] > 9 << 20
    assert 1 << 20 < crossed[1] < 2_000_000


def python_image() -> Image:
    """Return an image with this Python and its libraries, whose entrypoint a worker must skip."""
    python = Path(sys.executable).resolve()
    library = Path(sysconfig.get_path("stdlib")).resolve()
    unneeded = re.compile(r"/(test|site-packages|__pycache__|idlelib|tkinter|config-[^/]*)/")
    paths = [p for p in library.rglob("*.[ps][yo]") if not unneeded.search(str(p))]
    binaries = [python, *(path for path in paths if path.match("zlib.*so"))]
    linked = subprocess.run(["ldd", *binaries], capture_output=True, text=True, check=True).stdout
    names = {python, *paths, *map(Path, re.findall(r"(/\S+) \(0x", linked))}
    files = [file(os.path.normpath(p)[1:], p.read_bytes(), 0o755) for p in sorted(names)]
    own = layer(*files, symlink("own/python3", str(python)), file("marker", "in"), compression="")
    return Image([own], {"Env": ["PATH=/own"], "Entrypoint": ["false"]})


@pytest.mark.extended
@needs("ldd")
def test_an_executor_s_workers_run_in_an_image_with_the_caller_s_python(
    alice: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    image = write_archive(Path("python.tar"), python_image())
    with Mesh(alice).executor(1, image=image, nodes="alice") as executor:
        assert executor.submit(Path("/marker").read_text).result() == "in"
        executor.submit(Path("saved").write_text, "out").result()
        assert Path("saved").read_text() == "out"
    monkeypatch.setattr(program, "IMAGE_COMMAND", (*program.IMAGE_COMMAND[:-1], "3.99"))
    reason = rf"the image has Python {python_version()}, but the caller .* 3\.99"
    with (
        pytest.raises(BrokenMeshExecutor, match=reason),
        Mesh(alice).executor(1, image=image, nodes="alice") as executor,
    ):
        executor.submit(abs, 1).result()


@pytest.mark.extended
def test_a_service_in_a_lattice_appends_requests_to_the_image_s_command(
    alice: Path, tmp_path: Path
) -> None:
    sky = ("--constellation", "D:20000:55:3/1/0", "--isl", "lattice")
    ground, runner = tmp_path / "first", tmp_path / "second"
    try:
        address = up(ground, *sky, "--satellite", "s-1-1")["addresses"][0]
        up(runner, *sky, "--satellite", "s-1-2", "--allow-command", "--bootstrap", address)
        until(lambda: sum(bool(node["slots"]) for node in Mesh(ground).nodes()) == 2, WITHIN_S)
        assert Mesh(ground).run(Job(image="app.tar")) == [b"hello world\n"]
        flags = ("--region", "London", "--radius-km", "20000", "--image", "app.tar")
        assert meshd("service", "run", "greeter", *flags, home=ground).code == 0
        until(lambda: Client(ground).get("/v1/services/greeter")["turns"], WITHIN_S)
        assert meshd("service", "ask", "greeter", "again", home=ground).out == "hello world again\n"
    finally:
        for home in (ground, runner):
            meshd("down", home=home)
