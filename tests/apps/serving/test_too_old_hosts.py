"""A node that is too old is named as such, and gets no served model and no job."""

import json
from functools import partial
from pathlib import Path

import pytest
import trio

from meshd.apps.serving.models.package import package_onnx
from meshd.cli.doctor import doctor
from meshd.cli.status import nodes
from meshd.core import SkyRulesChanged
from meshd.examples import DIGITS
from meshd.node.requests.job_admission import check_candidates
from protocols.errors import MeshError
from protocols.features import OLDEST_PEER
from protocols.jobspec import JobSpec, ShardSpec
from protocols.types import NodeId
from tests.apps.serving.serving_daemons import serve, star
from tests.daemon.conftest import until

pytestmark = pytest.mark.long


async def downgrade(daemon, observer) -> None:
    """Let a daemon advertise an old release, and wait until another has learned of it."""
    features = tuple(name for name in daemon.node.config.features if name != OLDEST_PEER)
    daemon.context.driver.post(SkyRulesChanged(features, ()))
    await until(lambda: observer.node.cluster.directory.is_too_old(daemon.context.me))


async def test_work_that_only_an_old_node_could_run_is_refused(tmp_path: Path) -> None:
    async with star(tmp_path, "old") as (group, station):
        await downgrade(group.fleet.daemons["old"], station)
        with pytest.raises(MeshError, match="upgrade old"):
            check_candidates(station.context, JobSpec("job", "onnx", (ShardSpec(),)))


async def test_a_node_that_is_too_old_is_named_and_hosts_no_model(tmp_path: Path, capsys) -> None:
    async with star(tmp_path, "old", "new") as (group, station):
        old = group.fleet.daemons["old"]
        await downgrade(old, station)
        directory = station.node.cluster.directory
        assert not directory.is_too_old(NodeId("unknown"))

        async def output_of(command, **options) -> str:
            capsys.readouterr()
            await trio.to_thread.run_sync(partial(command, station.home, **options))
            return capsys.readouterr().out

        rows = json.loads(await output_of(nodes, json=True))
        assert [row["name"] for row in rows if row["too_old"]] == ["old"]
        assert (await output_of(nodes)).count("must be upgraded") == 1
        assert "get no work: old; they must be upgraded" in await output_of(doctor)

        package = package_onnx(DIGITS / "digits.onnx")
        with pytest.raises(MeshError, match=r"old: its release of meshd is older than .*upgraded"):
            await serve(station, package, "named", on=["old"])
        await serve(station, package, "digits", replicas=2)
        replicas = station.api.models.served_model("digits").replicas
        assert [row.node_name for row in replicas] == ["new"]
        assert not old.api.models.serving.controllers.groups.by_model
