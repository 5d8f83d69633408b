"""72 daemons on loopback: their links, a route, and a job during which a satellite is killed."""

from __future__ import annotations

import tempfile
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec
import trio

from meshd.api.schema import DashboardAnswer, DashboardRequest
from meshd.config import Config
from meshd.contacts import ContactPlan
from meshd.daemon.daemon import DaemonEnvironment
from meshd.daemon.planner import plan_source_of
from meshd.daemon.up import first_error, freeze_garbage
from meshd.demo.digits_job import DigitsJob, load_digits
from meshd.demo.fleet import DaemonFleet, open_fleet
from meshd.demo.measurements import FleetProbe, JobFacts, LinkFacts, RouteFacts
from meshd.examples import DIGITS

if TYPE_CHECKING:
    from trio_typing import TaskStatus

CITIES = ("London", "Sydney", "New York", "Tokyo", "Sao Paulo", "Johannesburg")
EPOCH = "2026-01-01T00:58:00Z"
"""Every run has the same sky: half a minute in which several links change."""

PINGS = 5

Tell = Callable[[str], None]


class DemoFacts(msgspec.Struct, frozen=True):
    """The results of one run."""

    daemons: int
    daemons_alive: int
    """At the end, without the one that was killed."""
    epoch: str
    links: LinkFacts
    route: RouteFacts
    job: JobFacts
    seconds: float


@dataclass(slots=True)
class Demo:
    """One run. `tell` gets lines of progress.

    `share` makes the environment of the daemons; a simulator gives them its own.
    """

    tell: Tell
    keep: bool = False
    slots: int = 1
    folder: Path = field(default_factory=lambda: Path(tempfile.mkdtemp(prefix="meshd-")))
    record: Path | None = None
    """The folder for a recording of each daemon, SITE.rec."""
    share: Callable[[Config], DaemonEnvironment] = DaemonEnvironment.for_config
    on_page: Callable[[DashboardAnswer], None] | None = None
    """Gets London's dashboard, once round trips are measured: a browser would disturb them."""

    async def run(self, *, task_status: TaskStatus[DemoFacts] = trio.TASK_STATUS_IGNORED) -> None:
        """Run it all, and report the facts through `task_status`; with `keep` the mesh stays up.

        Raises MeshError when a part fails.
        """
        started = trio.current_time()
        digits = load_digits(DIGITS)
        config = Config(
            constellation="iridium",
            stations=CITIES,
            emulate_light=True,
            epoch=EPOCH,
            slots=self.slots,
        )
        shared = self.share(config)
        async with (
            trio.open_nursery() as nursery,
            open_fleet(shared, self.folder, self.keep) as fleet,
        ):
            await nursery.start(shared.pool.run)
            nursery.start_soon(shared.pool.start_all)
            await start_daemons(fleet, config, self.tell, self.record)
            facts = await self._show(fleet, digits, started)
            task_status.started(facts)
            if self.keep:
                await trio.sleep_forever()
            nursery.cancel_scope.cancel()

    async def _show(self, fleet: DaemonFleet, digits: DigitsJob, started: float) -> DemoFacts:
        probe = FleetProbe(fleet)
        links = await probe.wait_linked(self.tell)
        self.tell(f"{links.up} lasers and ground links up, of {links.planned} planned now")
        route = await probe.measure("London", "Sydney", PINGS, self.tell)
        self._tell_route(route)
        if self.on_page is not None:
            self.on_page(await fleet.daemons["London"].api.dashboard.open(DashboardRequest()))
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

    def _tell_route(self, route: RouteFacts) -> None:
        self.tell(f"London to Sydney: {' > '.join(route.path)}")
        self.tell(
            f"round trip: predicted {route.predicted_rtt_ms:.3f} ms, "
            f"measured {route.measured_rtt_ms:.3f} ms (median of {len(route.measured_ms)}, "
            f"{route.excess_ms:+.3f} ms of software on {2 * route.hops} hops); "
            f"the path holds until {route.valid_until}"
        )


async def start_daemons(
    fleet: DaemonFleet,
    config: Config,
    tell: Tell,
    record: Path | None = None,
    choose: Callable[[ContactPlan], Collection[str]] = lambda plan: plan.names,
) -> None:
    """Start a daemon for each satellite and city that `choose` returns, and introduce them all."""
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


async def run_demo(demo: Demo, done: Callable[[DemoFacts], None]) -> None:
    """Run until the facts are known, or, with `keep`, until cancelled. Raises MeshError."""
    try:
        async with trio.open_nursery() as nursery:
            done(await nursery.start(demo.run))
    except BaseExceptionGroup as group:
        raise first_error(group) from None
