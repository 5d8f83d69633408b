"""A saved file is not given up because of an error that passes."""

import errno
from pathlib import Path

import pytest

from meshd.daemon.saved_files import SavedFile


def test_a_value_is_restored_after_a_moment_without_descriptors(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    saved = SavedFile(tmp_path / "watches.json", list[str])
    saved.write(["camera"])
    errors = [OSError(errno.EMFILE, "Too many open files")]
    read_bytes = Path.read_bytes

    def read(path: Path) -> bytes:
        if errors:
            raise errors.pop()
        return read_bytes(path)

    monkeypatch.setattr(Path, "read_bytes", read)
    assert saved.restore("nothing is watched", "watch it again") == ["camera"]
