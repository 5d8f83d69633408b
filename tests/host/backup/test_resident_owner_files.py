"""A damaged file beside a resident program's folder names no owner, and is reported and mended."""

import pytest

from meshd.core.folder_owner import FolderOwner
from meshd.host.adapters.home_folder import resident_folder
from meshd.host.adapters.owner_files import folder_owners, owner_path, record_owner
from meshd.host.backup.copying import FileCopier
from meshd.host.backup.program_folders import FolderCopies
from protocols.types import NodeId

OWNER = FolderOwner("fire-1", NodeId("ground-1"), "fire", 10)


@pytest.fixture
def folder(tmp_path):
    folder = resident_folder(tmp_path, OWNER.program)
    folder.mkdir(parents=True)
    (folder / "diary").write_text("kept")
    return folder


@pytest.mark.parametrize(
    ("old", "new", "cause"),
    [(b"ground-1", b"ground-3", "its checksum is wrong"), (b"}", b"", "truncated")],
)
def test_a_damaged_file_is_reported_and_written_anew(tmp_path, folder, capsys, old, new, cause):
    record_owner(tmp_path, OWNER)
    path = owner_path(folder)
    path.write_bytes(path.read_bytes().replace(old, new))
    assert folder_owners(tmp_path) == {folder: None}
    warning = " ".join(capsys.readouterr().err.split())
    assert "fire-1.owner" in warning and cause in warning
    record_owner(tmp_path, OWNER)
    assert folder_owners(tmp_path) == {folder: OWNER}
    assert (folder / "diary").read_text() == "kept"


def test_a_folder_of_a_release_without_such_files_causes_no_warning(tmp_path, folder, capsys):
    assert folder_owners(tmp_path) == {folder: None}
    assert not capsys.readouterr().err


def test_a_backup_copies_a_sound_file_and_names_a_damaged_one(tmp_path, folder):
    def back_up(name):
        (tmp_path / name).mkdir()
        copies = FolderCopies(FileCopier(tmp_path / name, lambda *_: None))
        copies.copy_all(tmp_path)
        return list(folder_owners(tmp_path / name).values()), copies.skipped

    record_owner(tmp_path, OWNER)
    assert back_up("sound") == ([OWNER], [])
    owner_path(folder).write_bytes(b"")
    assert back_up("damaged") == ([None], ["resident-data/fire-1.owner"])
