"""Test modules share helpers through files of their own, and find outside data in one way."""

import re
from pathlib import Path

import pytest
from source_files import ROOT, name_of, text_of

from tests import outside_data

FILES = sorted(path for path in (ROOT / "tests").rglob("*.py") if "node_modules" not in path.parts)
"""All Python files of the tests, with their helpers and the benchmarks."""

IMPORT = re.compile(r"\b(?:from ([\w.]+) )?import (\([^)]*|[\w., ]+)")
"""An import statement. The text is searched, as some tests hold whole programs in strings."""


def imported_names(text: str) -> set[str]:
    """Return each package, module and member that the imports in a text name."""
    return {name for parts in IMPORT.findall(text) for name in re.findall(r"\w+", " ".join(parts))}


def test_no_file_imports_a_test_module() -> None:
    """Move what is shared into a file of its own, such as `raft_cluster.py`."""
    modules = {path.stem for path in FILES if path.match("test_*.py")}
    assert len(modules) > 200
    found = {name_of(path): imported_names(text_of(path)) & modules for path in FILES}
    assert {name: imported for name, imported in found.items() if imported} == {}


@pytest.mark.parametrize(
    "text",
    [
        "from test_other import helper",
        "from tests.sim.test_other import helper",
        "from tests.sim import sample_worlds, test_other as other",
        "from tests.sim import (\n    sample_worlds,\n    test_other,\n)",
        "    import tests.sim.test_other",
        "program = 'import sys; from test_other import helper'",
    ],
)
def test_each_form_of_import_is_found(text: str) -> None:
    assert "test_other" in imported_names(text)
    assert "test_own" not in imported_names(f"{text}\n\n\ndef test_own(): ...")


def test_no_file_builds_its_own_path_to_outside_data() -> None:
    """Use `tests/outside_data.py`, so that one variable moves all of the data."""
    own_path = re.compile(r'(parents\[\d\]|\.parent|"\.\.") / "shared|\.\./shared[/ "]')
    exempt = {"tests/outside_data.py", name_of(Path(__file__))}
    assert {name_of(path) for path in FILES if own_path.search(text_of(path))} - exempt == set()


def test_the_manual_does_not_name_the_default_folder_of_outside_data() -> None:
    pages = [*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md")]
    assert [name_of(page) for page in pages if outside_data.DEFAULT in text_of(page)] == []


def test_only_a_missing_file_skips_a_test_and_the_reason_names_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("MESHD_TEST_DATA", str(tmp_path))
    (tmp_path / "here.csv").touch()
    assert outside_data.path("here.csv").is_file()
    assert outside_data.needs("here.csv", "*.csv").args == (False,)
    mark = outside_data.needs("here.csv", "data/absent.tle")
    assert mark.args == (True,)
    assert "MESHD_TEST_DATA names lacks data/absent.tle " in mark.kwargs["reason"]


def test_a_missing_folder_is_an_error_only_if_the_variable_names_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(outside_data, "ROOT", tmp_path / "checkout")
    monkeypatch.delenv("MESHD_TEST_DATA", raising=False)
    assert outside_data.folder() == tmp_path.resolve() / "shared"
    assert outside_data.reason_to_skip("any.csv") is not None
    monkeypatch.setenv("MESHD_TEST_DATA", "misspelt")
    with pytest.raises(NotADirectoryError, match=r"MESHD_TEST_DATA names .*checkout/misspelt"):
        outside_data.reason_to_skip("any.csv")
