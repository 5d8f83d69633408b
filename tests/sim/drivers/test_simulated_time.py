"""Tests of the `full` driver, which runs complete daemons in simulated time."""

from collections.abc import Awaitable, Callable
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any, get_args

import httpx
import msgspec
import pytest
import trio

from meshd.base.mesh_tables import Cable
from meshd.daemon.api.socket_path import find_socket
from protocols.errors import InputError
from protocols.types import MILLISECOND, SECOND
from sim.drivers.daemons.simulated_time import SimulatedMesh, run_mesh
from sim.drivers.mesh import Mesh
from sim.drivers.scripts.scenario_runner import ScenarioRunner
from sim.scenario.actions import (
    Action,
    Calm,
    Cut,
    Disturb,
    Heal,
    Kill,
    Mend,
    Outage,
    Partition,
    Pause,
    Ping,
    Recover,
    Restart,
    Resume,
    Send,
    Skew,
    Start,
    Submit,
    Swallow,
)
from sim.scenario.actions.faults import HealPartition
from sim.scenario.driver_support import unsupported_reason
from sim.scenario.schema import ContactWindow, LinkRules, NodeRules, Scenario
from sim.scenario.topology import build_topology


def a_line(**changes: object) -> Scenario:
    """Return a scenario of three nodes in a line, joined by cables with a delay of 5 ms."""
    fields: dict[str, object] = {
        "name": "line",
        "question": "q",
        "method": "m",
        "expectation": "e",
        "duration": "30s",
        "members": ("a", "b", "c"),
        "cables": (Cable(("a", "b")), Cable(("b", "c"))),
    }
    return Scenario(**{**fields, **changes})  # type: ignore[arg-type]


def with_mesh[T](
    scenario: Scenario, body: Callable[[SimulatedMesh], Awaitable[T]], seed: int = 1
) -> T:
    async def run(mesh: Mesh) -> T:
        assert isinstance(mesh, SimulatedMesh)
        return await body(mesh)

    return run_mesh(scenario, build_topology(scenario, Path()), seed, run)


async def wait(mesh: SimulatedMesh, seconds: float) -> None:
    await mesh.run_until(mesh.now + round(seconds * SECOND))


@pytest.mark.long
def test_packets_and_pings_take_the_light_time_and_no_more() -> None:
    async def body(mesh: SimulatedMesh) -> None:
        await wait(mesh, 3)
        sent = await mesh.act(Send(source="a", destination="c"))
        pinged = await mesh.act(Ping(source="c", destination="a"))
        await wait(mesh, 1)
        outcomes = {result.packet: result for result in (await mesh.outcome()).packets}
        assert outcomes[sent].path == ("a", "b", "c")
        assert 0 < (outcomes[sent].excess_ns or 0) < 5_000
        assert 20 * MILLISECOND <= (outcomes[pinged].latency_ns or 0) < 20 * MILLISECOND + 10_000

    with_mesh(a_line(), body)


@pytest.mark.long
def test_the_real_clock_starts_no_task(monkeypatch: pytest.MonkeyPatch) -> None:
    """The same tasks are spawned as links come and go, whether libp2p's wall clock stops
    or jumps.
    """
    scenario = a_line(timeline=(Kill(nodes="b", at="2s"), Restart(nodes="b", at="4s")))

    def tasks(step_s: float) -> list[str]:
        readings = count(0.0, step_s)
        clock = SimpleNamespace(monotonic=lambda: next(readings), time=lambda: 0.0)
        monkeypatch.setattr("libp2p.network.swarm.time", clock)
        spawned: list[str] = []

        class Births(trio.abc.Instrument):
            def task_spawned(self, task: Any) -> None:
                spawned.append(task.name)

        async def body(mesh: SimulatedMesh) -> None:
            trio.lowlevel.add_instrument(Births())
            await ScenarioRunner(scenario, build_topology(scenario, Path()), mesh).run_to_end()

        with_mesh(scenario, body)
        return spawned

    assert tasks(0.0) == tasks(60.0) != []


@pytest.mark.long
@pytest.mark.extended
def test_one_seed_is_one_trace_and_another_seed_another() -> None:
    scenario = a_line(
        timeline=(
            Submit(source="a", sink="c", shards=6, estimate_s=2.1, at="4s"),
            Kill(nodes="b", at="5s"),
            Restart(nodes="b", at="9s"),
        )
    )
    setting = build_topology(scenario, Path())

    async def body(mesh: Mesh) -> str:
        outcome = await ScenarioRunner(scenario, setting, mesh).run_to_end()
        assert outcome.jobs[0].status == "completed"
        return outcome.trace_hash

    hashes = [run_mesh(scenario, setting, seed, body) for seed in (1, 1, 2)]
    assert hashes[0] == hashes[1] != hashes[2]


