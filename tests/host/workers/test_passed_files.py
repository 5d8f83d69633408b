"""Tests of the unpacking of the files that earlier stages pass to a shard."""

import errno
import io
import os
import tarfile
from pathlib import Path
from types import SimpleNamespace

import pytest

from meshd.host.workers.child.run_folder import RunFolder
from protocols.errors import MeshError


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EDQUOT])
def test_a_full_disk_fails_the_run_instead_of_leaving_the_files_out(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, number: int
) -> None:
    def refuse(*arguments: object, **options: object) -> None:
        raise OSError(number, os.strerror(number))

    path = tmp_path / "files.tar"
    with tarfile.open(path, "w") as archive:
        archive.addfile(tarfile.TarInfo("mask.png"), io.BytesIO())
    shard = SimpleNamespace(passed_files=(("shard-0000", "archive"),))
    blobs = SimpleNamespace(open=lambda cid: io.BytesIO(path.read_bytes()))
    folder = RunFolder(tmp_path / "run")
    monkeypatch.setattr(Path, "mkdir", refuse)
    with pytest.raises(MeshError, match="files of earlier stages") as raised:
        folder.unpack_passed(shard, blobs, ())
    assert raised.value.code == "disk-full"


def test_a_run_fails_if_its_image_has_the_name_of_the_passed_files(tmp_path: Path) -> None:
    shard = SimpleNamespace(passed_files=(("shard-0000", "archive"),))
    with pytest.raises(MeshError, match="would hide the files") as raised:
        RunFolder(tmp_path).unpack_passed(shard, None, {"upstream-out"})
    assert raised.value.code == "upstream-missing"
