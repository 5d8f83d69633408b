"""Tests a ledger with guardians on five real daemons, of which the first is killed for good."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from meshd.client import Mesh
from meshd.client.local_mesh import FOLDER, node_home
from tests.cli.conftest import WITHIN_S, meshd
from tests.cli.ledger_program import LEDGER
from tests.patience import until

pytestmark = [pytest.mark.long, pytest.mark.extended]


@pytest.fixture
def homes(tmp_path: Path) -> Iterator[dict[str, Path]]:
    try:
        assert meshd("local", "up", "5", home=tmp_path).code == 0
        yield {f"node-{n}": node_home(tmp_path / FOLDER, n) for n in range(1, 6)}
    finally:
        assert meshd("local", "down", home=tmp_path).code == 0


def service(home: Path, *words: str) -> str:
    run = meshd("service", *words, MESHD_HOME=str(home))
    assert run.code == 0 and "warning" not in run.err, run
    return run.out + run.err


def transfer(home: Path, names: list[str]) -> None:
    for name in names:
        answer = Mesh(home).ask_service("ledger", name, id=name, wait_s=WITHIN_S)
        assert answer["text"].split().count(name) == 1


def test_each_transfer_is_kept_once_when_the_first_daemon_dies(homes, tmp_path: Path) -> None:
    first = homes.pop("node-1")
    options = ("--region", "everywhere", "--guardians", "3", "--interval", "1s")
    assert "guarded by node-1, " in service(first, "run", "ledger", *options, "--", *LEDGER)
    assert service(first, "ask", "ledger", "opening", "--id", "opening") == "opening\n"
    for home in homes.values():
        until(lambda home=home: meshd("service", "show", "ledger", home=home).code == 0, WITHIN_S)

    transfers = {home: [f"{name}/{n}" for n in range(12)] for name, home in homes.items()}
    with ThreadPoolExecutor(len(homes)) as pool:
        asking = pool.map(transfer, transfers, transfers.values())
        assert meshd("local", "kill", "node-1", home=tmp_path).code == 0
        list(asking)

    last = homes["node-5"]
    repeat = meshd("service", "ask", "ledger", "opening", "--id", "opening", home=last)
    assert repeat.code == 0  # The state that answered it is superseded, and may be evicted.
    assert repeat.out == "opening\n" or (not repeat.out and "was applied in turn" in repeat.err)
    clash = meshd("service", "ask", "ledger", "other", "--id", "opening", home=last)
    assert clash.code != 0 and "request-exists" in clash.err
    transfer(last, ["closing"])
    shown = Mesh(last).service("ledger")
    expected = ["opening", "closing", *(name for names in transfers.values() for name in names)]
    assert sorted(shown["text"].split()) == sorted(expected)
    assert shown["is_current"] and shown["leader_name"] in homes
    assert "state age" in service(last, "show", shown["address"])
    assert "ledger" in service(homes[shown["leader_name"]], "ls")
    assert "has stopped" in service(homes["node-4"], "stop", "ledger")
    assert {Mesh(home).service("ledger")["status"] for home in homes.values()} == {"stopped"}
