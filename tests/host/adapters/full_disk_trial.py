"""Uses a store on a small disk that is full to its last byte, in a process of its own."""

import os
import sqlite3
import sys
from contextlib import closing, suppress
from pathlib import Path

import trio

from meshd.core.ports import StoreBlocked
from meshd.host.adapters.store import Store
from meshd.host.adapters.store_reserve import make_room_to_start

COMMITS = 120
"""Number of commits of a round. Each rewrites 100 kB, so the log is checkpointed several times."""


def fill(home: Path) -> None:
    """Take all the free space, as a runaway writer would."""
    with (home / "other").open("ab", buffering=0) as file:
        for size in (1 << 20, 1_024):
            with suppress(OSError):
                while True:
                    file.write(bytes(size))


async def commit_after_a_reader(home: Path, store: Store) -> None:
    """Let a reader keep the log from being reused until the disk is full, and then commit."""
    with closing(sqlite3.connect(home / "store.db", isolation_level=None)) as reader:
        reader.execute("BEGIN")
        reader.execute("SELECT count(*) FROM rows").fetchall()
        with suppress(StoreBlocked):
            while True:
                await store.commit([("large", os.urandom(100_000))])
                fill(home)
    with suppress(StoreBlocked):  # A daemon retries.
        await store.commit([("large", os.urandom(100_000))])
    await store.commit([("large", os.urandom(100_000))])


async def main(home: Path, ending: str) -> None:
    make_room_to_start(home)
    store = Store(home / "store.db", keeps_reserve=True)
    before = len(store.load())
    await store.commit([("large", b"")])
    if ending == "reader":
        await commit_after_a_reader(home, store)
        return
    for number in range(COMMITS):
        fill(home)
        await store.commit([("large", os.urandom(100_000)), (f"{before}/{number}", bytes(1_000))])
    os.write(1, b"%d\n" % (len(store.load()) - 1))
    if ending == "crash":
        os._exit(0)
    store.close()
    fill(home)


if __name__ == "__main__":
    trio.run(main, Path(sys.argv[1]), sys.argv[2])
