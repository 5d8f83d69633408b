"""A package comes from where its project says, although the default index has a newer one."""

import base64
import os
import shutil
import sys
import threading
import zipfile
from functools import partial
from http.server import HTTPServer, SimpleHTTPRequestHandler
from pathlib import Path
from types import ModuleType, SimpleNamespace
from typing import Any

import pytest

from meshd.base.python_version import python_version
from meshd.client.requirements import add_requirements
from meshd.host.dependencies.script_header import parse_header
from meshd.host.jobfiles.content import BlobSet, Content
from protocols.errors import InputError
from tests.host.dependencies.wheels import make_wheel

pytestmark = pytest.mark.long

PROJECT = '[project]\nname = "ships"\nversion = "1"\n'
INDEX = '[[tool.uv.index]]\nname = "own"\nurl = "ROOT/private"\n'
PIN = INDEX + 'explicit = true\n[tool.uv.sources]\nCalib = { index = "own" }\n'
WHEEL = "private/calib/calib-1.0-py3-none-any.whl"
WORKSPACE = '[tool.uv.workspace]\nmembers = ["ships"]\n'
OWN = "ships/pyproject.toml"
USERS = "config/uv/uv.toml"
UV_INDEX = INDEX.replace("tool.uv.", "")

DECLARATIONS = {
    "pin": {OWN: PROJECT + PIN},
    "index": {OWN: PROJECT + INDEX},
    "relative index": {OWN: PROJECT + PIN.replace("ROOT", "..")},
    "index beside uv.toml": {OWN: PROJECT + INDEX, "ships/uv.toml": ""},
    "uv.toml": {"ships/uv.toml": UV_INDEX},
    "relative index in uv.toml": {"uv.toml": '[pip]\nextra-index-url = ["private"]'},
    "uv.toml outside a workspace": {
        OWN: PROJECT,
        "ships/uv.toml": UV_INDEX,
        "pyproject.toml": WORKSPACE + 'exclude = ["ships"]',
    },
    "index of the user": {OWN: PROJECT + "[tool.uv]\noffline = true", USERS: UV_INDEX},
    "index that hides the user's": {
        OWN: PROJECT + INDEX,
        USERS: UV_INDEX.replace("private", "public"),
    },
    "pin of the workspace": {OWN: PROJECT, "pyproject.toml": WORKSPACE + PIN},
    "index of a member": {OWN: PROJECT + INDEX, "pyproject.toml": WORKSPACE},
    "wheel": {OWN: PROJECT + f'[tool.uv.sources]\ncalib = {{ path = "../{WHEEL}" }}'},
    "URL": {OWN: PROJECT + f'dependencies = ["calib @ ROOT/{WHEEL}"]'},
    "uv.lock": {"ships/uv.lock": '[[package]]\nname = "calib"\nsource.registry = "../private"'},
    "pylock": {"ships/pylock.toml": '[[packages]]\nname = "calib"\nindex = "ROOT/private"'},
    "requirements": {"ships/requirements.txt": "--extra-index-url \\\n ROOT/private\nhigh\n"},
    "included folder of wheels": {
        "ships/requirements.txt": "-r base.txt\n",
        "ships/base.txt": "--no-index\n-f ../private/calib\n--find-links=ROOT/public/high\nhigh",
    },
}
"""The files of projects that take `calib` from the private index."""


