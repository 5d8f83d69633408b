"""Real daemons refuse requests about another operator's work, and say who has ended a job."""

import os
from functools import partial
from itertools import product
from pathlib import Path

import msgspec
import pytest
import trio
from msgspec.structs import replace

from meshd.apps.serving.logic.tombstones import NAME_CONFLICT, REVOKED
from meshd.apps.serving.models.package import package_onnx
from meshd.apps.serving.schema import ServeRequest, ServerRequest
from meshd.client import Job, Mesh, Placement
from meshd.daemon.api.schema.jobs import RemoveJobRequest, SubmitJobRequest
from meshd.examples import DIGITS
from meshd.host.config import Config
from meshd.orbits.sky import format_time
from protocols.errors import MeshError
from protocols.serve import ControlState
from tests.apps.serving.serving_daemons import serve
from tests.cli.conftest import meshd
from tests.daemon.conftest import DaemonGroup, open_daemons, until
from tests.daemon.operator_meshes import START, member, operator

pytestmark = pytest.mark.long

REASONS = (None, NAME_CONFLICT, REVOKED)
"""Every reason that a tombstone can give."""


@pytest.fixture
async def two_operators(tmp_path: Path):
    """Yield our daemons a and b, and the other operator's daemon c."""
    async with open_daemons(Config(epoch=format_time(START)), tmp_path / "homes") as fleet:
        group = DaemonGroup(fleet)
        ours = operator(group, "ours", "A*")
        theirs = operator(group, "theirs", "B*")
        a = await member(group, "a", ours, theirs, allow_command=True)
        b = await member(group, "b", ours, theirs)
        c = await member(group, "c", theirs, ours, accept_jobs="yes")
        group.join(b, a)
        group.join(c, a)
        await until(lambda: all(len(d.node.cluster.directory.members) == 3 for d in (a, b, c)))
        yield a, b, c


async def test_only_our_nodes_end_our_job_and_all_can_say_who_did(two_operators) -> None:
    a, b, c = two_operators
    spec = {"name": "x", "kind": "command", "shards": [{"command": ["sleep", "60"]}]}
    await a.api.jobs.submit(SubmitJobRequest(spec | {"placement": {"operator": "any"}}, id="x"))
    await until(lambda: all(each.node.scheduler.catalogue.named("x") for each in (b, c)))
    with pytest.raises(MeshError, match="ask that operator to cancel it"):
        await c.api.jobs.cancel("x")
    by = (await b.api.jobs.cancel("x")).cancelled_by
    assert (by.user, by.node) == ("", b.context.me)
    shown = await trio.to_thread.run_sync(lambda: meshd("job", "show", "x", home=a.home))
    assert "the daemon's owner at b" in shown.out and a.api.events.counts["job-cancelled"] == 1
    with pytest.raises(MeshError, match="ask that operator to retry it"):
        await c.api.jobs.retry("x")
    with pytest.raises(MeshError, match="ask that operator to remove it"):
        await c.api.job_removal.remove("x", RemoveJobRequest())
    await a.api.job_removal.remove("x", RemoveJobRequest())
    await until(lambda: not b.node.scheduler.catalogue.named("x"))
    with pytest.raises(MeshError, match="removed by the daemon's owner at a"):
        b.api.jobs.get("x")


async def test_another_operator_cannot_stop_our_model(two_operators, monkeypatch) -> None:
    a, _, c = two_operators
    await serve(a, package_onnx(DIGITS / "digits.onnx"), "digits", on=["c"], operator="any")
    ours = a.api.models.serving.controllers
    theirs = c.api.models.serving.controllers
    await until(lambda: bool(theirs.groups.by_model))
    (group,) = ours.groups.own()
    stopped = replace(group.term, controller=c.context.me, standbys=(), is_stopped=True)
    for reason in REASONS:
        ours.on_control_state(c.context.me, ControlState(stopped, is_reply=False, reason=reason))
        assert "digits" in ours.kept, reason
    monkeypatch.setattr(ours.groups.coverage_reader, "can_control", a.context.me.__ne__)
    await until(lambda: "digits" in theirs.kept)
    with pytest.raises(MeshError, match="ask that operator to stop it"):
        theirs.stop("digits")
    assert ours.stop("digits")
    await until(lambda: not theirs.kept)


