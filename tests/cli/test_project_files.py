"""Which files of a project are sent, and what is said of its dependencies and its Python."""

import io
import tomllib
from pathlib import Path

import pytest

from meshd.base.python_version import python_version
from meshd.client.connection import Client
from meshd.client.project.files import project_files
from meshd.client.project.metadata import dependency_warnings, project_name, python_warnings
from meshd.client.resident_program import build_resident
from meshd.host.adapters.folder_archive import unpack
from meshd.host.jobfiles.named_files import archive_of, collect_files
from protocols.errors import InputError

FILES = ("app/a.py", "app/a.md", "app/tests/t.py", "app/data/b.md", "common/zones", "notes.md")


@pytest.fixture
def project(tmp_path: Path) -> Path:
    for name in FILES:
        path = tmp_path / "project" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(name)
    return tmp_path / "project"


def sent(folder: Path, names, exclude=(), warn=pytest.fail) -> set[str]:
    entries, faults = collect_files(folder, tuple(project_files(folder, names, exclude, warn)))
    assert not faults
    return {path for path, entry in entries.items() if not entry.is_folder}


def test_links_inside_the_project_arrive_as_copies(project, tmp_path):
    (project / "app" / "file").symlink_to("../notes.md")
    (project / "app" / "folder").symlink_to(project / "common")
    (tmp_path / "alias").symlink_to(project)
    entries, faults = collect_files(tmp_path / "alias", ("app", "app/folder/zones"))
    assert not faults
    unpack(io.BytesIO(bytes(archive_of(project, entries.values()))), tmp_path / "copy", 1000)
    assert (tmp_path / "copy/app/file").read_text() == "notes.md"
    assert (tmp_path / "copy/app/folder/zones").read_text() == "common/zones"


@pytest.mark.parametrize(
    ("target", "message"),
    [
        ("../../private", "private, outside"),
        ("../.env", "which is hidden"),
        ("absent", "leads nowhere"),
        ("link", "leads nowhere"),
        ("..", "a folder that contains it"),
        ("../common", "app/link/back' .*a folder that contains it"),
    ],
)
def test_a_link_that_cannot_be_sent_is_refused_unless_it_is_excluded(project, target, message):
    (project.parent / "private").touch()
    (project / ".env").touch()
    (project / "common" / "back").symlink_to("../app")
    (project / "app" / "link").symlink_to(target)
    with pytest.raises(InputError, match=message):
        sent(project, ["app"])
    assert sent(project, ["app"], ["link"]) == set(FILES[:4])


def test_what_editors_leave_behind_is_not_sent(project):
    (project / "app" / ".#a.py").symlink_to("user@example.1234:5678")
    assert not collect_files(project, ("app",))[1]
    for name in ("app/a.py~", "app/#a.py#", "app/.a.py.swp", "notes.md~"):
        (project / name).touch()
    warnings = []
    assert sent(project, ["app", "n*"], warn=warnings.append) == {*FILES[:4], "notes.md"}
    assert "not sent: app/#a.py#, app/.a.py.swp, app/a.py~, notes.md~;" in warnings[0]
    assert "app/a.py~" in sent(project, ["app", "app/*~"], ["#*", ".*"])


@pytest.mark.parametrize(
    ("pattern", "left_out"),
    [
        ("*.md", {"app/a.md", "app/data/b.md", "notes.md"}),
        ("/*.md", {"notes.md"}),
        ("./*.md", {"notes.md"}),
        ("app/*.md", {"app/a.md"}),
        ("app/**/*.md", {"app/a.md", "app/data/b.md"}),
        ("tests/", {"app/tests/t.py"}),
        ("app/data/**", {"app/data/b.md"}),
    ],
)
@pytest.mark.parametrize("names", ["*", "**"])
def test_patterns_exclude_as_in_gitignore(project, names, pattern, left_out):
    assert sent(project, [names], [pattern]) == set(FILES) - left_out


@pytest.mark.parametrize("pattern", ["test", "", "."])
def test_an_exclusion_that_matches_nothing_or_a_named_file_gets_a_warning(project, pattern):
    warnings = []
    assert sent(project, ["app", "notes.md"], [pattern, "n*"], warnings.append) == set(FILES[:4])
    assert f"{pattern!r}, which matches nothing" in warnings[0]
    assert warnings[1].endswith("named for sending: notes.md")


def test_a_program_without_a_table_excludes_only_what_it_is_told_to(project):
    (project / "app" / ".settings").touch()
    options = {"files": "app", "folder": project, "exclude": ["*.md", "tests"]}
    job = build_resident(Client(project), "app", ["true"], ["a"], options, pytest.fail)
    assert [file["path"] for file in job.spec["files"]] == ["app/.settings", "app/a.py"]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('[project]\ndependencies = ["meshd-orbit>=0.10", "h3"]', "must have h3;"),
        ('[project]\ndependencies = ["Meshd_Orbit[models]"]', None),
        ('[project]\ndynamic = ["dependencies"]', "dynamic dependencies are not sent"),
        ('[project]\ndynamic = ["version"]', None),
        (
            '[tool.poetry.dependencies]\npython = "^3.11"\nh3 = "*"\nx = { optional = true }',
            "tool.poetry.dependencies are not sent, so the nodes must have h3;",
        ),
        ("project = 1\ntool = 2", None),
    ],
)
def test_dependencies_that_are_not_sent_get_a_warning(text, message):
    warnings = list(dependency_warnings(tomllib.loads(text)))
    assert [message in each for each in warnings] == ([True] if message else [])


def test_the_name_may_be_poetrys():
    assert project_name({"tool": {"poetry": {"name": "ships"}}}) == "ships"
    assert project_name({"project": {"name": 1}}) is None


class Nodes:
    """A client of a mesh in which s-1 runs on Python 3.11 and also offers 3.13."""

    def get(self, _path):
        offers = {"s-1": ["3.11", "3.13", "3.11.4", "3.13.1"], "s-2": ["3.12"], "s-3": []}
        row = {"state": "alive", "labels": [], "me": False, "kinds": None, "site": ""}
        return [
            row | {"node": name, "name": name, "features": [f"python.{each}" for each in versions]}
            for name, versions in (offers | {"ground": ["3.9"]}).items()
        ]


@pytest.mark.parametrize(
    ("key", "wanted", "message"),
    [
        ("project.requires-python", ">=3.11", None),
        ("project.requires-python", ">=3.12.5", "but s-1 has 3.11.4, so"),
        ("project.requires-python", ">=3.13", "but s-1 has 3.11.4, s-2 has 3.12, so"),
        ("project.requires-python", "3.11", "is not checked"),
        ("tool.poetry.dependencies.python", "^3.11", None),
        ("tool.poetry.dependencies.python", "~3.11.2", "but s-2 has 3.12, so"),
        ("tool.poetry.dependencies.python", "3.11 || >=3.12 <4", None),
    ],
)
def test_the_required_python_is_compared_with_that_of_each_daemon(key, wanted, message):
    data = tomllib.loads(f"{key} = {wanted!r}")
    warnings = list(python_warnings(data, Nodes(), ["s-*"], has_requirements=False))
    assert [message in each for each in warnings] == ([True] if message else [])


def test_with_requirements_the_required_python_is_compared_with_the_callers():
    data = {"project": {"requires-python": "<3.10"}}
    (warning,) = python_warnings(data, Nodes(), ["ground"], has_requirements=True)
    assert f"runs on Python {python_version()}" in warning
