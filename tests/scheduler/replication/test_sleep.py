"""Tests that idle Raft groups sleep, and that no known hazard of sleep delays or misleads them."""

import pytest

from meshd.cluster.directory import Directory
from meshd.core import DrainChanged, JobCancelled, TrustRevoked
from meshd.core.service_calls import ServiceCalled
from meshd.scheduler.jobs.guardian.idle_groups import QUIESCE_FROM, IdleGroups
from meshd.scheduler.replication import sleep
from meshd.scheduler.replication.sleep import SLEEP_MAX_NS, GroupSleep
from meshd.scheduler.replication.state import RaftOutput
from protocols.guard import AppendReply, RequestVote, VoteReply
from protocols.jobspec import PlacementSpec
from protocols.service import ServiceCall
from protocols.types import HOUR, MINUTE, SECOND
from sim.invariants.invariant import Violation
from sim.scenario.actions.faults import Pause
from tests.scheduler.jobs.contact_worlds import ALWAYS, mesh
from tests.scheduler.jobs.guarded_jobs import full_mesh, spec_of, submit
from tests.scheduler.replication.raft_member import HELD, JOB, Member, TrustingWatch, append, sent
from tests.scheduler.services.service_groups import serve

KINDS = pytest.mark.parametrize("kind", ["service", "job"])

FAULTS = {
    "crash": lambda world: world.kill("a"),
    "partition": lambda world: world.partition(["a"]),
    "one way": lambda world: world.partition(["a"], one_way=True),
    "freeze": lambda world: world.injector.table[Pause](Pause(nodes="a")),
    "wipe": lambda world: (world.kill("a"), world.wipe("a"), world.start("a")),
}


def idle(kind, world=None, seconds=40, jobs=1, deadline_s=86_400.0):
    """Return a world in which a leads a group that has been idle for some time."""
    world = world or full_mesh()
    if kind == "service":
        serve(world, every_s=86_400)
    else:
        spec = spec_of(world, "b", placement=PlacementSpec(nodes=("x",)), deadline_s=deadline_s)
        for number in range(jobs):
            submit(world, "a", f"job{number}", spec)
    world.run_for(round(seconds * SECOND))
    return world


def group_at(world, name):
    node = world.node(name)
    return (*node.guarded.view(), *node.scheduler.replicator.replicas.values())[0]


def sleepers(world):
    return sorted(map(world.name_of, group_at(world, "a").sleep.sleepers))


def takeover_s(world):
    """Run until b or c has committed as the leader, and return how long that took."""
    began = world.now
    rafts = [group_at(world, name).raft for name in "bc"]
    world.run_while(lambda: not any(r.has_committed_in_term for r in rafts), began + 6 * MINUTE)
    return (world.now - began) / SECOND


def swallow_messages(world, monkeypatch):
    """Lose the Raft messages from and to a, without any sign that a failure detector could see."""
    lost = world.host("a").id
    receive = GroupSleep.on_message

    def on_message(self, source, *rest):
        return RaftOutput() if lost in (source, self.raft.me) else receive(self, source, *rest)

    monkeypatch.setattr(GroupSleep, "on_message", on_message)


def roles_found(world, wait_s):
    """Search for the service from b, and return the roles that a has reported after some time."""
    call = ServiceCall(world.now, "find", "ledger")
    world.inject(world.host("b"), ServiceCalled(tuple(world.host(n).id for n in "abc"), call))
    world.run_for(round(wait_s * SECOND))
    reply = world.node("b").service_calls.caller.replies_to(call).get(world.host("a").id)
    return [status.role for status in reply.services] if reply else []


@KINDS
def test_an_idle_group_has_no_timer_for_minutes(kind):
    world = idle(kind, seconds=600)
    assert all(group_at(world, name).next_deadline() > world.now + 2 * MINUTE for name in "abc")


