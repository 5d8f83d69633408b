"""Tests that `meshd job plan` and `explain` show each placement with a reason for each node."""

from pathlib import Path

import pytest

from meshd.client.connection import Client
from meshd.examples import DIGITS
from tests.cli.conftest import Homes, meshd
from tests.cli.job_files import ECHO, write
from tests.cli.openapi_responses import check

pytestmark = pytest.mark.long


def test_each_candidate_of_a_shard_is_listed_with_its_reason(mesh: Homes, tmp_path: Path) -> None:
    home = mesh["bob"]
    file = write(tmp_path / "echo.toml", ECHO)
    planned = meshd("job", "plan", file, "--json", home=home).json
    assert [row["name"] in ("alice", "carol") for row in planned["shards"]] == [True] * 3
    assert all(row["starts_ms"] < row["ends_ms"] <= row["arrives_ms"] for row in planned["shards"])
    text = meshd("job", "plan", file, "--shards", "1", "--deadline", "10ms", home=home)
    assert "unknown: the nodes do not report it" in text.out and "not be done in time" in text.err
    digits = ("job", "plan", str(DIGITS / "digits.job.toml"), "--shards", "2", "--split", "3")
    staged = meshd(*digits, "--json", home=home).json
    assert [row["stage"] for row in staged["shards"]] == ["1/3", "1/3", "2/3", "2/3", "3/3", "3/3"]
    assert meshd("job", "ls", "--json", home=home).json == Client(home).get("/v1/jobs")

    assert meshd("job", "submit", file, "--id", "placed", home=home).code == 0
    explanation = Client(home).get("/v1/jobs/placed/explain?shard=2")
    check("/v1/jobs/{job}/explain", explanation)
    check("/v1/jobs/plan", planned, "post")
    assert [row["chosen"] for row in explanation["considered"]] == [True, False]
    assert {row["name"] for row in explanation["considered"]} == {"alice", "carol"}
    others = {row["name"]: row["why"] for row in explanation["others"]}
    assert others["bob"] == "it does not run work of kind 'command'"
    text = meshd("job", "explain", "placed", home=home)
    assert "chosen: its result arrives first" in text.out
    assert "bob: it does not run work of kind 'command'" in text.err
    missing = meshd("job", "explain", "placed", "--shard", "9", home=home)
    assert (missing.code, "[unknown-shard]" in missing.err) == (4, True)