@pytest.mark.long
def test_a_dead_node_is_gone_a_light_time_later_and_comes_back_on_its_disk() -> None:
    async def body(mesh: SimulatedMesh) -> None:
        await wait(mesh, 3)
        a = mesh.environment.node_id_of("a")
        b = mesh.environment.node_id_of("b")
        await mesh.act(Kill(nodes="b"))
        await wait(mesh, 0.006)
        neighbours = mesh.fleet.daemons["a"].node.neighbours
        assert neighbours.ready_link(b) is None
        assert await mesh.act(Kill(nodes="b")) == ""  # killing a dead node does nothing
        lost = await mesh.act(Send(source="b", destination="a"))
        await wait(mesh, 3)
        await mesh.act(Restart(nodes="b"))
        await wait(mesh, 15)
        assert neighbours.ready_link(b) is not None
        assert mesh.fleet.daemons["b"].identity.node_id == b
        assert a in mesh.fleet.daemons["b"].node.cluster.directory.members
        outcomes = {result.packet: result.lost for result in (await mesh.outcome()).packets}
        assert outcomes == {lost: "source-down"}

    with_mesh(a_line(), body)


@pytest.mark.long
def test_a_partition_is_noticed_as_silence_and_heals() -> None:
    async def body(mesh: SimulatedMesh) -> None:
        await wait(mesh, 3)
        c = mesh.environment.node_id_of("c")
        neighbours = mesh.fleet.daemons["b"].node.neighbours
        await mesh.act(Partition(nodes=("c",)))
        await wait(mesh, 0.9)
        assert neighbours.ready_link(c) is not None
        await wait(mesh, 1.2)
        assert neighbours.ready_link(c) is None
        await mesh.act(Heal())
        await wait(mesh, 20)
        assert neighbours.ready_link(c) is not None

    with_mesh(a_line(duration="60s"), body)


@pytest.mark.long
def test_who_is_asleep_starts_when_told() -> None:
    scenario = a_line(
        cables=(),
        contacts=(ContactWindow(("a", "b")), ContactWindow(("b", "c"))),
        node=NodeRules(asleep=("c",)),
    )

    async def body(mesh: SimulatedMesh) -> None:
        assert set(mesh.fleet.daemons) == {"a", "b"}
        await wait(mesh, 2)
        await mesh.act(Start(nodes=("c",)))
        await wait(mesh, 2)
        packet = await mesh.act(Send(source="a", destination="c"))
        await wait(mesh, 1)
        (result,) = (await mesh.outcome()).packets
        assert (result.packet, result.path) == (packet, ("a", "b", "c"))

    with_mesh(scenario, body)


@pytest.mark.long
def test_lossy_links_lose_nothing_but_time() -> None:
    async def body(mesh: SimulatedMesh) -> None:
        await wait(mesh, 5)
        for _ in range(20):
            await mesh.act(Send(source="a", destination="c"))
            await wait(mesh, 0.3)  # so that each packet has its own segment
        await wait(mesh, 20)
        outcome = await mesh.outcome()
        assert all(result.path == ("a", "b", "c") for result in outcome.packets)
        assert max(result.excess_ns or 0 for result in outcome.packets) > 100 * MILLISECOND

    with_mesh(a_line(link=LinkRules(loss=0.1), duration="60s"), body)


@pytest.mark.long
def test_the_control_api_answers_in_simulated_time() -> None:
    """Requests over the daemon's real Unix socket are handled before simulated time advances."""

    async def body(mesh: SimulatedMesh) -> None:
        await wait(mesh, 3)
        socket = find_socket(mesh.fleet.home("a"))
        transport = httpx.AsyncHTTPTransport(uds=str(socket))
        async with httpx.AsyncClient(transport=transport, base_url="http://a") as client:
            began = mesh.now
            status = (await client.get("/v1/status")).json()
            assert mesh.now == began
            ping = (await client.post("/v1/ping", json={"node": "c"})).json()
        assert (status["name"], status["peers"]) == ("a", 1)
        assert 20 <= ping["pings"][0]["measured_rtt_ms"] < 20.01

    with_mesh(a_line(), body)


def test_what_it_cannot_do_it_refuses() -> None:
    async def body(mesh: SimulatedMesh) -> None:
        with pytest.raises(InputError) as refused:
            await mesh.act(Swallow(nodes=("a",)))
        assert refused.value.code == "unsupported-action"

    with_mesh(a_line(), body)


def test_what_it_does_not_refuse_it_can_do() -> None:
    async def body(mesh: SimulatedMesh) -> None:
        able = {kind for kind in get_args(Action) if not unsupported_reason(words(kind), "full")}
        assert able | {HealPartition} == mesh._table.keys()

    def words(kind: type[Action]) -> Any:
        given = {"source": "a", "destination": "c", "between": ("a", "b"), "nodes": ()}
        fields = {field.name: field for field in msgspec.structs.fields(kind)}
        rest = {"sink": "c", "shards": 1, "by": "1s", "lie": "forged"}
        rest |= {"warning": "1s", "lasting": "1s", "name": "x", "on": ("a",), "version": 1}
        return kind(**{name: value for name, value in {**given, **rest}.items() if name in fields})

    with_mesh(a_line(), body)


# --- faults -------------------------------------------------------------------------------------


