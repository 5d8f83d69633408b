"""Layers unpack to the tree that umoci makes, and hostile ones stay inside their folder."""

import os
import pickle
import stat
import subprocess
import sys
import tarfile
from contextlib import suppress
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from meshd.host.images import layers as layers_module
from meshd.host.images.layers import Layer, measure_layers, stored_layers
from meshd.host.images.paths import IMAGE_PATH_BYTES_MAX, remove_tree
from meshd.host.images.tar_stream import HEADER_BYTES_MAX
from meshd.host.images.unpack import applied_layers, unpack_layers
from meshd.host.jobfiles.content import Content
from protocols.errors import InputError
from tests.host.images.image_builder import (
    MTIME,
    BuiltLayer,
    Image,
    digest_of,
    entry,
    file,
    folder,
    hardlink,
    layer,
    needs,
    opaque,
    symlink,
    tar_of,
    whiteout,
    write_layout,
)

BASE = layer(folder("a"), folder("a/b"), file("a/b/deep", "1"), file("a/f", "2"), file("top", "3"))
LONG = "/".join(["n" * 90] * 4)
NAMES = (file(f"{LONG}/ünï 名", "x"), symlink("far", LONG), hardlink("h", f"{LONG}/ünï 名"))

SPECIFIED = {
    "no layers": [],
    "changed files": [BASE, layer(file("a/f", "new", 0o600, mtime=5), folder("a", 0o750))],
    "whiteouts": [BASE, layer(whiteout("a/b"), whiteout("top"), whiteout("no/such"))],
    "whiteouts spare their own layer": [
        BASE,
        layer(file("a/b/new"), whiteout("a/b"), file("own"), whiteout("own")),
    ],
    "opaque first": [BASE, layer(folder("a"), opaque("a"), folder("a/b"), file("a/b/new"))],
    "opaque last": [BASE, layer(folder("a"), folder("a/b"), file("a/b/new"), opaque("a"))],
    "opaque root": [BASE, layer(file("new"), opaque("."))],
    "deleted and made again": [BASE, layer(whiteout("a")), layer(folder("a"), file("a/g"))],
    "hard links": [
        BASE,
        layer(hardlink("x", "a/f"), hardlink("y", "/a/f"), symlink("s", "top"), hardlink("t", "s")),
        layer(file("a/f", "the links keep the old file"), whiteout("y")),
    ],
    "symbolic links": [
        BASE,
        layer(symlink("lib", "a/b"), symlink("abs", "/a"), symlink("a/up", "../../../a/b")),
        layer(file("lib/1"), file("abs/2"), file("abs/up/3"), whiteout("lib/deep")),
        layer(symlink("dangling", "/made/here"), file("dangling/4"), whiteout("abs")),
    ],
    "modes": [
        layer(
            folder(".", 0o711),
            folder("tmp", 0o1777),
            folder("group", 0o2775),
            *(file(f"{mode:o}", "x", mode, uid=7) for mode in (0, 0o400, 0o4755, 0o2711, 0o777)),
        )
    ],
    "read-only folders": [
        layer(folder("r", 0o555), folder("r/none", 0), file("r/none/f"), file("r/old", "", 0o444)),
        layer(file("r/new"), whiteout("r/old"), hardlink("r/link", "r/none/f")),
        layer(whiteout("r/none")),
    ],
    "replaced types": [
        BASE,
        layer(file("a/b", "was a folder"), folder("top"), symlink("a/f", "b"), symlink("l", "a")),
        layer(folder("l"), file("l/own"), symlink("top", "a"), file("a/f", "not through the link")),
    ],
    "devices and pipes": [
        layer(
            entry("null", tarfile.CHRTYPE, 0o666, devmajor=1, devminor=3),
            entry("disk", tarfile.BLKTYPE, 0o660, devmajor=8),
            entry("pipe", tarfile.FIFOTYPE, 0o640),
        )
    ],
    "spellings of paths": [layer(file("/abs"), file("./x//y/../z"), file("../../up"), file("abs"))],
    "PAX names": [layer(*NAMES, file("fraction", mtime=1.5), compression="")],
    "GNU names and numbers": [
        BuiltLayer(tar_of(*NAMES, file("late", mtime=1 << 33), format=tarfile.GNU_FORMAT)),
        BuiltLayer(tar_of(file("early", mtime=-5), format=tarfile.GNU_FORMAT)),
    ],
    "ustar names and the folders of old archives": [
        BuiltLayer(tar_of(file(LONG[:180]), entry("d/", b"\0", 0o750), format=tarfile.USTAR_FORMAT))
    ],
    "no padding or end marker": [BuiltLayer(tar_of(file("f", "abc"))[:515])],
}


