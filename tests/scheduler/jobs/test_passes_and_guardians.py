"""Tests that predicted gaps neither block nor disturb a job's guardians."""

from collections import Counter

import pytest

from meshd.scheduler.jobs.guardian import guardian_needs, replicator
from meshd.scheduler.jobs.guardian.replicator import JobReplicator
from meshd.scheduler.jobs.states import JobStatus
from protocols.jobspec import JobSpec, PlacementSpec, ShardSpec
from protocols.types import HOUR, MILLISECOND, MINUTE, SECOND, Instant, JobId
from sim.world import World
from tests.scheduler.jobs.contact_worlds import ALWAYS, mesh
from tests.sim import wrong_passes
from tests.sim.wrong_passes import HARD_CASES, with_error, world_of


def passes(length_ns: int = 8 * MINUTE, period_ns: int = HOUR) -> list[tuple[int, int]]:
    return [(begin, begin + length_ns) for begin in range(0, 4 * HOUR, period_ns)]


def submit(world: World, node: str, estimate_s: float, deadline_s: float = 10_000) -> JobId:
    spec = JobSpec(
        "name",
        "onnx",
        sink=world.host(node).id,
        shards=(ShardSpec(command=("1",)),),
        estimate_s=estimate_s,
        deadline_s=deadline_s,
        placement=PlacementSpec(nodes=(world.host(node).id,)),
    )
    job = world.submit(node, spec)
    world.run_for(2 * SECOND)
    return job


def guardians(world: World, node: str, job: JobId) -> str:
    members = world.node(node).scheduler.replicator.members_of(job)
    return "".join(sorted(map(world.name_of, members)))


def is_completed(world: World, job: JobId) -> bool:
    view = world.job(job)
    return view is not None and view.row.status is JobStatus.COMPLETED


def test_guardians_are_the_nodes_that_stay_in_contact() -> None:
    world = mesh({"ab": ALWAYS, "bc": ALWAYS, "as": passes(), "at": passes()})
    assert guardians(world, "a", submit(world, "a", 50)) == "abc"


@pytest.mark.parametrize("origin", ["a", "s"])
def test_a_job_has_no_guardians_behind_gaps_and_ends_in_one(origin: str) -> None:
    world = mesh({"as": passes(MINUTE), "at": passes(MINUTE)})
    job = submit(world, origin, 50)
    view = world.job(job)
    assert view is not None
    assert not world.node(origin).scheduler.replicator.durability(job, view.row.spec).is_safe
    world.run_for(2 * MINUTE)
    assert guardians(world, origin, job) == "" and is_completed(world, job)


@pytest.mark.parametrize(("deadline_s", "expected"), [(270, "ast"), (320, "")])
def test_a_job_has_guardians_in_a_pass_that_would_outlast_it_even_if_it_ended_early(
    deadline_s: int, expected: str
) -> None:
    """The job begins at 20 s, and the pass may end at 300 s. A gap of 30 s is tolerated."""
    world = mesh({"as": passes(), "at": passes()})
    assert guardians(world, "a", submit(world, "a", 50, deadline_s)) == expected


def test_a_gap_between_all_sampled_times_is_seen() -> None:
    windows = [(0, 30 * MINUTE), (35 * MINUTE, 4 * HOUR)]
    world = mesh({"ab": ALWAYS, "as": windows, "at": windows})
    assert guardians(world, "a", submit(world, "a", 50)) == ""


def test_a_late_gap_between_two_connected_groups_is_seen() -> None:
    world = mesh({"ab": ALWAYS, "st": ALWAYS, "as": passes(30 * MINUTE, 2 * HOUR)})
    assert guardians(world, "a", submit(world, "a", 50)) == ""


@pytest.fixture
def sent(monkeypatch: pytest.MonkeyPatch) -> list[tuple[Instant, str, str]]:
    """Let any node be a guardian, as release 0.3.0 does, and record every Raft message."""
    messages: list[tuple[Instant, str, str]] = []
    send = JobReplicator._send

    def record(self, node, message, now):
        messages.append((now, node, type(message).__name__))
        return send(self, node, message, now)

    def anyone(router, cluster, loads, me, taken, ends_at, now):
        return [node for node in sorted(cluster.directory.members) if node not in (me, *taken)]

    monkeypatch.setattr(JobReplicator, "_send", record)
    monkeypatch.setattr(replicator, "choose_replicas", anyone)
    monkeypatch.setattr(guardian_needs, "stays_in_contact", lambda *_: True)
    return messages


@pytest.mark.long
@pytest.mark.parametrize("end_ms", [0, 2, 5, 1_000])
@pytest.mark.parametrize("restarted", ["", "a", "b"])
def test_guardians_behind_a_gap_are_quiet_and_keep_their_places(
    sent: list[tuple[Instant, str, str]], end_ms: int, restarted: str
) -> None:
    """The pass ends as a heartbeat leaves, while it or its reply travels, or between two."""
    windows = [(0, 40 * SECOND + end_ms * MILLISECOND), (10 * MINUTE, 4 * HOUR)]
    world = mesh({"ab": windows, "ac": windows, "ad": windows, "cd": ALWAYS})
    job = submit(world, "a", 50)
    before = guardians(world, "a", job)
    assert len(before) == 3
    world.run_until(2 * MINUTE)
    if restarted:
        world.kill(restarted)
        world.restart(restarted)
    world.run_until(10 * MINUTE - SECOND)
    in_gap = Counter(node for at, node, _ in sent if at >= windows[0][1])
    assert in_gap.pop(world.host("a").id, 0) <= 2  # Each follower may answer a last heartbeat.
    assert max(in_gap.values()) <= (2 if restarted == "a" else 1)
    world.run_for(90 * SECOND)
    assert "RequestVote" not in {kind for _, _, kind in sent}
    assert guardians(world, "a", job) == before and is_completed(world, job)


