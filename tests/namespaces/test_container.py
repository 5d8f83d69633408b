"""The image and the compose file without an engine: their steps are carried out in an empty root.

This machine's /usr and Python stand for the base image, read-only.

Three daemons, each running as process 1 in its own namespaces, find each other by host name and run
a job.
"""

import json
import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import psutil
import pytest
import yaml

from meshd.client import Mesh
from meshd.orbits.kernels.cache import cache_folder
from tests import patience
from tests.docs.blocks import ROOT
from tests.namespaces.network import NEEDS_NAMESPACES, Network

pytestmark = NEEDS_NAMESPACES

FILES = ROOT / "docs/container"
PYTHON = Path(sys.base_prefix).resolve()


class Image:
    """A root folder, and what the instructions so far have set."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.settings = {"USER": "0:0"}
        self.environment: dict[str, str] = {}
        for folder in ("etc", "proc", "tmp"):
            (root / folder).mkdir(parents=True)
        (root / "tmp").chmod(0o1777)
        for name in ("hosts", "resolv.conf", "passwd"):
            shutil.copy(Path("/etc", name), root / "etc")

    def carry_out(self, instruction: str, rest: str) -> None:
        match instruction:
            case "ENV":
                self.environment |= dict(word.split("=", 1) for word in rest.split())
            case "COPY":
                *sources, target = rest.split()
                folder = self.root / target[1:]
                folder.mkdir(parents=True, exist_ok=True)
                for source in (ROOT / name for name in sources):
                    assert f"!{source.name}\n" in (FILES / "Dockerfile.dockerignore").read_text()
                    if source.is_dir():
                        ignore = shutil.ignore_patterns("__pycache__")
                        shutil.copytree(source, folder, ignore=ignore, dirs_exist_ok=True)
                    else:
                        shutil.copy(source, folder)
            case "RUN":
                script = rest.replace("python3 ", f"{Path(sys.executable).resolve()} ")
                index = {k: v for k, v in os.environ.items() if k.startswith(("PIP_", "SSL_"))}
                command = self.command(["sh", "-c", script], index | {"CC": "/bin/false"})
                subprocess.run(command, check=True, timeout=patience.HUNG_S)
                self._lend_kernels()
            case _:
                self.settings[instruction] = rest

    def command(
        self, words: list[str], more: dict[str, str], volumes: Sequence[tuple[Path, str]] = ()
    ) -> list[str]:
        """What runs these words as process 1 of a container."""
        base = ["/usr", "/bin", "/lib", "/lib64", "/etc/ssl", "/dev", str(PYTHON)]
        mounts = [("bind,ro", Path(path), path) for path in base if Path(path).exists()]
        lines = [["mount", "-t", "proc", "proc", f"{self.root}/proc"]]
        for how, source, target in (*mounts, *(("bind", *volume) for volume in volumes)):
            (self.root / target[1:]).mkdir(parents=True, exist_ok=True)
            lines.append(["mount", "-o", how, str(source), f"{self.root}{target}"])
        variables = [f"{name}={value}" for name, value in (self.environment | more).items()]
        enter = ["exec", "chroot", f"--userspec={self.settings['USER']}", str(self.root)]
        lines.append([*enter, "env", "-i", *variables, *words])
        script = "\n".join(map(shlex.join, lines))
        return ["unshare", "--mount", "--pid", "--fork", "sh", "-ec", script]

    def _lend_kernels(self) -> None:
        """It saves the step that compiles them a minute."""
        ours = cache_folder()
        assert ours is not None
        for kernels in self.root.glob("opt/meshd/lib/*/site-packages/meshd/orbits/kernels"):
            shutil.copytree(ours, kernels / "__pycache__" / ours.name, dirs_exist_ok=True)


def in_service(image: Image, service: dict[str, Any], words: list[str]) -> list[str]:
    volumes = []
    for name, target in (volume.split(":") for volume in service["volumes"]):
        folder = image.root.with_name(name)
        if not folder.exists():
            subprocess.run(["cp", "-a", image.root / target[1:], folder], check=True)
        volumes.append((folder, target))
    return image.command(words, service["environment"], volumes)


def stop(container: subprocess.Popen[bytes]) -> None:
    for first in psutil.Process(container.pid).children():
        first.terminate()
    patience.communicate(container, 30)
    assert container.returncode == 0


@pytest.mark.extended
def test_three_containers_join_by_name_and_run_a_job(tmp_path: Path) -> None:
    image, network = Image(tmp_path / "root"), Network(3)
    for line in (FILES / "Dockerfile").read_text().replace("\\\n", "").splitlines():
        if line and not line.startswith("#"):
            image.carry_out(*line.split(" ", 1))
    (image.root / "etc/hosts").write_text("10.77.0.1 a\n")
    (image.root / "etc/nsswitch.conf").write_text("hosts: files\n")
    services = yaml.safe_load((FILES / "compose.yaml").read_text().replace("$$", "$"))["services"]
    health = json.loads(image.settings["HEALTHCHECK"].partition("CMD")[2])
    with ExitStack() as stack:
        stack.callback(network.remove)
        network.make()
        for host, service in enumerate(services.values()):
            check = in_service(image, service, health)
            assert subprocess.call(check) == 3
            start = in_service(image, service, service["entrypoint"] + service["command"])
            stack.callback(stop, subprocess.Popen([*network.inside(host), *start]))
            patience.until(lambda check=check: subprocess.call(check) == 0, 30)
        c = Mesh(tmp_path / "c")
        patience.until(lambda: sum(node["reachable"] for node in c.nodes()) == 3, 30)
        assert c.status()["pid"] == 1 and (tmp_path / "c/identity.key").stat().st_uid == 10_001
        assert c.status()["addresses"][0].startswith(network.address(2))
        job = ["meshd", "job", "submit", "/src/meshd/examples/digits/digits.job.toml", "--json"]
        ended = subprocess.check_output(in_service(image, services["c"], job))
        assert json.loads(ended)["status"] == "completed"
