"""Tests of the rule that calls a disk sick, slow or sound."""

from random import Random

import pytest

from meshd.core.disk_monitor import STALLED, DiskMonitor
from meshd.core.storage import FREE_BYTES_MIN
from protocols.types import SECOND


class Disk:
    """A monitor that is reviewed as a driver reviews it, with its verdicts and their seconds."""

    def __init__(self):
        self.monitor = DiskMonitor()
        self.now = 0
        self.verdicts = []
        self.announced_s = []

    def review(self):
        before = self.monitor.code
        if change := self.monitor.review(self.now):
            if change.code != before:
                self.verdicts.append((self.now / SECOND, change.code))
            if [change.commit_s] != (self.announced_s or [0])[-1:]:
                self.announced_s.append(change.commit_s)

    def wait(self, seconds):
        end = self.now + round(seconds * SECOND)
        while (at := self.monitor.next_deadline()) is not None and at < end:
            self.now = at
            self.review()
        self.now = end

    def commit(self, seconds):
        self.monitor.on_begun("commit", self.now)
        self.wait(seconds)
        self.monitor.on_committed(self.now)
        self.review()

    def probe(self, free_bytes):
        self.monitor.on_begun("probe", self.now)
        self.monitor.on_probed(free_bytes, self.now)
        self.review()


def test_a_hang_is_noticed_after_eight_seconds_and_ends_two_seconds_after_the_write():
    disk = Disk()
    disk.commit(60)
    disk.wait(60)
    assert disk.verdicts == [(8, STALLED), (62, "")]
    assert disk.announced_s == []
    assert disk.monitor.next_deadline() is None


def test_an_earlier_hang_does_not_delay_the_notice_of_the_next():
    disk = Disk()
    disk.commit(60)
    disk.wait(10)
    disk.commit(60)
    assert disk.verdicts[-1] == (78, STALLED)


@pytest.mark.parametrize(
    ("least_s", "most_s", "announced_s"), [(0, 1, []), (3, 6, [8]), (0.8, 1.3, [2])]
)
def test_a_slow_disk_is_never_called_sick_and_its_announcement_settles(
    least_s, most_s, announced_s
):
    disk = Disk()
    rng = Random(1)
    for _ in range(1_000):
        disk.commit(rng.uniform(least_s, most_s))
    assert disk.verdicts == []
    assert disk.announced_s[-1:] == announced_s
    assert len(disk.announced_s) <= 2


def test_a_disk_beyond_the_limit_is_called_sick_only_until_its_speed_is_known():
    disk = Disk()
    for _ in range(200):
        disk.commit(12)
    assert [code for _, code in disk.verdicts] == [STALLED, ""]


def test_one_slow_write_announces_nothing_and_two_quick_ones_end_an_announcement():
    disk = Disk()
    for seconds in (5, 0, 0):
        disk.commit(seconds)
    assert disk.announced_s == []
    for seconds in (3, 3, 0, 0):
        disk.commit(seconds)
    assert disk.announced_s == [4, 0]


@pytest.mark.parametrize(("commit_s", "announced_s"), [(0, []), (6, [8, 16])])
def test_the_wait_for_blobs_counts_only_on_a_slow_disk(commit_s, announced_s):
    disk = Disk()
    for flush_s in (0, 0, 6, 0, 0):
        disk.monitor.on_begun("commit", disk.now)
        disk.wait(commit_s)
        disk.monitor.on_committed(disk.now, flush_s * SECOND)
        disk.review()
    assert disk.announced_s == announced_s


def test_a_freeze_of_the_daemon_during_a_write_is_no_stall():
    disk = Disk()
    disk.monitor.on_begun("commit", disk.now)
    disk.now += 600 * SECOND
    disk.review()
    disk.monitor.on_committed(disk.now)
    disk.review()
    assert (disk.verdicts, disk.announced_s) == ([], [])


def test_each_relapse_doubles_the_time_for_which_the_disk_must_work():
    disk = Disk()
    for _ in range(6):
        disk.monitor.on_refused("store-locked", disk.now)
        disk.review()
        disk.commit(0)
        disk.wait(40)
    times = [at for at, _ in disk.verdicts]
    assert [end - begin for begin, end in zip(times[::2], times[1::2], strict=True)] == [
        *(2, 4, 8, 16, 32, 32)
    ]


def test_a_full_disk_needs_twice_the_least_space_to_be_sound_again():
    disk = Disk()
    for free_bytes in (FREE_BYTES_MIN, FREE_BYTES_MIN - 1, FREE_BYTES_MIN, 2 * FREE_BYTES_MIN):
        disk.probe(free_bytes)
        disk.wait(10)
    assert disk.verdicts == [(10, "disk-full"), (32, "")]
