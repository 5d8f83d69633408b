"""Tests that waiting jobs cost their guardians nothing, and still survive the loss of any one."""

import cProfile
from collections import Counter

import pytest

from meshd.cluster.directory import Directory
from meshd.scheduler.jobs.guardian import guardian_needs, idle_groups, replica_table, replicator
from meshd.scheduler.jobs.guardian.replicator import JobReplicator
from meshd.scheduler.replication.leader import SUSPENDED
from meshd.scheduler.replication.state import RaftOutput
from protocols.jobspec import PlacementSpec
from protocols.types import MINUTE, SECOND
from tests.scheduler.jobs.contact_worlds import ALWAYS, mesh
from tests.scheduler.jobs.guarded_jobs import full_mesh, guardians_at, spec_of, submit
from tests.scheduler.zones import zone_worlds

NOWHERE = PlacementSpec(nodes=("absent",))


@pytest.fixture
def sent(monkeypatch):
    """Count the messages between guardians by their type."""
    counts = Counter()
    send = JobReplicator._send

    def record(self, node, message, now):
        counts[type(message).__name__] += 1
        return send(self, node, message, now)

    monkeypatch.setattr(JobReplicator, "_send", record)
    return counts


def waiting_jobs(world, count=10, deadline_s=3_000.0):
    """Submit jobs at a that no node can run, and wait until their groups are idle."""
    spec = spec_of(world, "b", placement=NOWHERE, deadline_s=deadline_s)
    jobs = [submit(world, "a", f"job{number}", spec) for number in range(count)]
    world.run_for(5 * SECOND)
    return jobs


def leaders(world, job):
    nodes = [host for host in world.hosts.values() if host.node]
    return [host.name for host in nodes if host.node.scheduler.coordinator.find(job)]


def messages_in(world, sent, seconds):
    sent.clear()
    world.run_for(seconds * SECOND)
    return dict(sent)


@pytest.mark.long
@pytest.mark.parametrize("count", [10, 40])
def test_idle_groups_share_one_heartbeat_for_each_follower(sent, count):
    world = full_mesh()
    waiting_jobs(world, count)
    assert messages_in(world, sent, 10) == {"NodeHeartbeat": 10, "NodeHeartbeatReply": 10}


@pytest.mark.long
def test_a_timer_costs_a_guardian_the_same_calls_however_many_jobs_wait():
    def calls(count):
        world = full_mesh()
        waiting_jobs(world, count)
        scheduler = world.node("b").scheduler
        with cProfile.Profile(builtins=False) as profile:
            scheduler.replicator.wake(world.now)
            scheduler.replicator.next_deadline()
            scheduler.replicator.on_blob_stored("other", world.now)
            scheduler.replicator.on_blob_failed("other", world.now)
        return sum(entry.callcount for entry in profile.getstats())

    assert calls(40) == calls(10)


@pytest.mark.long
@pytest.mark.parametrize("elections_max", [128, 3])
def test_a_lost_leader_of_idle_groups_is_replaced_within_the_election_timeout(
    sent, monkeypatch, elections_max
):
    """The timeout is 6 s, and the last of three members waits 1.4 s longer."""
    monkeypatch.setattr(replica_table, "ELECTIONS_MAX", elections_max)
    world = full_mesh()
    jobs = waiting_jobs(world)
    world.destroy("a")
    world.run_for(9 * SECOND)
    assert [len(leaders(world, job)) for job in jobs] == [1] * len(jobs)


@pytest.mark.long
def test_a_node_without_a_quorum_runs_only_a_few_elections_at_a_time(sent, monkeypatch):
    monkeypatch.setattr(replica_table, "ELECTIONS_MAX", 2)
    world = full_mesh()
    waiting_jobs(world)
    world.destroy("a")
    world.destroy("b")
    world.run_for(10 * SECOND)
    # A round takes at least 1 s, and asks two members.
    assert 0 < messages_in(world, sent, 5)["RequestVote"] <= 5 * 2 * 2


@pytest.mark.long
@pytest.mark.parametrize("name", ["a", "b"])
def test_idle_groups_keep_their_leader_and_fall_quiet_again_after_a_restart(sent, name):
    world = full_mesh()
    jobs = waiting_jobs(world)
    world.kill(name)
    world.restart(name)
    assert "RequestVote" not in messages_in(world, sent, 15)
    assert all(leaders(world, job) == ["a"] for job in jobs)
    assert set(messages_in(world, sent, 4)) == {"NodeHeartbeat", "NodeHeartbeatReply"}


@pytest.mark.long
def test_a_group_whose_leader_steps_down_in_silence_elects_another(sent):
    """The node goes on leading the other groups, so its shared heartbeat does not stop."""
    world = full_mesh()
    job, *others = waiting_jobs(world)
    table = world.node("a").scheduler.replicator
    replica = table.replicas[job]
    replica.raft._follow(None, 1, world.now)
    replica.raft.election_at = world.now + 10 * MINUTE
    world.execute(world.host("a"), table._after(job, replica, RaftOutput(), world.now))
    world.run_for(10 * SECOND)
    assert leaders(world, job) in (["b"], ["c"])
    assert all(leaders(world, other) == ["a"] for other in others)


@pytest.mark.long
def test_a_lost_follower_of_idle_groups_is_replaced():
    world = full_mesh("abcd")
    jobs = waiting_jobs(world)
    lost = guardians_at(world, "a", jobs[0])[1]
    world.destroy(lost)
    world.run_for(45 * SECOND)
    assert all(guardians_at(world, "a", job) == sorted({*"abcd"} - {lost}) for job in jobs)


