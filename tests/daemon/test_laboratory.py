"""Cables and injected faults hold between daemons that share nothing but a folder."""

import math
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import msgspec
import pytest
import trio

from meshd.cli.problems import describe_down_links
from meshd.daemon.access.decision import Principal, current_principal
from meshd.daemon.api.schema import ConnectRequest, PingRequest
from meshd.daemon.api.schema.faults import FaultRequest
from meshd.daemon.daemon import Daemon
from meshd.daemon.laboratory import Laboratory
from meshd.host.adapters import laboratory_folder
from meshd.host.adapters.laboratory_folder import (
    LABORATORY,
    LINK_DELAY_MAX_NS,
    LINK_RATE_MAX_BPS,
    EmulatedCable,
    InjectedFault,
    LaboratoryFolder,
    LaboratoryState,
)
from meshd.host.config import Config
from meshd.network.forwarding.rate_probes import RateProbe
from meshd.queries.scene.schema import SceneLink, SceneRequest
from protocols.errors import InputError, MeshError
from protocols.types import SECOND, NodeId
from tests.daemon.conftest import DaemonGroup, open_daemons, until

A = NodeId("a")
B = NodeId("b")
CABLED = LaboratoryState(cables=(EmulatedCable((A, B), SECOND, 2e6, None),))


async def test_faults_add_up_and_healing_brings_the_cable_back() -> None:
    laboratory = Laboratory()

    def shape() -> tuple[float, float | None, float | None]:
        return laboratory.delay_s(B, A), laboratory.rate_bps(A, B), laboratory.rate_bps(B, A)

    await laboratory.update(lambda _: CABLED.with_fault(InjectedFault((B, A), 0, rate_bps=1e6)))
    assert shape() == (1, 1e6, 1e6)
    await laboratory.update(lambda state: state.with_fault(InjectedFault((A, B), 0, delay_ns=0)))
    assert shape() == (0, 1e6, 1e6)
    assert laboratory.link_faults() == {frozenset((A, B)): "slowed (delay 0s, rate 1 Mb/s)"}
    await laboratory.update(lambda state: state.with_fault(InjectedFault((A, B), 0, cut=True)))
    assert shape() == (math.inf, 1e6, 1e6)
    (fault,) = laboratory.state.faults
    assert fault.describe() == "cut and slowed (delay 0s, rate 1 Mb/s)"
    await laboratory.update(lambda state: state.healed((B, A)))
    assert shape() == (1, 2e6, None)
    assert laboratory.link_faults() == {}
    laboratory.cut_off(A)
    assert laboratory.link_faults() == {frozenset((A, B)): "cut"}


@pytest.mark.parametrize(
    ("delay_ns", "rate_bps"),
    [(-1, None), (LINK_DELAY_MAX_NS + 1, None), (0, 0), (0, math.nan), (0, 2 * LINK_RATE_MAX_BPS)],
)
def test_a_link_that_cannot_be_emulated_is_refused(delay_ns: int, rate_bps: float | None) -> None:
    with pytest.raises(InputError, match="of a link must be from"):
        CABLED.with_fault(InjectedFault((A, B), 0, delay_ns=delay_ns, rate_bps=rate_bps))


def test_a_damaged_file_changes_no_link_and_prevents_a_start(tmp_path: Path) -> None:
    folder = LaboratoryFolder(tmp_path)
    folder.update(lambda _: CABLED)
    laboratory = Laboratory(folder)
    (tmp_path / "links.json").write_text("{")
    laboratory.refresh()
    assert laboratory.read_error is not None and laboratory.state == CABLED
    with pytest.raises(MeshError, match="cannot read the links and faults"):
        Laboratory(folder)