@pytest.mark.long
@pytest.mark.parametrize(("error", "length_s"), [*HARD_CASES, ("ends-120-early", 150)])
def test_a_leader_on_board_keeps_its_place_when_a_pass_differs_from_its_prediction(
    sent: list[tuple[Instant, str, str]], error: str, length_s: int
) -> None:
    """The satellite `s` passes over `g`. The station `h` is linked only to `g`."""
    predicted = wrong_passes.passes(length_s)
    actual = with_error(predicted, error)
    world = world_of({"gs": predicted, "gh": [(0, 5_000)]}, {"gs": actual})
    job = submit(world, "s", 3_000)
    world.run_until((actual[1][1] + 45) * SECOND)
    assert "RequestVote" not in {kind for _, _, kind in sent}
    assert guardians(world, "s", job) == "ghs"


@pytest.mark.long
@pytest.mark.parametrize("ahead", ["h", "gs"])
def test_a_guardian_whose_clock_shifts_the_leaders_passes_starts_no_election(
    sent: list[tuple[Instant, str, str]], ahead: str
) -> None:
    """For a minute at one end of each pass, `h` expects a link that nobody reports as missing."""
    world = world_of({"gs": wrong_passes.passes(100), "gh": [(0, 5_000)]}, {}, ahead=ahead)
    job = submit(world, "s", 3_000)
    world.run_until(930 * SECOND)
    assert "RequestVote" not in {kind for _, _, kind in sent}
    assert guardians(world, "s", job) == "ghs"


@pytest.mark.long
def test_a_leader_is_replaced_once_it_has_missed_two_passes(
    sent: list[tuple[Instant, str, str]],
) -> None:
    """The second pass ends at 25 minutes, and is judged three minutes later."""
    windows = [(0, 40 * SECOND), *((n * MINUTE, (n + 5) * MINUTE) for n in (10, 20, 40))]
    world = mesh({"ab": windows, "bc": ALWAYS})
    job = submit(world, "a", 50)
    world.run_until(MINUTE)
    world.kill("a")
    world.run_until(28 * MINUTE)
    assert world.recorder.jobs[job].reports["taken-over"] == 0
    world.run_for(40 * SECOND)
    assert world.recorder.jobs[job].reports["taken-over"] == 1


@pytest.mark.long
@pytest.mark.parametrize("deadline_s", [200, 10_000])
def test_a_leader_that_a_failure_cuts_off_until_a_later_contact_is_replaced(
    deadline_s: int,
) -> None:
    """The relay `r` joins the leader to the others, which it meets directly in ten minutes."""
    later = [(10 * MINUTE, 4 * HOUR)]
    world = mesh(
        {"ar": ALWAYS, "rb": ALWAYS, "bc": ALWAYS, "cd": ALWAYS, "de": ALWAYS, "ab": later}
    )
    shards = (ShardSpec(command=("1",)),)
    settings = {"estimate_s": 30, "deadline_s": deadline_s, "guardians": 5}
    job = world.submit("a", JobSpec("name", "onnx", shards, sink=world.host("c").id, **settings))
    world.run_for(2 * SECOND)
    assert guardians(world, "a", job) == "abcdr"
    world.kill("r")
    world.run_for(90 * SECOND)
    assert world.recorder.jobs[job].reports["taken-over"] == 1
    assert is_completed(world, job)


@pytest.mark.long
@pytest.mark.parametrize(("deadline_s", "takeovers"), [(300, 1), (10_000, 0)])
def test_guardians_wait_for_their_leader_only_if_it_returns_before_the_deadline(
    sent: list[tuple[Instant, str, str]], deadline_s: int, takeovers: int
) -> None:
    world = mesh({"ab": [(0, 40 * SECOND), (10 * MINUTE, HOUR)], "bc": ALWAYS})
    job = submit(world, "a", 50, deadline_s)
    world.run_until(MINUTE)
    assert world.recorder.jobs[job].reports["taken-over"] == takeovers


@pytest.mark.long
def test_a_candidate_asks_a_voter_behind_a_gap_once(sent: list[tuple[Instant, str, str]]) -> None:
    world = mesh({"ab": ALWAYS, "bc": [(0, 40 * SECOND), (5 * MINUTE, HOUR)]})
    job = submit(world, "a", 50)
    world.run_until(MINUTE)
    world.kill("a")
    world.run_until(5 * MINUTE - SECOND)
    away = world.host("c").id
    assert [kind for _, node, kind in sent if node == away].count("RequestVote") == 1
    world.run_for(20 * SECOND)
    assert world.recorder.jobs[job].reports["taken-over"] == 1
