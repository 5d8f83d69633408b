"""The check of a pattern against the listings of the jobs that made its files, simulated."""

import pytest

from meshd.core import FileRemoved, FilesWanted, JobCancelled, JobRetried, Note, TimerFired
from meshd.core.storage import Retention
from meshd.network.files import published
from meshd.node.output_survey import OutputSurvey, job_evidence, known_files
from meshd.scheduler.jobs.source_names import source_name
from protocols.errors import MeshError
from protocols.types import SECOND, JobId
from sim.scenario.actions import Submit
from sim.world import World, submit_job
from tests.network.files.file_worlds import own, publish
from tests.sim.sample_worlds import cabled


@pytest.fixture
def world() -> World:
    """Return three nodes, of which a has two raw files."""
    world = cabled("ab", "ac", "bc")
    world.run_for(3 * SECOND)
    publish(world, "a", "raw/one")
    publish(world, "a", "raw/two")
    world.run_for(SECOND)
    return world


def run(world: World, pattern: str, on: str = "b", **keys: object) -> JobId:
    keys = {"estimate_s": 0.1} | keys
    job = submit_job(world, Submit(source="a", sink="a", published=pattern, on=on, **keys), 1)
    world.run_for(3 * SECOND)
    return job


def warnings(world: World, pattern: str, **keys: object) -> str:
    return "\n".join(world.job(run(world, pattern, "a", **keys)).row.warnings or ())


def refusal(world: World, pattern: str, code: str) -> str:
    with pytest.raises(MeshError) as raised:
        run(world, pattern, "a")
    assert raised.value.code == code
    return raised.value.message


def remove_first(world: World) -> str:
    name = min(own(world, "b"))
    world.inject(world.host("b"), FileRemoved(name))
    world.run_for(SECOND)
    return name


def reboot(world: World, name: str) -> None:
    world.kill(name)
    world.restart(name)
    world.run_for(SECOND)


def test_a_pattern_is_refused_for_what_others_have_published_in_a_jobs_folder(world, monkeypatch):
    folder = f"tiles/{run(world, 'raw/one', publish='tiles')}"
    assert not warnings(world, folder)
    assert world.recorder.jobs[run(world, "raw/two", publish=folder)].refusal[1] == "bad-job"
    # A node that has not heard of the first job accepts that prefix.
    monkeypatch.setattr("meshd.node.requests.job_admission.enclosing_folder", lambda *_: "")
    other = run(world, "raw/two", publish=folder)
    publish(world, "c", f"{folder}/extra")
    world.run_for(SECOND)
    message = refusal(world, folder, "outputs-mixed")
    assert f"b:{folder}/{other}/shard-0000" in message and f"c:{folder}/extra" in message


def test_only_runs_over_the_same_names_are_a_mixture_in_any_stage_of_a_chain(world):
    def chain(raw: str) -> JobId:
        return run(world, f"clean/{run(world, raw, publish='clean')}", publish="tiles")

    first = chain("raw/one")
    chain("raw/two")
    assert source_name(world.job(first).row, 0) == "raw/one"
    assert not warnings(world, "tiles/**")
    again = chain("raw/one")
    assert f"{again} and, before it, {first}; " in refusal(world, "tiles/**", "outputs-mixed")


def test_a_node_that_is_down_is_awaited_and_its_files_are_refused_once_it_is_gone(world):
    publish(world, "c", "raw/three")
    world.run_for(SECOND)
    world.kill("c")
    assert len(world.job(run(world, "raw")).row.spec.shards) == 3
    world.run_for(60 * SECOND)
    assert "are gone: c" in refusal(world, "raw", "holder-gone")
    assert len(world.job(run(world, "raw", partial=True)).row.spec.shards) == 2


def test_a_removed_output_refuses_a_pattern_only_if_that_would_match_it(world):
    job = run(world, "raw", publish="p")
    remove_first(world)
    lack = f"{job}, which lacks 1 of its 2 files (1 removed)"
    assert lack in refusal(world, f"p/{job}/**", "outputs-missing")
    assert lack in refusal(world, "p/**", "outputs-missing")
    assert lack in warnings(world, f"p/{job}/**", partial=True)
    assert not warnings(world, f"p/{job}/shard-0001*")


