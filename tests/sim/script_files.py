"""Writes small experiment scripts for tests, and runs them with `meshsim`."""

from pathlib import Path
from textwrap import dedent, indent
from typing import Any

from click.testing import CliRunner, Result

from sim.cli import app
from sim.experiment import DriverName, open_scenario, run_experiment
from sim.outcomes.outcome import Outcome

PAIR = {"members": ["a", "b"], "cables": [{"between": ["a", "b"]}], "duration": "10s"}
"""The default scenario: two nodes on a cable."""

ASYNC = "async def experiment(mesh)"
"""The head of a script's function that takes the mesh."""

PLAIN = "def experiment(world)"
"""The head of a script's function that takes the world."""


def write_script(
    folder: Path,
    body: str,
    top: str = "",
    head: str = ASYNC,
    scenario: dict[str, Any] = PAIR,
    files: dict[str, str] | None = None,
) -> Path:
    """Write `script.py` with `top` in line 3 and `body` from line 5, and other files beside it."""
    text = (
        f'"""Question: q. Method: m. Expectation: e."""\nSCENARIO = {scenario!r}\n{top}\n'
        f"{head}:\n{indent(dedent(body).strip(), '    ')}\n"
    )
    for name, content in {"script.py": text, **(files or {})}.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(dedent(content), encoding="utf-8")
    return folder / "script.py"


def outcome_of(path: Path, driver: DriverName = "heap") -> Outcome:
    return run_experiment(open_scenario(str(path)), driver, 1)


def meshsim(*arguments: object) -> Result:
    return CliRunner().invoke(app, list(map(str, arguments)))
