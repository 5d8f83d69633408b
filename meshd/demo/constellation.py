"""The main demo, which runs 72 daemons on the loopback interface.

It waits for their links, measures a route, and runs a job during which a satellite is killed.
"""

import tempfile
from collections.abc import AsyncIterator, Callable, Collection
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path

import msgspec
import trio

from meshd.daemon.api.schema import DashboardAnswer, DashboardRequest
from meshd.daemon.daemon import DaemonEnvironment
from meshd.daemon.planner import plan_source_of
from meshd.daemon.up import freeze_garbage
from meshd.dashboard.routes import DashboardApi
from meshd.demo.digits_job import DigitsJob, load_digits
from meshd.demo.fleet import DaemonFleet, HeldClock, open_working_fleet
from meshd.demo.measurements import FleetProbe, JobFacts, LinkFacts, RouteFacts
from meshd.examples import DIGITS
from meshd.host.adapters.clock import parse_instant
from meshd.host.config import Config
from meshd.host.workers.pool import WorkerPool
from meshd.host.workers.sandbox.policy import Sandbox
from meshd.orbits.contacts import ContactPlan

CITIES = ("London", "Sydney", "New York", "Tokyo", "Sao Paulo", "Johannesburg")
"""The cities in which the demo's ground stations are located."""

EPOCH = "2026-01-01T00:58:00Z"
"""The mission time at which every demo starts, so that all runs see the same constellation.

It is chosen so that several links change within the next half minute.
"""

PINGS = 5
"""Number of round trips that the demo measures between London and Sydney."""

Tell = Callable[[str], None]
"""A callback that shows one line of progress to the user."""


class DemoFacts(msgspec.Struct, frozen=True):
    """The measurements from one run of the main demo."""

    daemons: int
    daemons_alive: int
    """Number of daemons still running at the end, which excludes the one that was killed."""
    epoch: str
    links: LinkFacts
    route: RouteFacts
    job: JobFacts
    seconds: float
    """Real duration of the whole run, including the start of the daemons."""


def held_environment(config: Config, slots: int | None = None) -> DaemonEnvironment:
    """Return what a demo's daemons share, with a clock that waits at its epoch for release."""
    clock = HeldClock(parse_instant(config.epoch), config.speed)
    sandbox = Sandbox(config.sandbox, is_local=True)
    return DaemonEnvironment(clock, WorkerPool(slots, sandbox=sandbox))


@dataclass(slots=True)
class Demo:
    """One run of the main demo, with its settings."""

    tell: Tell
    """Callback that receives each line of progress."""
    keep: bool = False
    """Whether the daemons keep running after the demo, and their homes are left on disk."""
    slots: int = 1
    """Number of shards that each satellite can run at the same time."""
    allow_command: bool = False
    """Whether the satellites accept jobs that run commands."""
    folder: Path = field(default_factory=lambda: Path(tempfile.mkdtemp(prefix="meshd-")))
    """The directory in which the daemons' homes are created."""
    record: Path | None = None
    """The directory in which each daemon's events are recorded as SITE.rec, or None for none."""
    share: Callable[[Config], DaemonEnvironment] = held_environment
    """Factory for the environment that the daemons share. A simulator substitutes its own."""
    on_page: Callable[[DashboardAnswer], None] | None = None
    """Callback that receives the address of London's dashboard, or None to open no dashboard.

    It is called after the round trips have been measured, because a browser would disturb them.
    """

    def config(self, constellation: str, cities: tuple[str, ...], epoch: str) -> Config:
        """Return the configuration that all daemons of the demo share."""
        return Config(
            constellation=constellation,
            stations=cities,
            emulate_light=True,
            epoch=epoch,
            slots=self.slots,
            allow_command=self.allow_command,
        )

    async def show(self, fleet: DaemonFleet, digits: DigitsJob, started: float) -> DemoFacts:
        """Run the demo's three steps (links, route and job) on a fleet that has been started."""
        probe = FleetProbe(fleet)
        # With a running clock, slow handshakes would count as failures. On a busy machine, the
        # gossip about those leaves no time for the remaining handshakes.
        links = await probe.wait_linked(self.tell)
        await fleet.release()
        self.tell(f"{links.up} lasers and ground links up, of {links.planned} planned now")
        route = await probe.measure("London", "Sydney", PINGS, self.tell)
        self._tell_route(route)
        await self.open_page(fleet)
        job = await probe.run_job(digits, ("London", "Sydney"), self.tell)
        self.tell(
            f"job done in {job.seconds:.1f} s: {job.completed} of {job.shards} shards, "
            f"{job.replaced} reassigned; "
            f"accuracy {job.accuracy:.1%} on {job.held_out} held-out images; "
            f"{'equal to' if job.matches_local else 'NOT equal to'} a local run"
        )
        return DemoFacts(
            daemons=fleet.started,
            daemons_alive=len(fleet.daemons),
            epoch=EPOCH,
            links=links,
            route=route,
            job=job,
            seconds=round(trio.current_time() - started, 2),
        )

    async def open_page(self, fleet: DaemonFleet) -> None:
        """Open London's dashboard and pass its address to `on_page`, if that is set."""
        if self.on_page is not None:
            dashboard = fleet.daemons["London"].api.applications.get(DashboardApi)
            self.on_page(await dashboard.open(DashboardRequest()))

    def _tell_route(self, route: RouteFacts) -> None:
        self.tell(f"London to Sydney: {' > '.join(route.path)}")
        self.tell(
            f"round trip: predicted {route.predicted_rtt_ms:.3f} ms, "
            f"measured {route.measured_rtt_ms:.3f} ms (median of {len(route.measured_ms)}, "
            f"{route.excess_ms:+.3f} ms of software on {2 * route.hops} hops); "
            f"the path holds until {route.valid_until}"
        )


