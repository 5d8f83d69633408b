"""The demo of a million satellites, with real daemons along the path from London to Sydney.

It measures the path, runs a job on satellites beside it, kills a satellite of the path while the
job runs, and measures the repaired path. All other satellites exist only as formulas.
"""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import pairwise, permutations
from pathlib import Path

import msgspec
import numpy as np
import trio

from meshd.base.watchdog import Watchdog
from meshd.core import LivenessHinted, RecordsLoaded
from meshd.daemon.api.schema import NodeRequest, TraceAnswer
from meshd.daemon.handlers.links import LinksApi
from meshd.daemon.lattice_searches import LatticeSearches
from meshd.daemon.planner import PlanSource, plan_source_of
from meshd.daemon.site_lookup import SiteLookup
from meshd.daemon.up import freeze_garbage
from meshd.demo.constellation import Demo, Tell, held_environment
from meshd.demo.corridor import VICTIM_HOP, corridor, links_of
from meshd.demo.digits_job import load_digits
from meshd.demo.fleet import DaemonFleet, open_working_fleet
from meshd.demo.measurements import ANSWER_S, RETRY_S, STALL_S, FleetProbe, JobFacts
from meshd.examples import DIGITS
from meshd.host.config import Config
from meshd.orbits.lattice import Lattice
from meshd.scheduler.jobs.states import JobView
from protocols.errors import MeshError
from protocols.types import MILLISECOND, SECOND, Instant, NodeId

CITIES = ("London", "Sydney")
"""The ground stations at the two ends of the path."""

EPOCH = "2027-01-25T02:55:00Z"
"""The mission time at which the demo starts. The best path then stays the same for 90 s."""

TRACES = 3
"""Number of round trips that are measured before the kill, and again after it."""

FOLLOW_NS = 5 * SECOND
"""Interval at which the demo starts the daemons that the moving path needs next."""

DAEMONS_MAX = 48
"""Number of daemons above which the demo stops those that the path left the longest ago."""

WATCH_S = 8.0
"""Time between opening the dashboard and the job, in which the user sees the unbroken path."""


class TracedPath(msgspec.Struct, frozen=True):
    """A path from London to Sydney that real packets took, with their round-trip time."""

    path: tuple[str, ...]
    hops: int
    predicted_rtt_ms: float
    """Twice the light time along the path."""
    measured_rtt_ms: float


class MillionFacts(msgspec.Struct, frozen=True):
    """The measurements from one run of the demo of a million satellites."""

    satellites: int
    daemons: int
    daemons_alive: int
    epoch: str
    route: TracedPath
    """The path before the kill."""
    repaired: TracedPath
    """The path after the kill."""
    job: JobFacts
    seconds: float
    """Real duration of the whole run, including the start of the daemons."""


async def run_million_demo(
    demo: Demo, constellation: str, done: Callable[[MillionFacts], None]
) -> None:
    """Run the demo, and call `done` with its measurements.

    If `demo.keep` is set, daemons then keep following the path until this is cancelled.

    Raises:
        MeshError: If a step of the demo fails.
    """
    started = trio.current_time()
    config = demo.config(constellation, CITIES, EPOCH)
    shared = held_environment(config)
    clock = shared.clock
    source = plan_source_of(config)
    searches = shared.lattice_of(source)
    assert source is not None and searches is not None
    lattice = searches.spec.lattice
    ends = lattice.index_of(CITIES[0]), lattice.index_of(CITIES[1])
    best = await searches.run(lambda finder: finder.find(*ends, clock.now()))
    demo.tell(
        f"{lattice.n_satellites:,} satellites at {EPOCH}: found a path of {best.hops} hops "
        f"by looking at {best.settled:,} of them"
    )
    async with open_working_fleet(shared, demo.folder, demo.keep) as fleet:
        fleet.nursery.start_soon(shared.pool.start_all)
        victim = best.sites[VICTIM_HOP]
        follower = PathFollower(fleet, config, source, searches, ends, victim, demo.record)
        await follower.catch_up()
        demo.tell(f"{fleet.started} daemons up: the path, its repairs, and satellites for the job")
        freeze_garbage()
        await fleet.release()
        async with trio.open_nursery() as following:
            following.start_soon(follower.run)
            probe = PathProbe(fleet, lattice, lattice.name_of(victim))
            done(await _show(demo, probe, started))
            if not demo.keep:
                following.cancel_scope.cancel()


async def _show(demo: Demo, probe: PathProbe, started: float) -> MillionFacts:
    """Run the demo's three steps (route, job and repair) on a fleet that has been started."""
    fleet = probe.fleet
    links = await probe.wait_linked(demo.tell)
    demo.tell(f"{links.up} lasers and ground links up")
    route = await probe.trace(demo.tell)
    demo.tell(f"London to Sydney: {' > '.join(route.path)}")
    if demo.on_page is not None:
        await demo.open_page(fleet)
        await trio.sleep(WATCH_S)
    job = await probe.run_job(load_digits(DIGITS), CITIES, demo.tell)
    demo.tell(f"job done in {job.seconds:.1f} s: {job.completed} of {job.shards} shards")
    repaired = await probe.trace(demo.tell)
    demo.tell(f"repaired: {' > '.join(repaired.path)}")
    return MillionFacts(
        satellites=probe.lattice.n_satellites,
        daemons=fleet.started,
        daemons_alive=len(fleet.daemons),
        epoch=EPOCH,
        route=route,
        repaired=repaired,
        job=job,
        seconds=round(trio.current_time() - started, 2),
    )


