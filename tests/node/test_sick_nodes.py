"""Tests that a node with a sick disk holds up nobody, and that slow disks only delay work."""

from collections import Counter

import pytest

from meshd.network.gossip import gossip
from protocols.errors import MeshError
from protocols.features import COMMIT, COMMIT_S_MAX, commit_s_in
from protocols.types import MINUTE, SECOND
from sim import Simulation
from sim.invariants.liveness import check_liveness
from sim.scenario.actions import Submit
from sim.world import submit_job
from sim.world_options import WorldOptions
from tests.scheduler.services.service_groups import leader, pause_s, serve, turn
from tests.sim.sample_worlds import cabled

FAULTS = ("full", "locked", "hangs")

MARGIN_S = 15
"""Time by which a sick node may delay work more than a dead one does."""


def triangle(commit_s=0):
    world = cabled("ab", "ac", "bc", physics=WorldOptions(commit_ns=commit_s * SECOND))
    world.run_for((5 + 4 * commit_s) * SECOND)
    return world


def strike(world, name, fault):
    if fault == "dead":
        world.kill(name)
    else:
        world.host(name).blobs.full = fault == "full"
        world.sick_disk(world.host(name)).add(fault)


def mend(world, name):
    world.host(name).blobs.full = False
    world.sick_disk(world.host(name)).remove(*FAULTS)


def submit(world, source="a", **keys):
    submit_job(world, Submit(source=source, sink="a", **keys))


def reports(world, what):
    logs = world.recorder.jobs.values()
    return [report for log in logs for _, report in log.steps if report.what == what]


def seconds_until_completed(world, jobs=1):
    begin = world.now
    world.run_while(lambda: len(reports(world, "completed")) < jobs, begin + 10 * MINUTE)
    assert len(reports(world, "completed")) >= jobs
    return (world.now - begin) / SECOND


def ledger_pause_s(fault):
    world = serve(triangle())
    strike(world, leader(world), fault)
    return pause_s(world)


def holder_delay_s(fault, **keys):
    world = triangle()
    submit(world, on=("b", "c"), shards=4, estimate_s=2.0, output_bytes=300_000, **keys)
    world.run_for(SECOND)
    strike(world, "b", fault)
    return seconds_until_completed(world)


def maker_delay_s(fault):
    return holder_delay_s(fault, publish="tiles")


def copy_delay_s(fault):
    world = triangle()
    submit(world, on=("b",), shards=1, estimate_s=2.0, publish="tiles", publish_copies=2)
    world.run_for(SECOND)
    strike(world, "c", fault)
    return seconds_until_completed(world)


@pytest.mark.long
@pytest.mark.parametrize("delay_s", [ledger_pause_s, holder_delay_s, maker_delay_s, copy_delay_s])
def test_a_sick_node_costs_little_more_than_a_dead_one(delay_s):
    limit_s = delay_s("dead") + MARGIN_S
    assert {fault: s for fault in FAULTS if (s := delay_s(fault)) > limit_s} == {}


@pytest.mark.parametrize("fault", FAULTS)
def test_a_sick_node_says_so_and_relays_and_takes_work_again_when_it_is_sound(fault):
    world = cabled("ab", "bc")
    world.run_for(5 * SECOND)
    a, b = world.host("a"), world.host("b")
    strike(world, "b", fault)
    submit(world, source="b", on=("b",), shards=1, estimate_s=1.0, guardians=1)
    world.run_for(15 * SECOND)
    assert a.node.cluster.directory.is_sick(b.id)
    assert len(a.node.health.problems_of(b.id, world.now)) == 1

    submit(world, on=("b",), shards=1, estimate_s=1.0, guardians=1)
    submit(world, on=("c",), shards=1, estimate_s=1.0, guardians=1)
    seconds_until_completed(world)
    world.run_for(MINUTE)
    assert len(reports(world, "completed")) == 1

    mend(world, "b")
    assert seconds_until_completed(world, jobs=3) < MARGIN_S
    world.run_for(MINUTE)
    assert not a.node.cluster.directory.is_sick(b.id)
    assert a.node.health.problems_of(b.id, world.now) == []


