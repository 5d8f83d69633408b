"""Tests of daemons on real sockets, disks and workers: routing, jobs, restarts and refusals."""

from contextlib import aclosing
from pathlib import Path
from types import SimpleNamespace

import pytest

from meshd.core import BlobStored, Note, PayloadArrived, PayloadOffered
from meshd.daemon import predictions
from meshd.daemon.api.schema import NodeRequest, RouteEnds
from meshd.daemon.daemon import Daemon
from meshd.daemon.driver import Notification
from meshd.host.config import Config
from meshd.queries.query import RouteQuery
from meshd.scheduler.jobs.states import JobStatus, Phase
from protocols.errors import InputError, MeshError, NotFound
from protocols.jobspec import JobSpec, Limits, ShardSpec
from protocols.types import SECOND, JobId, PacketId
from tests import patience
from tests.daemon.conftest import DaemonGroup, until
from tests.daemon.daemon_jobs import (
    EXAMPLE,
    can_place_on,
    commands,
    completed,
    job_of,
    knows,
    reaches,
    submit,
)

CITIES = RouteEnds("London", "Sydney")
"""The endpoints of the route queries in these tests."""


@pytest.mark.long
async def test_a_chain_of_standing_links_carries_a_packet(group: DaemonGroup) -> None:
    a, b, c = [await group.up(name) for name in "abc"]
    group.join(a, b)
    group.join(b, c)
    await until(lambda: knows(a, "a", "b", "c") and knows(c, "a"))
    await until(
        lambda: a.node.router.next_hop(c.identity.node_id, group.shared.clock.now()) is not None
    )

    def is_app(notification: Notification) -> bool:
        return isinstance(notification, PayloadArrived) and notification.port == "app"

    with c.driver.subscribe(is_app) as subscription, patience.fail_after(10):
        offer = PayloadOffered(PacketId("p"), c.identity.node_id, "app", b"hi", 10 * SECOND)
        a.driver.post(offer)
        arrived = await subscription.next()
    assert isinstance(arrived, PayloadArrived)
    assert arrived.payload == b"hi"
    assert arrived.hops == tuple(d.identity.node_id for d in (a, b, c))


@pytest.mark.long
async def test_routes_between_members_cross_no_site_without_a_daemon(group: DaemonGroup) -> None:
    """Only the two cities run daemons, so the plan has a route but the mesh has none."""
    sky = {"constellation": "iridium", "stations": ("London", "Sydney")}
    a = await group.up("a", Config(name="a", city="London", **sky))  # type: ignore[arg-type]
    planned = await a.api.routes.route(CITIES, RouteQuery(explain=True))
    assert (planned["basis"], len(planned["path"]) > 2) == ("plan", True)
    b = await group.up("b", Config(name="b", city="Sydney", **sky))  # type: ignore[arg-type]
    group.join(a, b)
    await until(lambda: knows(a, "b"))
    for ends in (RouteEnds("a", "b"), CITIES):
        answer = await a.api.routes.route(ends, RouteQuery(explain=True))
        assert (answer["basis"], answer["path"], answer["explain"]["rides"]) == ("members", [], [])
        assert "crosses a node or link that is down" in answer["why"]
    timeline = await a.api.routes.route(RouteEnds("a", "b"), RouteQuery(timeline="5m"))
    assert timeline["unreachable"] == [{"from_s": 0.0, "until_s": 300.0}]