async def run_demo(demo: Demo, done: Callable[[DemoFacts], None]) -> None:
    """Run a demo, and call `done` with its measurements.

    If `demo.keep` is set, this then continues until it is cancelled.

    Raises:
        MeshError: If a step of the demo fails.
    """
    started = trio.current_time()
    digits = load_digits(DIGITS)
    config = demo.config("iridium", CITIES, EPOCH)
    async with open_working_fleet(demo.share(config), demo.folder, demo.keep) as fleet:
        fleet.nursery.start_soon(fleet.shared.pool.start_all)
        await start_daemons(fleet, config, demo.tell, demo.record)
        done(await demo.show(fleet, digits, started))
        if demo.keep:
            await trio.sleep_forever()


async def start_daemons(
    fleet: DaemonFleet,
    config: Config,
    tell: Tell,
    record: Path | None = None,
    choose: Callable[[ContactPlan], Collection[str]] = lambda plan: plan.names,
) -> None:
    """Start a daemon for each chosen site, and give every daemon the presences of all others.

    Args:
        fleet: The fleet to which the daemons are added, named after their sites.
        config: The configuration that all daemons share, which names the constellation and cities.
        tell: Callback for lines of progress.
        record: A directory in which to record each daemon's events, or None.
        choose: Selects the names of the sites to start from the contact plan. All sites by default.
    """
    source = plan_source_of(config)
    shared = fleet.shared
    assert source is not None
    # The plan is built first, so that no daemon waits for it with its links down.
    chosen = choose(await shared.plans.at(source, shared.clock.now()))
    tell(f"contacts predicted for {len(source.sky.names)} sites at {config.epoch}")
    sites = [
        (name, kind)
        for name, kind in zip(source.sky.names, source.sky.kinds, strict=True)
        if name in chosen
    ]
    for count, (name, kind) in enumerate(sites, 1):
        where = {"satellite": name} if kind == "satellite" else {"city": name, "slots": 0}
        if record is not None:
            where["record"] = str(record / f"{fleet.home(name).name}.rec")
        await fleet.start(name, msgspec.structs.replace(config, **where), source)
        if count % 12 == 0 or count == len(sites):
            tell(f"{count} of {len(sites)} daemons up")
    fleet.load_presences()
    freeze_garbage()


@asynccontextmanager
async def running_fleet(
    config: Config,
    tell: Tell,
    choose: Callable[[ContactPlan], Collection[str]],
    slots: int | None = None,
) -> AsyncIterator[DaemonFleet]:
    """Start daemons for the sites that `choose` selects, then start the clock and yield the fleet.

    The daemons share one worker pool, which runs `slots` shards at once, or one for each core.
    """
    async with open_working_fleet(held_environment(config, slots)) as fleet:
        await start_daemons(fleet, config, tell, choose=choose)
        await fleet.release()
        yield fleet