@pytest.mark.long
@KINDS
@pytest.mark.parametrize("fault", FAULTS)
def test_a_lost_sleeping_leader_is_replaced_at_most_two_seconds_later(kind, fault, monkeypatch):
    def failover_s(expected):
        world = idle(kind, seconds=18)
        world.run_for(-(world.now + SECOND // 10) % (2 * SECOND))  # A heartbeat is almost due.
        assert sleepers(world) == expected
        FAULTS[fault](world)
        return takeover_s(world)

    asleep_s = failover_s(["b", "c"])
    monkeypatch.setattr(sleep, "IDLE_NS", HOUR)
    assert asleep_s <= failover_s([]) + 2


@pytest.mark.long
@pytest.mark.parametrize(("idle_s", "deadline_s", "hidden_s"), [(1_130, 1e5, 300), (90, 400, 40)])
def test_silence_hides_a_lost_leader_for_one_sleep(idle_s, deadline_s, hidden_s, monkeypatch):
    world = idle("job", seconds=idle_s, deadline_s=deadline_s)
    swallow_messages(world, monkeypatch)
    assert takeover_s(world) < hidden_s + 8


def test_a_search_finds_a_sleeping_leader_after_one_round_trip():
    assert roles_found(idle("service"), 0.05) == ["leader"]


def test_a_follower_that_wakes_gets_a_heartbeat_at_once_although_its_leader_woke_first():
    world = idle("service")
    world.run_for(-(world.now - SECOND // 10) % (2 * SECOND))  # No heartbeat is due soon.
    leader = group_at(world, "a").sleep
    leader.rouse(world.now)
    (reminder,) = (each.reminder for each in group_at(world, "b").sleep.pauses.values())
    leader.on_message(world.host("b").id, reminder, world.now)
    assert leader.is_in_doubt
    assert leader.raft.followers[world.host("b").id].next_send_at == world.now


def test_a_sleeper_without_a_quorum_never_reports_itself_as_the_leader(monkeypatch):
    """A caller therefore sends it no change, and can report `no-quorum` with certainty."""
    world = idle("service")
    swallow_messages(world, monkeypatch)
    assert [roles_found(world, 1) for _ in range(3)] == [[], [], ["guardian"]]
    assert takeover_s(world) < 5  # With the 3 s above, that is the longest election timeout.


def offered(sleep_ns):
    """Return the sleep of a follower that has had an offer, and the time that it has echoed."""
    member = GroupSleep(Member().raft, TrustingWatch())
    heartbeat = append(*HELD, {}, base=HELD.version, settled=HELD.version, sleep_ns=sleep_ns)
    (reply,) = sent(member.on_message("b", heartbeat, 0), AppendReply)
    return member, reply.sleep_ns


def test_a_follower_refuses_to_sleep_beyond_the_limit():
    member, echo = offered(SLEEP_MAX_NS + 1)
    assert echo is None and member.raft.next_deadline() < 10 * SECOND


def test_a_sleeper_that_refuses_a_stale_candidate_stands_itself():
    member, echo = offered(SLEEP_MAX_NS)
    (vote,) = sent(member.on_message("c", RequestVote(JOB, 3, 1, 1, trial=True), 0), VoteReply)
    assert echo == SLEEP_MAX_NS and not vote.granted
    assert sent(member.raft.wake(6 * SECOND), RequestVote)


def test_a_leader_whose_disk_hangs_is_replaced_although_its_links_live(monkeypatch):
    world = idle("job")
    host = world.host("a")
    commit = world._commit
    monkeypatch.setattr(world, "_commit", lambda at, *rest: at is host or commit(at, *rest))
    world.inject(host, JobCancelled(group_at(world, "a").raft.job))
    assert takeover_s(world) < 8


def test_a_cancellation_at_a_follower_wakes_the_group(monkeypatch):
    world = idle("job")
    swallow_messages(world, monkeypatch)
    world.inject(world.host("b"), JobCancelled(group_at(world, "b").raft.job))
    assert takeover_s(world) < 12


@KINDS
def test_a_group_stays_awake_and_keeps_its_leader_while_a_guardian_is_unknown(kind, monkeypatch):
    world = idle(kind)
    knows = Directory.knows
    unknown = world.host("c").id
    for check, expected in (
        (lambda self, node: node != unknown and knows(self, node), []),
        (knows, ["b", "c"]),
    ):
        world.kill("c")
        monkeypatch.setattr(Directory, "knows", check)
        world.restart("c")
        world.run_for(40 * SECOND)
        assert sleepers(world) == expected
    assert group_at(world, "a").raft.hard_state.term == 1


@pytest.mark.long
def test_many_groups_share_a_heartbeat_so_that_no_false_suspicion_wakes_them_all():
    world = idle("job", jobs=QUIESCE_FROM)
    assert not any(world.node(name).scheduler.replicator.idle.sleeping() for name in "abc")


@KINDS
def test_a_dead_member_does_not_keep_the_others_awake(kind):
    world = idle(kind)
    world.kill("c")
    world.run_for(MINUTE)
    assert sleepers(world) == ["b"]


@KINDS
def test_a_member_that_dies_in_its_sleep_is_replaced(kind):
    world = idle(kind, full_mesh("abcd"), seconds=140)
    lost = sleepers(world)[0]
    world.destroy(lost)
    world.run_for(MINUTE)
    assert sleepers(world) == sorted({*"bcd"} - {lost})


@pytest.mark.long
def test_a_group_stays_awake_before_a_planned_gap():
    windows = [(0, 2 * MINUTE), (10 * MINUTE, HOUR)]
    world = idle("service", mesh({"ab": windows, "ac": windows, "bc": ALWAYS}))
    assert group_at(world, "a").is_formed and sleepers(world) == []


def test_a_group_stays_awake_where_suspicions_travel_only_a_few_hops():
    world = full_mesh()
    world.node("a").router.gossip_hops = 4
    assert sleepers(idle("job", world)) == []


@pytest.mark.parametrize("name", "ab")
def test_a_step_of_a_clock_deposes_no_sleeping_leader(name):
    world = idle("service")
    world.set_clock(world.host(name), 50 * SECOND)
    world.run_for(MINUTE)
    assert sleepers(world) == ["b", "c"] and group_at(world, "a").raft.hard_state.term == 1


@KINDS
@pytest.mark.parametrize("is_revoked", [False, True])
def test_a_drain_or_a_revocation_wakes_the_group(kind, is_revoked):
    world = idle(kind)
    if is_revoked:
        world.inject(world.host("a"), TrustRevoked(world.host("c").id, "revoked"))
    else:
        world.inject(world.host("c"), DrainChanged(drained=True))
    world.run_for(SECOND)
    assert not sleepers(world) and not group_at(world, "b").sleep.sleepers


def test_the_simulator_notices_a_group_that_sleeps_through_a_suspicion(monkeypatch):
    world = idle("job")
    monkeypatch.setattr(IdleGroups, "review_sleep", lambda self, now: None)
    world.kill("a")
    with pytest.raises(Violation, match="wakes a Raft group"):
        world.run_for(10 * SECOND)