@pytest.mark.parametrize("fault", FAULTS)
def test_a_running_shard_outlasts_a_sickness_of_its_holder(fault):
    world = triangle()
    submit(world, on=("b", "c"), shards=2, estimate_s=60.0)
    world.run_for(5 * SECOND)
    strike(world, "b", fault)
    world.run_for(40 * SECOND)
    mend(world, "b")
    assert seconds_until_completed(world) < 20
    assert len(reports(world, "offered")) == 2


@pytest.mark.long
@pytest.mark.parametrize("fault", FAULTS)
def test_a_new_leader_adopts_the_shards_of_a_sick_one(fault):
    world = triangle()
    submit(world, source="c", on=("b",), shards=1, estimate_s=60.0, guardians=3)
    world.run_for(5 * SECOND)
    strike(world, "c", fault)
    submit(world, source="c", on=("c",), shards=1, estimate_s=1.0, guardians=1)
    assert seconds_until_completed(world) < 60
    assert len(reports(world, "adopted")) == 1


@pytest.mark.long
@pytest.mark.parametrize("commit_s", [3, 6])
def test_slow_disks_on_all_nodes_lose_no_shard(commit_s):
    world = triangle(commit_s)
    submit(world, on=("b", "c"), shards=4, estimate_s=20.0, guardians=3)
    seconds_until_completed(world)
    assert len(reports(world, "offered")) == 4
    assert not any(host.node.cluster.own_disk.is_sick for host in world.hosts.values())


@pytest.mark.long
def test_an_upload_waits_for_a_hanging_disk_and_then_ends_with_the_cause():
    with Simulation({"members": ["a"], "duration": "3m"}) as mesh:
        client = mesh.client("a")
        mesh.do("fill-disk", nodes="a", how="hangs", lasting="5s")
        client.publish("short", b"a short hang only delays this")
        mesh.do("fill-disk", nodes="a", how="hangs", lasting="60s")
        with pytest.raises(MeshError) as failure:
            client.publish("long", b"a long hang refuses this")
    assert failure.value.code == "store-stalled"


def test_an_offer_that_waits_for_the_first_slow_commit_does_not_expire():
    world = triangle()
    strike(world, "a", "hangs")
    submit(world, on=("b",), shards=1, estimate_s=0.1, guardians=1)
    world.run_for(6 * SECOND)
    mend(world, "a")
    seconds_until_completed(world)
    assert reports(world, "replaced") == []


@pytest.mark.long
@pytest.mark.parametrize("commit_s", [3, 6])
def test_a_service_on_slow_disks_takes_turns_and_survives_its_leader(commit_s):
    world = serve(triangle(commit_s))
    world.run_for(3 * MINUTE)
    assert (before := turn(world)) > 0
    world.kill(leader(world))
    world.run_for(3 * MINUTE)
    assert turn(world) > before + 1


@pytest.mark.parametrize(
    ("announced", "believed_s"), [("4", 4), ("999", COMMIT_S_MAX), ("-1", 0), ("", 0), ("²", 0)]
)
def test_a_peer_cannot_announce_commits_of_any_duration(announced, believed_s):
    assert commit_s_in(("v10", COMMIT + announced)) == believed_s


@pytest.mark.long
@pytest.mark.parametrize("crashes", [False, True])
def test_a_sick_node_is_heard_after_it_has_used_its_reserved_sequence_numbers(monkeypatch, crashes):
    monkeypatch.setattr(gossip, "SEQUENCE_BLOCK", 16)
    world = triangle()
    sick = world.host("a")
    strike(world, "a", "full")
    for _ in range(12):
        world.kill("c")
        world.run_for(10 * SECOND)
        world.restart("c")
        world.run_for(10 * SECOND)
    assert sick.node.gossip.tables().own_sequence > int(sick.rows["sequence"])
    if crashes:
        world.kill("a")
    mend(world, "a")
    if crashes:
        world.restart("a")
    world.run_for(MINUTE)
    assert ("sequence" in sick.waived) == crashes
    submit(world, "b")
    seconds_until_completed(world)
    world.run_for(MINUTE)
    check_liveness(world, world.recorder, Counter())
