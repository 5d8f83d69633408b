"""The source keeps our rules; what ruff, mypy and import-linter cannot see is looked at here."""

import ast
import re
import subprocess
import sys
import tomllib
from collections import Counter
from pathlib import Path

import pytest
import source_rules as rules
from source_files import PACKAGES, ROOT, SOURCES, tree_of

from protocols.packet_labels import PacketLabel

PURE = tuple(
    module.replace(".", "/")
    for contract in tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["importlinter"][
        "contracts"
    ]
    if contract["name"] == "decisions are pure"
    for module in contract["source_modules"]
)
TOP_LEVEL = {
    *(".ci", ".github", ".gitignore", ".python-version", "LICENSE", "Makefile"),
    *("CHANGELOG.md", "CONTRIBUTING.md", "README.md"),
    *("docs", "install.lock", "meshd", "protocols", "pyproject.toml", "requirements.lock"),
    *("node.lock", "runtimes.lock"),
    *("sim", "tests"),
}


@pytest.mark.parametrize("path", SOURCES, ids=lambda p: str(p.relative_to(ROOT)))
def test_source_keeps_the_rules(path: Path) -> None:
    name = str(path.relative_to(ROOT))
    pure = any(name == f"{home}.py" or name.startswith(f"{home}/") for home in PURE)
    assert rules.offences(path.read_text(encoding="utf-8"), pure=pure, name=name) == []


def test_at_most_five_state_machines_may_be_longer() -> None:
    assert len(rules.LONG_MACHINES) <= 5
    for name in rules.LONG_MACHINES:
        assert "def next_deadline(" in (ROOT / name).read_text(encoding="utf-8")
        assert list(rules.long_file("\n" * 1000, name)) == []
        assert list(rules.long_file("\n" * 1001, name)) == ["1: 1001 lines, at most 1000"]


@pytest.mark.parametrize(
    "name",
    [
        "requirements.lock",
        "install.lock",
        "node.lock",
        "runtimes.lock",
        "tests/interop/package-lock.json",
    ],
)
def test_lock_names_no_place(name: str) -> None:
    assert list(rules.urls((ROOT / name).read_text())) == []


def test_the_simulator_reads_public_views_of_nodes() -> None:
    offences = {
        str(path.relative_to(ROOT)): found
        for path in sorted((ROOT / "sim").rglob("*.py"))
        if (found := list(rules.private_members(tree_of(path))))
    }
    assert offences == {}


def test_top_level_is_known() -> None:
    """Only tracked files count, because the manual's readers save scripts in the checkout."""
    if not (ROOT / ".git").exists():
        pytest.skip("this is not a git checkout")
    tracked = subprocess.check_output(["git", "ls-files", "-z"], cwd=ROOT, text=True)
    assert {name.partition("/")[0] for name in tracked.split("\0") if name} == TOP_LEVEL


