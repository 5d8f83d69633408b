"""The rule that ends a resident program for the space that its own folder takes."""

import pytest

from meshd.core import RunShard
from meshd.core.folder_quota import FolderAccount, FolderQuota, FolderUse
from protocols.errors import MeshError

MB = 1 << 20
SHARD = RunShard("r", "command", None, (), ("sh",), 0, 0, 0, 0, scratch_bytes_max=100 * MB)
NEW = FolderAccount()


def use(megabytes):
    return FolderUse(1, round(megabytes * MB))


def verdict(*measurements, account=NEW):
    """Return the code and position of the first (folder, free) pair in MB that ends the run."""
    quota = FolderQuota(SHARD, account)
    for position, (size, free) in enumerate(measurements):
        try:
            quota.check(use(size), round(free * MB))
        except MeshError as error:
            return error.code, position
    return None


def test_a_program_is_ended_when_it_grows_into_the_last_free_space():
    assert verdict((0, 20), (20, 0)) == ("disk-full", 1)
    assert verdict((0, 20), (16, 4), (17, 3), (18, 2), (18.1, 1.9)) == ("disk-full", 4)


def test_a_program_is_ended_for_its_burst_whatever_others_wrote_long_before():
    assert verdict((0, 900), (0, 20), (20, 0)) == ("disk-full", 2)


def test_another_writer_never_counts_against_a_program():
    assert verdict((0, 90), (60, 30), (60.1, 0), (60.1, 0)) is None
    assert verdict((0, 90), (0, 2.1), (0.2, 1.9), (2.1, 0)) is None
    assert verdict((50, 1), (50.5, 0.5)) is None


def test_a_program_that_has_filled_the_disk_may_restart_but_not_grow():
    account = FolderAccount(has_filled_disk=True)
    assert verdict((18, 1.9), (18, 0), (10, 8), account=account) is None
    assert verdict((18, 1.9), (18.1, 1.8), account=account) == ("disk-full", 1)
    assert not account.at_start(use(18), 50 * MB, is_trial=False).has_filled_disk


def test_a_folder_above_its_limit_may_only_shrink():
    assert verdict((150, 900), (120, 900), (121, 900)) == ("scratch-limit", 2)
    assert verdict((201, 900)) == ("scratch-limit", 0)


def after_runs(*starts):
    account = NEW
    for size, is_trial in starts:
        account = account.at_start(use(size), 900 * MB, is_trial=is_trial)
    return account


def test_only_what_a_rolled_back_update_has_added_is_exempt():
    account = after_runs((30, True), (200, True), (530, False))
    assert verdict((530, 900), (600, 900), (601, 900), account=account) == ("scratch-limit", 2)


@pytest.mark.parametrize(("size", "exempt"), [(700, 500), (40, 40), (0, 0)])
def test_restarts_never_enlarge_the_exemption(size, exempt):
    assert after_runs((30, True), (530, False), (size, False)).leftover.size == exempt * MB


def test_the_files_of_a_proven_update_are_its_own():
    account = after_runs((30, True)).after_proof()
    assert account.at_start(use(90), 900 * MB, is_trial=False) == NEW