@dataclass(slots=True)
class PathFollower:
    """Keeps daemons running along the path between two sites, which changes every minute or so."""

    fleet: DaemonFleet
    config: Config
    source: PlanSource
    searches: LatticeSearches
    ends: tuple[int, int]
    victim: int
    """The satellite whose loss the daemons must be able to repair."""
    record: Path | None
    _sites: dict[int, None] = field(default_factory=dict)
    """The sites that have been given a daemon, the one that was needed most recently last."""

    async def run(self) -> None:
        while True:
            await trio.sleep(FOLLOW_NS / SECOND)
            await self.catch_up()

    async def catch_up(self) -> None:
        """Start the daemons that the path needs soon, and stop some that it has left behind.

        Every daemon gets a liveness bitmap in which the sites without a daemon are dead. The victim
        stays alive in it, so the mesh has to detect its death.
        """
        now = self.fleet.shared.clock.now()
        wanted = await self.searches.run(
            partial(corridor, ends=self.ends, at=now, victim=self.victim)
        )
        new = [site for site in wanted if site not in self._sites]
        self._sites = dict.fromkeys([*(s for s in self._sites if s not in wanted), *wanted])
        for site in list(self._sites)[: -max(DAEMONS_MAX, len(wanted))]:
            self._retire(site)
        for site in new:
            await self._start(site)
        self._introduce_peers(now)
        if new:
            alive = np.zeros(self.searches.spec.lattice.n_sites, np.bool_)
            alive[list(self._sites)] = True
            hint = LivenessHinted(np.packbits(alive, bitorder="little").tobytes())
            for daemon in self.fleet.daemons.values():
                daemon.driver.post(hint)

    def _introduce_peers(self, now: Instant) -> None:
        """Give each daemon the presences of those that it links to soon, so that it can dial them.

        It learns of all other nodes as it would in a full constellation.
        """
        lattice = self.searches.spec.lattice
        daemons = self.fleet.daemons
        pairs = {
            pair for at in (now, now + FOLLOW_NS * 2) for pair in links_of(lattice, daemons, at)
        }
        for a, b in sorted(pairs):
            for own, peer in permutations((daemons[a], daemons[b])):
                if peer.identity.node_id not in own.node.cluster.directory.members:
                    own.driver.post(RecordsLoaded(peer.node.gossip.presence(peer.identity.node_id)))

    async def _start(self, site: int) -> None:
        lattice = self.searches.spec.lattice
        name = lattice.name_of(site)
        where: dict[str, object] = {"city" if lattice.is_station(site) else "satellite": name}
        if lattice.is_station(site) or lattice.is_relay(site):
            where["slots"] = 0
        if self.record is not None:
            where["record"] = str(self.record / f"{self.fleet.home(name).name}.rec")
        await self.fleet.wait_ended(name)
        await self.fleet.start(name, msgspec.structs.replace(self.config, **where), self.source)

    def _retire(self, site: int) -> None:
        del self._sites[site]
        with suppress(KeyError):  # the victim has ended already
            self.fleet.daemons[self.searches.spec.lattice.name_of(site)].stop()


@dataclass(slots=True)
class PathProbe(FleetProbe):
    """Takes the demo's measurements in a lattice, and kills one satellite of the path."""

    lattice: Lattice
    victim: str
    """The name of the satellite to kill while the job runs."""

    def open_contacts(self) -> list[tuple[str, str]]:
        return links_of(self.lattice, self.daemons, self.fleet.shared.clock.now())

    def kill_one(self, job: JobView, ends: tuple[str, str], tell: Tell) -> tuple[str, int]:
        """Kill the victim, which is a relay and so holds no shards."""
        self.fleet.kill(self.victim)
        tell(f"{self.victim} killed, on the path of the job's results")
        return self.victim, 0

    async def trace(self, tell: Tell) -> TracedPath:
        """Measure `TRACES` round trips between the cities, and return the last with its path.

        The earlier ones bear the cost of searches and repairs. Lost packets are retried.

        Raises:
            MeshError: If no round trip succeeds for `STALL_S`.
        """
        context = self.daemons[CITIES[0]].context
        trace = SiteLookup(context).around(LinksApi(context, ANSWER_S).trace)
        watchdog = Watchdog(STALL_S, trio.current_time())
        answers: list[TraceAnswer] = []
        while len(answers) < TRACES:
            try:
                answers.append(await trace(request=NodeRequest(CITIES[1])))
            except MeshError as error:
                if watchdog.has_stalled(len(answers), trio.current_time()):
                    raise
                tell(f"a ping was lost, retrying: {error.message}")
                await trio.sleep(RETRY_S)
        path = tuple(self.fleet.name_of(NodeId(hop.node)) for hop in reversed(answers[-1].hops))
        now = self.fleet.shared.clock.now()
        legs = pairwise(map(self.lattice.index_of, path))
        light_ms = sum(self.lattice.light_time_ns(a, b, now) for a, b in legs) / MILLISECOND
        measured_ms = answers[-1].measured_rtt_ms
        assert measured_ms is not None
        return TracedPath(path, len(path) - 1, round(2 * light_ms, 3), measured_ms)