def test_two_changes_never_overlap(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(laboratory_folder, "LOCK_WAIT_S", 0)
    folder = LaboratoryFolder(tmp_path)
    with pytest.raises(MeshError, match="another process has locked"):
        folder.update(lambda _: folder.update(lambda _: CABLED))
    assert folder.read() == LaboratoryState()


async def start_apart(group: DaemonGroup, name: str) -> Daemon:
    """Start a daemon with a laboratory of its own, as a separate process has."""
    folder = LaboratoryFolder.of_home(group.fleet.home(name))
    group.fleet.shared = replace(group.shared, laboratory=Laboratory(folder))
    return await group.up(name, Config(name=name, emulate_light=folder is None))


@asynccontextmanager
async def local_pair(path: Path) -> AsyncIterator[tuple[DaemonGroup, Daemon, Daemon]]:
    folder = LaboratoryFolder(path / LABORATORY)
    async with open_daemons(Config(), path) as fleet:
        group = DaemonGroup(fleet)
        for name in "ab":
            folder.enrol(fleet.home(name))
        a, b = [await start_apart(group, name) for name in "ab"]
        folder.update(lambda _: LaboratoryState({a.context.me: "a", b.context.me: "b"}))
        await a.api.links.connect(ConnectRequest(b.addresses[0]))
        yield group, a, b


@pytest.mark.long
async def test_a_cut_is_shown_outlives_a_restart_and_ends_at_the_other_end(tmp_path: Path) -> None:
    async with local_pair(tmp_path) as (group, a, b):
        await a.api.faults.set_fault(FaultRequest(["a", "b"]))
        await until(lambda: b.api.events.counts.get("fault-injected") == 1)
        await group.kill("a")
        a = await start_apart(group, "a")
        await trio.sleep(0.3)
        assert not a.links.peers()
        problems = {each.code: each.message for each in a.api.nodes.status().problems}
        assert "between a and b has been cut since" in problems["fault-injected"]
        scene = b.api.scene.scene(SceneRequest())
        assert (scene.faults, scene.fault_kinds) == ([["a", "b"]], ["cut"])
        (link,) = a.api.scene.scene(SceneRequest()).states[0].links
        assert link == SceneLink("a", "b", failed=True, standing=True, fault="cut")

        await b.api.faults.set_fault(FaultRequest(["b", "a"], failed=False))
        await until(lambda: a.node.neighbours.ready_link(b.context.me) is not None)
        assert a.api.events.counts["fault-ended"] == 1
        assert (await a.api.faults.list_faults()).faults == []


@pytest.mark.long
async def test_no_disconnect_is_advised_for_a_link_that_is_cut(tmp_path: Path) -> None:
    async with local_pair(tmp_path) as (group, a, _):

        def advice() -> str:
            ((_, text),) = describe_down_links(msgspec.to_builtins(a.api.nodes.status()))
            return text

        await group.kill("b")
        await until(lambda: bool(a.api.nodes.status().links_down))
        assert "meshd disconnect" in advice()
        (link,) = a.api.scene.scene(SceneRequest()).states[0].links
        assert link.failed
        await a.api.faults.set_fault(FaultRequest(["a"]))
        assert advice() == "end the injected fault that cuts it"


@pytest.mark.long
async def test_a_slowed_link_is_measured_anew_without_losing_the_peer(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(RateProbe, "looks_thin", True)  # A daemon in its own process always probes.
    async with local_pair(tmp_path) as (_, a, b):
        async with trio.open_nursery() as nursery:
            request = FaultRequest(["a", "b"], delay_ms=30, rate_bps=2e5)

            async def slow() -> None:
                await b.api.faults.set_fault(request)
                assert [link.first_shape for link in b.links.peers()] == [(0.03, 2e5)]

            def is_measured() -> bool:
                assert a.node.neighbours.ready_link(b.context.me) is not None
                return len(a.node.router.thin_links) == 2

            nursery.start_soon(slow)
            await until(is_measured)
        (ping,) = (await a.api.links.ping(PingRequest("b", count=1))).pings
        assert ping.measured_rtt_ms is not None and ping.measured_rtt_ms >= 60
        await a.api.faults.set_fault(FaultRequest(["a", "b"], failed=False))
        await until(lambda: not a.node.router.thin_links)


@pytest.mark.long
async def test_the_node_knows_a_new_delay_when_the_request_returns(tmp_path: Path) -> None:
    async with local_pair(tmp_path) as (_, a, _):
        await a.api.faults.set_fault(FaultRequest(["a", "b"], delay_ms=100))
        assert a.node.neighbours.view()[-1].delay_ns >= SECOND // 10


@pytest.mark.long
async def test_a_request_that_would_have_no_effect_or_is_not_the_owners_is_refused(
    tmp_path: Path,
) -> None:
    async with local_pair(tmp_path) as (group, a, _):
        guest = await start_apart(group, "guest")
        await guest.api.links.connect(ConnectRequest(a.addresses[0]))
        await until(lambda: guest.context.me in a.node.cluster.directory.members)
        await a.api.faults.set_fault(FaultRequest(["a", "guest"]))
        for daemon, request, reason in (
            (guest, FaultRequest(["a", "guest"], failed=False), "injected at a, end it there"),
            (a, FaultRequest(["a", "guest"], delay_ms=5), "both of its ends"),
            (a, FaultRequest(["a"], failed=False), "one of a and guest; end that"),
            (a, FaultRequest(["b", "guest"]), "no link joins b and guest"),
            (a, FaultRequest(["a", "a"], delay_ms=5), "two different nodes"),
            (a, FaultRequest(["a", "b"], failed=False, rate_bps=1e6), '"failed": true'),
        ):
            with pytest.raises(MeshError, match=reason):
                await daemon.api.faults.set_fault(request)
        (fault,) = (await a.api.faults.list_faults()).faults
        assert fault.nodes == ["a", "guest"]
        current_principal.set(Principal(rights=frozenset({"manage"})))
        with pytest.raises(MeshError, match="only the owner"):
            await a.api.faults.set_fault(FaultRequest(["a", "b"]))


@pytest.mark.long
async def test_a_dead_node_is_not_busy(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with local_pair(tmp_path) as (_, a, b):
        loads = a.node.scheduler.loads
        await until(lambda: b.context.me in loads.view(a.context.clock.now()))
        beacon, at = loads.view(a.context.clock.now())[b.context.me]
        busy = msgspec.structs.replace(beacon, running=1, queued=2)
        with monkeypatch.context() as patch:
            patch.setattr(loads, "view", lambda now: {b.context.me: (busy, at)})
            assert a.api.nodes.nodes()[1].running == 1
            patch.setattr(a.node.membership, "verdict", {b.context.me: "gone"}.get)
            row = a.api.nodes.nodes()[1]
            assert (row.running, row.queued) == (0, 0)
            assert not any(n.allocated for n in a.api.scene.scene(SceneRequest()).states[0].nodes)
