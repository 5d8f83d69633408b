"""A resident program that keeps a diary in its folder, and helpers to deploy it and use it."""

import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

from meshd.client import Mesh
from tests.patience import HUNG_S, until

DIARY = """
import os
import sys


def keep(client):
    if "BROKEN" in os.environ:
        sys.exit("this version is broken")
    diary = client.folder / "diary"
    diary.touch()
    for letter in client.receive(PORT):
        diary.write_bytes(diary.read_bytes() + letter.body)
        client.send(letter.name, diary.read_bytes(), port="pages")
"""
"""A resident program that adds each letter to a file in its folder, and answers with that file."""

LOUD_DIARY = DIARY.replace("letter.body", "letter.body.upper()")
"""An update of `DIARY` that writes in capitals."""

HEALTHY_AFTER_S = 10
"""The run time that proves a version. A broken one must fail sooner, even on a busy machine."""


def deploy(order: Callable[..., Any], name: str, text: str = DIARY, **options: Any) -> None:
    """Order a version of a diary with `start_resident` or `update_resident` of a `Mesh`."""
    with tempfile.TemporaryDirectory() as source:
        Path(source, "diary.py").write_text(text.replace("PORT", repr(name)))
        files = {"files": ["diary.py"], "folder": Path(source)}
        order(name, "diary:keep", healthy_after_s=HEALTHY_AFTER_S, **files, **options)


def await_status(origin: Mesh, name: str, status: str) -> None:
    """Wait until a resident program has a status at its origin."""
    until(lambda: origin.resident(name)["status"] == status, 120)


def add_to_diary(mesh: Mesh, text: bytes, name: str = "diary", on: str = "frozen") -> bytes:
    """Send a letter to a diary on a node, and return its answer."""
    mesh.send(on, text, port=name)
    answer = next(mesh.receive("pages", wait_s=HUNG_S))
    mesh.take(answer)
    return answer.body
