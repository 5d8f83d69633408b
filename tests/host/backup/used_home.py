"""A home on a real disk without a daemon, for the tests of backups and restores."""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import trio

from meshd.host.adapters.blob_store import BlobStore
from meshd.host.adapters.identity import load_or_create
from meshd.host.adapters.store import Store
from meshd.host.backup import snapshot
from meshd.host.backup.restore import restore_home
from protocols.errors import MeshError


def ignore(done: int, total: int) -> None:
    pass


class UsedHome:
    """A home whose databases are open, as they are while a daemon runs."""

    def __init__(self, folder: Path) -> None:
        self.path = folder / "home"
        self.backup = folder / "backup"
        self.new = folder / "new"
        self.store = Store(self.path / "store.db")
        self.store.open()
        self.blobs = BlobStore(self.path / "blobs", 1 << 24)
        load_or_create(self.path / "identity.key")
        self.cid = self.keep(b"precious")

    def keep(self, content: bytes):
        cid = self.blobs.put(content)
        trio.run(self.store.commit, [(f"blob/{cid}", b"")])
        return cid

    def back_up(self, on_progress=ignore, force=False):
        return snapshot.back_up(self.path, self.backup, on_progress, force=force).manifest

    def restore(self, into: Path, on_progress=ignore, force=True):
        self.close()
        return restore_home(self.backup, into, 1, on_progress, force=force)

    def close(self) -> None:
        self.store.close()
        self.blobs.close_database()


@contextmanager
def refused(code: str, text: str = "") -> Iterator[None]:
    with pytest.raises(MeshError) as caught:
        yield
    assert caught.value.code == code and re.search(text, caught.value.message), caught.value


def tree(folder: Path) -> dict[Path, bytes | bool]:
    paths = (path for path in folder.rglob("*") if path.name != "lock")
    return {path: path.is_file() and path.read_bytes() for path in paths}
