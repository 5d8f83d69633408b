"""`Mesh.start_service` and `meshd service run` make the same request."""

from typing import Any

import click
import pytest
from click.testing import CliRunner

from meshd.cli import service_run
from meshd.cli.parameters import command_of
from meshd.client import InputError, Job, Mesh, Placement, Region
from meshd.client.connection import Client


@pytest.fixture
def requests(monkeypatch: pytest.MonkeyPatch) -> list[dict[str, Any]]:
    bodies = []

    def post(client: Client, path: str, **body: Any) -> dict[str, Any]:
        bodies.append(body)
        return {"service": "count", "warnings": ["few guardians"]}

    monkeypatch.setattr(Client, "post", post)
    monkeypatch.setattr(Client, "get", lambda client, path: {})
    return bodies


@pytest.mark.parametrize(
    ("options", "region"),
    [
        ("everywhere", None),
        ("sunlit", "sunlit"),
        (
            "London --radius-km 500 --speed-km-h 9",
            Region(place="London", radius_km=500, speed_km_h=9),
        ),
    ],
)
def test_the_client_starts_what_the_command_does(requests, tmp_path, caplog, options, region):
    app = command_of(click.Command, "run", service_run.run)
    line = f"count --home {tmp_path} --guardians 3 --interval 1m --region {options} -- cat"
    assert CliRunner().invoke(app, line, catch_exceptions=False).exit_code == 0
    job = Job(command=["cat"], estimate_s=1, guardians=3, placement=Placement(region=region))
    Mesh(tmp_path).start_service("count", job, every_s=60)
    by_command, by_client = requests
    assert by_client == by_command
    assert bool(by_client["spec"]["placement"]["region"]) == bool(region)
    assert "few guardians" in caplog.text


@pytest.mark.parametrize(
    ("job", "reason"),
    [
        (Job(function=abs, items=[1]), "with a command"),
        (Job(command=["cat"], guardians=5), "its job has 5"),
        (Job(command=["cat"], sink="b"), "'sink'"),
    ],
)
def test_a_job_that_does_not_suit_the_service_is_refused(tmp_path, job, reason):
    with pytest.raises(InputError, match=reason):
        Mesh(tmp_path).start_service("count", job, guardians=3)
