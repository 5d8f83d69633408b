"""Checks that acknowledged rows survive a kill, and that failed commits are reported."""

import os
import random
import signal
import sqlite3
import subprocess
import sys
import time
from contextlib import closing
from pathlib import Path

import pytest
import trio
import trio.testing

from meshd.core.ports import StoreBlocked
from meshd.host.adapters.home_lock import HomeLock
from meshd.host.adapters.store import Store
from protocols.errors import MeshError


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "home" / "store.db"


async def test_rows_are_there_after_reopening(path: Path) -> None:
    store = Store(path)
    assert store.load() == ()
    await store.commit([("b", b"2"), ("a", b"1"), ("c", b"\x00")])
    await store.commit([("b", None), ("a", b"11"), ("none", None)])
    store.close()
    assert Store(path).load() == (("a", b"11"), ("c", b"\x00"))


async def test_a_read_tells_absent_rows_from_damaged_ones(path: Path) -> None:
    store = Store(path)
    rows = {f"k{number}": b"%d" % number for number in range(300)}
    await store.commit([*rows.items(), ("damaged", b"1"), ("other", b"2")])
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        connection.execute("UPDATE rows SET checksum = checksum + 1 WHERE key = 'damaged'")
    assert await store.read((*rows, "damaged", "absent")) == rows | {"damaged": b""}


async def test_later_rows_of_a_key_win_within_one_commit(path: Path) -> None:
    store = Store(path)
    await store.commit([("a", b"1"), ("a", None), ("a", b"3")])
    assert store.load() == (("a", b"3"),)


async def test_the_settings_against_power_loss_are_in_force(path: Path) -> None:
    store = Store(path)
    store.open()
    assert store._connection is not None
    assert store._connection.execute("PRAGMA journal_mode").fetchone() == ("wal",)
    assert store._connection.execute("PRAGMA synchronous").fetchone() == (2,)  # FULL
    await store.commit([("a", b"1")])
    for suffix in ("", "-wal", "-shm"):
        file = path.with_name(path.name + suffix)
        assert oct(file.stat().st_mode & 0o777) == "0o600", file
    assert oct(path.parent.stat().st_mode & 0o777) == "0o700"


async def test_waiting_commits_share_a_transaction(path: Path) -> None:
    store = Store(path)
    async with trio.open_nursery() as nursery:
        for n in range(100):
            nursery.start_soon(store.commit, [(f"{n:03}", b"x")])
    assert len(store.load()) == 100
    # The first commit runs alone or with others of its scheduling round, the rest together.
    assert store.transactions <= 3


async def test_rows_of_one_group_keep_the_order_of_commits(path: Path) -> None:
    store = Store(path)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(store.commit, [("first", b"")])
        await trio.testing.wait_all_tasks_blocked()
        for n in range(10):
            nursery.start_soon(store.commit, [("a", b"%d" % n)])
            await trio.lowlevel.checkpoint()
    assert dict(store.load())["a"] == b"9"


async def test_a_cancelled_commit_harms_no_other(path: Path) -> None:
    store = Store(path)
    with trio.move_on_after(0):
        await store.commit([("cancelled", b"")])
    await store.commit([("kept", b"")])
    assert ("kept", b"") in store.load()


async def test_after_a_failure_the_store_refuses_all_work(path: Path) -> None:
    store = Store(path)
    await store.commit([("kept", b"1")])
    assert store._connection is not None
    store._connection.execute("PRAGMA query_only = ON")
    with pytest.raises(MeshError) as refused:
        await store.commit([("large", bytes(100_000))])
    assert refused.value.code == "store-failed"
    assert "readonly" in refused.value.message
    store._connection.execute("PRAGMA query_only = OFF")
    with pytest.raises(MeshError) as refused:
        await store.commit([("small", b"")])
    assert refused.value.code == "store-failed"
    store.close()
    assert Store(path).load() == (("kept", b"1"),)