@pytest.mark.long
def test_a_follower_that_cannot_be_replaced_gets_no_appends_until_it_returns(sent):
    world = full_mesh()
    jobs = waiting_jobs(world)
    world.kill("c")
    world.run_for(15 * SECOND)
    assert "AppendRows" not in messages_in(world, sent, 20)
    world.restart("c")
    world.run_for(15 * SECOND)
    assert all(leaders(world, job) == ["a"] for job in jobs)
    assert set(messages_in(world, sent, 4)) == {"NodeHeartbeat", "NodeHeartbeatReply"}


@pytest.mark.long
def test_idle_groups_stay_quiet_across_a_gap(sent, monkeypatch):
    def anyone(router, cluster, loads, me, taken, ends_at, now):
        return [node for node in sorted(cluster.directory.members) if node not in (me, *taken)]

    monkeypatch.setattr(replicator, "choose_replicas", anyone)
    monkeypatch.setattr(guardian_needs, "stays_in_contact", lambda *_: True)
    windows = [(0, 40 * SECOND), (3 * MINUTE, 60 * MINUTE)]
    world = mesh({"ab": windows, "ac": windows, "bc": ALWAYS})
    jobs = waiting_jobs(world)
    assert set(messages_in(world, sent, 200)) == {"NodeHeartbeat", "NodeHeartbeatReply"}
    assert all(leaders(world, job) == ["a"] for job in jobs)


def test_unknown_guardians_get_every_heartbeat_and_no_more_jobs_than_they_have_room_for(
    sent, monkeypatch
):
    monkeypatch.setattr(Directory, "knows", lambda self, node: False)
    monkeypatch.setattr(idle_groups, "UNKNOWN_GUARDIAN_JOBS_MAX", 9)
    world = full_mesh()
    jobs = waiting_jobs(world)
    assert messages_in(world, sent, 2) == {"AppendRows": 2 * 9, "AppendReply": 2 * 9}
    disks = [world.node("a").scheduler.catalogue.durability(job).disks for job in jobs]
    assert disks == [3] * 9 + [1]


@pytest.mark.long
def test_a_job_runs_though_its_guardians_are_full(monkeypatch):
    monkeypatch.setattr(replicator, "REPLICATED_JOBS_MAX", 4)
    world = full_mesh("abcd")
    spec = spec_of(world, "b", placement=NOWHERE, guardians=3)
    for number in range(4):
        submit(world, "bc"[number % 2], f"job{number}", spec)
    world.run_for(3 * SECOND)
    jobs = [submit(world, "a", f"own{n}", spec_of(world, "a", estimate_s=1.0)) for n in range(2)]
    world.run_for(20 * SECOND)
    assert [world.job(job).row.status for job in jobs] == ["completed"] * 2


@pytest.mark.long
def test_ended_groups_are_evicted_long_before_they_fill_a_guardian(monkeypatch):
    monkeypatch.setattr(replicator, "ENDED_REPLICAS_MAX", 2)
    world = full_mesh()
    jobs = []
    for number in range(4):
        jobs.append(submit(world, "a", f"job{number}", spec_of(world, "a", estimate_s=0.1)))
        world.run_for(3 * SECOND)
    assert list(world.node("b").scheduler.replicator.replicas) == jobs[2:]


@pytest.mark.long
def test_a_busy_group_retransmits_to_a_follower_that_answers_again():
    """Each event in a group could suspend the retransmission that has just been resumed."""
    world = full_mesh()
    job, *_ = waiting_jobs(world)
    world.kill("c")
    world.run_for(15 * SECOND)
    table = world.node("a").scheduler.replicator
    follower = world.host("c").id
    progress = table.replicas[job].raft.followers[follower]
    assert progress.next_send_at == SUSPENDED
    table.idle.leading.on_heartbeat_reply(follower, 1, world.now)
    table.propose(job, {}, world.now)
    assert progress.next_send_at < world.now + MINUTE


@pytest.mark.long
def test_a_deposed_leader_learns_of_it_from_a_follower_that_never_timed_out():
    """Three of five members can elect a leader, which need not reach the previous one."""
    world = full_mesh()
    job, *_ = waiting_jobs(world)
    table = world.node("b").scheduler.replicator
    replica = table.replicas[job]
    replica.raft._follow(world.host("c").id, 2, world.now)
    world.execute(world.host("b"), table._after(job, replica, RaftOutput(), world.now))
    world.run_for(3 * SECOND)
    assert leaders(world, job) == []


def test_candidates_that_wait_for_a_gap_to_end_hold_up_no_other_election(monkeypatch):
    monkeypatch.setattr(replica_table, "ELECTIONS_MAX", 2)
    world = full_mesh()
    job, *others = waiting_jobs(world)
    world.destroy("a")
    world.kill("c")
    world.run_for(20 * SECOND)
    replicas = world.node("b").scheduler.replicator.replicas
    assert all(replicas[name].raft.is_candidate for name in others)
    for name in others:
        replicas[name].raft._leader_excused_until = lambda now: now + 10 * MINUTE
    world.run_for(5 * SECOND)
    before = replicas[job].raft.election_at
    world.run_for(5 * SECOND)
    assert replicas[job].raft.election_at > max(before, world.now)


@pytest.mark.long
@pytest.mark.extended
def test_idle_groups_in_a_lattice_fall_quiet_and_survive_their_leader(sent):
    world, (origin, sink, *_) = zone_worlds.mesh(zone_worlds.ONE_RING)
    spec = spec_of(world, sink, placement=NOWHERE)
    jobs = [submit(world, origin, f"job{number}", spec) for number in range(10)]
    world.run_for(8 * SECOND)
    assert set(messages_in(world, sent, 4)) == {"NodeHeartbeat", "NodeHeartbeatReply"}
    world.destroy(origin)
    world.run_for(15 * SECOND)
    assert [len(leaders(world, job)) for job in jobs] == [1] * len(jobs)
