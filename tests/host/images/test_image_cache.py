"""An image is made from a cached one that has the same lower layers."""

import errno
import os
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from meshd.host.adapters import disk_space
from meshd.host.images import unpack
from meshd.host.workers import node_images
from meshd.host.workers.environments import EnvironmentCache
from protocols.cid import cid_of
from protocols.errors import MeshError
from protocols.jobspec import PlatformImage, RunOptions
from tests.host.images.image_builder import (
    BuiltLayer,
    Image,
    file,
    hardlink,
    layer,
    whiteout,
)

pytestmark = pytest.mark.linux("syncfs")

BASE = layer(file("base", bytes(1 << 20)), file("a", "A", 0o4750), hardlink("b", "a"), file("old"))
ONE = layer(file("one"), whiteout("old"))
TWO = layer(file("two"))


class Node:
    """A cache, and the blobs from which it unpacks images."""

    def __init__(self, folder: Path, bytes_max: int = 1 << 30) -> None:
        self.folder = folder
        self.cache = EnvironmentCache(folder / "cache", bytes_max)

    @asynccontextmanager
    async def holding(self, *layers: BuiltLayer, lost: object = None) -> AsyncIterator[Path]:
        """Yield an image's root. The blob of the layer `lost` is damaged, so it cannot be read."""
        config = Image(layers).config_json
        blobs = {cid_of(each.data): b"?" if each == lost else each.data for each in layers}
        image = PlatformImage(cid_of(config), tuple(blobs))
        files = {}
        for cid, data in {**blobs, image.config: config}.items():
            (self.folder / cid).write_bytes(data)
            files[cid] = str(self.folder / cid)
        shard: Any = SimpleNamespace(options=RunOptions(image={"linux/amd64": image}))
        async with node_images.unpacked_image(self.cache, shard, files) as tree:
            yield tree

    async def listing(self, *layers: BuiltLayer, lost: object = None) -> str:
        async with self.holding(*layers, lost=lost) as tree:
            assert (tree / "a").samefile(tree / "b")
            assert [(tree / name).stat().st_nlink for name in ("base", "a")] == [1, 2]
            assert (tree / "a").stat().st_mode & 0o7777 == 0o4750
            return " ".join(sorted(os.listdir(tree))[3:])  # noqa: PTH208

    @property
    def entries(self) -> list[Path]:
        return list(self.cache.folder.iterdir())


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Node:
    """Return a node that does not flush the whole disk."""
    monkeypatch.setattr(node_images, "call", lambda *_: None)
    return Node(tmp_path)


async def test_new_top_layer_needs_neither_the_lower_blobs_nor_more_room(node: Node) -> None:
    assert await Node(node.folder, 3 << 19).listing(BASE, ONE) == "one"
    assert await Node(node.folder, 3 << 19).listing(BASE, TWO, lost=BASE) == "old two"
    assert await node.listing(BASE, TWO, ONE, lost=TWO) == "one two"
    assert await node.listing(BASE, lost=BASE) == "old"
    assert len(node.entries) == 1


async def test_image_in_use_stays_as_it_is(node: Node) -> None:
    async with node.holding(BASE, ONE) as tree:
        assert await node.listing(BASE, TWO, lost=BASE) == "old two"
        assert sorted(os.listdir(tree)) == ["a", "b", "base", "one"]  # noqa: PTH208
        assert (tree / "base").stat().st_nlink == 1


async def test_image_is_unpacked_anew_if_copying_fails(node: Node, monkeypatch) -> None:
    monkeypatch.setenv("PATH", "")
    async with node.holding(BASE, ONE):
        assert await node.listing(BASE, TWO) == "old two"


async def test_images_that_are_used_in_turn_both_stay(node: Node) -> None:
    for top in (ONE, TWO, ONE):
        await node.listing(BASE, top)
    assert await node.listing(BASE, TWO, lost=TWO) == "old two"
    assert await node.listing(BASE, ONE, lost=ONE) == "one"


async def test_images_that_are_used_in_turn_run_in_a_cache_for_one(node: Node) -> None:
    small = Node(node.folder, 3 << 19)
    assert [await small.listing(BASE, top) for top in (ONE, TWO, ONE)] == ["one", "old two", "one"]
    assert len(small.entries) == 1


@pytest.mark.long
async def test_image_that_would_lose_most_of_its_size_stays(node: Node) -> None:
    await node.listing(BASE, layer(file("large", bytes(2 << 20))))
    await node.listing(BASE, TWO)
    assert len(node.entries) == 2


@pytest.mark.long
async def test_image_that_is_refused_does_not_cost_the_cached_one(node: Node, monkeypatch) -> None:
    await node.listing(BASE, ONE)
    with pytest.raises(MeshError, match="layer 2 of the image is damaged"):
        await node.listing(BASE, TWO, lost=TWO)
    with pytest.raises(MeshError, match="--environments-max-mb"):
        await Node(node.folder, 3 << 19).listing(BASE, layer(file("large", bytes(1 << 20))))
    monkeypatch.setattr(disk_space, "growth_bytes", lambda _: 0)
    with pytest.raises(MeshError, match="is full"):
        await node.listing(BASE, TWO)
    assert await node.listing(BASE, ONE, lost=BASE) == "one"


@pytest.mark.long
@pytest.mark.parametrize("step", ["open", "apply", "finish"])
async def test_change_that_stops_half_way_leaves_no_wrong_image(node, step, monkeypatch) -> None:
    crashed = node.folder / "crashed"

    def fill_disk(*_: object) -> None:
        shutil.copytree(node.cache.folder, crashed / "cache")  # A kill would leave these files.
        raise OSError(errno.ENOSPC, "")

    await node.listing(BASE, ONE)
    with monkeypatch.context() as patch:
        patch.setattr(unpack._Tree, step, fill_disk)
        with pytest.raises(MeshError, match="is full"):
            await node.listing(BASE, TWO)
    assert node.entries == []
    assert await Node(crashed).listing(BASE, ONE) == "one"
    assert await Node(crashed).listing(BASE, TWO) == "old two"


async def test_entry_of_release_0_4_0_is_used_and_never_changed(node: Node) -> None:
    await node.listing(BASE, ONE)
    (entry,) = node.entries
    shutil.rmtree(entry / "undo")
    (entry / "layers").unlink()
    (entry / "checksums").unlink()
    assert sorted(path.name for path in entry.iterdir()) == ["rootfs", "size"]
    assert await node.listing(BASE, TWO) == "old two"
    assert await node.listing(BASE, ONE, lost=BASE) == "one"
