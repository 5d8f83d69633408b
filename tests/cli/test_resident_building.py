"""The checks and blobs of a resident program, which the client makes before it sends anything."""

import io
from pathlib import Path

import pytest

from meshd.client.connection import Client
from meshd.client.requirements import eligible_nodes
from meshd.client.resident_program import build_resident
from meshd.host.adapters.folder_archive import list_entries, unpack
from meshd.host.dependencies.resolve import check_requirements
from protocols.bounds import FILES_MAX
from protocols.errors import InputError

WATCH = "def watch(client): ..."


def built(folder: Path, program="fire:watch", warn=pytest.fail, **options):
    options = {"folder": folder, "files": ["fire.py"]} | options
    return build_resident(Client(folder), "fire", program, ["s-*"], options, warn)


@pytest.mark.parametrize(
    ("source", "options", "message"),
    [
        (WATCH, {"files": []}, "needs fire.py"),
        (WATCH, {"program": "fier:watch"}, "did you mean fire"),
        (WATCH, {"program": "fire:wacth"}, "did you mean watch"),
        (WATCH, {"program": "fire.py:watch"}, "name its module: fire:watch"),
        (WATCH, {"program": "python fire.py"}, "command as a list"),
        (WATCH, {"program": print}, "name the function"),
        (WATCH, {"program": None}, "give a MODULE:FUNCTION"),
        (WATCH, {"image": "probe.tar"}, "neither a function"),
        (WATCH, {"healthy_after": 5}, "did you mean healthy_after_s"),
        (WATCH, {"watchdog_s": "5m"}, "seconds, not '5m'"),
        ("def watch(): ...", {}, "one argument"),
        ("def watch(client, band): ...", {}, "one argument"),
        ("\ndef watch(client) ...", {}, "not valid Python.*line 2"),
    ],
)
def test_a_mistake_is_refused_with_its_remedy(tmp_path, source, options, message):
    (tmp_path / "fire.py").write_text(source)
    with pytest.raises(InputError, match=message):
        built(tmp_path, **options)


@pytest.mark.parametrize(
    "source",
    [
        "from library import watch",
        "from library import *",
        "@with_band\ndef watch(client, band): ...",
        "raise SystemExit\nasync def watch(client, band=3): ...",
    ],
)
def test_a_function_that_may_exist_is_accepted_without_running_its_module(tmp_path, source):
    (tmp_path / "fire.py").write_text(source)
    settings = built(tmp_path, ports="orders").spec["resident"]
    assert settings == {"function": "fire:watch", "ports": ["orders"]}


def test_a_wheel_is_resolved_only_for_the_platforms_of_the_chosen_nodes(tmp_path, monkeypatch):
    (wheel := tmp_path / "fire-1.0-py3-none-any.whl").touch()
    row = {"state": "alive", "labels": [], "me": False, "kinds": None, "site": ""}
    rows = [row | {"node": name, "name": name} for name in ("ground", "s-1")]
    monkeypatch.setattr(Client, "get", lambda *_: rows)
    asked = []

    def add(client, job, requirements, **_):
        nodes = list(eligible_nodes(client, job.spec["placement"]))
        asked.append((check_requirements(requirements), nodes))

    monkeypatch.setattr("meshd.client.requirements.add_requirements", add)
    job = built(tmp_path, files=[], requirements=[str(wheel)])
    assert asked == [([wheel.as_uri()], ["s-1"])]
    assert not job.spec["placement"]["nodes"]


def test_a_forgotten_module_gets_a_warning(tmp_path):
    (tmp_path / "fire.py").write_text(f"import bands, os\n{WATCH}")
    (tmp_path / "bands.py").touch()
    warnings = []
    built(tmp_path, warn=warnings.append)
    assert warnings == ["fire.py imports bands.py, which is not sent along: add it to 'files'"]


def test_relative_and_indirect_imports_are_checked_too(tmp_path):
    sources = {
        "fire.py": f"import unsent.red\nfrom bands import red\n{WATCH}",
        "bands/red.py": "import fire\nfrom . import blue\nfrom .green import GAIN",
        "bands/green.py": "GAIN = (",
        "bands/blue.py": "",
        "unsent/__init__.py": "",
        "unsent/red.py": "",
    }
    for path, source in sources.items():
        (tmp_path / path).parent.mkdir(exist_ok=True)
        (tmp_path / path).write_text(source)
    warnings = []
    built(tmp_path, warn=warnings.append, files=list(sources)[:3])
    assert [warning.partition(":")[0] for warning in warnings] == [
        "bands/red.py imports bands/blue.py, which is not sent along",
        "bands/red.py imports bands/green.py, which is not valid Python",
        "fire.py imports unsent, which is not sent along",
    ]


@pytest.mark.parametrize("count", [3, 2 * FILES_MAX])
def test_all_files_arrive_and_a_change_makes_one_small_blob(tmp_path, count):
    source = tmp_path / "source"
    (source / "data" / "empty").mkdir(parents=True)
    (source / "fire.py").write_text(WATCH)
    (source / "weights").write_bytes(bytes(100_000))
    (source / "weights").chmod(0o755)
    for number in range(count):
        (source / "data" / str(number)).write_text(f"{number:100}")
    before = built(source, files=["*"])
    (source / "fire.py").write_text(f"{WATCH}\n")
    after = built(source, files=["*"])
    (new,) = after.blobs.blobs.keys() - before.blobs.blobs.keys()
    assert after.blobs.blobs[new].size < 10_000
    assert len(after.spec["files"]) <= FILES_MAX

    target = tmp_path / "target"
    (target / "data").mkdir(parents=True)
    for file in after.spec["files"]:
        data = bytes(after.blobs.blobs[file["cid"]])
        if file.get("archive"):
            unpack(io.BytesIO(data), target, len(data))
        else:
            (target / file["path"]).write_bytes(data)
    assert list_entries(target) == list_entries(source)


@pytest.mark.parametrize(("name", "count"), [("python", 0), ("meshd", 0), ("no-such-program", 1)])
def test_a_program_beside_the_daemon_need_not_be_on_the_path(tmp_path, name, count):
    warnings = []
    built(tmp_path, [name], warnings.append, files=[], env={"PATH": str(tmp_path)})
    assert len(warnings) == count
