"""Resident programs on simulated nodes: supervision, updates, stops and lost state."""

from dataclasses import replace

import pytest
from msgspec import msgpack
from msgspec.inspect import type_info

from meshd.core import (
    BlobFailed,
    ClockStepped,
    Leaving,
    OwnerKind,
    PayloadOffered,
    RecordsLoaded,
    ReplicaLoadChanged,
    ResidentEnded,
    ResidentLoadChanged,
    ResidentLogged,
    StoreChanged,
    TimerFired,
)
from meshd.core.residents import RemoveResident, StopResident
from meshd.node.requests import residents as requests
from meshd.node.stored_rows import check_rows
from meshd.scheduler.residents import member, origin
from protocols.certificate import Revocations
from protocols.cid import cid_of
from protocols.errors import MeshError
from protocols.resident import LOG_CHARS_MAX, RESIDENT_PORT
from protocols.types import HOUR, SECOND, NodeId
from sim.world import World
from sim.world_options import WorldOptions
from tests.odd_peers.alterations import plain
from tests.odd_peers.scene import alterations_in
from tests.scheduler.residents.resident_fleet import COMMANDS, Fleet, running
from tests.scheduler.zones.zone_worlds import ONE_RING, lattice_and_plan
from tests.sim.operator_statements import ONE, operator_says, serial_of

STOP = StopResident("fire")
REMOVE = RemoveResident("fire")


def run_on_b(fleet: Fleet) -> str:
    return fleet.run_at("b")


def test_a_node_restarts_its_program_alone_and_reconnecting_restarts_nothing() -> None:
    fleet = running()
    fleet.world.kill("a")
    fleet.reboot("b")
    fleet.wait(5)
    assert fleet.states("b") == "b running 1"
    fleet.world.restart("a")
    fleet.wait(60)
    assert (fleet.row("b").starts, fleet.row("c").starts) == (2, 1)
    assert "its node crashed" in fleet.shown()["b"].error


def test_restarts_back_off_but_never_cease_and_the_station_sees_the_crash_loop() -> None:
    fleet = Fleet()
    fleet.start("crash", on="b")
    fleet.wait(600)
    assert fleet.shown()["b"].restarts == 10
    fleet.wait(600)
    assert fleet.shown()["b"].restarts == 12
    world = fleet.world
    (problem,) = world.node("a").health.problems_of(world.host("b").id, world.now)
    assert problem.code == "resident-crash-loop" and "fire" in problem.detail
    fleet.ask(STOP)
    assert not world.node("b").health.problems_of(world.host("b").id, world.now)


def test_an_orderly_restart_is_no_failure_and_keeps_the_time_run() -> None:
    fleet = Fleet()
    fleet.start()
    fleet.wait(6)
    fleet.world.inject(fleet.world.host("b"), Leaving())
    fleet.wait(0.1)
    fleet.world.inject(fleet.world.host("b"), ResidentLogged(run_on_b(fleet), "goodbye"))
    fleet.wait(1)
    fleet.reboot("b")
    fleet.wait(1)
    assert fleet.states("b") == "b proving 1"
    fleet.wait(4)
    assert (fleet.states("b"), fleet.row("b").restarts) == ("b running 1", 0)
    assert fleet.row("b").log == "goodbye"


@pytest.mark.parametrize("watchdog_s", [0, 5])
def test_a_step_of_the_clock_neither_proves_nor_fails_a_version(watchdog_s: int) -> None:
    fleet = Fleet()
    fleet.start(watchdog_s=watchdog_s)
    fleet.world.node("b").handle(ClockStepped(HOUR), fleet.world.now + HOUR)
    assert fleet.states("b") == "b proving 1"


def test_the_end_of_the_output_reaches_the_origin() -> None:
    fleet = running()
    for text in ("x" * 2 * LOG_CHARS_MAX, "the end"):
        fleet.world.inject(fleet.world.host("b"), ResidentLogged(run_on_b(fleet), text))
        fleet.wait(5)
    shown = fleet.shown()["b"]
    assert shown.log == "the end".rjust(LOG_CHARS_MAX, "x")
    assert 2 * SECOND < shown.age_ns < 4 * SECOND


def test_its_load_adds_to_that_of_model_replicas(monkeypatch: pytest.MonkeyPatch) -> None:
    world = Fleet().world
    node = world.node("b")
    loads = []
    supply = type(node.scheduler.runner.supply)
    monkeypatch.setattr(supply, "set_replica_load", lambda _, slots, *__: loads.append(slots))
    for event in (ReplicaLoadChanged(0.25), ResidentLoadChanged(0.5), ReplicaLoadChanged(0)):
        node.handle(event, world.now)
    assert loads == [0.25, 0.75, 0.5]