def stored(*layers: BuiltLayer) -> list[Layer]:
    return [Layer(Content.of(each.data), digest_of(each.tar)) for each in layers]


def tree_of(root: Path) -> dict[str, tuple]:
    """Describe each path by its mode, data, time and first hard link. This opens closed paths."""
    tree = {}
    inodes: dict[int, tuple[str, int]] = {}
    waiting = [root]
    while waiting:
        path = waiting.pop()
        name = str(path.relative_to(root))
        status = path.lstat()
        first, mode = inodes.setdefault(status.st_ino, (name, status.st_mode))
        data = os.fspath(path.readlink()) if path.is_symlink() else None
        if stat.S_ISDIR(mode):
            path.chmod(mode | 0o500)
            waiting += sorted(path.iterdir())
        elif stat.S_ISREG(mode):
            path.chmod(mode | 0o400)
            data = path.read_bytes()
        # umoci leaves the current time on some folders, such as those that no entry lists.
        mtime = None if stat.S_ISDIR(mode) else status.st_mtime
        tree[name] = (stat.filemode(mode), data, mtime, first)
    return tree


WITHOUT_ROOT = """
import os, pickle, sys
from pathlib import Path
from meshd.host.images.paths import remove_tree
from meshd.host.images.unpack import applied_layers, unpack_layers
images, detours = pickle.load(sys.stdin.buffer)
os.chdir(sys.argv[1])
if os.geteuid() == 0:
    os.chown(".", 65534, 65534)
    os.setuid(65534)
os.umask(0o077)
for name, layers in images.items():
    unpack_layers(layers, Path(name))
    remove_tree(Path(name))
    assert not Path(name).exists()
    unpack_layers(layers, Path(name))
    for count in range(1, len(layers) + 1):
        tree, log = Path(f"{name} {count}"), Path(f"{name} {count} log")
        unpack_layers(layers, tree, undo_log=log)
        for wanted in (layers[:count] + detours, layers):
            unpack_layers(wanted, tree, undo_log=log, kept=applied_layers(log)[:count])
"""


