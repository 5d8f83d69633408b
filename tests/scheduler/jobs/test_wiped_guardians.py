"""Tests that a guardian without a record revives no job, and does not hold up a new one."""

from itertools import combinations
from random import Random

import pytest

from meshd.core import JobCancelled
from meshd.scheduler.jobs.guardian.incarnation import GuardianMemory
from meshd.scheduler.jobs.states import JobStatus
from protocols.types import MILLISECOND, MINUTE, SECOND, JobId
from tests.scheduler.jobs.guarded_jobs import (
    answers,
    full_mesh,
    guardians_at,
    seed_guardians,
    spec_of,
    status_at,
    submit,
)


def split(world, *groups):
    """Let only the nodes within each group reach each other."""
    world.heal()
    for here, there in combinations(world.hosts.values(), 2):
        if not any(here.name in group and there.name in group for group in groups):
            world.medium.partitions.cut(here.index, there.index)
    world.links.reachability_changed()


def durable_job(world, estimate_s):
    job = submit(world, "a", "x", spec_of(world, "a", estimate_s=estimate_s, deadline_s=7200.0))
    world.run_for(SECOND)
    assert world.node("a").scheduler.catalogue.durability(job).is_safe
    return job


def leader_first(world, names, job):
    return sorted(names, key=lambda name: not world.node(name).scheduler.coordinator.find(job))


def cancel(world, name, job):
    world.inject(world.host(name), JobCancelled(job))
    world.run_for(3 * SECOND)
    assert status_at(world, name, job) is JobStatus.CANCELLED


@pytest.mark.long
def test_a_restarted_deposed_leader_and_a_wiped_member_complete_no_cancelled_job():
    world = full_mesh()
    seed_guardians(world)
    job = durable_job(world, 50.0)
    world.kill("a")
    split(world, "a", "bc")
    world.restart("a")
    world.run_for(20 * SECOND)
    leader, other = leader_first(world, "bc", job)
    cancel(world, leader, job)
    world.wipe(other)
    split(world, "a" + other, leader)
    world.restart(other)
    world.run_for(2 * MINUTE)
    assert status_at(world, "a", job) is JobStatus.RUNNING
    world.heal()
    world.run_for(2 * MINUTE)
    assert {status_at(world, name, job) for name in "abc"} == {JobStatus.CANCELLED}


@pytest.mark.long
def test_a_wiped_member_that_a_deposed_leader_invites_as_a_learner_does_not_vote():
    world = full_mesh("abcd")
    job = durable_job(world, 120.0)
    first = guardians_at(world, "a", job)[1:]
    (fourth,) = set("bcd") - set(first)
    split(world, "a", "bcd")
    world.run_for(70 * SECOND)
    leader, away = leader_first(world, first, job)
    assert guardians_at(world, leader, job) == ["b", "c", "d"]
    split(world, "a", away, leader + fourth)
    cancel(world, leader, job)
    world.wipe(fourth)
    split(world, "a" + fourth, away, leader)
    world.restart(fourth)
    world.run_for(45 * SECOND)
    split(world, "a" + fourth + away, leader)
    world.run_for(200 * SECOND)
    world.heal()
    world.run_for(2 * MINUTE)
    assert status_at(world, leader, job) is status_at(world, away, job) is JobStatus.CANCELLED
    assert {status_at(world, name, job) for name in "abcd"} <= {JobStatus.CANCELLED, None}


@pytest.mark.long
@pytest.mark.parametrize("restarted", ["bc", "abc"])
@pytest.mark.parametrize(("is_seeded", "after_ms"), [(True, 3), (False, 14)])
def test_a_group_forms_although_its_members_restart_before_their_admission(
    restarted, is_seeded, after_ms
):
    world = full_mesh()
    if is_seeded:
        seed_guardians(world)
    job = submit(world, "a", "x", spec_of(world, "a", estimate_s=1.0))
    world.run_for(after_ms * MILLISECOND)
    assert len(world.node("a").scheduler.replicator.replicas[job].raft.hard_state.absent) == 2
    for name in restarted:
        world.kill(name)
    for name in restarted:
        world.restart(name)
    world.run_for(MINUTE)
    assert {status_at(world, name, job) for name in "abc"} == {JobStatus.COMPLETED}


@pytest.mark.parametrize(("is_seeded", "round_trips"), [(True, 1), (False, 2)])
def test_admission_costs_a_new_job_no_round_trip(is_seeded, round_trips):
    world = full_mesh()
    if is_seeded:
        seed_guardians(world)
    told = answers(world)
    job = submit(world, "a", "x", spec_of(world, "a"))
    world.run_for((10 * round_trips + 9) * MILLISECOND)
    assert told == [("a", "accepted", "")]
    assert world.node("a").scheduler.catalogue.durability(job).is_safe


def test_a_learner_whose_incarnation_is_known_is_admitted_by_its_invitation():
    world = full_mesh()
    seed_guardians(world)
    world.run_for(10 * SECOND)
    job = submit(world, "a", "x", spec_of(world, "a"))
    world.run_for(7 * MILLISECOND)
    state = world.node("b").scheduler.replicator.replicas[job].raft.hard_state
    assert len(state.members) == 1 and state.acknowledged == state.held


def test_an_incarnation_does_not_repeat_when_the_clock_does():
    world = full_mesh("a")
    seen = set()
    for _ in range(3):
        replicator = world.node("a").scheduler.replicator
        replicator.restore((), 0)
        seen.add(replicator._incarnation)
        world.wipe("a")
        world.restart("a")
        world.run_for(SECOND)
    assert len(seen) == 3


def test_a_quote_from_before_an_eviction_admits_nobody():
    memory = GuardianMemory.from_random(Random(1))
    seen = set()
    for _ in range(3):
        seen.add(memory.incarnation_for(JobId("job")))
        memory.on_evicted(JobId("job"))
    assert len(seen) == 3
    assert memory.incarnation_for(JobId("other")) == memory.incarnation
