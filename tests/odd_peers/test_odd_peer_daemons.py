"""The same alterations reach a real daemon: its workers, disk, planner and API cope as well."""

from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio
from msgspec.msgpack import decode, encode

from meshd.client.connection import Client, job_path
from meshd.core import FrameReceived
from meshd.core.trust.policy import TrustPolicy
from meshd.core.trust.trust import Trust
from meshd.host.adapters.packet_auth import PairwiseMac
from meshd.host.adapters.packet_cipher import PairwiseCipher
from meshd.host.config import Config
from meshd.orbits.contacts import build_plan, policy_for
from meshd.orbits.contacts.plan_builder import update_plan
from meshd.orbits.sky import find_city, format_time, sky_from_catalog
from meshd.orbits.sky.element_schedule import elements_of
from meshd.orbits.sky.elements import make_catalog
from protocols.errors import MeshError
from protocols.letter import Letter
from protocols.link import Bye, Hello, Instance
from protocols.record import KINDS, Orbit, Statement
from protocols.types import HOUR, NodeId
from tests.daemon.conftest import DaemonGroup, open_daemons, until
from tests.odd_peers.scene import ROWS, altered, busy_world, frame_with, samples

pytestmark = pytest.mark.long

VIEWS = ("/v1/status", "/v1/nodes", "/v1/peers", "/v1/mail", "/v1/elements", "/v1/table")


def internal_errors(client: Client, paths: list[str]) -> list[str]:
    found = []
    for path in paths:
        try:
            client.get(path)
        except MeshError as error:
            found += [path] * (error.code in ("internal", "daemon-gone"))
    return found


@pytest.mark.extended
async def test_no_alteration_ends_a_daemon_or_breaks_its_answers(tmp_path: Path) -> None:
    world, broken = busy_world(1), {}
    messages = [(s, altered(s, 1)[0]) for s in samples(1).values() if s.kind not in (Hello, Bye)]
    sky = {"epoch": format_time(world.now), "constellation": "iridium", "stations": ("London",)}
    async with open_daemons(Config(**sky), tmp_path) as fleet:
        group = DaemonGroup(fleet)
        a, b = await group.up("a"), await group.up("b", Config(city="London", slots=2, **sky))
        group.join(a, b)
        me, client = a.identity.node_id, Client(b.home)
        source = SimpleNamespace(
            id=me,
            sign=a.identity.sign,
            authenticate=PairwiseMac(a.identity).authenticate,
            cipher=PairwiseCipher(a.identity),
        )
        to = SimpleNamespace(id=b.identity.node_id, node=b.node)
        for sample, taken in messages:
            for data, what in taken.items():
                for name, real in ((sample.source, me), (sample.destination, to.id)):
                    data = data.replace(encode(world.host(name).id), encode(real))
                await until(lambda: b.node.neighbours.ready_link(me) is not None, 60)
                frame = frame_with(sample, data, source, to, b.context.clock.now())
                await b.driver.submit(FrameReceived(b.node.neighbours.ready_link(me), frame))
                jobs = b.node.scheduler.replicator.names()[-1:] * (sample.kind in ROWS)
                paths = [
                    job_path(job, more) for job in jobs for more in ("", "/receipt", "/result")
                ]
                paths += VIEWS * (sample.kind in (*KINDS, Instance, Letter))
                if failed := await trio.to_thread.run_sync(internal_errors, client, paths):
                    broken[what] = failed
        assert broken == {}
        assert "meshd_info" in b.api.metrics.text() and b.node.scheduler.replicator.names()
        await group.kill("b")
        assert (await group.up("b")).node.set_aside == ()


@pytest.mark.extended
def test_no_elements_that_a_node_accepts_end_its_planner() -> None:
    sample, trust = samples(1)[Orbit], Trust(NodeId("me"), TrustPolicy(), lambda *_: True)
    first = replace(elements_of(sample.message.body), epoch=sample.at - HOUR)
    others = (
        replace(first, name=f"n{n}", norad_id=10 + n, mean_anomaly_deg=9.0 * n) for n in (1, 2)
    )
    sky = sky_from_catalog(make_catalog(enumerate((first, *others))), [find_city("London")])
    plan = build_plan(sky, policy_for(sky), sample.at, sample.at + HOUR)
    statements = [decode(data, type=Statement) for data in altered(sample, 1)[0]]
    accepted = [each.body for each in statements if not trust.refusal(each, sample.at)]
    digests = {update_plan(plan, 0, elements_of(orbit)).sky_digest for orbit in accepted}
    assert len(digests) > 20
