"""Tests that a node's shortage or wrong clock only delays work, in simulated time."""

import math

import pytest

from meshd.client import Job, Placement
from meshd.core import ClockMeasured
from meshd.core.shortage import MEMORY_SHORTAGE, MemoryUse, exceeds_node
from meshd.network.forwarding.clock_offsets import LinkClocks
from meshd.scheduler.jobs.holder.run_window import RELIEF_NS, RunWindow
from protocols.link import Heartbeat
from protocols.types import SECOND
from sim import Simulation
from tests.sim.sample_worlds import cabled


def mesh_of(*links, **keys):
    scenario = {
        "members": sorted(set("".join(link for link, _ in links))),
        "cables": [{"between": list(link), "light": light} for link, light in links],
        "duration": "2h",
    }
    return Simulation(scenario | keys, allow_commands=True)


def problems(mesh, name):
    return [each["code"] for each in mesh.client(name).status()["problems"]]


@pytest.mark.parametrize(("resource", "code"), [("memory", "memory"), ("tasks", "task")])
def test_a_starved_node_reports_it_and_costs_no_retry(resource, code):
    with mesh_of(("ab", "1ms")) as mesh:
        mesh.run_for(10)
        job = mesh.submit("a", "a", shards=3, on=["b"], estimate_s=5, deadline_s=3_600)
        mesh.run_for(2)
        mesh.do("starve", nodes="b", of=resource, lasting="10m")
        mesh.run_for(10)
        assert problems(mesh, "b") == [f"{code}-shortage"]
        mesh.run_for("12m")
        assert mesh.client("a").job(job)["status"] == "completed"
        shards = mesh.client("a").job(job)["shard_list"]
        assert [(shard["failures"], shard["replaced"] > 0) for shard in shards] == [(0, True)] * 3
        assert problems(mesh, "b") == []


@pytest.mark.parametrize(("fault", "keys"), [("starve", {}), ("fill-disk", {"how": "full"})])
def test_a_job_waits_for_the_only_worker_while_that_offers_no_slots(fault, keys):
    with mesh_of(("ab", "1ms"), hardware=[{"nodes": "a", "slots": 0}]) as mesh:
        mesh.run_for(10)
        client = mesh.client("a")
        mesh.do(fault, nodes="b", lasting="2m", **keys)
        mesh.submit("a", "a", shards=1, estimate_s=5, deadline_s=3_600)
        mesh.run_for(20)
        assert [node["slots"] for node in client.nodes()] == [0, 0]
        job = client.submit(Job(command=["true"], deadline_s=3_600))
        mesh.run_for("4m")
        assert client.job(job)["status"] == "completed"


def test_the_window_grows_only_with_runs_that_end_or_on_an_idle_node():
    window = RunWindow(4)
    window.on_shortage(MEMORY_SHORTAGE, 2, now=0)
    window.on_run_ended(SECOND)
    assert not window.wake(RELIEF_NS, is_idle=False)
    assert window.size == 2
    window.on_run_ended(RELIEF_NS)
    assert (window.size, window.code) == (3, MEMORY_SHORTAGE)
    assert window.wake(2 * RELIEF_NS, is_idle=True)
    assert (window.size, window.code, window.review_at) == (4, "", None)


@pytest.mark.parametrize(
    ("peak", "others_at_start", "others", "never_fits"),
    [
        (280, 0, 0, True),
        (200, 80, 90, True),  # The system has always needed a fifth.
        (130, 0, 150, False),  # Another program holds memory for now.
        (130, 150, 150, False),  # It did so when the daemon started.
        (20, 0, 0, False),  # The kernel has killed that program too.
    ],
)
def test_a_run_never_fits_only_if_it_has_filled_a_quiet_node(
    peak, others_at_start, others, never_fits
):
    error = exceeds_node(peak, MemoryUse(400, 100, others_at_start), MemoryUse(400, 100, others))
    assert (error is not None) == never_fits


@pytest.mark.parametrize("by", ["5m", "1h"])
@pytest.mark.parametrize("detour", [(), (("ac", "10ms"), ("cb", "10ms"))], ids=["line", "ring"])
def test_a_relay_whose_clock_is_ahead_holds_up_no_job(detour, by):
    with mesh_of(("av", "2ms"), ("vb", "2ms"), *detour) as mesh:
        mesh.run_for(20)
        mesh.do("skew", nodes="v", by=by)
        mesh.run_for(2)
        job = mesh.submit("a", "a", shards=2, on=["b"], estimate_s=1, guardians=1)
        mesh.run_for(10)
        assert mesh.client("a").job(job)["status"] == "completed"


def test_a_clock_that_is_set_back_rolls_no_update_back():
    with mesh_of(("ga", "1ms")) as mesh:
        mesh.run_for(10)
        mesh.do("start-resident", source="g", on=["a"], healthy_after="2s")
        mesh.run_for(20)
        mesh.do("update-resident", source="g", healthy_after="30m")
        for _ in range(4):
            mesh.run_for("2m")
            mesh.do("skew", nodes="a", by="2m", lasting="1m")
        mesh.run_for("3m")
        (node,) = mesh.client("g").resident("resident")["nodes"]
        assert (node["state"], node["version"], node["restarts"]) == ("proving", 2, 0)


@pytest.mark.parametrize("node", "ab")
def test_a_guardian_that_has_shown_a_job_as_completed_does_so_after_a_crash(node):
    with mesh_of(("ab", "5ms"), ("ac", "5ms"), ("bc", "5ms"), node={"commit": "50ms"}) as mesh:
        mesh.run_for(10)
        job = mesh.submit("a", "a", shards=1, on=["c"], estimate_s=5, guardians=3)
        mesh.run_for(5)
        while mesh.client(node).job(job)["status"] != "completed":
            mesh.run_for(0.01)
        mesh.do("kill", nodes=node, lasting="1s")
        mesh.do("partition", nodes=node)
        mesh.run_for(30)
        assert mesh.client(node).job(job)["status"] == "completed"


@pytest.mark.parametrize("shards", [20, 400])
@pytest.mark.parametrize("host", "ab")
def test_a_turn_waits_for_one_shard_and_not_for_the_queue(host, shards):
    with mesh_of(("ab", "1ms"), node={"slots": 1}) as mesh:
        mesh.run_for(10)
        a = mesh.client("a")
        turn = Job(command=["sh", "-c", "echo 1", "sh"], placement=Placement(nodes=(host,)))
        a.start_service("count", turn, every_s=math.inf, guardians=1)
        a.ask_service("count", "first")
        mesh.submit("a", "a", shards=shards, on=[host], estimate_s=5, guardians=1)
        mesh.run_for(7)
        asked_s = mesh.now_s
        a.ask_service("count", "second")
        assert mesh.now_s - asked_s < 7


def test_the_end_of_a_clock_error_is_signalled_even_if_the_offset_is_unchanged():
    """A stale hello can record an error, which membership must not keep after a round trip."""
    world = cabled("ab")
    world.run_for(SECOND)
    cluster = world.host("a").running.membership._cluster
    peer = world.host("b").running.membership._me
    now = world.now
    cluster.clocks.on_measured(peer, -3_600 * SECOND, now)
    _, effects = LinkClocks(cluster).measure(1, peer, Heartbeat(now, answers=now), now)
    assert effects == [ClockMeasured(peer, 0)]
