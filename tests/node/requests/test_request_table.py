"""Every refusal of a node has a row, whose answer is the same in the simulator and in a daemon."""

import ast
import importlib
import sys
from functools import cache
from pathlib import Path

import pytest

from meshd.core.answers import RequestRefusal
from meshd.node import requests
from protocols.errors import MeshError
from tests.daemon.conftest import group  # noqa: F401
from tests.node.requests.request_table import ROWS, HeapMesh, SocketMesh

for module in sorted(Path(__file__).parent.glob("*_rows.py")):
    importlib.import_module(f"tests.node.requests.{module.stem}")

PACKAGE = Path(requests.__file__).parent

REFUSING = {"MeshError", "InputError", "NotFound", "not_found", "as_error", "check_store"}
"""The names of the calls that make a refusal."""


def refusals_in(source: str) -> list[range]:
    """Return the lines of each call in a module that makes a refusal."""
    calls = (each for each in ast.walk(ast.parse(source)) if isinstance(each, ast.Call))
    named = (each for each in calls if ast.unparse(each.func).split(".")[-1] in REFUSING)
    return [range(each.lineno, each.end_lineno + 1) for each in named]


@cache
def under_heap(name: str):
    """Return a row's answer, and the file and line in the package that have made its refusal."""
    places = [None]
    initialize = MeshError.__init__
    convert = RequestRefusal.from_error

    def with_place(error, *arguments):
        initialize(error, *arguments)
        frame = sys._getframe()
        while frame and Path(frame.f_code.co_filename).parent != PACKAGE:
            frame = frame.f_back
        error.place = frame and (Path(frame.f_code.co_filename).name, frame.f_lineno)

    def noted(error):
        places.append(error.place)
        return convert(error)

    with pytest.MonkeyPatch.context() as monkeypatch:
        monkeypatch.setattr(MeshError, "__init__", with_place)
        monkeypatch.setattr(RequestRefusal, "from_error", noted)
        with pytest.raises(StopIteration) as end:
            HeapMesh(monkeypatch).run(ROWS[name]).send(None)  # It never really waits.
    return end.value.value, places[-1]


def without_a_row(names) -> list[str]:
    reached = {under_heap(name)[1] for name in names}
    return [
        f"{path.name}:{lines[0]}"
        for path in sorted(PACKAGE.glob("*.py"))
        for lines in refusals_in(path.read_text())
        if reached.isdisjoint((path.name, line) for line in lines)
    ]


@pytest.mark.parametrize("name", ROWS)
def test_a_simulated_node_answers_as_the_row_says(name):
    answer, _ = under_heap(name)
    is_refused = isinstance(answer, RequestRefusal)
    assert (answer.code if is_refused else "ok") == ROWS[name].code, answer
    assert ROWS[name].words in (answer.message if is_refused else " ".join(answer.warnings))


@pytest.mark.long
def test_every_refusal_has_a_row():
    assert without_a_row(ROWS) == []
    (missing,) = without_a_row(ROWS.keys() - {"removal_of_outputs_in_use"})
    assert missing.startswith("job_following.py")


@pytest.mark.long
@pytest.mark.parametrize("name", ROWS)
async def test_a_daemon_answers_as_a_simulated_node_does(name, group, monkeypatch):  # noqa: F811
    expected, _ = under_heap(name)
    assert await SocketMesh(monkeypatch, group).run(ROWS[name]) == expected