async def arrival(mesh: SimulatedMesh, seconds: float, **words: Any) -> float | None:
    """Send a packet from a to c, wait `seconds`, and return its latency in seconds or None."""
    sent = await mesh.act(Send(source="a", destination="c", **words))
    await wait(mesh, seconds)
    outcomes = {result.packet: result for result in (await mesh.outcome()).packets}
    took = outcomes[sent].latency_ns
    return None if took is None else took / SECOND


@pytest.mark.long
def test_nothing_passes_a_cut_until_it_is_mended() -> None:
    async def body(mesh: SimulatedMesh) -> None:
        await wait(mesh, 3)
        await mesh.act(Cut(between=("b", "c")))
        assert await arrival(mesh, 10, lifetime="300s") is None
        assert mesh.fleet.daemons["b"].node.neighbours.ready_link(mesh._id["c"]) is None
        assert mesh.fleet.daemons["a"].node.neighbours.ready_link(mesh._id["b"]) is not None
        await mesh.act(Mend(between=("c", "b")))
        await wait(mesh, 20)
        assert await arrival(mesh, 1) == pytest.approx(0.01, abs=1e-3)

    with_mesh(a_line(duration="60s"), body)


@pytest.mark.long
def test_a_paused_daemon_takes_all_that_came_when_it_goes_on() -> None:
    async def body(mesh: SimulatedMesh) -> None:
        await wait(mesh, 3)
        await mesh.act(Pause(nodes=("b",)))
        handled = mesh.fleet.daemons["b"].driver.handled
        sent = await mesh.act(Send(source="a", destination="c"))
        await wait(mesh, 0.9)
        assert mesh.fleet.daemons["b"].driver.handled == handled
        await mesh.act(Resume(nodes=("b",)))
        await wait(mesh, 1)
        (result,) = [result for result in (await mesh.outcome()).packets if result.packet == sent]
        assert 0.9 <= (result.latency_ns or 0) / SECOND < 0.91

    with_mesh(a_line(), body)


@pytest.mark.long
def test_a_skewed_daemon_is_told_another_time_that_never_goes_back() -> None:
    async def body(mesh: SimulatedMesh) -> None:
        await wait(mesh, 3)
        clock = mesh.fleet.daemons["b"].driver.ports.clock
        await mesh.act(Skew(nodes=("b",), by="5s"))
        assert clock.now() - mesh.now == 5 * SECOND
        assert await arrival(mesh, 1) == pytest.approx(0.01, abs=1e-3)
        reading = clock.now()
        await mesh.act(Skew(nodes=("b",), by="0s"))
        assert clock.now() == reading
        await wait(mesh, 10)  # at half speed
        assert clock.now() == mesh.now
        assert await arrival(mesh, 1) == pytest.approx(0.01, abs=1e-3)

    with_mesh(a_line(), body)


@pytest.mark.long
def test_what_a_bad_link_loses_comes_late_and_a_good_one_again_does_not() -> None:
    async def body(mesh: SimulatedMesh) -> None:
        await wait(mesh, 3)
        await mesh.act(Disturb(nodes=("b",), loss=0.9))
        late = await arrival(mesh, 25, lifetime="300s")
        assert late is None or late > 0.2
        await mesh.act(Calm(nodes=("b",)))
        await wait(mesh, 20)
        assert await arrival(mesh, 1) == pytest.approx(0.01, abs=1e-3)

    with_mesh(a_line(duration="60s"), body)


@pytest.mark.long
def test_after_recovery_all_is_as_it_was() -> None:
    async def body(mesh: SimulatedMesh) -> None:
        await wait(mesh, 3)
        for harm in (
            Kill(nodes=("a",)),
            Outage(nodes=("c",)),
            Cut(between=("a", "b")),
            Pause(nodes=("b",)),
            Skew(nodes=("c",), by="-2s"),
        ):
            await mesh.act(harm)
        await wait(mesh, 3)
        await mesh.act(Recover())
        await wait(mesh, 15)
        assert await arrival(mesh, 1) == pytest.approx(0.01, abs=1e-3)

    with_mesh(a_line(duration="60s"), body)


def test_homes_go_when_the_run_is_over() -> None:
    async def body(mesh: SimulatedMesh) -> Path:
        assert (mesh.fleet.home("a") / "store.db").exists()
        return mesh.fleet.folder

    assert not with_mesh(a_line(), body).exists()


@pytest.mark.long
def test_a_clock_is_a_problem_only_while_it_is_beyond_the_tolerance() -> None:
    async def body(mesh: SimulatedMesh) -> None:
        a = mesh.fleet.daemons["a"]
        await wait(mesh, 3)
        seen = []
        for by in ("60s", "62s", "59s"):
            await mesh.act(Skew(nodes=("b",), by=by))
            await wait(mesh, 10)
            status = a.api.nodes.status()
            seen.append((round(status.clock_ahead_s), [each.message for each in status.problems]))
        warning = "this node's clock is 62 s behind that of b; beyond 60 s, messages and work can"
        assert seen == [(-60, []), (-62, [f"{warning} be lost"]), (-59, [])]

    with_mesh(a_line(duration="60s"), body)
