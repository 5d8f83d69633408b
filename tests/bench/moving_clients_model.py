"""Simulate moving clients of a served model, and compare their latency with terrestrial fibre.

The real `ReplicaAssigner` chooses the satellite at every handover of every client. Around a random
sample of the handovers, frames are simulated event by event through the real `FrameSession`. The
latency of all other frames is calculated from the light time at each second. The baseline is fibre
to the nearest data centre.

The model ignores software overhead, link rates and queueing between clients at a replica.
`ClientsOutcome.busiest` shows how far ignoring that queueing is justified.
"""

import heapq
import math
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from random import Random
from typing import NamedTuple

import numpy as np

from meshd.apps.serving.logic.assignments import ReplicaAssigner
from meshd.apps.serving.logic.choice import serving_nodes
from meshd.apps.serving.logic.coverage import PlaceCoverage
from meshd.apps.serving.logic.frame_session import FrameSession
from meshd.orbits.contacts.coverage import coverage_along, region_centre, region_radius_km
from meshd.orbits.contacts.link_policy import LinkPolicy
from meshd.orbits.contacts.plan import ContactPlan
from meshd.orbits.contacts.trajectory import FloatArray, IntArray
from meshd.orbits.sky import find_city
from meshd.orbits.sky.stations import EARTH_MEAN_RADIUS_KM, ecef_km, to_inertial
from meshd.routing.earliest_arrival import earliest_arrival_at
from meshd.routing.overlay import Overlay
from meshd.scheduler.placement.succession import AHEAD_NS
from protocols.jobspec import RegionSpec
from protocols.serve import Directory, Inferred, ReplicaAssignment
from protocols.types import MILLISECOND, SECOND, SPEED_OF_LIGHT_KM_S, Duration, Instant, NodeId
from sim.engine.links import HANDSHAKE_LIGHT_TIMES

LINK_SETUP_LIGHT_TIMES = HANDSHAKE_LIGHT_TIMES + 2
"""One-way light times until both ends have a new link and have received each other's hello."""

FIBRE_INDEX = 1.468
"""Refractive index of optical fibre: the factor by which light is slower than in vacuum."""

REGIONS = (
    *("London", "Paris", "Frankfurt", "Madrid", "Milan", "Stockholm", "Warsaw", "Dubai"),
    *("Mumbai", "Delhi", "Singapore", "Jakarta", "Hong Kong", "Beijing", "Seoul", "Tokyo"),
    *("Sydney", "Melbourne", "Johannesburg", "Cape Town", "Sao Paulo", "Santiago", "Mexico City"),
    *("Dallas", "Chicago", "Washington", "Montreal", "Los Angeles", "San Francisco", "Seattle"),
)
"""Cities that are assumed to have a data centre, for the comparison with fibre."""

SPEEDS_KM_H = (35.0, 100.0, 900.0)
"""Speeds from which each client's is sampled: those of a ship, a drone and an aircraft."""

LATITUDE_MAX_DEG = 45.0
"""Maximum latitude, north or south, of the points and cities at which clients start."""

AROUND_NS = SECOND
"""Time before and after a sampled handover during which individual frames are simulated."""


@dataclass(frozen=True, slots=True)
class ClientLoad:
    """The workload of the moving-clients benchmark."""

    clients: int = 1_000
    frames_hz: int = 10
    """Number of frames that each client sends per second."""
    sampled: int = 1_000
    """Number of handovers around which individual frames are simulated."""
    model_ns: Duration = 5 * MILLISECOND
    """Time that a replica takes to compute one frame."""
    loading_ns: Duration = 5 * SECOND
    """Time that a satellite takes to load the model."""


