"""Tests that a simulated disk fails as harshly as a daemon's, and is judged by the same rule."""

from unittest.mock import Mock

import pytest

from meshd.core import OpenBlob, Persist, ReadBlob, StoreChanged, WriteBlob
from meshd.daemon import driver
from meshd.daemon.commit_queue import RETRY_COMMIT_S
from protocols.types import SECOND
from sim import Simulation
from sim.engine.sick_disk import RETRY_COMMIT_NS, STORE_TIMEOUT_NS, SickDisk
from sim.fuzz.seed_run import run_scenario
from sim.scenario.files import scenario_from_mapping
from sim.world import World
from tests.sim.sample_worlds import cabled


class Bench:
    """A `SickDisk` without a node, which logs in seconds what it completes and reports."""

    def __init__(self, *faults, write_s=0, is_needed=False):
        self.world = world = World(1, start=0)
        self.log = []
        self.disk = SickDisk(
            lambda: world.now, world.call_after, lambda: is_needed, self.note, write_s * SECOND
        )
        for each in faults:
            self.disk.add(each)

    def note(self, what):
        if isinstance(what, StoreChanged):
            what = what.code or ("slow" if what.commit_s else "sound")
        self.log.append((self.world.now / SECOND, what))

    def commit(self, *names):
        for name in names:
            self.disk.commit(lambda name=name: self.note(name))

    def until(self, time_s):
        self.world.run_until(time_s * SECOND)
        log, self.log = self.log, []
        return log


def test_the_delays_are_those_of_a_daemon():
    assert RETRY_COMMIT_NS / SECOND == RETRY_COMMIT_S
    assert STORE_TIMEOUT_NS / SECOND == driver.STORE_TIMEOUT_S


@pytest.mark.parametrize(
    ("how", "verdict"),
    [("full", (0, "disk-full")), ("locked", (5, "store-locked")), ("hangs", (8, "store-stalled"))],
)
def test_commits_wait_in_order_until_the_fault_ends(how, verdict):
    bench = Bench(how)
    bench.commit("first", "second")
    assert bench.until(30.25) == [verdict]
    bench.disk.remove(how)
    bench.commit("third")
    log = bench.until(60)
    assert [what for _, what in log] == ["first", "second", "third", "sound"]
    assert log[2][0] <= 30.75
    assert not list(bench.world.queue.pop_until(10_000 * SECOND))


def test_a_short_lock_only_delays_a_commit():
    bench = Bench("locked")
    bench.commit("row")
    assert bench.until(3) == []
    bench.disk.remove("locked")
    assert bench.until(30) == [(3, "row")]


@pytest.mark.parametrize(("how", "verdict"), [("full", "disk-full"), ("hangs", "store-stalled")])
def test_only_a_node_that_needs_its_disk_probes_it(how, verdict):
    assert Bench(how).until(60) == []
    assert [what for _, what in Bench(how, is_needed=True).until(60)] == [verdict]


def test_a_hanging_write_holds_the_blob_effects_behind_it_and_is_noticed():
    bench = Bench("hangs")
    kinds = {"open": OpenBlob, "write": WriteBlob, "read": ReadBlob, "later open": OpenBlob}
    for name, kind in kinds.items():
        bench.disk.access_blobs(lambda name=name: bench.note(name), Mock(spec=kind))
    assert bench.until(30) == [(0, "open"), (10, "store-stalled"), (10, "read")]
    bench.disk.remove("hangs")
    assert bench.until(30) == [(30, "write"), (30, "later open")]


@pytest.mark.parametrize("write_s", [1, 3, 6])
def test_a_slow_disk_commits_in_groups_and_is_not_called_sick(write_s):
    bench = Bench(write_s=write_s, is_needed=True)
    bench.commit("a", "b", "c")
    log = bench.until(600)
    commits = [each for each in log if each[1] != "slow"]
    assert commits == [(write_s, "a"), (2 * write_s, "b"), (2 * write_s, "c")]
    assert len(log) - len(commits) == (write_s > 1)


PAIR = {"members": ["a", "b"], "cables": [{"between": ["a", "b"]}], "duration": "3m"}


@pytest.mark.parametrize("how", ["full", "locked", "hangs"])
def test_a_modelled_request_ends_with_the_cause(how):
    timeline = [
        {"at": "2s", "do": "serve", "from": "a", "turns": 100},
        {"at": "10s", "do": "fill-disk", "nodes": "a", "how": how, "for": "60s"},
        {"at": "11s", "do": "stop-service", "from": "a"},
    ]
    with Simulation(PAIR | {"timeline": timeline}) as mesh:
        mesh.run_for("30s")
        warnings = " ".join(mesh.finish().warnings)
    assert "not-stored: on a, " in warnings


def test_a_crash_at_the_end_of_a_stall_loses_what_waited():
    world = cabled("ab")
    world.run_for(SECOND)
    host = world.host("a")
    for crashes, key in ((True, "test/lost"), (False, "test/kept")):
        world.sick_disk(host).add("locked")
        world.execute(host, [Persist(key, b"x")])
        world.run_for(20 * SECOND)
        assert key not in host.rows
        if crashes:
            world.kill("a", torn=True)
            world.start("a")
        world.sick_disk(host).remove("locked")
        world.run_for(20 * SECOND)
        assert (key in host.rows) != crashes


@pytest.mark.long
@pytest.mark.parametrize("commit", ["1s", "3s", "6s"])
def test_work_completes_on_slow_disks_and_no_node_is_called_sick(commit):
    job = {"from": "a", "to": "b", "at": "30s", "shards": 4, "estimate_s": 20, "deadline_s": 3600}
    keys = {"duration": "10m", "node": {"commit": commit}, "jobs": [job]}
    liveness = {"liveness": {"at": "1m", "within": "9m"}}
    result = run_scenario(scenario_from_mapping(PAIR | keys | liveness), 1)
    assert not result.violated, result.details
    assert [what for what in result.reached if "called sick" in what] == []
