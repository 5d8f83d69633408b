"""Tests a live daemon's responses against the OpenAPI description of the control API."""

from pathlib import Path

import pytest
from openapi_spec_validator import validate

from meshd.client.connection import Client
from meshd.daemon.operations import OPERATIONS, describe
from tests.cli.conftest import Homes, meshd
from tests.cli.openapi_responses import check

ECHO = 'name = "echo"\nkind = "command"\ncommand = ["echo", "hello"]\n'
"""A job file with one shard that prints "hello"."""


@pytest.mark.long
@pytest.mark.extended
def test_the_description_is_openapi() -> None:
    validate(describe())


def test_operations_have_names_of_their_own() -> None:
    names = [operation.name for operation in OPERATIONS]
    assert len(set(names)) == len(names)


@pytest.fixture(scope="module")
def alice(mesh: Homes, tmp_path_factory: pytest.TempPathFactory) -> Client:
    file = tmp_path_factory.mktemp("job") / "echo.toml"
    file.write_text(ECHO)
    assert meshd("job", "submit", str(file), "--id", "described", home=mesh["alice"]).code == 0
    return Client(mesh["alice"])


NAMES = ("status", "id", "peers", "nodes", "table", "letters", "jobs", "blobs", "openapi.json")
"""API resources under `/v1/` that can be fetched without parameters."""


@pytest.mark.long
@pytest.mark.parametrize("name", NAMES)
def test_each_answer_fits_its_schema(alice: Client, name: str) -> None:
    answer = alice.get(f"/v1/{name}")
    assert answer or name == "letters"
    check(f"/v1/{name}", answer)


@pytest.mark.long
def test_answers_about_a_job_a_letter_and_a_probe_fit_their_schemas(
    alice: Client, mesh: Homes
) -> None:
    check("/v1/jobs/{job}", alice.get("/v1/jobs/described"))
    check("/v1/jobs/{job}/result", alice.get("/v1/jobs/described/result"))
    for probe in ("ping", "trace"):
        check(f"/v1/{probe}", alice.post(f"/v1/{probe}", node="bob"), "post")
    query = {"to": "bob", "port": "described", "wait_s": "20"}
    sent = alice.post_bytes("/v1/letters", query, b"x")
    check("/v1/letters", sent, "post")
    check("/v1/letters/{letter}", alice.get(f"/v1/letters/{sent['letter']}"))
    bob = Client(mesh["bob"])
    mail = bob.get("/v1/mail", {"port": "described", "wait_s": "20"})
    check("/v1/mail", mail)
    check("/v1/mail/{number}/taken", bob.post(f"/v1/mail/{mail[0]['number']}/taken"), "post")


@pytest.mark.long
@pytest.mark.extended
def test_answers_of_a_daemon_with_a_sky_fit_their_schemas(tmp_path: Path) -> None:
    sky = ("--constellation", "iridium", "--stations", "London", "--city", "London")
    assert meshd("up", "-d", *sky, home=tmp_path).code == 0
    try:
        client = Client(tmp_path)
        for name in ("links", "status", "table"):
            check(f"/v1/{name}", client.get(f"/v1/{name}"))
        check("/v1/region", client.get("/v1/region", {"place": "London", "for": "10m"}))
        region = ("--region", "London", "--home", str(tmp_path))
        run = meshd("service", "run", "count", *region, "--", "true")
        assert run.code == 0, run.err  # no node is there to take a turn
        assert "count" in meshd("service", "ls", home=tmp_path).out
        check("/v1/services", client.get("/v1/services"))
        assert meshd("service", "stop", "count", home=tmp_path).code == 0
        check("/v1/services/{service}", client.get("/v1/services/count"))
    finally:
        assert meshd("down", home=tmp_path).code == 0
