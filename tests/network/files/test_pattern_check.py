"""The warnings about a pattern's files, and the parsing of the listings on which they rest."""

import pytest

from meshd.core.files import LISTING_HEAD, listing_of, parse_listing
from meshd.network.files.outputs import OutputSet, PublishedOutput
from meshd.network.files.pattern_check import NAMED_MAX, MatchedFile, check_pattern
from protocols.cid import cid_of
from protocols.errors import MeshError
from protocols.files import OutputFile


def job(name: str, *states: str, role: str = "r", **keys: object) -> OutputSet:
    """Return a job with one output in each of these states, each made on its own node."""
    outputs = tuple(
        PublishedOutput(
            f"p/{name}/shard-{n:04d}.out",
            "c",
            1,
            n,
            state,
            (),
            f"n{n}",
            "",
            role and f"{role}{n}/",
            None,
            None,
        )
        for n, state in enumerate(states)
    )
    return OutputSet(
        name, **{"status": "completed", "shards": len(states), "outputs": outputs} | keys
    )


def warnings(*jobs: OutputSet, pattern: str = "p", nodes=(), partial=False) -> list[str]:
    present = (each for one in jobs for each in one.outputs if each.state == "present")
    listed = [MatchedFile(each.name, each.cid, 1, each.maker, each.maker, 1) for each in present]
    return check_pattern(pattern, listed, jobs, nodes, partial=partial)[1]


@pytest.mark.parametrize("status", ["failed", "running", "cancelled"])
def test_a_part_of_a_job_that_has_not_completed_is_taken_only_on_request(status):
    maker = job("j", "present", status=status, shards=3, undelivered=2)
    (warning,) = warnings(maker, pattern="p/j", partial=True)
    assert "of j, which" in warning and f"{status}, with 2 of 3 shards missing" in warning
    assert ("--outputs-of j waits" if status == "running" else "meshd job retry j") in warning
    with pytest.raises(MeshError) as refusal:
        warnings(maker, pattern="p/j")
    assert refusal.value.code == "outputs-missing" and warning in refusal.value.message


def test_an_output_whose_list_has_not_arrived_is_not_left_out():
    with pytest.raises(MeshError, match="--outputs-of j waits for the rest"):
        warnings(job("j", "present", "unknown"))


def test_jobs_that_cannot_be_checked_are_named():
    unread, unrecorded = warnings(
        OutputSet("a"), job("b", "present", unread={1: "c"}), job("c", "present", role="")
    )
    assert "cannot be reached" in unread and unread.endswith(": a, b")
    assert unrecorded.endswith("repeated runs: c")


def test_outputs_on_nodes_that_are_not_searched_are_not_missed():
    assert not warnings(job("j", "present", "lost", "removed"), pattern="p/j", nodes=("n0",))


def test_jobs_without_inputs_are_no_mixture():
    assert not warnings(job("monday", "present"), job("tuesday", "present"))


def test_a_thousand_faulty_jobs_give_a_few_short_warnings():
    jobs = (
        job(f"j{n}", "present", "removed", role=f"{n // 2}.", has_inputs=True) for n in range(1_000)
    )
    found = warnings(*jobs, partial=True)
    assert len(found) == 2 * (NAMED_MAX + 1) and max(map(len, found)) < 200
    assert found[NAMED_MAX].endswith("and 985 more")


def test_a_listing_is_parsed_into_the_files_that_it_was_made_of():
    files = (OutputFile("p/j/shard-0000/näme 1", cid_of(b"x"), 1),)
    assert parse_listing(listing_of(files)) == files and parse_listing(LISTING_HEAD) == ()


@pytest.mark.parametrize(
    "line", [b"a\t1\n", b"\xff\t1\tCID\n", b"a\t-1\tCID\n", b"../a\t1\tCID\n", b"a\t1\tCID"]
)
def test_a_malformed_listing_is_not_parsed(line):
    assert parse_listing(LISTING_HEAD + line.replace(b"CID", cid_of(b"").encode())) is None


@pytest.mark.parametrize("name", ["p/j/shard-0000/left-over", "p/j/shard-0000.out"])
def test_a_file_from_another_run_of_a_shard_is_not_taken_in_silence(name):
    listed = [
        MatchedFile("p/j/shard-0000.out", "c", 1, "n0", "n0", 2),
        MatchedFile(name, "earlier", 1, "n1", "n1", 1),
    ]
    with pytest.raises(MeshError, match=f"another run of a shard: n1:{name}") as refusal:
        check_pattern("p", listed, [job("j", "present")])
    assert refusal.value.code == "outputs-mixed"


@pytest.mark.parametrize("is_known", [True, False])
def test_the_refusal_of_a_lost_output_offers_only_remedies_that_work(is_known):
    lost = MatchedFile("p/j/shard-0000.out", "c", 1, "n0", "n0", 1, is_gone=True)
    maker = job("j", "lost", submitted_at_ns=1) if is_known else OutputSet("j")
    with pytest.raises(MeshError) as refusal:
        check_pattern("p", [lost], [maker])
    for remedy in ("run the job that made it again", "meshd job rm j --outputs`"):
        assert (remedy in refusal.value.message) == is_known
    assert ("`meshd job rm j --outputs --force`" in refusal.value.message) != is_known