@pytest.fixture(autouse=True)
def root(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Make two indexes, of which uv uses the public one, and work outside the project."""
    for index, name, version, requires in (
        ("public", "calib", "2.0", ""),
        ("public", "high", "1.0", "calib"),
        ("private", "calib", "1.0", ""),
    ):
        (page := tmp_path / index / name).mkdir(parents=True)
        files = {f"{name}.py": f"{index} {name}"}
        wheel = make_wheel(page, name, version, files=files, requires=requires)
        (page / "index.html").write_text(f'<a href="{wheel.name}">{wheel.name}</a>')
    for name in [name for name in os.environ if name.startswith(("UV_", "PIP_"))]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("PIP_CONFIG_FILE", "/dev/null")
    monkeypatch.setenv("UV_INDEX_URL", (tmp_path / "public").as_uri())
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "my cache"))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    (tmp_path / "ships").mkdir()
    (tmp_path / USERS).parent.mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "public")
    return tmp_path


def write(root: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (root / name).write_text(text.replace("ROOT", root.as_uri()))


def sent(*requirements: str, **options: Any) -> set[str]:
    """Return the contents of the files in the wheels that a job gets."""
    spec = {"python": python_version(), "placement": {"labels": [], "nodes": []}}
    job: Any = SimpleNamespace(spec=spec, blobs=BlobSet())
    client: Any = SimpleNamespace(get=lambda _: [])
    add_requirements(client, job, requirements, may_wait=True, **options)
    texts = set()
    for path in Path(os.environ["XDG_CACHE_HOME"]).glob("meshd/wheels/*.zip"):
        if BlobSet().add(Content.of(path)) in job.blobs.blobs:
            with zipfile.ZipFile(path) as wheel:
                texts |= {wheel.read(name).decode() for name in wheel.namelist()}
    return texts


@pytest.mark.parametrize("name", DECLARATIONS)
def test_indirect_dependency_comes_from_the_declared_origin(root: Path, name: str) -> None:
    write(root, DECLARATIONS[name])
    assert {"public high", "private calib"} <= sent("high", folder=root / "ships")


VARIABLES = {
    "UV_COMPILE_BYTECODE": "1",
    "UV_CONSTRAINT": "absent.txt",
    "UV_EXCLUDE_NEWER": "2000-01-01",
    "UV_LINK_MODE": "symlink",
    "UV_NO_BINARY": "1",
    "UV_OVERRIDE": "absent.txt",
    "UV_PYTHON": "3.8",
    "UV_REQUIRE_HASHES": "1",
    "UV_RESOLUTION": "lowest",
    "UV_WORKING_DIR": "absent",
}
"""Variables of uv that say what is installed, where or how."""

SETTINGS = (
    "compile-bytecode = true",
    'constraint-dependencies = ["calib<1"]',
    'override-dependencies = ["calib==9"]',
    'exclude-dependencies = ["calib"]',
    'exclude-newer = "2000-01-01"',
    'required-version = "<0.1"',
    "pip.no-deps = true",
    'pip.no-emit-package = ["calib"]',
    "pip.emit-index-url = true",
    "pip.require-hashes = true",
    'pip.target = "elsewhere"',
)
"""Such settings in a file."""


@pytest.mark.parametrize("place", ["variables", OWN, "ships/uv.toml", USERS])
def test_settings_of_uv_say_only_where_packages_come_from(
    root: Path, monkeypatch: pytest.MonkeyPatch, place: str
) -> None:
    plain = sent("high", folder=root / "ships")
    assert {"public high", "public calib"} <= plain
    shutil.rmtree(root / "my cache")
    if place == "variables":
        for name, value in VARIABLES.items():
            monkeypatch.setenv(name, value)
    else:
        write(root, {place: (PROJECT + "[tool.uv]\n") * (place == OWN) + "\n".join(SETTINGS)})
    assert sent("high", folder=root / "ships") == plain


def test_a_misspelt_index_outdates_a_cached_resolution(root: Path) -> None:
    write(root, {OWN: PROJECT + "[tool.uv]\n"})
    sent("calib", folder=root / "ships")
    write(root, {OWN: PROJECT + '[tool.uv]\nrequired-version = "<0.1"\nindexes = ["own"]'})
    with pytest.raises(InputError, match=r"would ignore.*indexes"):
        sent("calib", folder=root / "ships")


def test_pin_outdates_a_cached_resolution_and_yields_to_a_named_wheel(root: Path) -> None:
    assert "public calib" in sent("calib", folder=root / "ships")
    write(root, DECLARATIONS["pin"])
    assert "private calib" in sent("calib", folder=root / "ships")
    assert "public calib" in sent("calib/calib-2.0-py3-none-any.whl", folder=root / "ships")


def test_pinned_indirect_dependency_need_not_be_public(root: Path) -> None:
    write(root, DECLARATIONS["pin"])
    (root / "public/calib/index.html").unlink()
    assert "private calib" in sent("high", folder=root / "ships")


def test_running_script_brings_its_project(root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write(root, DECLARATIONS["index"])
    monkeypatch.setitem(sys.modules, "__main__", main := ModuleType("__main__"))
    main.__file__ = str(root / "ships" / "study.py")
    assert "private calib" in sent("calib")


@pytest.mark.parametrize("table", [PIN, INDEX])
def test_header_of_a_script_has_sources(root: Path, table: str) -> None:
    lines = ["/// script", *table.replace("ROOT", "..").splitlines(), "///"]
    header = parse_header("".join(f"# {line}\n" for line in lines), "s.py")
    assert "private calib" in sent("calib", header=(root / "ships" / "s.py", header.uv))


def test_text_of_a_requirements_file_names_its_index(root: Path) -> None:
    assert "private calib" in sent(f"--index-url {root / 'private'}\ncalib")


@pytest.mark.parametrize(
    ("table", "cause"),
    [
        ('[tool.uv.sources]\ncalib.git = "file://me:secret@/calib"', "takes calib from file"),
        ("[tool.uv.sources]\ncalib.workspace = true", "from its workspace"),
        ('[tool.uv.sources]\ncalib.index = "unknown"', "unknown"),
        ("[tool.uv]\nsources = 1", "are invalid"),
        ('[[tool.poetry.source]]\nurl = "file://me:secret@/simple"', "Poetry"),
        (f"[tool.uv]\nofline = true\n{INDEX}", "would ignore.*ofline"),
        ("[tool.uv", "not TOML"),
    ],
)
def test_origin_that_cannot_be_honoured_is_refused(root: Path, table: str, cause: str) -> None:
    write(root, {OWN: PROJECT + table})
    with pytest.raises(InputError, match=cause) as refusal:
        sent("high", folder=root / "ships")
    assert "secret" not in refusal.value.message


def test_header_with_credentials_is_not_sent() -> None:
    source = '# /// script\n# tool.uv.index-url = "https://me:secret@own.invalid"\n# ///\n'
    with pytest.raises(InputError, match="credentials") as refusal:
        parse_header(source, "s.py")
    assert "secret" not in refusal.value.message


class _Guarded(SimpleHTTPRequestHandler):
    def send_head(self) -> Any:
        if self.headers["Authorization"] == f"Basic {base64.b64encode(b'token:secret').decode()}":
            return super().send_head()
        return self.send_error(401)


@pytest.mark.parametrize("source", ['index = "own"', f'url = "ROOT/{WHEEL}"'])
def test_credentials_reach_only_the_index(root: Path, source: str) -> None:
    with HTTPServer(("127.0.0.1", 0), partial(_Guarded, directory=str(root))) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        url = f"http://token:secret@127.0.0.1:{server.server_port}"
        text = PROJECT + PIN.replace('index = "own"', source).replace("ROOT", url)
        try:
            write(root, {OWN: text.replace("secret", "secret2")})
            with pytest.raises(InputError) as refusal:
                sent("calib", folder=root / "ships")
            write(root, {OWN: text})
            texts = sent("calib", folder=root / "ships")
        finally:
            server.shutdown()
    kept = [path.read_text() for path in root.glob("my cache/meshd/wheels/**/*.[jt]*[nlt]")]
    assert "private calib" in texts
    assert not any("secret" in text for text in (*texts, *kept, refusal.value.message))
