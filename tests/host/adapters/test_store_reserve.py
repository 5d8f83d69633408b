"""The store's reserve holds on real file systems, against a writer that takes every free byte."""

import subprocess
import sys
from types import SimpleNamespace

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
    assert on_disk(f"{trial} reader").stderr == ""


async def test_a_store_works_where_nothing_can_be_preallocated(tmp_path, monkeypatch):
    monkeypatch.setattr(store_reserve.sys, "platform", "darwin")
    store = Store(tmp_path / "store.db", keeps_reserve=True)
    await store.commit([("a", b"1")])
    store.close()
    assert {path.name for path in tmp_path.iterdir()} == {"store.db", "store-used"}
    assert store.load() == (("a", b"1"),)
    store.close()


@pytest.mark.parametrize(("owed_steps", "steps_left"), [(0, 3), (2, 1), (4, None)])
def test_a_start_shrinks_the_ballast_until_it_has_room(
    tmp_path, monkeypatch, owed_steps, steps_left
):
    """The first `owed_steps` of the ballast go to the share that the disk keeps for root."""
    step = store_reserve.START_BYTES
    ballast = tmp_path / "store.db-reserve"
    ballast.write_bytes(bytes(4 * step))

    def growth_bytes(folder):
        return max(0, (4 - owed_steps) * step - ballast.stat().st_size)

    monkeypatch.setattr(store_reserve, "growth_bytes", growth_bytes)
    if steps_left is None:
        with pytest.raises(MeshError, match="is full"):
            store_reserve.make_room_to_start(tmp_path)
    else:
        store_reserve.make_room_to_start(tmp_path)
        assert ballast.stat().st_size == steps_left * step


@pytest.mark.parametrize(
    ("size", "allocated", "used"),
    [
        (40 << 20, 64 << 20, 40 << 20),  # XFS has preallocated.
        (10, 4096, 4096),
        (1 << 30, 4096, 4096),  # The file is sparse.
        (0, 1 << 30, 1 << 30),  # Its writer has called fallocate.
    ],
)
def test_only_the_blocks_that_a_writer_has_asked_for_are_used(size, allocated, used):
    status = SimpleNamespace(st_size=size, st_blocks=allocated // 512)
    assert disk_space.used_bytes(status) == used