async def test_another_operator_cannot_stop_a_confined_model_in_our_name(two_operators) -> None:
    """It names us as the node that has stopped the model, or itself as the model's origin."""
    a, b, c = two_operators
    await serve(a, package_onnx(DIGITS / "digits.onnx"), "digits", on=["a"])
    ours = a.api.models.serving.controllers
    bystander = b.api.models.serving.controllers
    (group,) = ours.groups.own()
    forged = replace(group.term, standbys=(), is_stopped=True)
    claimed = replace(forged, origin=c.context.me, controller=c.context.me)
    for node, term, reason in product((ours, bystander), (forged, claimed), REASONS):
        node.on_control_state(c.context.me, ControlState(term, is_reply=False, reason=reason))
        assert not node.groups.tombstones.all, (term, reason)
    assert "digits" in ours.kept
    ours.on_control_state(b.context.me, ControlState(forged, is_reply=False))
    assert not ours.kept


async def test_another_operator_neither_learns_nor_chooses_a_server(two_operators) -> None:
    a, b, c = two_operators
    spec = {"name": "api", "kind": "command", "shards": [{"command": ["sleep", "60"]}]}
    server = ServerRequest(spec, secrets={"TOKEN": "swordfish"})
    await a.api.models.serve(ServeRequest("api", "server", server=server, operator="any"))
    ours, bystander = (each.api.models.serving.controllers.groups for each in (a, b))
    (group,) = ours.own()
    stranger = c.context.me
    claim = replace(group.term, number=9, controller=stranger, standbys=(a.context.me,))
    assert not ours.on_state(stranger, ControlState(claim, is_reply=False))
    assert group.term.controller == a.context.me

    planted = replace(group.term, origin=b.context.me, controller=b.context.me)
    state = ControlState(planted, False, msgspec.msgpack.encode(group.deployment))
    assert not bystander.on_state(stranger, state) and not bystander.by_model
    assert bystander.on_state(a.context.me, state) and bystander.by_model


async def test_the_later_of_two_operators_models_keeps_their_name(two_operators, monkeypatch):
    a, _, c = two_operators
    package = package_onnx(DIGITS / "digits.onnx")
    await serve(a, package, "digits", on=["a"])
    ours = a.api.models.serving.controllers
    theirs = c.api.models.serving.controllers
    monkeypatch.setattr(theirs, "check", theirs._resolve)  # as beyond a partition
    await serve(c, package, "digits", on=["c"])
    await until(lambda: not ours.kept)
    assert ours.groups.has_lost("digits") and "digits" in theirs.kept


async def test_functions_run_on_their_node_only_if_they_say_so_and_it_agrees(tmp_path) -> None:
    """Our daemon a runs nothing. Of theirs, c accepts all jobs, and d has `--accept-jobs auto`."""

    def program() -> None:
        mesh = Mesh(a.home)
        job = partial(Job, function=os.getenv, items=["MESHD_WORKER_NODE"] * 4)
        remedy = 'set placement.operator to "any"'
        with pytest.raises(MeshError, match=remedy):
            mesh.run(job())
        with pytest.raises(MeshError, match=remedy):
            mesh.executor().submit(int).result()
        with pytest.raises(MeshError, match="d: it would need --accept-jobs yes"):
            mesh.run(job(placement=Placement(operator="any", nodes=["d"])))
        assert mesh.run(job(placement=Placement(operator="any"))) == ["c"] * 4
        with mesh.executor(operator="any") as executor:
            assert executor.submit(os.getenv, "MESHD_WORKER_NODE").result() == "c"
        run = partial(meshd, "job", "run", "--home", str(a.home), "--on", "c")
        assert 'set --operator to "any"' in run("--", "true").err
        assert run("--operator", "any", "--", "echo", "there").out == "there\n"

    async with open_daemons(Config(epoch=format_time(START)), tmp_path / "homes") as fleet:
        group = DaemonGroup(fleet)
        ours = operator(group, "ours", "A*")
        theirs = operator(group, "theirs", "B*")
        a = await member(group, "a", ours, theirs, slots=0)
        for name, accepts in (("c", "yes"), ("d", "auto")):
            options = {"allow_command": True, "accept_jobs": accepts}
            group.join(await member(group, name, theirs, ours, **options), a)
        await until(lambda: len(a.node.cluster.directory.members) == 3)
        await trio.to_thread.run_sync(program)