@pytest.fixture(scope="module")
def unpacked(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder in which a user without root has unpacked, removed and unpacked every image.

    The folder "NAME N" has the same image after its layers above N were replaced and put back.
    """
    place = tmp_path_factory.mktemp("unpacked")
    specified = {name: stored(*layers) for name, layers in SPECIFIED.items()}
    detours = stored(layer(folder("a", 0o500), file("a/f"), whiteout("top")), layer(opaque(".")))
    images = pickle.dumps((specified, detours))
    subprocess.run([sys.executable, "-c", WITHOUT_ROOT, place], input=images, check=True)
    return place


@pytest.mark.long
def test_folder_keeps_its_time_when_a_later_layer_changes_its_files(unpacked: Path) -> None:
    assert (unpacked / "whiteouts" / "a").stat().st_mtime == MTIME


@pytest.mark.long
@needs("umoci")
@pytest.mark.parametrize("name", SPECIFIED)
def test_tree_equals_that_of_umoci(name: str, unpacked: Path, tmp_path: Path) -> None:
    layout = write_layout(tmp_path / "layout", Image(SPECIFIED[name], architecture="amd64"))
    command = ["umoci", "unpack", "--rootless", "--image", f"{layout}:latest", tmp_path / "umoci"]
    run = subprocess.run(command, capture_output=True, text=True, umask=0o022)
    assert run.returncode == 0, run.stderr
    expected = tree_of(tmp_path / "umoci" / "rootfs")
    assert tree_of(unpacked / name) == expected
    for count in range(1, len(SPECIFIED[name]) + 1):
        assert tree_of(unpacked / f"{name} {count}") == expected


@pytest.mark.parametrize("compression", ["", "gzip", "zstd"])
def test_layer_in_several_frames_and_parts_unpacks(compression: str, tmp_path: Path) -> None:
    tar = tar_of(file("a", bytes(3000)), file("b", "end"))
    data = b"".join(BuiltLayer(half, compression).data for half in (tar[:700], tar[700:]))
    skippable = b"\x50\x2a\x4d\x18\x01\0\0\0x" if compression == "zstd" else b""
    parts = [tmp_path / "1", tmp_path / "2"]
    parts[0].write_bytes(skippable + data[:2])
    parts[1].write_bytes(data[2:])
    layers = stored_layers([parts], [digest_of(tar)])
    assert measure_layers(layers) == unpack_layers(layers, tmp_path / "root") == 3003 + 2 * 4096
    assert (tmp_path / "root" / "b").read_text() == "end"


def test_entry_below_a_file_replaces_it_with_a_folder(tmp_path: Path) -> None:
    unpack_layers(stored(BASE, layer(file("top/x/y", "z"))), tmp_path / "root")
    assert (tmp_path / "root/top/x/y").read_text() == "z"


def assert_confined(box: Path, make_layers) -> None:
    """Unpack and remove layers that aim at a folder beside the target, which must not change."""
    outside = box / "1/2/3/outside"
    (outside / "sub").mkdir(parents=True)
    (outside / "victim").write_text("safe")
    target = outside.with_name("root")

    def state() -> list:
        paths = sorted([outside, *outside.rglob("*")])
        return [(path, path.lstat().st_ctime_ns, path.lstat()[:7]) for path in paths]

    before = state()
    with suppress(InputError):
        unpack_layers(stored(*make_layers(str(outside))), target)
    assert state() == before
    remove_tree(target)
    assert state() == before
    assert len(list(box.rglob("*"))) == 6


HOSTILE = {
    "parent": lambda out: [layer(file("../outside/victim", "x"), file("../new"))],
    "absolute": lambda out: [layer(file(f"{out}/victim", "x"))],
    "through a link": lambda out: [layer(symlink("l", out), file("l/victim"), folder("l/sub", 0))],
    "relative link": lambda out: [layer(symlink("l", "../outside")), layer(file("l/victim"))],
    "chain": lambda out: [layer(symlink("a", "."), symlink("b", "a/.."), file("b/outside/new"))],
    "onto a link": lambda out: [layer(symlink("l", f"{out}/victim"), file("l", "x", 0o777))],
    "hard link": lambda out: [layer(hardlink("h", "../outside/victim"))],
    "absolute hard link": lambda out: [layer(hardlink("h", f"{out}/victim"))],
    "hard link through a link": lambda out: [layer(symlink("l", out), hardlink("h", "l/victim"))],
    "hard link to a link": lambda out: [layer(symlink("l", f"{out}/victim"), hardlink("h", "l"))],
    "whiteout": lambda out: [layer(symlink("l", out)), layer(whiteout("l/victim"), opaque("l"))],
    "whiteout of a link": lambda out: [layer(symlink("l", out)), layer(whiteout("l"))],
    "whiteout of the parent": lambda out: [layer(file(".wh..."))],
    "root as a link": lambda out: [layer(symlink(".", out), file("victim"))],
    "mode of a replaced folder": lambda out: [
        layer(folder("d", 0), folder("d/sub", 0), symlink("d", out), file("d/sub/new"))
    ],
}


@pytest.mark.parametrize("name", HOSTILE)
def test_hostile_layers_change_nothing_outside(name: str, tmp_path: Path) -> None:
    assert_confined(tmp_path, HOSTILE[name])


PATHS = st.lists(
    st.sampled_from(["a", "a", "b", "..", "outside", "sub", "victim"]), min_size=1, max_size=3
).map("/".join)
TARGETS = PATHS | st.sampled_from(["../outside", "../outside/victim", "..", "."])
ENTRIES = st.one_of(
    *(st.builds(make, PATHS) for make in (file, folder, whiteout, opaque)),
    *(st.builds(make, PATHS, TARGETS) for make in (symlink, symlink, hardlink)),
)


@pytest.mark.long
@settings(max_examples=60)
@given(st.lists(st.lists(ENTRIES, max_size=6), min_size=1, max_size=3))
def test_random_layers_change_nothing_outside(tmp_path_factory, entries: list) -> None:
    # The box is four folders deep, and further ones leave room for every ".." of a broken resolver.
    box = tmp_path_factory.mktemp("box").joinpath(*"d" * 30)
    assert_confined(box, lambda out: [layer(*each, compression="") for each in entries])


LAYERS = st.lists(ENTRIES, max_size=6).map(lambda each: layer(*each, compression=""))


@pytest.mark.long
@settings(max_examples=60)
@given(LAYERS, st.lists(LAYERS, max_size=2), st.lists(LAYERS, max_size=2))
def test_replacing_upper_layers_equals_unpacking_anew(tmp_path_factory, lowest, old, new) -> None:
    box = tmp_path_factory.mktemp("box")
    tree, log = box / "tree", box / "log"
    layers = stored(BASE, lowest, *new)
    try:
        size = unpack_layers(layers, box / "anew")
        unpack_layers(stored(BASE, lowest, *old), tree, undo_log=log)
    except InputError:
        return
    layers[:2] = [Layer(Content.of(b"not to be read"))] * 2
    assert unpack_layers(layers, tree, undo_log=log, kept=applied_layers(log)[:2]) == size
    for path in tree_of(box / "anew"):
        assert (tree / path).lstat().st_mtime == (box / "anew" / path).lstat().st_mtime
    assert tree_of(tree) == tree_of(box / "anew")


GOOD = tar_of(file("a", bytes(2000)), file("b"))
DAMAGED = {
    "ends in the middle": GOOD[:1500],
    "middle of a header": GOOD[:2600],
    "header is invalid": b"FROM debian\n" * 99,
    "checksum": GOOD[:2560] + b"?" + GOOD[2561:],
    "ended before": BuiltLayer(GOOD, "gzip").data[:-9],
    "is damaged": BuiltLayer(GOOD, "zstd").data[:-3],
    "bytes of headers": tar_of(file("a", pax_headers={"comment": "1" * HEADER_BYTES_MAX})),
    "extended header is invalid": tar_of(entry("x", tarfile.XHDTYPE, data=b"0 a=b\n")),
    "sparse": tar_of(file("a", pax_headers={"GNU.sparse.major": "1"})),
    "invalid type": tar_of(entry("a", b"Z")),
    "size": tar_of(file("a", pax_headers={"size": "-512"})),
    "time": tar_of(folder("a", pax_headers={"mtime": "nan"})),
    "null": tar_of(file("a", pax_headers={"path": "a\0b"})),
    "names no file": tar_of(file("a/.wh..")),
    "root is not a folder": tar_of(file("..")),
    "No such file": tar_of(hardlink("a", "missing")),
    "symbolic links": tar_of(symlink("a", "b"), symlink("b", "a"), file("a/f")),
    "path has more than": tar_of(file("d/" * (IMAGE_PATH_BYTES_MAX // 2) + "f")),
}


@pytest.mark.parametrize("reason", DAMAGED)
def test_damaged_layer_is_refused_with_the_reason(reason: str, tmp_path: Path) -> None:
    with pytest.raises(InputError, match=reason) as refusal:
        unpack_layers([Layer(Content.of(DAMAGED[reason]))], tmp_path / "root")
    assert refusal.value.code == "bad-image"


def test_layer_that_differs_from_its_diff_id_is_refused() -> None:
    with pytest.raises(InputError, match="does not match its digest"):
        measure_layers([Layer(Content.of(BASE.data), digest_of(GOOD))])


@pytest.mark.parametrize(
    "tar",
    [
        pytest.param(file("huge", size=1 << 40)[0].tobuf(), id="by its header alone"),
        pytest.param(GOOD + bytes(4 << 20), id="after the last entry"),
        pytest.param(tar_of(*[file("a", pax_headers={"c": "x" * 60_000})] * 60), id="in headers"),
    ],
)
def test_too_many_bytes_are_refused(tar: bytes) -> None:
    with pytest.raises(InputError, match="more than the limit of 1 MiB") as refusal:
        measure_layers(stored(BuiltLayer(tar, "zstd")), bytes_max=1 << 20)
    assert refusal.value.code == "image-too-large"


def test_entries_of_all_layers_and_unlisted_folders_count(monkeypatch, tmp_path: Path) -> None:
    monkeypatch.setattr(layers_module, "IMAGE_ENTRIES_MAX", 5)
    measure_layers(stored(BASE))
    with pytest.raises(InputError, match="limit of 5 files"):
        measure_layers(stored(BASE, layer(whiteout("top"))))
    with pytest.raises(InputError, match="limit of 5 files"):
        unpack_layers(stored(layer(file("1/2/3/4/5/f"))), tmp_path / "root")


def test_unpacking_can_be_cancelled_inside_a_file(tmp_path: Path) -> None:
    big = tmp_path / "root" / "big"

    def check() -> None:
        if big.exists() and big.stat().st_size:
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        unpack_layers(stored(layer(file("big", bytes(3 << 20)))), big.parent, check=check)
    assert big.stat().st_size < 3 << 20
