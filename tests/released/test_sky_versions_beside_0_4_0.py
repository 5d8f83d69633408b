"""Changes of the constellation beside a real daemon of release 0.4.0, which has no versions."""

from __future__ import annotations

from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from meshd.host.adapters.certificate_authority import CertificateAuthority
from meshd.host.adapters.clock import MissionClock
from meshd.orbits.sky import format_time
from tests.cli.conftest import WITHIN_S, meshd
from tests.daemon.element_files import SETS, newer, omm
from tests.patience import until
from tests.released.mixed_mesh import MixedMesh

pytestmark = [pytest.mark.long, pytest.mark.extended]


def test_old_daemon_follows_plain_elements_and_blocks_every_other_change(tmp_path: Path) -> None:
    first = tmp_path / "first.json"
    first.write_text(omm(tuple(SETS[:4])))
    today = tmp_path / "today.json"
    today.write_text(omm((replace(newer(1)[0], name="Eagle"), *newer(5)[1:])))
    epoch = f"2025-09-23T12:00:00Z@{format_time(MissionClock().now())}"
    flags = ("--catalog", str(first), "--epoch", epoch)
    with closing(MixedMesh(tmp_path, "0.4.0")) as mesh:

        def publish(*words: str, at: str = "13:00"):
            words = (*words, "--at", f"2025-09-23T{at}:00Z", "--publish", "--json")
            return meshd("elements", *words, home=tmp_path / "new")

        def listing(name: str):
            return mesh.client(name).get("/v1/elements")

        mesh.start("new", *flags, released=False)
        assert publish("--stations", "Troll=-72,2.5", at="18:00").code == 0
        mesh.start("old", *flags, "--bootstrap", mesh.address("new"), released=True)
        until(lambda: "upgrade old" in "".join(listing("new")["warnings"]), WITHIN_S)
        answer = publish(str(today)).json
        assert (answer["taken"], answer["refused_count"], "version" in answer) == (4, 1, False)
        wanted = {"at": answer["at"], "satellites": 4, "sky": answer["sky"]}
        for name in ("old", "new"):
            until(lambda name=name: wanted in listing(name)["waiting"], WITHIN_S)
        for run in publish(str(today), "--add"), publish(str(today), at="14:00"):
            assert run.code != 0
            assert "older-nodes" in run.out + run.err and "upgrade old" in run.out + run.err


def test_operator_publishes_through_a_daemon_of_0_4_0(tmp_path: Path) -> None:
    (tmp_path / "first.json").write_text(omm(tuple(SETS[:4])))
    (tmp_path / "today.json").write_text(omm(newer(2)))
    acme = CertificateAuthority.init(tmp_path / "acme", "acme", ("*",))
    epoch = f"2025-09-23T12:00:00Z@{format_time(MissionClock().now())}"
    with closing(MixedMesh(tmp_path, "0.4.0")) as mesh:
        flags = "--catalog", str(tmp_path / "first.json"), "--epoch", epoch
        mesh.start("old", *flags, released=True)
        words = "--operator", str(acme.folder), "--at", "2025-09-23T13:00:00Z", "--json"
        run = meshd("elements", str(tmp_path / "today.json"), *words, home=tmp_path / "old")
        assert run.code == 0, run.out + run.err
        until(lambda: mesh.client("old").get("/v1/elements")["waiting"], WITHIN_S)
        (waiting,) = mesh.client("old").get("/v1/elements")["waiting"]
        assert waiting["satellites"] == run.json["taken"] == 2
