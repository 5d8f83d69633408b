"""A daemon serves exactly what it had stored, or reports what it has lost, whichever bit flips."""

import shutil
import sqlite3
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from meshd.host.adapters.lost_store import STORE, USED_MARKER
from meshd.host.adapters.store import write_store
from meshd.host.adapters.store_damage import find_damage
from meshd.host.backup.row_damage import check_store, discard_damaged_rows
from meshd.host.backup.salvage import DAMAGED, finish_salvage, salvage_if_damaged
from meshd.node.health.own_problems import DAMAGE_ROW
from meshd.scheduler.recovery.restored_rows import RESTORED_ROW
from protocols.errors import MeshError
from tests.host.backup.store_flips import LOG, Image, flip_bits, images, judge, start
from tests.host.backup.used_home import UsedHome, refused
from tests.released.release_order import frozen_files

FRAME_BYTES = 24 + 4096
"""Size of one frame of a write-ahead log."""


@pytest.fixture(scope="module")
def both(tmp_path_factory: pytest.TempPathFactory) -> tuple[Image, Image]:
    return images(tmp_path_factory.mktemp("original"), Random(1))


@pytest.fixture
def killed(both: tuple[Image, Image]) -> Image:
    return both[0]


@pytest.fixture
def stopped(both: tuple[Image, Image]) -> Image:
    return both[1]


@pytest.mark.long
def test_no_flipped_bit_gives_a_wrong_or_missing_row_without_a_report(tmp_path: Path) -> None:
    outcomes = {outcome for _, outcome in flip_bits(tmp_path, 80, seed=0)}
    assert outcomes == {"harmless", "row set aside", "salvaged"}


def test_a_sound_store_is_left_alone(tmp_path: Path, both: tuple[Image, Image]) -> None:
    for image in both:
        image.write(tmp_path)
        assert judge(tmp_path, image.rows) == "harmless"


@pytest.mark.long
def test_the_stores_of_earlier_releases_are_sound_before_and_after_a_start(tmp_path: Path) -> None:
    for store in frozen_files("*home/store.db"):
        shutil.copy(store, tmp_path)
        assert not find_damage(tmp_path), store
        start(tmp_path)
        assert not find_damage(tmp_path), store


def test_what_an_earlier_release_writes_is_no_damage(tmp_path: Path, killed: Image) -> None:
    killed.write(tmp_path)
    with closing(sqlite3.connect(tmp_path / STORE)) as earlier, earlier:
        earlier.execute("INSERT INTO rows (key, value) VALUES ('note/x', x'01')")
        earlier.execute("UPDATE rows SET value = x'02' WHERE key GLOB 'mail/*'")
        earlier.execute("DELETE FROM rows WHERE key GLOB 'job/*'")
    assert not find_damage(tmp_path)


def test_a_flip_in_the_last_commit_is_told_from_a_torn_write(tmp_path: Path, killed: Image) -> None:
    killed.write(tmp_path, LOG, 8 * len(killed.files[LOG]) - 1)
    assert "lacks the last 1 of" in find_damage(tmp_path)
    (tmp_path / USED_MARKER).write_bytes(b"")  # A torn commit is never recorded.
    assert not find_damage(tmp_path)


def test_lost_commits_are_found_in_the_log_if_a_power_cut_has_lost_the_record(tmp_path, killed):
    killed.write(tmp_path, LOG, 8 * FRAME_BYTES)
    (tmp_path / USED_MARKER).write_bytes(b"")
    assert "lost at least 5 of" in find_damage(tmp_path)


def test_a_salvaged_store_is_declared_restored_and_the_damaged_one_is_kept(tmp_path, killed):
    killed.write(tmp_path, LOG, 8 * FRAME_BYTES)
    before = [(tmp_path / name).read_bytes() for name in (STORE, LOG)]
    rows, _ = start(tmp_path)
    assert rows[RESTORED_ROW.prefix] == b"1" and b"last 6 of" in rows[DAMAGE_ROW.prefix]
    assert [(tmp_path / name).read_bytes() for name in (DAMAGED, f"{DAMAGED}-wal")] == before


@pytest.mark.parametrize("byte", [0, 16, 18, 63, 71, 100, 4_090])
def test_a_flip_in_the_header_or_the_schema_loses_no_row(tmp_path, stopped, byte: int) -> None:
    stopped.write(tmp_path, STORE, 8 * byte + 2)
    rows, _ = start(tmp_path)
    assert DAMAGE_ROW.prefix in rows
    assert all(rows[key] == value for key, value in stopped.rows.items() if "note/" in key)


@pytest.mark.parametrize(("page", "kept", "aside"), [(2, ["a", "b"], ("c",)), (3, [*"abc"], ())])
def test_a_hidden_row_is_named_and_a_damaged_index_loses_none(tmp_path, page, kept, aside) -> None:
    path = tmp_path / STORE
    write_store(path, dict.fromkeys("abc", b"1"))
    data = bytearray(path.read_bytes())
    data[4096 * (page - 1) + 4] ^= 1  # the low byte of the page's number of cells
    path.write_bytes(data)
    salvage_if_damaged(tmp_path, "me", 1)
    checked = check_store(path)
    assert [key for key, _ in checked.usable if len(key) == 1] == kept
    assert checked.set_aside == aside
    assert DAMAGE_ROW.read_one(checked.usable) == "its table and its index disagree on c"


@pytest.mark.parametrize("renames", range(5))
def test_a_salvage_that_is_interrupted_ends_the_same(tmp_path, killed, monkeypatch, renames):
    killed.write(tmp_path, LOG, 8 * len(killed.files[LOG]) - 1)
    expected, _ = start(tmp_path)
    killed.write(tmp_path, LOG, 8 * len(killed.files[LOG]) - 1)
    allowed = iter([Path.rename] * renames)

    def fail(*_: object) -> None:
        raise OSError

    with monkeypatch.context() as patch, pytest.raises(MeshError):
        patch.setattr(Path, "rename", lambda *paths: next(allowed, fail)(*paths))
        start(tmp_path)
    finish_salvage(tmp_path)
    assert start(tmp_path)[0] == expected


def test_neither_a_backup_nor_discarding_rows_hides_lost_commits(home: UsedHome, killed: Image):
    home.close()
    key = (home.path / "identity.key").read_bytes()
    killed.write(home.path, LOG, 8 * len(killed.files[LOG]) - 1)
    (home.path / "identity.key").write_bytes(key)
    with refused("store-failed", "is damaged"):
        home.back_up()
    with refused("store-failed", "is damaged"):
        discard_damaged_rows(home.path)
    assert find_damage(home.path)
