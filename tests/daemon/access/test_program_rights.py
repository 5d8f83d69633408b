"""A resident program can use its own jobs, ports, letters, files and services, and no others."""

import os
import socket
from contextlib import asynccontextmanager, closing

import pytest
import trio

from meshd.client import Job, Mesh
from meshd.client.connection import Client
from meshd.daemon.access.programs import ProgramIdentity
from meshd.daemon.access.rules import RULES
from meshd.daemon.api import program_channel
from meshd.daemon.operations import OPERATIONS
from meshd.host.config import Config
from protocols.errors import MeshError
from tests.cli.conftest import WITHIN_S
from tests.cli.ledger_program import LEDGER

FIRE = ProgramIdentity("fire-0123456789abcdef", "fire", ("orders",), services=("book", "absent"))
NAMESAKE = ProgramIdentity("fire-fedcba9876543210", "fire", ("fire",))


@asynccontextmanager
async def client_of(program: ProgramIdentity, daemon, monkeypatch):
    async def serve() -> None:
        daemon.guard.act_for_program(program)
        await program_channel.serve_channel(daemon.api.applications.http_app(OPERATIONS), ours)

    ours, theirs = socket.socketpair()
    with ours, theirs:
        monkeypatch.setenv("MESHD_CHANNEL", f"{theirs.fileno()}:{os.fstat(theirs.fileno()).st_ino}")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(serve)
            yield Mesh()
            nursery.cancel_scope.cancel()


def assert_refused(call, *arguments, **options) -> None:
    with pytest.raises(MeshError) as refusal:
        call(*arguments, **options)
    assert refusal.value.code == "capability-refused"


def check_letters(owner: Mesh, fire: Mesh, namesake: Mesh) -> None:
    private = owner.send("a", b"private")
    assert_refused(fire.read)
    assert_refused(next, fire.receive(wait_s=0))
    assert_refused(fire.take, owner.read()[0])
    assert_refused(fire.letter, private)
    own = fire.send("a", b"go", port="orders")
    assert fire.letter(own)["state"] == "delivered"
    assert_refused(namesake.letter, own)
    assert [letter.body for letter in fire.receive("orders", wait_s=0)] == [b"go"]


def check_files(owner: Mesh, fire: Mesh, namesake: Mesh) -> None:
    owner.publish("fires/1", b"private")
    fire.publish("fire/1", b"own")
    assert_refused(fire.publish, "fires/1", b"other")
    assert_refused(fire.unpublish, "fire*")
    assert [file["name"] for file in fire.unpublish("fire/**")] == ["fire/1"]


def check_jobs(owner: Mesh, fire: Mesh, namesake: Mesh) -> None:
    job = Job(command=["true"], guardians=1)
    private = owner.submit(job, id="private")
    own = fire.submit(job)
    assert len(fire.jobs()) == 1
    assert namesake.jobs() == []
    assert_refused(fire.job, private)
    assert_refused(fire.exec_resident, "fire", ["true"], on="a")
    assert_refused(fire.run, job, id="private")
    assert_refused(namesake.cancel, own)
    assert_refused(Client().post, "/v1/stop")
    assert_refused(Client().get, "/v1/watches")


def check_services(owner: Mesh, fire: Mesh, namesake: Mesh) -> None:
    for name in ("book", "private"):
        owner.start_service(name, Job(command=LEDGER), every_s=600)
    assert fire.ask_service("book", "entry", wait_s=WITHIN_S)["text"] == "entry\n"
    assert_refused(namesake.ask_service, "book", "entry")
    assert_refused(fire.ask_service, "private", "entry")
    assert_refused(fire.stop_service, "book")
    assert_refused(fire.job, owner.submit(Job(command=["true"], guardians=1)))
    with pytest.raises(MeshError, match="knows no service 'absent'") as unknown:
        fire.ask_service("absent", "entry")
    assert "private" not in str(unknown.value)


@pytest.mark.long
@pytest.mark.parametrize("check", [check_letters, check_files, check_jobs, check_services])
async def test_a_program_reaches_only_what_is_its_own(group, monkeypatch, check) -> None:
    daemon = await group.up("a", Config(name="a", allow_command=True))
    async with (
        client_of(FIRE, daemon, monkeypatch) as fire,
        client_of(NAMESAKE, daemon, monkeypatch) as namesake,
    ):
        await trio.to_thread.run_sync(check, Mesh(daemon.home), fire, namesake)


def test_programs_have_no_request_about_lasting_work_or_the_daemons_management() -> None:
    allowed = [request for request, rule in RULES.items() if rule.is_for_programs]
    allowed.remove("POST /v1/services/{service}/ask")
    assert {request.split("/")[2] for request in allowed if "libp2p" not in request} == {
        *("status", "id", "openapi.json", "nodes", "peers", "position", "links", "heartbeat"),
        *("region", "regions", "jobs", "usage", "blobs", "files", "letters", "mail"),
    }


@pytest.mark.long
async def test_a_request_past_the_limit_is_refused(group, monkeypatch) -> None:
    def check(fire: Mesh) -> None:
        with closing(fire.receive("orders")) as letters:
            next(letters)
            with pytest.raises(MeshError, match="may have 1 requests open"):
                fire.status()

    monkeypatch.setattr(program_channel, "PROGRAM_REQUESTS_MAX", 1)
    daemon = await group.up("a")
    await trio.to_thread.run_sync(lambda: Mesh(daemon.home).send("a", b"", port="orders"))
    async with client_of(FIRE, daemon, monkeypatch) as fire:
        await trio.to_thread.run_sync(check, fire)


def test_a_child_without_the_channel_is_told_how_to_inherit_it(monkeypatch) -> None:
    monkeypatch.setenv("MESHD_CHANNEL", "1:0")
    with pytest.raises(MeshError, match="close_fds=False"):
        Mesh().status()