class Switch(NamedTuple):
    """One handover of a client from one satellite to the next, with the light times at
    that moment.
    """

    at: Instant
    before: int
    """Site index of the old satellite."""
    after: int
    """Site index of the new satellite."""
    before_ns: Duration
    """One-way light time between the client and the old satellite."""
    after_ns: Duration
    """One-way light time between the client and the new satellite."""
    dark_ns: Duration
    """Time from the old satellite's setting to the handover, when neither serves; 0 if they
    overlap.
    """
    unseen_ns: Duration
    """The part of the new link's handshake that a second antenna cannot do before the handover."""

    @property
    def handshake_ns(self) -> Duration:
        """Duration of the handshake that sets up the link to the new satellite."""
        return LINK_SETUP_LIGHT_TIMES * self.after_ns

    def outage_ns(self, antennas: int) -> Duration:
        """Return how long after the handover a client with this many antennas waits for
        its link.
        """
        return self.handshake_ns if antennas == 1 else self.unseen_ns


class SampledSwitch(NamedTuple):
    """The result of simulating individual frames around one handover."""

    frames: int
    lost: int
    gap_ns: Duration
    """The longest round trip around the handover, minus the last round trip before it."""
    handshake_ns: Duration
    """Duration of the handshake that sets up the link to the new satellite."""


@dataclass(slots=True)
class ClientsOutcome:
    """The results of the moving-clients benchmark, over all clients."""

    frames: int = 0
    switches: list[Switch] = field(default_factory=list)
    samples: dict[int, list[SampledSwitch]] = field(default_factory=dict)
    """The results of the sampled handovers, keyed by the client's number of antennas (1 or 2)."""
    orbit_ms: list[FloatArray] = field(default_factory=list)
    """One array per client: the round-trip light time to its serving satellite at each second."""
    region_km: list[FloatArray] = field(default_factory=list)
    """One array per client: the great-circle distance to the nearest data centre at each second."""
    busiest: int = 0
    """The largest number of clients on one satellite, sampled at the start of each minute."""


def fibre_round_trip_ms(distance_km: FloatArray, detour: float) -> FloatArray:
    """Return the round-trip time over a fibre that is `detour` times as long as the distance."""
    return 2e3 * distance_km * detour * FIBRE_INDEX / SPEED_OF_LIGHT_KM_S


def simulate_clients(
    plan: ContactPlan, policy: LinkPolicy, load: ClientLoad, seed: int
) -> ClientsOutcome:
    """Simulate moving clients for the whole duration of a contact plan.

    Half of the clients start near a data centre, and the other half at uniformly random points.
    """
    assert plan.trajectory is not None
    rng = Random(seed)
    outcome = ClientsOutcome()
    crowd = Counter[tuple[int, int]]()
    seconds = np.arange(plan.start, plan.end, SECOND)
    fixed = ecef_km([find_city(name) for name in REGIONS])
    regions = to_inertial(fixed / np.linalg.norm(fixed, axis=1, keepdims=True), seconds)
    for number in range(load.clients):
        client = _Client(plan, policy, _course(rng, plan.start, is_near=number % 2 == 0))
        first, switches = client.follow(load.loading_ns)
        outcome.switches += switches
        sites = np.array([first, *(switch.after for switch in switches)])
        serving = sites[np.searchsorted([switch.at for switch in switches], seconds, "right")]
        outcome.orbit_ms.append(2 * client.light_ns(serving, seconds) / MILLISECOND)
        cosine = np.einsum("tk,trk->tr", region_centre(client.region, seconds), regions).max(1)
        outcome.region_km.append(EARTH_MEAN_RADIUS_KM * np.arccos(np.minimum(cosine, 1)))
        crowd.update(enumerate(serving[::60].tolist()))
    outcome.frames = load.clients * len(seconds) * load.frames_hz
    outcome.busiest = max(crowd.values())
    sample = rng.sample(outcome.switches, min(load.sampled, len(outcome.switches)))
    for antennas in (2, 1):
        outcome.samples[antennas] = [
            _FramesAround(plan, switch, antennas, load).run(rng) for switch in sample
        ]
    return outcome


