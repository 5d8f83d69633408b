"""Resident programs that take too much space, and those on a disk that others have filled."""

from meshd.core import ResidentEnded
from meshd.core.residents import RemoveResident, StopResident
from tests.scheduler.residents.resident_fleet import Fleet, running


def end_process(fleet: Fleet) -> None:
    host = fleet.world.host("b")
    run = fleet.run_at("b")
    fleet.world.residents._processes["b"].pop(run)
    fleet.world.inject(host, ResidentEnded(run, "exit status 1"))


def test_an_update_that_fills_the_disk_is_rolled_back_and_a_removal_frees_it() -> None:
    fleet = running()
    host = fleet.world.host("b")
    fleet.update("second", "fill", canary="b")
    fleet.wait(30)
    assert fleet.states() == "b rolled-back 1, c held 1"
    assert fleet.shown()["b"].restarts == 1
    assert "version 2 failed: it has filled the node's disk" in fleet.shown()["b"].error
    assert host.blobs.full
    fleet.ask(StopResident("fire"))
    fleet.ask(RemoveResident("fire"))
    fleet.wait(5)
    assert not host.blobs.full
    assert host.disk.programs.folders == {}


def test_the_proven_version_outlives_what_an_update_has_left_in_the_folder() -> None:
    fleet = Fleet()
    fleet.start(folder_mb=10)
    fleet.wait(12)
    fleet.update("second", "fill", canary="b", folder_mb=100)
    fleet.wait(30)
    assert fleet.states() == "b rolled-back 1, c held 1"
    assert "its folder holds 150.0 MB" in fleet.shown()["b"].error
    fleet.reboot("b")
    fleet.update("third", canary="b", folder_mb=10)
    fleet.wait(60)
    assert fleet.states() == "b running 3, c running 3"


def test_a_program_whose_start_waits_for_the_disk_is_not_running() -> None:
    fleet = running()
    fleet.world.sick_disk(fleet.world.host("b")).add("full")
    end_process(fleet)
    fleet.wait(20)
    assert fleet.states("b") == "b backoff 1"
    fleet.world.sick_disk(fleet.world.host("b")).remove("full")
    fleet.wait(5)
    assert fleet.states("b") == "b running 1"


def test_a_removal_deletes_the_folder_while_a_start_waits_for_the_disk() -> None:
    fleet = running()
    host = fleet.world.host("b")
    fleet.world.sick_disk(host).add("full")
    end_process(fleet)
    fleet.wait(5)
    fleet.ask(StopResident("fire"))
    assert host.disk.programs.folders
    fleet.ask(RemoveResident("fire"))
    fleet.wait(5)
    assert not host.disk.programs.folders