@pytest.mark.long
async def test_a_slow_route_query_times_out(
    group: DaemonGroup, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The timed-out query's thread must end, so that the next query can be answered."""
    sky = {"constellation": "iridium", "stations": ("London", "Sydney")}
    a = await group.up("a", Config(name="a", city="London", **sky))  # type: ignore[arg-type]
    monkeypatch.setattr(predictions, "QUERY_TIMEOUT_S", 0.05)
    with pytest.raises(MeshError, match="shorter timeline") as refused:
        await a.api.routes.route(CITIES, RouteQuery(timeline="6h"))
    assert refused.value.code == "time-out"
    monkeypatch.setattr(predictions, "QUERY_TIMEOUT_S", 60.0)
    assert (await a.api.routes.route(CITIES, RouteQuery(by="hops")))["path"]


@pytest.mark.long
@pytest.mark.extended
async def test_an_accepted_job_survives_a_restart_of_its_daemon(group: DaemonGroup) -> None:
    """Shards sleep on another daemon while the coordinator of the job is killed and restarted."""
    a = await group.up("a", Config(name="a", slots=0))
    b = await group.up("b", commands("b"))
    group.join(a, b)
    await until(
        lambda: (
            knows(a, "b")
            and b.identity.node_id in a.node.scheduler.loads.view(group.shared.clock.now())
        )
    )
    shards = tuple(ShardSpec(command=("sh", "-c", f"sleep 1; echo {n}")) for n in range(6))
    submit(a, "nap", JobSpec(name="nap", kind="command", shards=shards, estimate_s=1.0))
    await until(lambda: (view := job_of(a, "nap")) is not None and view.count(Phase.HELD) > 0)
    addresses = a.addresses
    await group.kill("a")
    restarted = await group.up("a", Config(name="a", slots=0))
    assert restarted.addresses == addresses
    await until(lambda: completed(restarted, "nap"), 60)
    rows = restarted.node.scheduler.sink.view()[JobId("nap")]
    assert len(rows) == 6


@pytest.mark.long
async def test_digits_run_on_the_neighbour(group: DaemonGroup) -> None:
    a = await group.up("a", Config(name="a", slots=0))
    b = await group.up("b")
    group.join(b, a)
    await until(lambda: can_place_on(a, b))
    cids = []
    for name in ("digits.onnx", "images.npy"):
        data = (EXAMPLE / name).read_bytes()
        cids.append(a.blobs.put(data))
        a.driver.post(BlobStored(cids[-1], len(data)))
    spec = JobSpec(name="all", kind="onnx", model=cids[0], shards=(ShardSpec(cids[1]),))
    submit(a, "all", spec)
    await until(lambda: completed(a, "all"), 30)
    view = job_of(a, "all")
    assert view is not None and view.shards[0].row.holder == b.identity.node_id


@pytest.mark.long
async def test_the_rows_of_a_fetch_grow_and_end_with_the_whole_blob(group: DaemonGroup) -> None:
    a = await group.up("a")
    b = await group.up("b")
    group.join(b, a)
    await until(lambda: reaches(a, b) and knows(b, "a"))
    data = bytes(range(256)) * 30_000
    cid = a.blobs.put(data)
    a.driver.post(BlobStored(cid, len(data)))
    sizes = [0]
    with patience.fail_after(30):
        async with aclosing(b.api.blobs.fetch(cid, NodeRequest("a"))) as rows:
            async for row in rows:
                assert row.rate_bytes_s is None or row.rate_bytes_s >= 0
                sizes.append(row.come)
                if row.event == "stored":
                    break
    assert (row.bytes, row.come, row.left_s) == (len(data), len(data), 0)
    assert sizes == sorted(sizes)
    assert b.blobs.get(cid) == data


@pytest.mark.long
@pytest.mark.extended
async def test_a_shard_over_its_limit_fails_its_job_with_the_code(group: DaemonGroup) -> None:
    a = await group.up("a", commands("a"))
    spec = JobSpec(
        name="long",
        kind="command",
        shards=(ShardSpec(command=("sleep", "60")),),
        limits=Limits(wall_s=0.2),
    )
    submit(a, "long", spec)
    await until(
        lambda: (v := job_of(a, "long")) is not None and v.row.status is JobStatus.FAILED, 30
    )
    view = job_of(a, "long")
    assert view is not None and view.row.code == "wall-limit"


@pytest.mark.long
async def test_commands_run_only_where_they_are_allowed(group: DaemonGroup) -> None:
    a = await group.up("a")
    spec = JobSpec(
        name="no", kind="command", shards=(ShardSpec(command=("true",)),), deadline_s=2.0
    )
    submit(a, "no", spec)
    await until(lambda: (v := job_of(a, "no")) is not None and v.row.status is JobStatus.FAILED)
    view = job_of(a, "no")
    assert view is not None and view.row.code == "deadline"
    assert view.shards[0].row.epoch == 0  # never even offered


@pytest.mark.long
async def test_a_broken_frame_closes_its_own_link_alone(group: DaemonGroup) -> None:
    a, b, c = [await group.up(name) for name in "abc"]
    group.join(a, b)
    group.join(c, b)
    await until(
        lambda: (
            len(b.node.neighbours.view()) == 2
            and all(n.ready for n in b.node.neighbours.view())
            and a.node.neighbours.ready_link(b.identity.node_id) is not None
        )
    )
    link = a.node.neighbours.ready_link(b.identity.node_id)
    assert link is not None

    def is_refusal(notification: Notification) -> bool:
        return isinstance(notification, Note) and notification.code == "bad-message"

    with b.driver.subscribe(is_refusal) as subscription, patience.fail_after(10):
        a.links.send(link, b"\xc1")
        note = await subscription.next()
    assert isinstance(note, Note) and note.fields["node"] == a.identity.node_id
    assert b.node.neighbours.ready_link(c.identity.node_id) is not None
    # The bad frame closes only that connection, and `a` reconnects.
    await until(lambda: a.node.neighbours.ready_link(b.identity.node_id) not in (None, link))


async def test_a_second_daemon_on_a_home_is_refused(group: DaemonGroup) -> None:
    await group.up("a")
    with pytest.raises(MeshError) as refused:
        await Daemon(group.folder / "a", Config(), group.shared).run()
    assert refused.value.code == "home-in-use"
    assert "process" in refused.value.message


def test_an_unknown_place_gets_the_nearest_as_a_suggestion(tmp_path: Path) -> None:
    shared = SimpleNamespace(standalone=False)
    config = Config(constellation="iridium", stations=("Lndon",), city="Lndon")
    with pytest.raises(NotFound, match="London"):
        Daemon(tmp_path, config, shared)  # type: ignore[arg-type]
    with pytest.raises(NotFound, match="iridium"):
        Daemon(tmp_path, Config(constellation="irridium"), shared)  # type: ignore[arg-type]


def test_a_node_can_run_a_shard_in_each_slot_that_it_advertises() -> None:
    from meshd.daemon.daemon import DaemonEnvironment

    assert DaemonEnvironment.for_config(Config(slots=1_000)).pool.size == 1_000


def test_a_malformed_epoch_is_refused() -> None:
    with pytest.raises(InputError) as refused:
        from meshd.daemon.daemon import DaemonEnvironment

        DaemonEnvironment.for_config(Config(epoch="yesterday"))
    assert refused.value.code == "bad-time"
