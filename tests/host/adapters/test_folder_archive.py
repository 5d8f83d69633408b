"""Tests that folders survive packing, and that damaged archives write nothing outside a folder."""

import io
import os
import tarfile

import pytest

from meshd.host.adapters import folder_archive
from meshd.host.adapters.folder_archive import ArchiveError, Entry, list_entries, pack, unpack

END = bytes(1024)
"""The two empty blocks that end a tar archive."""


def packed(root):
    archive = io.BytesIO()
    pack(root, list_entries(root), archive)
    return archive.getvalue()


@pytest.mark.linux("file names that are not UTF-8")
def test_folder_with_any_names_survives_and_packs_to_the_same_bytes(tmp_path):
    root = tmp_path / "a"
    (root / "deep" / "empty").mkdir(parents=True)
    names = ["a b", "x\\y", "line\nbreak", "-rf", "é" * 120, os.fsdecode(b"caf\xe9"), "deep/.x"]
    for size, name in enumerate(names):
        (root / name).write_bytes(b"z" * size * 256)
    (root / "-rf").chmod(0o700)
    data = packed(root)
    with tarfile.open(fileobj=io.BytesIO(data)) as archive:
        assert set(archive.getnames()) == {*names, "deep", "deep/empty"}
    assert unpack(io.BytesIO(data), tmp_path / "b", 1 << 20) == list_entries(root)
    assert os.access(tmp_path / "b" / "-rf", os.X_OK)
    assert packed(tmp_path / "b") == data


def test_links_and_special_files_are_refused_by_name(tmp_path):
    (tmp_path / "link").symlink_to("elsewhere")
    os.mkfifo(tmp_path / "pipe")
    for name in ("link", "pipe"):
        with pytest.raises(ArchiveError, match=name):
            list_entries(tmp_path, [name])


def link_header():
    member = tarfile.TarInfo("link")
    member.type = tarfile.SYMTYPE
    member.linkname = ".."
    return member.tobuf()


@pytest.mark.parametrize(
    "data",
    [
        Entry("../outside").header() + END,
        Entry("door/outside").header() + END,
        link_header() + Entry("link/outside").header() + END,
        Entry("twice").header() * 2 + END,
        Entry("cut").header(),
        Entry("short", 900).header() + b"x",
        Entry("large", 1024).header() + bytes(1024) + END,
        Entry("a/" * 600 + "long").header() + END,
        b"".join(Entry(str(number)).header() for number in range(4)) + END,
        b"not an archive",
    ],
    ids=range(10),
)
def test_bad_archive_is_refused(tmp_path, monkeypatch, data):
    monkeypatch.setattr(folder_archive, "ENTRIES_MAX", 3)
    (tmp_path / "in").mkdir()
    (tmp_path / "in" / "door").symlink_to(tmp_path)
    with pytest.raises(ArchiveError):
        unpack(io.BytesIO(data), tmp_path / "in", 1000)
    assert [path.name for path in tmp_path.iterdir()] == ["in"]
