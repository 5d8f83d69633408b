"""Flips single bits in a store and its log, and checks what a daemon's start makes of each.

Run `python -m tests.host.backup.store_flips FLIPS [SEED]` for more flips than CI has time for.
"""

import shutil
import sqlite3
import sys
import tempfile
from collections import Counter
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path
from random import Random
from unittest.mock import patch

import trio

from meshd.core.ports import SET_ASIDE_ROW
from meshd.host.adapters import store_reserve
from meshd.host.adapters.lost_store import STORE, USED_MARKER, check_store_exists
from meshd.host.adapters.store import Store, read_rows
from meshd.host.adapters.store_damage import find_damage
from meshd.host.backup.salvage import DAMAGED, salvage_if_damaged
from meshd.node.health.own_problems import DAMAGE_ROW
from meshd.node.stored_rows import row_kinds
from protocols.errors import MeshError
from tests.released.release_order import frozen_files

LOG = f"{STORE}-wal"

Rows = dict[str, bytes]


@dataclass
class Image:
    """The files that a daemon has left in its home, and the rows that it has confirmed."""

    files: dict[str, bytes]
    rows: Rows

    def write(self, home: Path, name: str = STORE, bit: int | None = None) -> None:
        """Make a new home with these files, and flip a bit of the named one."""
        shutil.rmtree(home, ignore_errors=True)
        (home / "blobs").mkdir(parents=True)
        for each, content in self.files.items():
            data = bytearray(content)
            if each == name and bit is not None:
                data[bit // 8] ^= 1 << bit % 8
            (home / each).write_bytes(data)


def rows_of_every_kind(rng: Random) -> Rows:
    """Return the rows of the latest release's homes, and random ones for each kind of row."""
    kinds = sorted(row_kinds().keys() - {DAMAGE_ROW.prefix})
    rows = {
        f"{kind}{number}" if kind.endswith("/") else kind: rng.randbytes(size)
        for kind in kinds
        for number, size in enumerate((0, 20, 5_000 if kind == "mail/" else 150))
    }
    for path in frozen_files("*home/store.db")[-2:]:
        with closing(sqlite3.connect(f"{path.as_uri()}?immutable=1", uri=True)) as store:
            rows |= read_rows(store).rows
    return rows


def change(store: Store, rows: Rows, rng: Random) -> None:
    """Commit the deletion of two rows, a new value for one and a new row, and note them."""
    first, second, third = rng.sample(sorted(rows), 3)
    new = {third: rng.randbytes(40), f"note/{rng.getrandbits(32)}": rng.randbytes(90)}
    trio.run(store.commit, [(first, None), (second, None), *new.items()])
    del rows[first], rows[second]
    rows |= new


def images(home: Path, rng: Random) -> tuple[Image, Image]:
    """Return the home of a killed daemon, whose log has its last commits, and of a stopped one."""
    rows = rows_of_every_kind(rng)
    # The reserve's free pages would absorb most flips.
    with patch.object(store_reserve, "growth_bytes", return_value=0):
        store = Store(home / STORE, keeps_reserve=True)
        trio.run(store.commit, list(rows.items()))
        for _ in range(2):
            store.close()
            for _ in range(6):
                change(store, rows, rng)
        killed = {name: (home / name).read_bytes() for name in (STORE, LOG, USED_MARKER)}
        store.close()
    stopped = {name: (home / name).read_bytes() for name in (STORE, USED_MARKER)}
    return Image(killed, rows), Image(stopped, rows)


def start(home: Path) -> tuple[Rows, list[str]]:
    """Open a store as a daemon does, and return its rows and the keys that it has set aside."""
    check_store_exists(home)
    salvage_if_damaged(home, "me", 1)
    with closing(Store(home / STORE)) as store:
        rows = dict(store.load())
        trio.run(use_every_trigger, store)
        return rows, store.damaged_keys


async def use_every_trigger(store: Store) -> None:
    """Insert, update and delete a row, which fails if damage to the schema has gone unnoticed."""
    for value in (b"1", b"2", None):
        await store.commit([("note/new", value)])


def judge(home: Path, confirmed: Rows) -> str:
    """Start from a home, fail if it hides a wrong or missing row, and return what has happened."""
    rows, named = start(home)
    assert not find_damage(home), "the damage outlasts the start"
    if DAMAGE_ROW.prefix in rows:
        assert (home / DAMAGED).exists()
        kept = sum(key in rows or SET_ASIDE_ROW.prefix + key in rows for key in confirmed)
        return "salvaged" if kept > len(confirmed) // 2 else "salvaged less than half"
    aside = {SET_ASIDE_ROW.prefix + key.removeprefix(SET_ASIDE_ROW.prefix) for key in named}
    served = {key: value for key, value in rows.items() if key not in aside}
    assert served.items() <= confirmed.items(), "a wrong row is served"
    assert len(confirmed) - len(served) <= len(named), "a row is missing"
    return "row set aside" if named else "harmless"


def run_on(home: Path, confirmed: Rows, rng: Random) -> Rows:
    """Go on committing as a daemon that started before the flip, and return what it confirmed."""
    rows = dict(confirmed)
    with closing(Store(home / STORE)) as store, suppress(MeshError):
        for _ in range(8):
            change(store, rows, rng)
    return rows


def flip_bits(folder: Path, flips: int, seed: int) -> Counter[tuple[str, str]]:
    """Flip one bit at a time, and count the outcomes for each place of a flip."""
    rng = Random(seed)
    killed, stopped = images(folder / "original", rng)
    places = (
        ("log", killed, LOG),
        ("file beside a log", killed, STORE),
        ("file", stopped, STORE),
        ("file in use", stopped, STORE),
    )
    home = folder / "home"
    outcomes: Counter[tuple[str, str]] = Counter()
    for number in range(flips):
        place, image, name = places[number % len(places)]
        bit = rng.randrange(8 * len(image.files[name]))
        if name == STORE and rng.random() < 0.5:  # The start of a page holds its structure.
            bit = bit // (8 * 4096) * 8 * 4096 + rng.randrange(8 * 128)
        image.write(home, name, bit)
        try:
            rows = run_on(home, image.rows, rng) if place == "file in use" else image.rows
            outcomes[place, judge(home, rows)] += 1
        except Exception as error:
            error.add_note(f"seed {seed}, flip {number}: bit {bit} of the {place}")
            raise
    return outcomes


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as text:
        counts = flip_bits(Path(text), int(sys.argv[1]), int([*sys.argv, 0][2]))
    for (place, outcome), count in sorted(counts.items()):
        print(f"{count:7,}  {place}: {outcome}")  # noqa: T201 - the report of a command
