"""`--reuse` on real daemons."""

import pytest

from meshd.client import Job, Mesh
from tests.cli.conftest import meshd

pytestmark = pytest.mark.long

PIPELINE = """
publish = "drawn"
[stages.draw]
command = ["sh", "-c", "cat; od -An -N8 -tx8 /dev/urandom > out/drawn"]
inputs = ["*.txt"]
[stages.join]
command = ["sh", "-c", "cat upstream-out/*/drawn > out/all"]
after = ["draw"]
takes = "all"
"""

LARGE_OUTPUT = """
retries = 0
[stages.prepare]
command = ["echo"]
[stages.write]
command = ["head", "-c", "1200000", "/dev/zero"]
after = ["prepare"]
"""


def test_the_plan_says_what_will_run_and_the_job_shows_what_was_reused(mesh, tmp_path):
    home = mesh["carol"]
    carol = Mesh(home)
    file = tmp_path / "draw.toml"
    file.write_text(PIPELINE)
    for name in "ab":
        (tmp_path / f"{name}.txt").write_text(name)

    def job(*words):
        return meshd("job", *map(str, words), home=home)

    try:
        assert "no job 'draw-1' here to reuse" in job("submit", file, "--reuse", "draw-1").err
        assert job("submit", file, "--id", "draw-1").code == 0
        assert "3 shards would be reused" in job("plan", file, "--reuse", "draw-1").out
        assert "3 reused" in job("submit", file, "--id", "draw-2", "--reuse", "draw-1").out
        first, second = (carol.result(name)[0].split()[-1] for name in ("draw-1", "draw-2"))
        assert first == second
        assert job("rm", "draw-1").code == 0

        (tmp_path / "b.txt").write_text("changed")
        plan = job("plan", file, "--reuse", "draw-2").out
        assert "changed: input" in plan and "1 shard would be reused" in plan
        assert job("submit", file, "--id", "draw-3", "--reuse", "draw-2").code == 0
        assert [row["reused"] for row in carol.job("draw-3")["shard_list"]] == [True, False, False]
        assert job("show", "draw-3").out.count("reused") == 2
    finally:
        carol.unpublish("drawn/*")


def test_a_following_job_reuses_the_shards_whose_inputs_have_only_moved(mesh, tmp_path):
    home = mesh["carol"]
    carol = Mesh(home)
    here = {"placement": {"nodes": ["carol"]}}
    file = tmp_path / "next.toml"

    def copy(name, **keys):
        (tmp_path / f"{name}.txt").write_text(name)
        job = Job(command=["cat"], inputs=["*.txt"], publish="moved", **here, **keys)
        carol.run(job, f"copy-{name}", tmp_path)
        file.write_text(f'command = ["cat"]\noutputs_of = "copy-{name}"')

    try:
        copy("b")
        carol.run(file, "next-b")
        copy("a", reuse="copy-b")
        plan = meshd("job", "plan", str(file), "--reuse", "next-b", home=home).out
        assert "it is new" in plan and "1 shard would be reused" in plan
        job = Job(command=["cat"], outputs_of="copy-a", reuse="next-b")
        assert carol.run(job, "next-a") == [b"a", b"b"]
        assert [row["reused"] for row in carol.job("next-a")["shard_list"]] == [False, True]
    finally:
        carol.unpublish("moved/*")


def test_job_run_says_how_many_shards_it_reused_even_if_none(mesh):
    def run(word, *options):
        return meshd("job", "run", *options, "--", "echo", word, MESHD_HOME=str(mesh["carol"]))

    assert "reused" not in run("same", "--id", "echo-1").err
    for word, count in (("same", 1), ("other", 0)):
        again = run(word, "--reuse", "echo-1")
        assert again.out == f"{word}\n", again.err
        assert f"reused {count} of 1 shard" in again.err


@pytest.mark.extended
def test_the_advice_after_a_limit_finishes_the_job(mesh, tmp_path):
    file = tmp_path / "large.toml"

    def submit(output_mb, *options):
        file.write_text(f"{LARGE_OUTPUT}limits = {{ output_mb = {output_mb} }}")
        return meshd("job", "submit", str(file), *options, home=mesh["carol"])

    error = submit(1, "--id", "large-1").err
    assert "1 of 2 shards were done" in error and "job retry" not in error
    assert "limits.output_mb" in error and "--reuse large-1" in error
    assert "1 reused" in submit(2, "--reuse", "large-1").out


def test_job_result_and_python_say_how_many_shards_were_reused(mesh, caplog):
    carol = Mesh(mesh["carol"])
    caplog.set_level("INFO", "meshd")
    carol.run(Job(command=["echo"], shards=2), "count-1")
    carol.run(Job(command=["echo"], shards=2, reuse="count-1"), "count-2")
    assert caplog.messages == ["count-2 reused 2 of its 2 shards"]
    result = meshd("job", "result", "count-2", home=mesh["carol"])
    assert result.out == "\n\n" and "reused 2 of 2 shards" in result.err
