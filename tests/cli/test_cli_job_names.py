"""The names of jobs and of their inputs, the filters of `job ls`, and the prints of scripts."""

import pytest

from meshd.client import Job, Mesh
from protocols.errors import InputError
from tests.cli.conftest import meshd

pytestmark = pytest.mark.long

PRINT_NAME = ["sh", "-c", 'printf %s "${MESHD_INPUT_NAME-unset}"']


def test_an_odd_name_stays_text_along_a_chain(mesh):
    carol = Mesh(mesh["carol"])
    name = "odd/12:30 $(echo no) `x` {shard} 'ü\".csv"
    carol.publish(name, b"1")
    here = {"placement": {"nodes": ["carol"]}}
    try:
        carol.run(Job(command=["cat"], published="odd/*", publish="made", **here))
        assert carol.run(Job(command=PRINT_NAME, published="made/*", **here), id="odd") == [
            name.encode()
        ]
        assert name in meshd("job", "show", "odd", home=mesh["carol"]).out
    finally:
        carol.unpublish("*")


def test_a_job_is_found_by_its_name_status_and_age(mesh):
    home = mesh["carol"]
    for word in ("true", "false"):
        options = ("--name", f"listed-{word}", "--priority", "7", "--retries", "0")
        meshd("job", "run", *options, "--", word, MESHD_HOME=str(home))

    def listed(**filters):
        return [job["name"] for job in Mesh(home).jobs(name="listed-*", **filters)]

    assert listed(since="1h", status=["failed", "completed"]) == ["listed-false", "listed-true"]
    assert listed(limit=1) == ["listed-false"]
    assert listed(status="completed", limit=1) == ["listed-true"]
    assert listed(since="2099-01-01") == listed(user="nobody") == []
    out = meshd("job", "ls", "--status", "failed", "--name", "listed-*", home=home).out
    assert "listed-false" in out and "listed-true" not in out
    with pytest.raises(InputError, match="use one of: running"):
        listed(status="done")


def test_the_prints_of_a_script_survive_its_kill(mesh):
    carol = Mesh(mesh["carol"])
    script = "import os; print(6 * 7, 'steps'); os.kill(os.getpid(), 9)"
    job = carol.submit(Job(command=["python3", "-c", script], retries=0))
    assert carol.wait(job)["status"] == "failed"
    assert "42 steps" in "".join(line["text"] for line in carol.logs(job))