def _course(rng: Random, start: Instant, *, is_near: bool) -> RegionSpec:
    """Sample a client's start point, speed and heading. If `is_near`, start near a data centre."""
    height = math.sin(math.radians(LATITUDE_MAX_DEG))
    latitude = math.degrees(math.asin(rng.uniform(-height, height)))
    longitude = rng.uniform(-180, 180)
    if is_near:
        cities = [find_city(name) for name in REGIONS]
        city = rng.choice([each for each in cities if abs(each.latitude_deg) < LATITUDE_MAX_DEG])
        latitude, longitude = (
            x + rng.uniform(-3, 3) for x in (city.latitude_deg, city.longitude_deg)
        )
    motion = {"speed_km_h": rng.choice(SPEEDS_KM_H), "heading_deg": rng.uniform(0, 360)}
    return RegionSpec(latitude, longitude, 1.0, **motion, at=start)  # type: ignore[arg-type]


class _Client:
    """One moving client and the satellites that it sees. A node's id is its site index as
    a string.
    """

    def __init__(self, plan: ContactPlan, policy: LinkPolicy, region: RegionSpec) -> None:
        assert plan.trajectory is not None
        self.region = region
        self._plan = plan
        self._trajectory = plan.trajectory
        in_view = coverage_along(plan.trajectory, region, policy).by_site
        passes = {NodeId(str(site)): spans for site, spans in in_view.items()}
        self._coverage = PlaceCoverage(passes, dict.fromkeys(passes, 0))

    def light_ns(self, sites: IntArray, instants: IntArray) -> FloatArray:
        """Return the one-way light time from the client to each site at the corresponding
        instant.
        """
        ground = region_centre(self.region, instants) * region_radius_km(self.region)
        away = self._trajectory.site_positions_km(sites, instants) - ground
        return np.asarray(np.linalg.norm(away, axis=-1) / SPEED_OF_LIGHT_KM_S * SECOND)

    def follow(self, loading_ns: Duration) -> tuple[int, list[Switch]]:
        """Return the client's first satellite and all its handovers until the end of the plan.

        The assigner is run only at times when an assignment may change.
        """
        assigner = ReplicaAssigner("", [0], keeps_standbys=False)
        now = self._plan.start
        switches = list[Switch]()
        ready_at: dict[NodeId, Instant] = {}
        first = 0
        while now < self._plan.end:
            loaded = {node for node, at in ready_at.items() if at <= now}
            for change in assigner.advance(self._coverage, partial(_is_among, loaded), now):
                if change.before is None:
                    first = int(change.after)
                else:
                    switches.append(self._switch(change.before, change.after, now))
            (assignment,) = assigner.assignments
            stay = self._coverage.pass_at(assignment.holder, now)
            due = now + SECOND if stay is None else max(stay[1] - AHEAD_NS, now + SECOND)
            if assignment.successor is not None and assignment.switch_at is not None:
                ready_at = {
                    assignment.successor: ready_at.get(assignment.successor, now + loading_ns)
                }
                due = max(assignment.switch_at, ready_at[assignment.successor], now + 1)
            now = due
        return first, switches

    def _switch(self, before: NodeId, after: NodeId, at: Instant) -> Switch:
        sites = np.array([int(before), int(after)])
        before_ns, after_ns = map(round, self.light_ns(sites, np.array([at, at])).tolist())
        ends = [finish for begin, finish in self._coverage.passes[before] if begin <= at]
        risen, _ = self._coverage.pass_at(after, at) or (at, at)
        unseen_ns = max(0, risen + LINK_SETUP_LIGHT_TIMES * after_ns - at)
        dark_ns = max(0, at - max(ends, default=at))
        return Switch(at, int(before), int(after), before_ns, after_ns, dark_ns, unseen_ns)


def _is_among(loaded: set[NodeId], node: NodeId, stage: int) -> bool:
    return node in loaded


