"""Fixtures with four real daemons per session: a chain alice - bob - carol, and dave alone."""

import json
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from tempfile import mkdtemp
from typing import Any

import pytest

from tests import patience
from tests.cli import forks
from tests.patience import until

WITHIN_S = 90
"""Timeout, in seconds, for the daemons to reach an expected state."""

MESHD = (sys.executable, "-m", "meshd.cli")
"""Command line that runs `meshd` in a new interpreter."""


TIME_SO_FAR = re.compile(r"^[^\n]* \.\.\. (\d+% in )?\d+ s\n", re.MULTILINE)
"""Pattern for progress lines, which tests ignore because they depend on the machine's load."""


@dataclass(frozen=True)
class CommandRun:
    """The exit code, stdout and stderr of a finished command."""

    code: int
    out: str
    err: str

    @property
    def json(self) -> Any:
        return json.loads(self.out)


def meshd(*arguments: str, home: Path | None = None, **environment: str) -> CommandRun:
    """Run `meshd` with these arguments in a process of its own."""
    argv = [*arguments, *(["--home", str(home)] if home is not None else [])]
    inherited = {key: value for key, value in os.environ.items() if not key.startswith("MESHD_")}
    code, out, err = forks.run(argv, inherited | environment, patience.HUNG_S)
    return CommandRun(code, out, TIME_SO_FAR.sub("", err))


def up(home: Path, *flags: str, **environment: str) -> dict[str, Any]:
    """Start a daemon in the background, and return the identity that it prints."""
    run = meshd("up", "-d", "--json", *flags, home=home, **environment)
    assert run.code == 0, run
    facts: dict[str, Any] = run.json
    return facts


@dataclass(frozen=True)
class Homes:
    """The home folders of the test daemons and the identities they printed, by daemon name."""

    folder: Path
    facts: dict[str, Any]

    def __getitem__(self, name: str) -> Path:
        return self.folder / name

    def shared(self) -> Path:
        """Return a new folder that the jobs of the linked daemons can read and change."""
        return Path(mkdtemp(dir=self.folder / "shared"))

    def address(self, name: str) -> str:
        return str(self.facts[name]["addresses"][0])

    def id(self, name: str) -> str:
        return str(self.facts[name]["id"])


FLAGS = {
    "alice": ("--allow-command", "--slots", "2"),
    "bob": (),
    "carol": ("--allow-command", "--label", "gpu", "--label", "warm", "--sandbox", "basic"),
}
"""Additional `meshd up` flags for each of the linked daemons."""


def start_in_new_process(home: Path) -> Any:
    """Start a daemon from a new interpreter instead of the fork server; return its identity."""
    command = [*MESHD, "up", "-d", "--json", "--home", str(home), "--name", home.name]
    run = subprocess.run(
        command, capture_output=True, text=True, timeout=patience.HUNG_S, check=True
    )
    return json.loads(run.stdout)


@pytest.fixture(scope="session")
def daemons(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Homes]:
    folder = tmp_path_factory.mktemp("homes")
    (folder / "shared").mkdir()
    facts = {}
    try:
        facts["dave"] = start_in_new_process(folder / "dave")
        for name, flags in FLAGS.items():
            facts[name] = up(folder / name, "--name", name, f"--share={folder}/shared:rw", *flags)
        yield Homes(folder, facts)
    finally:
        for name in facts:
            if (folder / name / "api.sock").exists():
                assert meshd("down", home=folder / name).code == 0


@pytest.fixture(scope="session")
def mesh(daemons: Homes) -> Homes:
    """Link alice and carol to bob, and wait until each of the three knows the others."""
    for name in ("alice", "carol"):
        run = meshd("connect", daemons.address("bob"), home=daemons[name])
        assert run.code == 0, run.err
        assert "linked to bob" in run.out
    for name in ("alice", "bob", "carol"):
        until(partial(_knows_all, daemons[name]), WITHIN_S)
    # To compute the return route, alice needs carol's links, which gossip can take 2 s to deliver.
    until(lambda: meshd("route", "carol", "alice", home=daemons["alice"]).code == 0, WITHIN_S)
    return daemons


def _knows_all(home: Path) -> bool:
    nodes = meshd("nodes", "--json", home=home).json
    return len([row for row in nodes if row["reachable"] and row["slots"]]) == 3