async def test_a_full_disk_takes_no_row_of_a_commit_and_all_once_there_is_room(path: Path) -> None:
    store = Store(path)
    rows = [("a", b"1"), ("large", bytes(100_000))]
    store.open()
    store._connection.execute("PRAGMA max_page_count = 8")  # a full disk, as SQLite reports it
    with pytest.raises(StoreBlocked, match="is full"):
        await store.commit(rows)
    assert store.load() == ()
    store._connection.execute("PRAGMA max_page_count = 800")
    await store.commit(rows)
    assert Store(path).load() == tuple(rows)


async def test_every_commit_of_a_failed_group_fails(path: Path) -> None:
    store = Store(path)
    store.open()
    assert store._connection is not None
    store._connection.execute("PRAGMA query_only = ON")
    codes = []

    async def commit(key: str) -> None:
        with pytest.raises(MeshError) as refused:
            await store.commit([(key, b"")])
        codes.append(refused.value.code)

    async with trio.open_nursery() as nursery:
        for key in "abc":
            nursery.start_soon(commit, key)
    assert codes == ["store-failed"] * 3


def flip(path: Path, text: bytes, occurrence: int = 0) -> None:
    """Flip a bit in the last byte of one occurrence of `text` in a closed database's file."""
    data = bytearray(path.read_bytes())
    starts = [at for at in range(len(data)) if data.startswith(text, at)]
    data[starts[occurrence] + len(text) - 1] ^= 1
    path.write_bytes(data)


async def stored(path: Path) -> None:
    store = Store(path)
    await store.commit([("job/one", b"echo 10"), ("job/two", b"sound")])
    store.close()


def loaded(path: Path) -> tuple[dict[str, bytes], list[str]]:
    with closing(Store(path)) as store:
        return dict(store.load()), store.damaged_keys


@pytest.mark.parametrize(
    ("text", "key", "value"),
    [(b"echo 10", "job/one", b"echo 11"), (b"job/one", "job/ond", b"echo 10")],
)
async def test_a_row_with_a_flipped_bit_is_set_aside_and_reported_once(
    path: Path, text: bytes, key: str, value: bytes
) -> None:
    await stored(path)
    flip(path, text)
    rows = {"job/two": b"sound", f"set-aside/{key}": value}
    assert loaded(path) == (rows, [key])
    assert loaded(path) == (rows, [])


async def test_a_flipped_bit_in_the_index_does_not_keep_a_deleted_row_alive(path: Path) -> None:
    await stored(path)
    flip(path, b"job/one", occurrence=1)
    with closing(Store(path)) as store:
        assert dict(store.load()) == {"job/one": b"echo 10", "job/two": b"sound"}
        await store.commit([("job/one", None)])
    assert loaded(path) == ({"job/two": b"sound"}, [])


async def test_a_flipped_bit_in_the_index_hides_no_row_from_a_read(path: Path) -> None:
    await stored(path)
    flip(path, b"job/one", occurrence=1)
    with closing(Store(path)) as store:
        assert await store.read(("job/one", "job/none")) == {"job/one": b"echo 10"}


async def test_rows_that_an_earlier_release_writes_are_accepted_and_then_checked(
    path: Path,
) -> None:
    await stored(path)
    with closing(sqlite3.connect(path)) as earlier, earlier:
        assert earlier.execute("PRAGMA user_version").fetchone() == (1,)
        earlier.execute(  # This is the statement of release 0.4.0.
            "INSERT INTO rows (key, value) VALUES (?, ?),(?, ?)"
            " ON CONFLICT (key) DO UPDATE SET value = excluded.value",
            ("job/one", b"changed", "job/new", b"added"),
        )
    assert loaded(path) == ({"job/new": b"added", "job/one": b"changed", "job/two": b"sound"}, [])
    flip(path, b"changed")
    flip(path, b"added")
    assert loaded(path)[1] == ["job/one", "job/new"]


@pytest.mark.parametrize("name", ["SQLITE_CANTOPEN", "SQLITE_IOERR_READ", "SQLITE_NOMEM"])
async def test_a_commit_that_lacks_a_resource_can_be_retried(
    path: Path, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*arguments: object) -> None:
        error = sqlite3.OperationalError(name)
        error.sqlite_errorname = name
        raise MemoryError if name == "SQLITE_NOMEM" else error

    store = Store(path)
    with monkeypatch.context() as patch, pytest.raises(StoreBlocked, match=name):
        patch.setattr("meshd.host.adapters.store.upsert", fail)
        await store.commit([("a", b"1")])
    await store.commit([("a", b"1")])
    assert store.load() == (("a", b"1"),)


