"""A restored node gives a resident program the folder that it got after the backup."""

import pytest

from meshd.core.folder_owner import FolderOwner
from meshd.core.residents import RemoveResident, StopResident
from meshd.scheduler.residents.copy_rows import reattach_folders
from tests.scheduler.residents.resident_fleet import Fleet, running


def owner_on_b(fleet: Fleet) -> FolderOwner:
    row = fleet.row("b")
    return FolderOwner(row.program, row.origin, row.name, row.stamp)


def remove(fleet: Fleet) -> None:
    fleet.ask(StopResident("fire"))
    fleet.wait(15)
    fleet.ask(RemoveResident("fire"))
    fleet.wait(15)


def restore_b(fleet: Fleet, backup: dict[str, bytes], *folders: FolderOwner) -> None:
    fleet.reboot("b", backup | reattach_folders(backup, folders))
    fleet.wait(90)


@pytest.mark.parametrize("backup_has", ["nothing", "a namesake", "a namesake and its folder"])
def test_an_updated_program_keeps_its_key_through_a_restore(backup_has: str) -> None:
    fleet = running()
    backup = {} if backup_has == "nothing" else fleet.backup("b")
    namesakes = [owner_on_b(fleet)] if backup_has.endswith("folder") else []
    remove(fleet)
    fleet.start()
    fleet.wait(12)
    owner = owner_on_b(fleet)
    fleet.update("second")
    fleet.wait(12)
    restore_b(fleet, backup, owner, *namesakes)
    assert (fleet.row("b").program, fleet.row("b").found) == (owner.program, None)
    assert fleet.states() == "b running 2, c running 2"


def test_a_folder_that_a_removal_has_left_behind_goes_to_no_namesake() -> None:
    fleet = running()
    owner = owner_on_b(fleet)
    remove(fleet)
    assert reattach_folders(fleet.backup("b"), [owner]) == {}
