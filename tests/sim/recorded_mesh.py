"""Records a small mesh of daemons, for the tests of replay and for each release."""

from pathlib import Path

import msgspec
import trio

from meshd.core import BlobStored, JobSubmitted, PayloadOffered
from meshd.daemon.daemon import Daemon
from meshd.demo.fleet import DaemonFleet, open_fleet
from meshd.host.config import Config
from meshd.orbits.contacts import build_plan, policy_for
from meshd.orbits.sky import find_city, parse_time, sky_from_preset
from protocols.jobspec import JobSpec, ShardSpec
from protocols.types import MINUTE, SECOND, Instant, JobId, PacketId
from sim.drivers.clocks import SimClock
from sim.drivers.daemons.environment import SimulatedEnvironment

CITIES = ("London", "Sydney")
"""The ground stations of the recorded mesh."""

SENT_AT = 6 * SECOND
"""Time after the start at which the first pings and the job are sent."""

ENDS_AT = 14 * SECOND
"""Time after the start at which the recording ends."""


async def record_mesh(clock: SimClock, folder: Path) -> None:
    """Record a small mesh of daemons while they link up, gossip, ping and run a job."""
    sky = sky_from_preset("S:1400:86.4:24/3/1", [find_city(name) for name in CITIES])
    start = parse_time("2026-01-01T00:58:00Z")
    plan = build_plan(sky, policy_for(sky), start, start + 10 * MINUTE)
    laboratory = SimulatedEnvironment(5, clock, start, plan)

    async def until(at: Instant) -> None:
        await trio.sleep(laboratory.mission_clock.real_seconds_until(start + at))

    async with open_fleet(laboratory) as fleet:
        for name, kind in zip(plan.names, plan.kinds, strict=True):
            where = {"satellite": name} if kind == "satellite" else {"city": name}
            record = str(folder / f"{name}.rec")
            await fleet.start(name, Config(record=record, slots=1, **where))
        fleet.load_presences()
        london = fleet.daemons["London"]
        await until(SENT_AT)
        ping_all(london, fleet, "p")
        shards = tuple(ShardSpec() for _ in range(6))
        model = london.blobs.put(b"a model")
        spec = JobSpec(name="j", kind="onnx", shards=shards, model=model, estimate_s=0.5)
        london.driver.post(BlobStored(model, 7))
        london.driver.post(JobSubmitted(JobId("j"), msgspec.msgpack.encode(spec)))
        await until(ENDS_AT - 3 * SECOND)
        ping_all(london, fleet, "q")
        await until(ENDS_AT)


def ping_all(source: Daemon, fleet: DaemonFleet, named: str) -> None:
    for number, daemon in enumerate(fleet.daemons.values()):
        packet = PacketId(f"{named}{number}")
        to = daemon.identity.node_id
        source.driver.post(PayloadOffered(packet, to, "ping", b"hi", MINUTE))
