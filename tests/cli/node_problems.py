"""Fills the store of a real daemon, and reads the problems that a node reports."""

import os
from pathlib import Path

from meshd.client.connection import Client
from tests.cli.conftest import meshd

NAME = '<b>"sat"</b>'


def fill(home: Path, folder: Path) -> None:
    """Publish files until a store of 4 MiB refuses one."""
    for number in range(8):
        (path := folder / f"{number}.raw").write_bytes(os.urandom(450_000))
        assert meshd("file", "publish", str(path), home=home).code == 0
    (path := folder / "last.raw").write_bytes(os.urandom(450_000))
    assert meshd("file", "publish", str(path), home=home).code != 0


def codes(home: Path, name: str = NAME) -> list[str]:
    rows = Client(home).get("/v1/nodes")
    return [each["code"] for row in rows if row["name"] == name for each in row["problems"]]
