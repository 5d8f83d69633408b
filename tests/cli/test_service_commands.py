"""What the service commands send and print, before a daemon with prepared answers."""

from collections import defaultdict
from typing import Any

import click
import msgspec
import pytest
from click.testing import CliRunner

from meshd.base.python_version import python_version
from meshd.cli import service_run, services
from meshd.cli.parameters import command_of
from meshd.client import Mesh, requirements
from meshd.client.connection import Client
from meshd.scheduler.residents.changes import dropped_settings
from protocols.cid import cid_of
from protocols.errors import InputError, MeshError, NotFound
from protocols.jobspec import JobSpec
from protocols.service import NEVER_S

OPTIONS = "-e A=1 -e B=2 --memory 2G --turn-timeout 10s --label x --on b --network none"

CUT = {"service": "s", "turn": 7, "state": "cid", "text": "12", "is_cut": True}


def invoke(command, line: str) -> str:
    app = command_of(click.Command, "run", command)
    result = CliRunner().invoke(app, line, catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result.stdout


def dropped(*specs: dict[str, Any]) -> list[str]:
    return list(dropped_settings(*(msgspec.convert(each, JobSpec) for each in specs)))


@pytest.fixture
def specs(monkeypatch: pytest.MonkeyPatch) -> list[dict[str, Any]]:
    """Start a service with `OPTIONS`, and collect its job and those of its updates."""
    sent = []

    def post(client: Client, path: str, **body: Any) -> dict[str, Any]:
        sent.append(body["spec"])
        return {"service": "s", "warnings": []}

    monkeypatch.setattr(Client, "post", post)
    monkeypatch.setattr(Client, "get", lambda *_: sent and {"spec": sent[-1], "updates": 0})
    invoke(service_run.run, f"s {OPTIONS} -- cat")
    return sent


def test_an_update_keeps_the_settings_that_it_does_not_give(specs):
    invoke(service_run.update, "s -e B=3 -- cat")
    assert specs[1] == specs[0] | {"env": {"A": "1", "B": "3"}}
    assert dropped(*specs) == []


@pytest.mark.parametrize(
    ("options", "lost"),
    [
        ("--turn-timeout 1m", ["the time limit"]),
        ("--reset network --reset on", ["the network", "the nodes"]),
        ("--reset env -e B=2", ["the variable A"]),
    ],
)
def test_an_update_can_return_to_a_default(specs, options, lost):
    invoke(service_run.update, f"s {options} -- cat")
    assert dropped(*specs) == lost


def test_a_reservation_goes_with_its_memory_limit(specs):
    specs[0]["limits"]["reserved_mb"] = 1_024
    invoke(service_run.update, "s --memory 100 -- cat")
    assert ["reserved_mb" in spec["limits"] for spec in specs] == [True, False]


def test_a_forgotten_file_or_image_is_named(specs):
    old = specs[0] | {"files": [{"path": "a", "cid": cid_of(b"")}], "image": {}}
    assert dropped(old, specs[0]) == ["the image", "the file a"]


@pytest.mark.parametrize(
    "options", ["--reset odd", "--state f", "--region ''", "--turn-timeout 0s", "--with numpy"]
)
def test_a_bad_option_is_named(specs, options):
    with pytest.raises(InputError) as refusal:
        invoke(service_run.update, f"s {options} -- cat")
    assert options.split()[0] in refusal.value.message


@pytest.mark.parametrize("command", [service_run.run, service_run.update])
def test_a_python_program_is_sent_with_its_requirements(specs, monkeypatch, command):
    def add(client: Client, built: Any, packages: list[str], **_: Any) -> None:
        built.spec["environments"] = {built.spec["python"]: packages}

    monkeypatch.setattr(requirements, "add_requirements", add)
    monkeypatch.setattr(
        service_run, "print_warning", pytest.fail
    )  # Nodes need no `python` of their own.
    invoke(command, "s --with numpy --with pydantic -- python -V")
    assert specs[-1]["environments"] == {python_version(): ["numpy", "pydantic"]}


def test_a_traceback_in_a_status_is_shown_without_escapes(monkeypatch):
    failed = {"status": "running", "message": "Traceback:\n  File x\nKeyError", "every_s": 1}
    detail = defaultdict(str, failed)
    monkeypatch.setattr(Mesh, "service", lambda *_: detail)
    assert "running: Traceback: File x KeyError" in invoke(services.show, "s")


def test_a_long_answer_is_printed_whole_or_not_at_all(monkeypatch):
    def missing(client: Client, cid: str) -> None:
        raise NotFound("blob-missing", cid)

    monkeypatch.setattr(Client, "post", lambda *_, **body: CUT)
    monkeypatch.setattr(Client, "blob_chunks", lambda *_: [b"1234", b"56789"])
    assert invoke(services.ask, "s x") == "123456789\n"
    monkeypatch.setattr(Client, "blob_chunks", missing)
    with pytest.raises(MeshError, match="was applied in turn 7"):
        invoke(services.ask, "s x")


@pytest.mark.parametrize(
    ("text", "is_cut", "is_marked"),
    [("1\n", False, False), ("1\n2", False, True), ("1" * 41, False, True), ("1", True, True)],
)
def test_a_listing_marks_a_cut_state(monkeypatch, text, is_cut, is_marked):
    row = defaultdict(int, text=text, is_cut=is_cut)
    monkeypatch.setattr(Client, "get", lambda *_: [row])
    assert ("(cut)" in invoke(services.ls, "")) == is_marked


@pytest.mark.parametrize("command", [service_run.run, service_run.update])
def test_never_is_sent_as_the_longest_interval(specs, monkeypatch, command):
    sent = {"service": "s", "warnings": []}
    monkeypatch.setattr(Client, "post", lambda client, path, **body: sent.update(body) or sent)
    invoke(command, "s --interval never -- cat")
    assert sent["every_s"] == NEVER_S