def test_a_lost_output_blocks_its_prefix_until_a_later_job_has_made_it_again(world):
    run(world, "raw/one", "c", publish="p")  # This one is too early to count.
    lost = run(world, "raw/one", publish="p")
    publish(world, "c", "raw/one", b"another camera")
    world.inject(world.host("a"), FileRemoved("raw/one"))
    world.kill("b")
    world.run_for(60 * SECOND)
    run(world, "raw", "c", publish="p")  # This one has other inputs.
    with pytest.raises(MeshError, match="is only on b, which is gone"):
        run(world, "p")
    assert "are gone: b" in warnings(world, "p", partial=True)
    world.inject(world.host("c"), FileRemoved("raw/one"))
    publish(world, "a", "raw/one", b"corrected")
    world.run_for(SECOND)
    again = run(world, "raw/one", "c", publish="p")
    assert f"{lost} were lost with b; the job takes those that {again}" in warnings(
        world, "p", partial=True
    )
    assert "lost" not in refusal(world, "p", "outputs-mixed")


def test_warnings_survive_a_restart_and_a_retry(world):
    run(world, "raw", publish="p")
    remove_first(world)
    job = run(world, "p", estimate_s=100.0, partial=True)
    stored = world.job(job).row.warnings
    world.inject(world.host("a"), JobCancelled(job))
    world.run_for(SECOND)
    reboot(world, "a")
    world.inject(world.host("a"), JobRetried(job))
    world.run_for(SECOND)
    attempt = world.node("a").scheduler.catalogue.latest_attempt(job)
    assert stored and attempt.job != job and attempt.row.warnings == stored


def test_a_listing_is_read_only_if_a_file_is_absent_and_an_old_list_proves_no_removal(world):
    before = world.now
    job = run(world, "raw", publish="p")
    home = world.host("a")
    maker = world.host("b").id

    def survey(read, **changes):
        lists = known_files(home.node, home.id, world.now)
        lists[maker] = lists[maker]._replace(**changes)
        evidence = job_evidence(home.node, job, lists, world.now)
        found = OutputSurvey.from_lists(lists).outputs_of(evidence, read)
        return {output.state for output in found.outputs}, list(found.unread)

    assert survey(pytest.fail) == ({"present"}, [])
    assert survey(home.blobs.get, files=(), as_of=world.now) == ({"removed"}, [])
    assert survey(home.blobs.get, files=(), as_of=before) == ({"unknown"}, [])
    assert survey(home.blobs.get, files=(), as_of=before, is_gone=True) == ({"lost"}, [])
    assert survey(lambda cid: None, files=()) == (set(), [0, 1])


def test_a_retention_logs_each_file_that_it_removes(world):
    run(world, "raw", publish="p")
    names = list(own(world, "b"))
    files = world.node("b").files
    files.retention = Retention(age_ns=SECOND)
    notes = [each for each in files.handle(TimerFired(), world.now) if isinstance(each, Note)]
    assert [(n.code, n.fields["name"]) for n in notes] == [("file-expired", n) for n in names]
    assert len(names) == 2 and all(map(files.was_removed, names))


def test_a_node_remembers_its_latest_removed_outputs_across_a_restart(world, monkeypatch):
    monkeypatch.setattr(published, "REMOVED_OUTPUTS_MAX", 1)
    run(world, "raw", publish="p")
    names = [remove_first(world), remove_first(world)]
    reboot(world, "b")
    assert list(map(world.node("b").files.was_removed, names)) == [False, True]


@pytest.mark.parametrize("restarts", [0, 2])
def test_removed_outputs_are_not_called_lost_after_polls_have_ended(world, monkeypatch, restarts):
    monkeypatch.setattr(published, "ADVERTISE_EMPTY_NS", SECOND)
    job = run(world, "raw", publish="p")
    home = world.host("a")
    world.inject(home, FilesWanted())
    while own(world, "b"):
        remove_first(world)
    world.run_for(70 * SECOND)
    assert world.host("b").id not in home.node.listings.view()
    world.kill("b")
    for _ in range(restarts):
        reboot(world, "a")
    world.run_for(60 * SECOND)
    assert home.node.cluster.directory.is_gone(world.host("b").id)
    lists = known_files(home.node, home.id, world.now)
    evidence = job_evidence(home.node, job, lists, world.now)
    found = OutputSurvey.from_lists(lists).outputs_of(evidence, home.blobs.get)
    assert {output.state for output in found.outputs} == {"removed"}