def test_a_newer_store_is_refused(path: Path) -> None:
    store = Store(path)
    store.open()
    store.close()
    connection = sqlite3.connect(path)
    connection.execute("PRAGMA user_version = 7")
    connection.close()
    with pytest.raises(MeshError, match="schema 7") as refused:
        Store(path).load()
    assert refused.value.code == "store-newer"


def test_a_file_that_is_no_store_is_refused(tmp_path: Path) -> None:
    text = tmp_path / "text.db"
    text.write_text("this is not a database, it is a page of prose" * 100)
    with pytest.raises(MeshError) as refused:
        Store(text).load()
    assert refused.value.code == "store-failed"
    other = tmp_path / "other.db"
    connection = sqlite3.connect(other)
    connection.execute("CREATE TABLE bookmarks (url TEXT)")
    connection.close()
    with pytest.raises(MeshError) as refused:
        Store(other).load()
    assert refused.value.code == "bad-home"


COMMITTER = """
import sys, pathlib, trio
from meshd.host.adapters.store import Store

async def main():
    store = Store(pathlib.Path(sys.argv[1]))
    start = len(store.load())
    async def commit(lane):
        for n in range(1_000_000):
            key = f"{start}-{lane}-{n}"
            await store.commit([(key, key.encode() * 20)])
            sys.stdout.write(key + "\\n")
            sys.stdout.flush()
    async with trio.open_nursery() as nursery:
        for lane in range(4):
            nursery.start_soon(commit, lane)

trio.run(main)
"""
"""A script that commits rows from four tasks, and prints each key once its commit returns."""


@pytest.mark.long
@pytest.mark.extended
def test_every_acknowledged_row_survives_kill_9(path: Path) -> None:
    rng = random.Random(9)
    acknowledged: set[str] = set()
    for _ in range(10):
        command = [sys.executable, "-c", COMMITTER, str(path)]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
            assert process.stdout is not None
            first = process.stdout.readline()
            assert first, "the committer ended by itself"
            time.sleep(rng.uniform(0, 0.1))
            process.send_signal(signal.SIGKILL)
            output = first + process.stdout.read()
            acknowledged |= {line for line in output.split("\n")[:-1] if line}
        store = Store(path)
        rows = dict(store.load())
        store.close()
        assert acknowledged <= rows.keys()
        assert all(value == key.encode() * 20 for key, value in rows.items())
    assert len(acknowledged) > 50


def test_a_home_is_private_and_has_one_daemon(tmp_path: Path) -> None:
    home = tmp_path / "deep" / "home"
    with HomeLock(home):
        assert oct(home.stat().st_mode & 0o777) == "0o700"
        with pytest.raises(MeshError, match=f"process {os.getpid()}") as refused:
            HomeLock(home).acquire()
        assert refused.value.code == "home-in-use"
        assert "--home" in refused.value.message
    with HomeLock(home):
        pass


def test_the_lock_of_a_killed_daemon_is_free(tmp_path: Path) -> None:
    program = (
        "import sys, pathlib, time; from meshd.host.adapters.home_lock import HomeLock;"
        "HomeLock(pathlib.Path(sys.argv[1])).acquire(); print('held', flush=True); time.sleep(60)"
    )
    command = [sys.executable, "-c", program, str(tmp_path)]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == b"held\n"
        with pytest.raises(MeshError, match=f"process {process.pid}"):
            HomeLock(tmp_path).acquire()
        process.kill()
        process.wait()
    with HomeLock(tmp_path):
        pass


def test_a_home_that_others_can_read_is_made_private(tmp_path: Path) -> None:
    tmp_path.chmod(0o755)
    with HomeLock(tmp_path):
        assert oct(tmp_path.stat().st_mode & 0o777) == "0o700"


def test_an_unusable_home_is_refused(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(MeshError) as refused:
        HomeLock(tmp_path / "file").acquire()
    assert refused.value.code == "bad-home"
