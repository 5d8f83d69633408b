"""Store fixtures written by earlier releases, for the upgrade tests.

Run `python -m tests.daemon.earlier_release VERSION` once per release to write its fixture.
"""

import sqlite3
import sys
import tempfile
from contextlib import closing
from pathlib import Path

import trio

from meshd.daemon.api.schema import BootstrapRequest, ConnectRequest, SendLetterRequest
from meshd.daemon.api.schema.jobs import SubmitJobRequest
from meshd.host.adapters.identity import write_key
from meshd.host.config import Config
from tests.daemon.conftest import open_daemons, until
from tests.user_data import isolate_user_data

STORES = Path(__file__).parent / "earlier"
"""Directory with one SQL dump of a daemon's store for each release."""

SEED = bytes(range(32))
"""Seed of the fixed identity key of the daemon whose store is dumped."""

BOB = Config(name="bob", allow_command=True, epoch="2026-12-18T00:00:00Z")
"""Configuration of the daemon whose store is dumped and restored.

Its clock starts at the time when the first fixture was written, so nothing in a store has expired.
"""
BOOTSTRAP_ADDRESS = "/ip4/127.0.0.1/tcp/1/p2p/12D3KooWAsYgiwNUWonytyTWzQ7DCJKrM3AqqYmVQzjABv6TTUrN"
"""An unreachable bootstrap address that is saved in each store fixture."""


def restore(version: str, home: Path) -> None:
    """Recreate in `home` the key and store that a daemon of the given release left behind."""
    write_key(home / "identity.key", SEED)
    with closing(sqlite3.connect(home / "store.db")) as store:
        store.executescript((STORES / f"{version}.sql").read_text(encoding="utf-8"))


async def _write(version: str, folder: Path) -> None:
    """Write a fixture in which bob has unread mail, a finished job and a letter for dead alice."""
    async with open_daemons(BOB, folder) as fleet:
        write_key(fleet.home("bob") / "identity.key", SEED)
        bob = await fleet.start("bob", BOB)
        alice = await fleet.start("alice", Config(name="alice"))
        await alice.api.links.connect(ConnectRequest(bob.addresses[0]))
        letter = SendLetterRequest("bob", lifetime_s=86_400.0, wait_s=10.0)
        await alice.api.letters.send(letter, b"for bob")
        spec = {"name": "done", "kind": "command", "shards": [{"command": ["true"]}]}
        job = (await bob.api.jobs.submit(SubmitJobRequest(spec, "done"))).job
        await until(lambda: bob.api.jobs.get(job).status == "completed")
        await bob.api.records.set_bootstrap(BootstrapRequest(BOOTSTRAP_ADDRESS))
        fleet.kill("alice")
        await bob.api.letters.send(SendLetterRequest("alice", lifetime_s=86_400.0), b"for alice")
        fleet.kill("bob")
        await fleet.wait_ended("bob")
        with closing(sqlite3.connect(fleet.home("bob") / "store.db")) as store:
            settings = [
                f"PRAGMA {name} = {store.execute(f'PRAGMA {name}').fetchone()[0]};"
                for name in ("application_id", "user_version")
            ]
            lines = [*settings, *store.iterdump()]
    STORES.mkdir(exist_ok=True)
    (STORES / f"{version}.sql").write_text("\n".join(lines) + "\n", encoding="utf-8")


if __name__ == "__main__":
    isolate_user_data()
    with tempfile.TemporaryDirectory(prefix="ms-") as folder:
        trio.run(_write, sys.argv[1], Path(folder))
