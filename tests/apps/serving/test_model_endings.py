"""Real daemons end a model that has lost its name or whose origin is revoked, and say why."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing
from functools import partial
from pathlib import Path

import msgspec
import pytest
import trio

from meshd.apps.serving.models.package import package_onnx
from meshd.apps.serving.schema import ServeRequest
from meshd.client import AsyncMesh, Mesh
from meshd.daemon.api.schema import RecordsRequest
from meshd.daemon.daemon import Daemon
from meshd.examples import DIGITS
from meshd.host.adapters.certificate_authority import CARD, CertificateAuthority
from meshd.host.adapters.identity import load_or_create
from meshd.host.adapters.trust_files import CERTIFICATE, certificate_text
from meshd.host.config import Config
from protocols.errors import MeshError
from protocols.types import HOUR
from tests import patience
from tests.apps.serving.serving_daemons import IMAGES, serve, star
from tests.cli.conftest import meshd
from tests.daemon.conftest import DaemonGroup, open_daemons, until

pytestmark = pytest.mark.long


async def answering_node(daemon: Daemon) -> str:
    """Send one frame to the model `digits`, and return the name of the node that answers."""
    (answer,) = [each async for each in AsyncMesh(daemon.home).infer("digits", IMAGES[:1])]
    return answer.node


def labels_under_asyncio(daemon: Daemon) -> list[int]:
    """Return the labels of three frames from a camera that then stalls for ever."""

    async def camera() -> AsyncIterator[object]:
        for image in IMAGES[:3]:
            yield image
        await asyncio.Event().wait()

    async def labels() -> list[int]:
        async with aclosing(AsyncMesh(daemon.home).infer("digits", camera())) as answers:
            return [(await anext(answers)).outputs["label"][0] for _ in range(3)]

    return asyncio.run(labels())


def keepers(daemon: Daemon) -> list[str]:
    return [model.keeper for model in daemon.api.models.served()]


def replicas(daemon: Daemon) -> int:
    return len(daemon.api.models.serving.host.controllers())


@pytest.mark.extended
async def test_a_name_means_the_later_model_after_a_partition(tmp_path: Path) -> None:
    package = package_onnx(DIGITS / "digits.onnx")
    async with star(tmp_path, "a", "b") as (group, station):
        a, b = (group.fleet.daemons[name] for name in "ab")
        laboratory = group.shared.laboratory
        laboratory.cut_off(b.context.me)
        await serve(a, package, "digits", on=["a"])
        await serve(b, package, "Digits", on=["b"])
        assert [await answering_node(each) for each in (station, a, b)] == ["a", "a", "b"]
        blocking = partial(Mesh(a.home).infer, "digits", IMAGES[:3])
        wanted = await trio.to_thread.run_sync(lambda: [x.outputs["label"][0] for x in blocking()])
        assert await trio.to_thread.run_sync(labels_under_asyncio, a) == wanted

        await laboratory.update(lambda state: state.healed([b.context.me]))
        await until(lambda: all(keepers(each) == ["b"] for each in (station, a, b)), 60)
        assert [await answering_node(each) for each in (station, a, b)] == ["b"] * 3
        assert (replicas(a), a.api.events.counts["model-cancelled"]) == (0, 1)
        assert [each.api.models.served()[0].code for each in (station, b)] == ["", ""]

        await group.kill("a")
        a = await group.up("a", a.config)
        await until(lambda: keepers(a) == ["b"], 60)
        listing = await trio.to_thread.run_sync(lambda: meshd("model", "ls", home=a.home))
        assert "has replaced the model that was served from this node" in listing.err


async def certified(group: DaemonGroup, name: str, operator: CertificateAuthority) -> Daemon:
    home = group.fleet.home(name)
    node = load_or_create(home / "identity.key").node_id
    sealed, _ = operator.certify(node, "", (), group.shared.clock.now() - HOUR, 24 * HOUR)
    (home / CERTIFICATE).write_text(certificate_text(sealed))
    return await group.up(name, Config(name=name, trust=(str(operator.folder / CARD),)))


async def test_the_model_of_a_revoked_node_is_cancelled_everywhere(tmp_path: Path) -> None:
    acme = CertificateAuthority.init(tmp_path / "acme", "acme", ("*",))
    async with open_daemons(Config(), tmp_path / "homes") as fleet:
        group = DaemonGroup(fleet)
        origin, host, user = [await certified(group, name, acme) for name in ("o", "host", "user")]
        group.join(origin, host)
        group.join(user, host)
        await until(
            lambda: all(len(d.node.cluster.directory.members) == 3 for d in (origin, host, user))
        )
        with patience.fail_after(90):
            package = package_onnx(DIGITS / "digits.onnx")
            await serve(origin, package, "digits", on=["host"])
            await until(lambda: bool(keepers(user) and host.api.models.is_serving))
            await until(lambda: bool(host.api.models.serving.controllers.groups.by_model))
            assert await answering_node(user) == "host"

            (record,) = acme.revoke(origin.context.me).statements
            request = RecordsRequest([msgspec.msgpack.encode(record)])
            await user.api.records.load(request)
            await until(lambda: host.api.events.counts["model-cancelled"] and not replicas(host))
            with pytest.raises(MeshError, match="no model 'digits'"):
                await answering_node(user)
            with pytest.raises(MeshError, match="the node that served it was revoked"):
                await answering_node(host)

            await origin.api.records.load(request)
            await until(lambda: not keepers(origin))
            with pytest.raises(MeshError) as refused:
                await origin.api.models.serve(ServeRequest("again", **package.fields))
            assert refused.value.code == "revoked"
