"""A project with a resident program, a standing job, a service and a served model."""

import json
from pathlib import Path

import numpy as np

from meshd.examples import DIGITS
from tests.cli.ledger_program import LEDGER
from tests.released.diary_program import DIARY, HEALTHY_AFTER_S

TABLES = """
[project]
name = "frozen"
version = "1.0"

[tool.meshd.resident.diary]
program = "diary:keep"
on = ["froz*"]
healthy-after = "{healthy_after_s}s"

[tool.meshd.standing.shout]
program = ["tr", "a-z", "A-Z"]
published = "notes/*"
on = ["frozen"]

[tool.meshd.service.ledger]
program = {ledger}
interval = "never"
guardians = 1

[tool.meshd.model.digits]
program = "digits.onnx"
on = ["frozen"]
memory = {memory_mb}
"""
"""The project's file. An update of the model changes its memory."""


def write_project(folder: Path, memory_mb: int = 400) -> Path:
    """Write the project into `folder`, and return that folder."""
    tables = TABLES.format(
        healthy_after_s=HEALTHY_AFTER_S, ledger=json.dumps(LEDGER), memory_mb=memory_mb
    )
    (folder / "pyproject.toml").write_text(tables, encoding="utf-8")
    (folder / "diary.py").write_text(DIARY.replace("PORT", repr("diary")), encoding="utf-8")
    (folder / "digits.onnx").write_bytes((DIGITS / "digits.onnx").read_bytes())
    return folder


def one_image() -> np.ndarray:
    """Return the first image of the digits, as a batch."""
    return np.load(DIGITS / "images.npy")[:1]
