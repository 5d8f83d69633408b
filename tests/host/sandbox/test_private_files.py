"""Files in the system's folders that not every user may read. The test makes that folder."""

import os
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from meshd.host.workers.sandbox import policy, private_files
from meshd.host.workers.sandbox.private_files import PrivateFiles
from tests.host.sandbox.pools import Start, succeeding

pytestmark = pytest.mark.linux("inotify, namespaces and Landlock")


@pytest.fixture
def system(monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """A system folder with a public file, a private one and a private folder."""
    with tempfile.TemporaryDirectory(dir="/var/tmp") as name:
        folder = Path(name)
        for path in ("site", "keys/given"):
            (folder / path).mkdir(parents=True)
        for path in ("site/public", "site/key", "keys/key", "keys/given/key"):
            (folder / path).write_text("text")
        modes = {"": 0o755, "site": 0o755, "site/public": 0o644, "site/key": 0o640, "keys": 0o700}
        for path, mode in (modes | {"keys/given/key": 0o600}).items():
            (folder / path).chmod(mode)
        monkeypatch.setattr(private_files, "SETTINGS", (bytes(folder),))
        monkeypatch.setattr(private_files, "SOFTWARE", ())
        yield folder


def names(search: PrivateFiles, system: Path) -> list[str]:
    return [os.path.relpath(os.fsdecode(path), system) for path in search.paths()]


def test_the_search_follows_changes(system: Path) -> None:
    search = PrivateFiles(())
    assert names(search, system) == ["keys", "site/key"]
    (system / "site/key").chmod(0o644)
    (system / "site/public").chmod(0o600)
    (system / "keys").rename(system / "moved")
    assert names(search, system) == ["moved", "site/public"]
    (system / "site").rename(system / "other")
    assert names(search, system) == ["moved", "other/public"]
    (system / "other/new").touch(0o600)
    assert names(search, system) == ["moved", "other/new", "other/public"]


def test_software_is_searched_only_up_to_a_limit(system: Path, monkeypatch) -> None:
    monkeypatch.setattr(private_files, "SOFTWARE", private_files.SETTINGS)
    monkeypatch.setattr(private_files, "SETTINGS", ())
    monkeypatch.setattr(private_files, "ENTRIES_MAX", 2)
    assert names(PrivateFiles(()), system) == ["keys"]


@pytest.mark.long
async def test_a_command_reads_only_public_and_given_files(start: Start, system, monkeypatch):
    read_only, links = policy._platform()
    search = PrivateFiles(())
    folders = (*policy._system_folders(), bytes(system))
    monkeypatch.setattr(policy, "_platform", lambda: ((*read_only, bytes(system)), links))
    monkeypatch.setattr(policy, "_system_folders", lambda: folders)
    monkeypatch.setattr(policy, "_private_files", lambda _: search)
    node = await start(f"{system}/keys/given")
    allowed = [f"cat {system}/site/public", f"cat {system}/keys/given/key"]
    denied = [f"cat {system}/site/key", f"cat {system}/keys/key"]
    assert await succeeding(node, *allowed, *denied) == allowed
    for name, mode in (("new-public", 0o644), ("new-key", 0o600)):
        (system / "site" / name).touch()
        (system / "site" / name).chmod(mode)
    scripts = [f"cat {system}/site/new-public", f"cat {system}/site/new-key"]
    assert await succeeding(node, *scripts) == scripts[:1]