class _FramesAround:
    """Discrete-event simulation of one client's frames around one handover.

    A packet that is in flight when the old link ends is lost. Custody transfer then retransmits it
    through the new satellite and the laser links between the two satellites.
    """

    def __init__(self, plan: ContactPlan, switch: Switch, antennas: int, load: ClientLoad) -> None:
        self._switch = switch
        self._load = load
        self._old = NodeId(str(switch.before))
        self._new = NodeId(str(switch.after))
        self._directory = Directory(
            "", None, (ReplicaAssignment("", 0, self._old, self._new, switch.at),)
        )
        keeps_old = antennas > 1 and not switch.unseen_ns
        self._old_ends = switch.at + AROUND_NS if keeps_old else switch.at - switch.dark_ns
        self._new_begins = switch.at + switch.outage_ns(antennas)
        tree = earliest_arrival_at(plan, switch.before, switch.at, Overlay(), switch.after, 0)
        arrival = tree.arrival(switch.after)
        self._lasers_ns = AROUND_NS if arrival is None else arrival - switch.at
        self._session = FrameSession(8)
        self._events: list[tuple[Instant, int, Callable[[Instant], None]]] = []
        self._order = count()
        self._free_at: dict[NodeId, Instant] = {}
        self._camera: list[Instant] = []
        """Capture times of the frames that are waiting for room in the session's window."""
        self._round_trips: list[tuple[Instant, Duration]] = []

    def run(self, rng: Random) -> SampledSwitch:
        switch = self._switch
        interval_ns = SECOND // self._load.frames_hz
        begin = switch.at - switch.dark_ns - AROUND_NS + rng.randrange(interval_ns)
        instants = range(begin, switch.at + AROUND_NS, interval_ns)
        for at in instants:
            self._at(at, self._camera.append)
        self._at(switch.at, lambda now: None)  # Wake the client at the handover time.
        while self._events:
            now, _, happen = heapq.heappop(self._events)
            happen(now)
            self._pump(now)
        calm = [took for at, took in self._round_trips if at + took < switch.at - switch.dark_ns]
        gap_ns = max(took for _, took in self._round_trips) - calm[-1]
        lost = len(instants) - len(self._round_trips)
        return SampledSwitch(len(instants), lost, gap_ns, switch.handshake_ns)

    def _at(self, at: Instant, happen: Callable[[Instant], None]) -> None:
        heapq.heappush(self._events, (at, next(self._order), happen))

    def _pump(self, now: Instant) -> None:
        """Collect finished frames, submit waiting ones, and schedule their arrival at a replica."""
        self._round_trips += [(at, now - at) for at in self._taken()]
        while self._camera and self._session.has_room:
            self._session.offer(b"", self._camera.pop(0))
        nodes = serving_nodes(self._directory, (), now)
        for frame in self._session.dispatch(dict.fromkeys(nodes, 0), now):
            assert frame.node is not None
            self._at(
                self._crossed(frame.node, now), partial(self._compute, frame.node, frame.number)
            )

    def _taken(self) -> Iterator[Instant]:
        while (frame := self._session.take()) is not None:
            yield frame.offered_at

    def _compute(self, node: NodeId, number: int, now: Instant) -> None:
        began = max(now, self._free_at.get(node, now))
        done = self._free_at[node] = began + self._load.model_ns
        reply = Inferred(0, number, b"", began - now, self._load.model_ns)
        self._at(self._crossed(node, done), partial(self._session.on_reply, node, reply))

    def _crossed(self, node: NodeId, at: Instant) -> Instant:
        """Return the arrival time of a packet sent at `at` between the client and a satellite.

        The delay is the same in both directions.
        """
        if node == self._old and at + self._switch.before_ns <= self._old_ends:
            return at + self._switch.before_ns
        detour_ns = self._lasers_ns if node == self._old else 0
        return max(at, self._new_begins) + self._switch.after_ns + detour_ns
