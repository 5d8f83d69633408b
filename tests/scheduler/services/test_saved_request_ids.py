"""A service that starts from a saved state knows the requests which that state includes."""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from meshd.client import InputError, Job, Mesh
from meshd.client.saved_state import IDS_SUFFIX
from meshd.scheduler.services.guarded import saved_ids
from meshd.scheduler.services.guarded.outcomes import (
    PART_IDS,
    REQUEST_IDS_MAX,
    WITH_ID,
    OutcomeIndex,
    RequestOutcome,
    digest_of,
)
from meshd.scheduler.services.guarded.record import ServiceState, row_faults
from meshd.scheduler.services.guarded.saved_ids import encode_ids, parse_ids
from protocols.cid import cid_of
from sim import Simulation
from sim.invariants.invariant import Violation
from tests.scheduler.jobs.guarded_jobs import full_mesh
from tests.scheduler.services.service_groups import wanted

STATE = cid_of(b"state")

BANK = Job(command=["sh", "-c", 'read n; for r; do n=$((n + r)); done; echo "${n:-0}"', "sh"])


def applied(count: int, prefix: str = "id", *, has_id: bool = True) -> list[RequestOutcome]:
    """Return the outcomes of the requests "id-1", "id-2" and so on, in the turns 1, 2 and so on."""
    text = digest_of("pay")
    return [
        RequestOutcome(digest_of(f"{prefix}-{n}"), text, n, STATE, "", answer=b"ok", has_id=has_id)
        for n in range(1, count + 1)
    ]


@pytest.mark.long
def test_a_full_table_is_inherited_whole_and_its_eviction_puts_no_new_request_in_doubt() -> None:
    count = (WITH_ID.sealed.size + 2) * PART_IDS - 1
    anonymous = applied(REQUEST_IDS_MAX, "anonymous", has_id=False)
    old, rows = ServiceState().with_rows({}, applied(count) + anonymous)
    saved = parse_ids(encode_ids(old, rows, count, STATE))
    new, rows = ServiceState().with_rows({}, saved.inherited())
    index = OutcomeIndex(WITH_ID)
    ids = (digest_of(f"id-{n}") for n in range(WITH_ID.first(count) + 1, count + 1))
    numbers = [index.find(each, rows, new.with_id.count, None) for each in ids]
    assert numbers == list(range(new.with_id.count))
    assert WITH_ID.read(rows, len(numbers), numbers[-1]).answer == b"ok"
    assert row_faults({"service": b"", "register": None}, rows) == {}
    later, _ = new.with_rows(rows, applied(1, "new") + applied(1, "other", has_id=False))
    assert later.with_id.forgotten_turn == later.without_id.forgotten_turn == -1


def test_the_ids_of_a_turn_after_the_saved_state_are_left_out() -> None:
    outcomes = applied(3)
    state = ServiceState().with_inline(outcomes)
    assert parse_ids(encode_ids(state, {}, 2, STATE)).outcomes == tuple(outcomes[:2])
    assert encode_ids(state, {}, 0, STATE) == b""


@pytest.mark.parametrize("limit", ["SAVED_BYTES_MAX", "SAVED_IDS_MAX"])
def test_too_large_a_snapshot_is_refused(limit: str, monkeypatch: pytest.MonkeyPatch) -> None:
    count = saved_ids.SAVED_IDS_MAX + 1 if limit == "SAVED_IDS_MAX" else 1
    data = encode_ids(ServiceState(outcomes=tuple(applied(1) * count)), {}, 1, STATE)
    monkeypatch.setattr(saved_ids, limit, 10)
    with pytest.raises(InputError, match="cannot be read"):
        parse_ids(data)


def test_the_invariant_notices_a_service_that_drops_its_saved_ids(monkeypatch) -> None:
    monkeypatch.setattr(saved_ids.SavedIds, "inherited", lambda self: [])
    world = full_mesh("abc")
    state = world.store("a", b"state")
    ids = encode_ids(ServiceState().with_inline(applied(1)), {}, 1, state)
    with pytest.raises(Violation, match="saved request ids"):
        world.inject(world.host("a"), replace(wanted(world), state=state, request_ids=ids))
        world.run_for(1)


@pytest.fixture
def mesh() -> Iterator[Simulation]:
    cables = [{"between": list(pair)} for pair in ("ab", "ac", "bc", "ad", "bd", "cd")]
    scenario = {"members": list("abcd"), "cables": cables, "duration": "1h"}
    with Simulation(scenario, allow_commands=True) as simulation:
        simulation.run_for("10s")
        yield simulation


def run(client: Mesh, name: str, state: bytes | Path | None = None, guardians: int = 3) -> str:
    """Start a bank, and return its warnings."""
    started = client.start_service(name, BANK, every_s=3_600, guardians=guardians, state=state)
    return " ".join(started["warnings"])


def balance_after_repeat(client: Mesh, name: str) -> int:
    client.ask_service(name, "100", id="payment")
    return int(client.ask_service(name, "0")["text"])


def paid(mesh: Simulation, name: str) -> Mesh:
    """Let a bank take one payment, and return the client of a node that does not guard it."""
    run(mesh.client("a"), name)
    assert balance_after_repeat(mesh.client("a"), name) == 100
    (outsider,) = set("abcd").difference(mesh.client("a").service(name)["guardians"])
    return mesh.client(outsider)


@pytest.mark.long
def test_a_file_keeps_its_ids_through_a_removal_and_a_service_without_guardians(mesh, tmp_path):
    client = paid(mesh, "filed")
    client.stop_service("filed")
    client.service_state("filed", tmp_path / "saved")
    client.remove_service("filed")
    assert not run(client, "alone", tmp_path / "saved", guardians=1)
    client.ask_service("alone", "5")
    mesh.run_for("10m")
    run(mesh.client("a"), "last", mesh.client("a").service_state("alone")["data"])
    assert balance_after_repeat(client, "last") == 105


@pytest.mark.long
def test_a_bare_state_gets_the_ids_of_a_stopped_namesake_only_if_it_is_its_last(mesh):
    client = paid(mesh, "bare")
    client.stop_service("bare")
    assert not run(client, "bare", b"100\n")
    assert balance_after_repeat(client, "bare") == 100
    client.stop_service("bare")
    assert "no request ids" in run(client, "bare", b"0\n")
    assert balance_after_repeat(client, "bare") == 100


@pytest.mark.long
def test_an_edited_state_keeps_its_ids_and_a_replaced_one_loses_them(mesh, tmp_path):
    client = paid(mesh, "edited")
    saved = tmp_path / "saved"
    ids = tmp_path / f"saved{IDS_SUFFIX}"
    client.service_state("edited", saved)
    saved.write_text("200\n")
    assert "has changed" in run(client, "migrated", saved)
    assert balance_after_repeat(client, "migrated") == 200
    ids.write_bytes(ids.read_bytes()[:-1])
    with pytest.raises(InputError, match="request ids beside the state cannot be read"):
        run(client, "cut", saved)
    run(client, "fresh", b"0\n", guardians=1)
    client.service_state("fresh", saved)
    assert not ids.exists()