def test_ruff_checks_the_project_but_not_the_scripts_of_a_reader(tmp_path: Path) -> None:
    ours = ["README.md", "docs/conf.py", "docs/guide/a.md", "tests/a/b.py"]
    ours += [f"{package}/a.py" for package in PACKAGES]
    for name in (*ours, "squares.py", "notes.md", "study/plot.py"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text("```python\nx=1\n```\n" if name.endswith(".md") else "x=1\n")
    (tmp_path / "pyproject.toml").write_bytes((ROOT / "pyproject.toml").read_bytes())
    subprocess.run([sys.executable, "-m", "ruff", "format", "-q", "."], cwd=tmp_path, check=True)
    files = [*tmp_path.rglob("*.py"), *tmp_path.rglob("*.md")]
    formatted = {str(file.relative_to(tmp_path)) for file in files if "x = 1" in file.read_text()}
    assert formatted == set(ours)


def test_documents_name_no_machine() -> None:
    documents = [
        *(ROOT / name for name in TOP_LEVEL if name.endswith(".md")),
        *(p for x in (*PACKAGES, "docs", ".github") for p in (ROOT / x).rglob("*.md")),
    ]
    private = re.compile(r"(?<![\w.])/(work|root|home|Users)/\w")
    assert [str(p) for p in documents if private.search(p.read_text(encoding="utf-8"))] == []


# --- the rules themselves -----------------------------------------------------------------------

LONG = "def f() -> None:\n" + "    x = 1\n" * 50

SAMPLES = {
    LONG: "1: f has 51 lines, at most 50",
    '"""M."""\n' + "x = 1\n" * 800: "1: 801 lines, at most 800",
    "print('x')": "1: print() is for nobody",
    "for x in {1, 2}: pass": "1: a set is iterated; sort it first",
    "for x in set(y): pass": "1: a set is iterated; sort it first",
    "[x for x in frozenset(y)]": "1: a set is iterated; sort it first",
    "[x for x in {z for z in y}]": "1: a set is iterated; sort it first",
    "tuple({1} | y)": "1: a set is iterated; sort it first",
    "import time\ntime.time()": "2: time.time in a pure module",
    "import time as t\nt.monotonic()": "2: time.monotonic in a pure module",
    "from time import monotonic_ns as m\nm()": "2: time.monotonic_ns in a pure module",
    "import datetime\ndatetime.datetime.now()": "2: datetime.datetime.now in a pure module",
    "from datetime import datetime as D\nD.utcnow()": (
        "2: datetime.datetime.utcnow in a pure module"
    ),
    "import random\nrandom.choice([1])": "2: random.choice in a pure module",
    "from uuid import uuid4\nx = uuid4": "2: uuid.uuid4 in a pure module",
    "import os\nos.urandom(4)": "2: os.urandom in a pure module",
    "x = 1": "1: the module does not open with a sentence",
    '"""No stop"""': "1: the module does not open with a sentence",
    '"""M."""\nclass C:\n    def f(self): ...': "2: C does not open with a sentence",
    "x = f()  # type: ignore": "1: type: ignore without a code",
    "# TODO: later": "1: unfinished: # TODO: later",
}


@pytest.mark.parametrize("sample", SAMPLES)
def test_offence_is_found(sample: str) -> None:
    assert SAMPLES[sample] in rules.offences(sample, pure=True)


def test_private_members_of_other_objects_are_found() -> None:
    source = "import m\nself._a\nm._b\nx._replace(y=1)\nsuper()._c\nself.x._d\nf(1)._e\n"
    found = list(rules.private_members(ast.parse(source)))
    assert found == ["6: self.x._d is private", "7: f(1)._e is private"]


CLEAN = '''"""A module."""
from random import Random
import datetime
import time_of_day

class Record:
    x: int

def f(rng: Random, at: datetime.datetime, time: float) -> list[int]:
    same = [x for x in sorted({1, 2})] + sorted(x for x in {1, 2}) + [time.hour]
    return [max({1, 2}), *same]  # type: ignore[misc]
'''


def test_clean_source_has_no_offence() -> None:
    assert rules.offences(CLEAN, pure=True) == []
    assert list(rules.impure_names(ast.parse("import os\nos.path"))) == []


def test_place_in_a_lock_is_found() -> None:
    lock = "a==1 \\\n    --hash=sha256:00\nb @ https://example.org/b.whl\n--index-url x\n"
    assert [found[:2] for found in rules.urls(lock)] == ["3:", "4:"]


def test_no_two_parts_of_a_node_name_their_packets_alike() -> None:
    """One did: its packets were taken for those of applications, and these were lost."""
    uses = [
        use
        for path in (ROOT / "meshd").rglob("*.py")
        for use in re.findall(r"PacketLabel\.(\w+)", path.read_text())
    ]
    assert sorted([*uses, "SIMULATED_APPLICATION"]) == sorted(PacketLabel.__members__)
    assert all(re.fullmatch("[a-zA-Z][g-z]?", label) for label in PacketLabel)


def test_no_two_modules_of_the_tests_share_a_name() -> None:
    """Each folder of tests is on the path of imports: of two alike, pytest refuses the second."""
    data = {"node_modules"} | {p.name for p in (ROOT / "tests/released").iterdir()}
    paths = (p for p in (ROOT / "tests").rglob("*.py") if not data.intersection(p.parts[:-1]))
    names = Counter(path.stem for path in paths)
    packages = {"__init__", "__main__", "conftest"}  # each is found by its folder
    assert len(names) > 200
    assert [name for name, times in names.items() if times > 1 and name not in packages] == []
