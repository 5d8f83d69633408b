"""A node that is too old is named as such, and has no part in a served model."""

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
from protocols.errors import MeshError
from protocols.features import OLDEST_PEER, V10
from protocols.types import NodeId
from tests.apps.serving.serving_daemons import serve, star
from tests.daemon.conftest import until

pytestmark = pytest.mark.long


async def test_a_node_that_is_too_old_is_named_and_hosts_no_model(tmp_path: Path, capsys) -> None:
    async with star(tmp_path, "old", "new") as (group, station):
        old = group.fleet.daemons["old"]
        features = tuple(
            name for name in old.node.config.features if name not in (OLDEST_PEER, V10)
        )
        old.context.driver.post(SkyRulesChanged(features, ()))
        directory = station.node.router.directory
        await until(lambda: directory.is_too_old(old.context.me))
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
        with pytest.raises(MeshError, match=r"old runs a release older than .*; upgrade it"):
            await serve(station, package, "named", on=["old"])
        await serve(station, package, "digits", replicas=2)
        replicas = station.api.models.served_model("digits").replicas
        assert [row.node_name for row in replicas] == ["new"]
        assert not old.api.models.groups.by_model
