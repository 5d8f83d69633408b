"""Tests of resolving requirements with uv, and of a node's interpreters and environment cache."""

import os
import sys
import zipfile
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from meshd.base.python_version import python_platform, python_version
from meshd.client.requirements import add_requirements
from meshd.host.dependencies import wheels as packing
from meshd.host.dependencies.resolve import resolve
from meshd.host.jobfiles.content import BlobSet
from meshd.host.workers.environments import LAYER_BYTES, EnvironmentCache
from meshd.host.workers.interpreters import find_interpreters, own_interpreter
from protocols.errors import InputError, MeshError
from protocols.types import Cid
from tests.host.dependencies.wheels import make_wheel, offline_settings

pytestmark = pytest.mark.long

PYTHON = own_interpreter()[python_version()]
"""The interpreter that runs the tests."""


@pytest.fixture
def index(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return an empty folder that is the user's only source of packages."""
    folder = tmp_path / "my_wheels"
    folder.mkdir()
    for name, value in offline_settings(folder, tmp_path / "my cache").items():
        monkeypatch.setenv(name, value)
    return folder


def resolved(*requirements: str, platform: str = python_platform()) -> str:
    """Return the joined sources of the modules in the wheels for these requirements."""
    sources = []
    for wheel in resolve(requirements, python_version(), platform):
        with zipfile.ZipFile(wheel.path) as archive:
            sources += [archive.read(name) for name in archive.namelist() if name.endswith(".py")]
    return b"".join(sources).decode()


def test_installed_version_is_taken_unless_another_is_required(
    index: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    make_wheel(index, "low_level", "1.0")
    make_wheel(index, "low_level", "2.0")
    make_wheel(index, "high", "7.0", requires="low-level")
    assert "'2.0'" in resolved("Low.Level")
    (tmp_path / "site" / "low_level-1.0.dist-info").mkdir(parents=True)
    monkeypatch.syspath_prepend(tmp_path / "site")
    assert "'1.0'" in resolved("Low.Level")
    assert "'1.0'" in resolved("high")
    assert "'2.0'" in resolved("low-level>1")
    (index / "low_level-1.0-py3-none-any.whl").unlink()
    with pytest.raises(InputError, match=r"low-level==1\.0 is the one installed here"):
        resolved("Low.Level")


def test_each_platform_gets_its_own_wheel_or_a_refusal_by_name(index: Path) -> None:
    for machine in ("x86_64", "aarch64"):
        make_wheel(index, "fast", tag=f"py3-none-manylinux_2_17_{machine}")
    (index / "ancient-1.0.tar.gz").write_bytes(b"")
    make_wheel(index, "high", requires="ancient")
    assert "aarch64" in resolved("fast", platform="aarch64-manylinux_2_28")
    with pytest.raises(InputError, match="fast"):
        resolved("fast", platform="aarch64-apple-darwin")
    with pytest.raises(InputError, match=r"^ancient has no suitable wheel"):
        resolved("high")


def test_installed_version_is_found_in_a_later_index_for_another_platform(
    index: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for machine in ("x86_64", "aarch64"):
        page = tmp_path / machine / "fast"
        page.mkdir(parents=True)
        wheel = make_wheel(page, "fast", tag=f"py3-none-manylinux_2_17_{machine}")
        (page / "index.html").write_text(f'<a href="{wheel.name}">{wheel.name}</a>')
    monkeypatch.delenv("PIP_NO_INDEX")
    monkeypatch.setenv("PIP_INDEX_URL", (tmp_path / "aarch64").as_uri())
    monkeypatch.setenv("PIP_EXTRA_INDEX_URL", (tmp_path / "x86_64").as_uri())
    (tmp_path / "site" / "fast-1.0.dist-info").mkdir(parents=True)
    monkeypatch.syspath_prepend(tmp_path / "site")
    assert "aarch64" in resolved("fast", platform="aarch64-manylinux_2_28")


def test_resolution_is_reused_without_uv_until_a_wheel_changes(
    index: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    wheel = make_wheel(index, "mine", files={"mine.py": "old"})
    assert resolved(wheel.as_uri()) == "old"
    with monkeypatch.context() as patch:
        patch.delattr("subprocess.run")
        assert resolved(wheel.as_uri()) == "old"
    make_wheel(index, "mine", files={"mine.py": "newer"})
    assert resolved(wheel.as_uri()) == "newer"


@pytest.mark.parametrize(
    "form", ["mine @ ./my_wheels/{}", "mine[x]@my_wheels/{} ; os_name != ''", "mine"]
)
def test_rebuilt_wheel_of_the_same_size_and_time_is_read_again(
    index: Path, monkeypatch: pytest.MonkeyPatch, form: str
) -> None:
    monkeypatch.chdir(index.parent)
    for text in ("old", "new"):
        make_wheel(index, text, files={f"{text}.py": text})
    for text in ("old", "new"):
        wheel = make_wheel(index, "mine", files={"mine.py": text}, requires=text)
        os.utime(wheel, (0, 0))
        assert resolved(form.format(wheel.name)) == text * 2


def test_a_changed_list_neither_reads_nor_packs_a_package_again(
    index: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    page = tmp_path / "simple" / "heavy"
    page.mkdir(parents=True)
    wheel = make_wheel(page, "heavy")
    (page / "index.html").write_text(f'<a href="{wheel.name}">{wheel.name}</a>')
    make_wheel(index, "light")
    make_wheel(index, "heavy", "0.1")  # Another version in a folder does not make it local.
    monkeypatch.delenv("PIP_NO_INDEX")
    monkeypatch.setenv("PIP_INDEX_URL", page.parent.as_uri())
    (before,) = resolve(["heavy"], python_version(), python_platform())
    inode = Path(before.path).stat().st_ino
    hashed: list[Path] = []
    monkeypatch.setattr(packing, "file_digest", hashed.append)
    assert before in resolve(["heavy", "light"], python_version(), python_platform())
    assert Path(before.path).stat().st_ino == inode
    assert {path.name for path in hashed if path.suffix == ".py"} == {"light.py"}


async def test_a_package_beyond_one_blob_is_installed_from_several_wheels(
    index: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(packing, "WHEEL_BYTES", 15_000)
    files = {f"vast/{size}.so": Random(size).randbytes(size) for size in (9_000, 9_001, 20_000)}
    make_wheel(index, "vast", files={**files, "vast-1.0.data/data/table.txt": ""})
    wheels = resolve(["vast"], python_version(), python_platform())
    assert len(wheels) == 4
    members = [each for wheel in wheels for each in zipfile.ZipFile(wheel.path).infolist()]
    assert [each.filename for each in members if each.compress_type] == ["vast/20000.so"]
    cache = EnvironmentCache(tmp_path / "node cache")
    async with cache.using(PYTHON, {wheel.cid: Path(wheel.path) for wheel in wheels}) as folder:
        packages = folder / f"lib/python{python_version()}/site-packages"
        assert {name: (packages / name).read_bytes() for name in files} == files
        assert (folder / "table.txt").is_file()


def test_requirements_suit_the_oldest_patch_release_that_can_meet_them(index: Path) -> None:
    minor = python_version()
    make_wheel(index, "lib", "1.0")
    make_wheel(index, "lib", "2.0", python=f">={minor}.4")

    def added(requirement: str, **patches: str) -> tuple[str, list[str], list[str]]:
        common = [f"python.{minor}", f"platform.{python_platform()}"]
        usual = {"state": "alive", "labels": [], "me": True, "name": "", "site": ""}
        rows = [
            usual | {"node": node, "features": [*common, f"python.{minor}{patch}"]}
            for node, patch in patches.items()
        ]
        client: Any = SimpleNamespace(get=lambda _: rows)
        spec = {"python": minor, "placement": {"labels": [], "nodes": []}}
        job: Any = SimpleNamespace(spec=spec, blobs=BlobSet())
        warnings: list[str] = []
        add_requirements(client, job, [requirement], warn=warnings.append)
        (cid,) = job.spec["environments"][python_platform()]
        oldest = {"1": f"{minor}.0", "2": f"{minor}.4"}
        known = {resolve([f"lib=={n}"], oldest[n], python_platform())[0].cid: n for n in "12"}
        return known[cid], job.spec["placement"]["nodes"], warnings

    assert added("lib", ann=".4", ben=".10") == ("2", [], [])
    assert added("lib", ann=".4", released="") == ("1", [], [])
    version, nodes, warnings = added("lib>1", ann=".4", ben=".3")
    assert (version, nodes) == ("2", ["ann"])
    assert f"Python {minor}.3" in warnings[0]


async def test_files_of_a_wheel_end_up_where_an_installer_puts_them(
    index: Path, tmp_path: Path
) -> None:
    files = {
        "kit.py": "main = print",
        "bin/module.py": "",
        "kit-1.0.data/purelib/pure.py": "",
        "kit-1.0.data/data/share/kit/table.txt": "",
        "kit-1.0.data/headers/kit.h": "",
        "kit-1.0.data/scripts/where": "#!python\nimport sys, pure; print(sys.prefix)",
    }
    make_wheel(index, "kit", files=files)
    (wheel,) = resolve(["kit"], python_version(), python_platform())
    cache = EnvironmentCache(tmp_path / "node cache")
    async with cache.using(PYTHON, {wheel.cid: Path(wheel.path)}) as folder:
        assert (folder / "share/kit/table.txt").is_file()
        assert (folder / f"include/site/python{python_version()}/kit/kit.h").is_file()
        assert (folder / f"lib/python{python_version()}/site-packages/bin/module.py").is_file()
        for script, output in (("where", f"{folder}\n"), ("kit-tool", "\n")):
            run = await trio.run_process([folder / "bin" / script], capture_stdout=True)
            assert run.stdout.decode() == output


async def test_wheel_packed_by_release_0_3_0_is_installed(tmp_path: Path) -> None:
    """Such a wheel holds the scripts of its entry points, and its RECORD does not list them."""
    wheel = make_wheel(tmp_path, "a", tag="cp39-abi3-manylinux_2_17_x86_64")
    with zipfile.ZipFile(wheel, "a") as archive:
        for name in ("a-tool", "other"):
            archive.writestr(f"a-1.0.data/scripts/{name}", "#!/bin/sh\necho\n")
    async with EnvironmentCache(tmp_path / "cache").using(PYTHON, {Cid("a"): wheel}) as folder:
        for name in ("a-tool", "other"):
            run = await trio.run_process([folder / "bin" / name], capture_stdout=True)
            assert run.stdout == b"\n"


async def test_node_refuses_a_wheel_for_a_newer_patch_release(tmp_path: Path) -> None:
    wheel = make_wheel(tmp_path, "a", python=f">{python_version()}.{PYTHON.patch}")
    with pytest.raises(MeshError, match="Python"):
        async with EnvironmentCache(tmp_path / "cache").using(PYTHON, {Cid("a"): wheel}):
            pass


def big_wheel(folder: Path, name: str) -> dict[Cid, Path]:
    return {Cid(name): make_wheel(folder, name, files={f"{name}.bin": bytes(1_000_000)})}


async def test_cache_evicts_the_least_recently_used_but_none_in_use(tmp_path: Path) -> None:
    cache = EnvironmentCache(tmp_path / "cache", 2_500_000)
    wheels = {name: big_wheel(tmp_path, name) for name in "abc"}
    folders = {}
    for name in "abac":
        async with cache.using(PYTHON, wheels[name]) as folders[name]:
            pass
    assert set(cache.folder.iterdir()) == {folders["a"], folders["c"]}
    async with cache.using(PYTHON, wheels["a"]), cache.using(PYTHON, wheels["c"]):
        with pytest.raises(MeshError, match="--environments-max-mb"):
            async with cache.using(PYTHON, wheels["b"]):
                pass
    assert set(cache.folder.iterdir()) == {folders["a"], folders["c"]}


async def test_cache_evicts_what_a_resident_program_needs_last(tmp_path: Path) -> None:
    cache = EnvironmentCache(tmp_path / "cache", 2_500_000)
    cache.keep_for_residents([[Cid("a")]])
    folders = {}
    for name in "abc":
        async with cache.using(PYTHON, big_wheel(tmp_path, name)) as folders[name]:
            pass
    assert set(cache.folder.iterdir()) == {folders["a"], folders["c"]}


async def test_a_dropped_environment_is_deleted_unless_it_is_a_jobs(tmp_path: Path) -> None:
    cache = EnvironmentCache(tmp_path / "cache")
    wheels = {name: {Cid(name): make_wheel(tmp_path, name)} for name in ("old", "shared", "job")}
    cache.keep_for_residents([wheels["old"], wheels["shared"]])
    folders = {}
    for name, each in wheels.items():
        async with cache.using(PYTHON, each) as folders[name]:
            pass
    cache.keep_for_residents([])
    async with cache.using(PYTHON, wheels["shared"]):
        await cache.delete_dropped()
    await cache.delete_dropped()
    assert set(cache.folder.iterdir()) == {folders["shared"], folders["job"]}


async def test_environment_is_built_once_and_survives_a_restart(tmp_path: Path) -> None:
    wheels = big_wheel(tmp_path, "a")

    async def use(cache: EnvironmentCache) -> None:
        async with cache.using(PYTHON, wheels):
            wheels[Cid("a")].unlink(missing_ok=True)  # A second build would fail.

    shared = EnvironmentCache(tmp_path / "cache")
    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(use, shared)
    await use(EnvironmentCache(tmp_path / "cache"))


def layer_wheel(folder: Path, name: str) -> dict[Cid, Path]:
    """Return a wheel that is a layer, and whose script prints the version of "other"."""
    module = "def main(): import other; print(other.VERSION)"
    files: dict[str, str | bytes] = {f"{name}.bin": bytes(LAYER_BYTES), f"{name}.py": module}
    return {Cid(name): make_wheel(folder, name, files=files)}


def other_wheel(folder: Path, version: str) -> dict[Cid, Path]:
    return {Cid(version): make_wheel(folder, "other", version)}


async def test_environments_share_a_large_wheel_until_it_is_damaged(tmp_path: Path) -> None:
    heavy = layer_wheel(tmp_path, "heavy")
    lines: list[str] = []

    async def use(version: str) -> Path:
        restarted = EnvironmentCache(tmp_path / "cache", 2 * LAYER_BYTES)
        wheels = heavy | other_wheel(tmp_path, version)
        async with restarted.using(PYTHON, wheels, report=lines.append) as folder:
            run = await trio.run_process([folder / "bin" / "heavy-tool"], capture_stdout=True)
            assert run.stdout.decode() == f"{version}\n"
            return folder / f"lib/python{python_version()}/site-packages/heavy.bin"

    first = await use("1")
    assert first.samefile(await use("2"))
    assert lines == ["meshd: installing heavy-1.0 (1 of 1 large wheels)\n"]
    first.chmod(0o600)
    first.write_bytes(b"damaged")
    for version in "21":
        assert (await use(version)).read_bytes() == bytes(LAYER_BYTES)
    assert len(lines) == 2


async def test_a_layer_is_evicted_with_the_environments_that_have_its_files(tmp_path: Path) -> None:
    cache = EnvironmentCache(tmp_path / "cache", 2 * LAYER_BYTES)
    wheels = {name: layer_wheel(tmp_path, name) for name in "ab"}
    for name in "ab":
        async with cache.using(PYTHON, wheels[name]):
            pass
    assert {path.name for path in cache.folder.rglob("*.bin")} == {"b.bin"}
    with pytest.raises(MeshError, match="needs 3 MiB, but the node allows 2"):
        async with cache.using(PYTHON, wheels["a"] | wheels["b"]):
            pass


async def test_a_dropped_layer_stays_while_another_environment_has_it(tmp_path: Path) -> None:
    cache = EnvironmentCache(tmp_path / "cache")
    shared = layer_wheel(tmp_path, "shared")
    dropped = shared | layer_wheel(tmp_path, "own")
    cache.keep_for_residents([dropped])
    for wheels in (dropped, shared):
        async with cache.using(PYTHON, wheels) as folder:
            pass
    cache.keep_for_residents([])
    await cache.delete_dropped()
    assert folder.is_dir()
    assert [path.name for path in cache.folder.rglob("*.bin")] == ["shared.bin"] * 2


@pytest.mark.parametrize(
    "path", ["../../../../outside", "a.data/scripts/python", "a.data/data/size", None]
)
async def test_invalid_wheel_leaves_nothing_behind(tmp_path: Path, path: str | None) -> None:
    wheel = make_wheel(tmp_path, "a", files={path or "a.py": ""})
    if path is None:
        wheel.write_bytes(b"not an archive")
    cache = EnvironmentCache(tmp_path / "cache")
    with pytest.raises(MeshError, match="cannot build"):
        async with cache.using(PYTHON, {Cid("a"): wheel}):
            pass
    assert not list(cache.folder.iterdir())


def test_node_offers_its_own_python_those_on_its_path_and_named_ones(tmp_path: Path) -> None:
    """Shell scripts stand in for other versions, which a test machine may lack."""
    for name, version in (("python3.18", "3.18"), ("special", "3.19"), ("python3.17", "")):
        keys = '"program": "p", "prefix": "/", "base_program": "p", "base_prefix": "/"'
        answer = f"""echo '{{"version": "{version}", {keys}}}'""" if version else "exit 127"
        (tmp_path / name).write_text(f"#!/bin/sh\n{answer}\n")
        (tmp_path / name).chmod(0o755)
    found = find_interpreters([str(tmp_path / "special"), sys.executable], {"PATH": str(tmp_path)})
    assert set(found) == {python_version(), "3.18", "3.19"}
    assert found[python_version()] == PYTHON
    for wrong in ("python3.17", "missing"):
        with pytest.raises(InputError, match=wrong):
            find_interpreters([str(tmp_path / wrong)], {})
