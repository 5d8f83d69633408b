"""The store's reserve holds on real file systems, against a writer that takes every free byte."""

import subprocess
import sys

import pytest

from meshd.host.adapters import disk_space, store_reserve
from meshd.host.adapters.store import Store
from protocols.errors import MeshError
from tests.host.adapters import full_disk_trial

MOUNTS = {
    "tmpfs": "mount -t tmpfs -o size=20m none disk",
    "ext4": "truncate -s 32M image; mkfs.ext4 -qF -b 4096 -m 0 image; mount -o loop image disk",
}


@pytest.mark.long
@pytest.mark.linux("fallocate and mount namespaces")
@pytest.mark.parametrize("kind", MOUNTS)
def test_commits_succeed_on_a_full_disk_across_checkpoints_and_restarts(kind, tmp_path):
    (tmp_path / "disk").mkdir()

    def on_disk(script):
        command = ["unshare", "--mount", "sh", "-ec", f"{MOUNTS[kind]}; {script}"]
        return subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)

    if on_disk("true").returncode:
        pytest.skip(f"this user cannot mount {kind}")
    trial = f"{sys.executable} -P {full_disk_trial.__file__} disk"
    result = on_disk(f"{trial} close; {trial} crash; {trial} close")
    assert (result.stderr, result.stdout.split()) == ("", ["120", "240", "360"])


async def test_a_store_works_where_nothing_can_be_preallocated(tmp_path, monkeypatch):
    monkeypatch.setattr(store_reserve.sys, "platform", "darwin")
    store = Store(tmp_path / "store.db", keeps_reserve=True)
    await store.commit([("a", b"1")])
    store.close()
    assert {path.name for path in tmp_path.iterdir()} == {"store.db", "store-used"}
    assert store.load() == (("a", b"1"),)
    store.close()


def test_a_start_on_a_full_disk_is_refused_once_the_ballast_is_used_up(tmp_path, monkeypatch):
    for module in (disk_space, store_reserve):
        monkeypatch.setattr(module, "growth_bytes", lambda folder: 0)
    (tmp_path / "store.db-reserve").write_bytes(bytes(store_reserve.START_BYTES))
    store_reserve.make_room_to_start(tmp_path)
    with pytest.raises(MeshError, match="is full"):
        store_reserve.make_room_to_start(tmp_path)