@pytest.mark.long
def test_a_far_satellite_of_an_operators_lattice_runs_a_program() -> None:
    spec, plan = lattice_and_plan(ONE_RING)
    fleet = Fleet()
    world = fleet.world = World(1, plan, physics=replace(ONE, lattice=spec, allow_commands=True))
    for number, site in enumerate(plan.names):
        world.add({0: "a", len(plan.names) // 2: "b"}.get(number, site), site, COMMANDS)
    world.start()
    fleet.wait(5)
    world.introduce(world.host("a"), [world.host("b").id])
    fleet.start(on="b")
    fleet.wait(30)
    assert fleet.states() == "b running 1"
    fleet.reboot("a")
    fleet.ask(STOP)
    fleet.wait(120)
    assert fleet.states() == "b stopped 1"


# --- updates -------------------------------------------------------------------------------------


def test_a_canary_proves_an_update_first_and_an_unchanged_one_only_adds_nodes() -> None:
    fleet = running()
    folder = fleet.row("b").program
    fleet.update("second")
    assert fleet.states() == "b proving 2, c held 1"
    fleet.wait(25)
    fleet.update("second", on="a")
    assert fleet.states() == "a proving 2, b running 2, c running 2"
    assert (fleet.row("b").program, fleet.row("b").starts) == (folder, 2)
    assert all(cid_of(b"first") not in fleet.world.node(name).blobs.holds for name in "bc")


def test_successive_bad_updates_end_on_the_proven_version_without_their_files() -> None:
    fleet = running()
    fleet.update("second", "crash", canary="b")
    fleet.update("third", "crash", canary="b")
    fleet.wait(30)
    assert fleet.states() == "b rolled-back 1, c held 1"
    assert fleet.shown()["b"].error == "version 3 failed: exit status 1"
    assert (fleet.row("b").failures, fleet.row("b").cids) == (0, [cid_of(b"first")])
    fleet.lose_disk("c")
    assert fleet.states("c") == "c running 1"


def test_a_hang_is_rolled_back_even_if_the_watchdog_is_slower_than_the_proof() -> None:
    fleet = running()
    fleet.update("second", "hang", watchdog_s=15)
    fleet.wait(100)
    assert fleet.states() == "b rolled-back 1, c held 1"
    assert "no heartbeat for 15 s" in fleet.shown()["b"].error


def test_the_origin_keeps_the_files_of_a_version_that_a_node_may_return_to() -> None:
    fleet = running()
    fleet.world.kill("c")
    for text in ("second", "third", "fourth"):
        fleet.update(text, canary="b")
        fleet.wait(12)
    needed = fleet.world.node("a").blobs.holds.of_kind(OwnerKind.RESIDENT)["fire"]
    assert cid_of(b"first") in needed and cid_of(b"second") not in needed


def test_the_origin_retries_a_failed_repair(monkeypatch: pytest.MonkeyPatch) -> None:
    world = running().world
    node = world.node("a")
    monkeypatch.setattr(node.blobs.holds, "absent", list)
    assert not node.residents.handle(BlobFailed(cid_of(b"first"), "store-full"), world.now)
    (wanted,) = node.residents.handle(TimerFired(), node.residents.next_deadline())
    assert (wanted.cid, wanted.source) == (cid_of(b"first"), world.host("b").id)


@pytest.mark.parametrize(("text", "version"), [("second", 2), ("third", 3)])
def test_a_further_update_stays_on_the_canary_that_has_proven_nothing(text, version) -> None:
    fleet = running()
    fleet.update("second", "hang")
    fleet.update(text, "hang")
    assert fleet.states() == f"b proving {version}, c held 1"


def test_an_unreachable_node_is_no_default_canary_and_blocks_no_other_node() -> None:
    fleet = running()
    fleet.world.kill("b")
    fleet.wait(60)
    fleet.update("second")
    fleet.wait(12)
    assert fleet.states() == "b ordered 1, c running 2"
    fleet.world.restart("b")
    fleet.wait(60)
    assert fleet.states() == "b running 2, c running 2"


def test_a_node_with_a_sick_disk_is_no_default_canary() -> None:
    fleet = running()
    fleet.world.inject(fleet.world.host("b"), StoreChanged("disk-full"))
    fleet.wait(2)
    fleet.update("second")
    assert [name for name, each in fleet.shown().items() if each.is_canary] == ["c"]


def test_another_canary_replaces_a_silent_one() -> None:
    fleet = running()
    fleet.world.kill("b")
    fleet.update("second", canary="b")
    fleet.update("second", canary="c")
    fleet.wait(15)
    assert fleet.states() == "b ordered 1, c running 2"


def test_a_node_that_lacks_a_program_names_the_takeover() -> None:
    fleet = Fleet()
    with pytest.raises(MeshError, match="meshd resident run fire --take-over"):
        fleet.update("second")


# --- lost disks and older backups ----------------------------------------------------------------


def test_an_origin_without_its_disk_lists_the_program_and_never_spreads_it() -> None:
    fleet = running()
    fleet.lose_disk("a")
    assert fleet.states() == "b running 1, c running 1"
    fleet.lose_disk("c")
    assert (fleet.states(), fleet.row("b").starts) == ("b running 1, c missing 0", 1)
    fleet.update("second")
    fleet.wait(25)
    assert fleet.states() == "b running 2, c running 2"


def test_a_month_of_silence_does_not_end_a_program() -> None:
    fleet = running()
    node = fleet.world.node("b")
    node.handle(TimerFired(), fleet.world.now + 40 * 24 * HOUR)
    assert fleet.states("b") == "b running 1"


def test_an_older_backup_undoes_no_update() -> None:
    fleet = running()
    backup = fleet.backup("a")
    fleet.update("second")
    fleet.wait(25)
    fleet.reboot("a", backup)
    fleet.wait(60)
    assert (fleet.states(), fleet.row("b").starts) == ("b running 2, c running 2", 2)


@pytest.mark.parametrize("commands", [[STOP], [STOP, REMOVE]])
def test_an_older_backup_undoes_no_stop_even_for_a_node_that_was_down(commands: list) -> None:
    fleet = running()
    backup = fleet.backup("a")
    fleet.world.kill("c")
    for command in commands:
        fleet.ask(command)
    fleet.wait(600)
    fleet.reboot("a", backup)
    fleet.world.restart("c")
    fleet.wait(120)
    assert [each.state for each in fleet.shown().values()] == ["stopped"] * 2
    assert not fleet.row("b").is_active and not fleet.row("c").is_active


def test_a_stop_wins_over_a_forgotten_update_from_a_clock_that_was_ahead() -> None:
    fleet = running()
    fleet.row("b").stamp += 1_000 * HOUR
    fleet.reboot("a")
    fleet.ask(STOP)
    fleet.wait(60)
    assert fleet.states() == "b stopped 1, c stopped 1"


def test_a_node_that_is_restored_after_a_removal_removes_the_program_again() -> None:
    fleet = running()
    backup = fleet.backup("b")
    fleet.ask(STOP)
    fleet.ask(REMOVE)
    fleet.reboot("b", backup)
    fleet.wait(60)
    assert not any(fleet.world.node(name).residents.views(fleet.world.now) for name in "abc")


# --- stops, namesakes and rights -----------------------------------------------------------------


def test_a_local_stop_lasts_until_a_local_removal_and_a_later_update() -> None:
    fleet = running()
    fleet.ask(STOP, "b")
    fleet.reboot("b")
    fleet.wait(30)
    fleet.update("second")
    fleet.wait(25)
    assert (fleet.states(), fleet.row("b").starts) == ("b stopped-locally 1, c running 2", 1)
    fleet.ask(REMOVE, "b")
    fleet.reboot("a")
    fleet.wait(60)
    assert fleet.states() == "b stopped-locally 0, c running 2"
    fleet.update("second")
    assert fleet.states() == "b proving 2, c running 2"


def test_a_node_that_has_missed_a_removal_gives_the_namesake_another_folder() -> None:
    fleet = running()
    folder = fleet.row("b").program
    with pytest.raises(MeshError, match="stop it first"):
        fleet.ask(REMOVE)
    fleet.world.kill("b")
    fleet.ask(STOP)
    assert fleet.states() == "b stopping 1, c stopped 1"
    fleet.ask(REMOVE)
    fleet.start(on="b")
    fleet.wait(600)
    fleet.world.restart("b")
    fleet.wait(60)
    assert fleet.states() == "b running 1" and fleet.row("b").program != folder


def test_the_namesake_of_another_origin_waits_and_gets_another_folder() -> None:
    fleet = running()
    fleet.start(at="c", on="b")
    assert fleet.states("c") == "b resident-exists 0"
    fleet.ask(STOP)
    fleet.wait(620)
    assert fleet.states("c") == "b running 1"
    assert fleet.row("b", "c").program != fleet.row("b").program


def test_revoking_the_origin_stops_its_program_for_good() -> None:
    fleet = running(ONE)
    world = fleet.world
    revoked = operator_says(world, Revocations((serial_of(world.host("a")),)))
    world.inject(world.host("b"), RecordsLoaded((revoked,)))
    fleet.wait(2)
    fleet.reboot("b")
    fleet.wait(10)
    assert (fleet.states("b"), fleet.states("c")) == ("b stopped 1", "c stopped 1")


def test_each_side_refuses_a_node_of_another_operator(monkeypatch: pytest.MonkeyPatch) -> None:
    fleet = Fleet(ONE)
    monkeypatch.setattr(fleet.world.node("b").trust, "operator_of", NodeId)
    with pytest.raises(MeshError, match=r"c cannot run .* operator"):
        fleet.start(at="b", on="c")
    fleet.start(on="b")
    assert fleet.states() == "b foreign-operator 0"


def test_a_node_that_no_longer_allows_commands_starts_nothing() -> None:
    fleet = running()
    host = fleet.world.host("b")
    host.config = replace(host.config, work=replace(COMMANDS, kinds=("onnx",)))
    fleet.reboot("b")
    fleet.wait(30)
    assert (fleet.shown()["b"].state, run_on_b(fleet)) == ("kind-not-allowed", "")
    with pytest.raises(MeshError, match=r"b cannot run .* --allow-command"):
        fleet.start(name="other")
    fleet.update("second")
    assert fleet.states("c") == "c proving 2"


def test_the_limits_are_refused_by_name(monkeypatch: pytest.MonkeyPatch) -> None:
    fleet = Fleet()
    with pytest.raises(MeshError, match="not a valid name"):
        fleet.start(name="../fire")
    for number in range(member.RESIDENTS_MAX):
        fleet.start(name=f"p{number}", on="b")
    with pytest.raises(MeshError, match="b has 8 resident programs"):
        fleet.start()
    fleet.start(at="c", on="b")
    assert fleet.states("c") == "b resident-full 0"
    monkeypatch.setattr(requests, "NODES_MAX", 1)
    with pytest.raises(MeshError, match="not on 2"):
        fleet.start()
    monkeypatch.setattr(origin, "PROGRAMS_MAX", member.RESIDENTS_MAX)
    with pytest.raises(MeshError, match="this daemon has started"):
        fleet.start(on="c")


def test_only_the_latest_tombstones_are_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(member, "RECORDS_MAX", 2)
    monkeypatch.setattr(origin, "TOMBSTONES_MAX", 2)
    fleet = Fleet()
    for name in "xyz":
        fleet.start(name=name)
        fleet.ask(StopResident(name))
        fleet.ask(RemoveResident(name))
    for node in "ab":
        assert [key[-1] for key in fleet.backup(node) if key.startswith("resident-")] == ["y", "z"]


@pytest.mark.long
@pytest.mark.parametrize(("source", "destination"), ["ab", "ba"])
def test_no_altered_order_or_report_ends_a_node(source: str, destination: str) -> None:
    fleet = running(WorldOptions(check_invariants=False))
    world = fleet.world
    world.residents.perform = lambda host, effect: True
    rollout = world.node("a").residents.origin.rollouts["fire"]
    message = rollout.row.order if source == "a" else rollout.nodes[world.host("b").id].report
    alterations = list(alterations_in(world).of(plain(message), type_info(type(message))))
    # An extreme stamp or time would make the node ignore all later messages.
    alterations.sort(key=lambda each: each[0].startswith((".stamp", ".sent_at")))
    for number, (what, value) in enumerate(alterations, start=1):
        if what.startswith(".spec"):
            value[2] = message.stamp + number
        if len(payload := msgpack.encode(value)) < 30_000:
            to = world.host(destination).id
            sent = PayloadOffered(world.next_packet_id(source), to, RESIDENT_PORT, payload, HOUR)
            world.inject(world.host(source), sent)
            world.inject(world.host("b"), ResidentEnded(run_on_b(fleet)))
            fleet.wait(0.02)
    fleet.ask(STOP)
    assert not fleet.row("c").is_active
    assert not check_rows(tuple(fleet.backup(destination).items())).set_aside
