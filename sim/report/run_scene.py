"""Answers the dashboard's API requests from a finished run instead of a live daemon.

`meshsim view` serves these answers over HTTP, and a run's report embeds them.
"""

import dataclasses
from collections import Counter
from itertools import pairwise
from typing import Any

import numpy as np

from meshd.orbits.contacts.plan import ContactPlan, FixedLightTimes, plan_from_contacts
from meshd.orbits.sky import GroundStation, Kind, Sky, parse_duration
from meshd.orbits.sky.propagate import EARTH_RADIUS_KM
from meshd.orbits.sky.stations import ecef_km
from meshd.queries.plan_predictor import PlanPredictor
from meshd.queries.scene.prediction import frame_of
from meshd.queries.scene.schema import (
    FRAME_NS,
    InstantRequest,
    PairReasons,
    PairRequest,
    RouteSpan,
    SceneEvent,
    SceneFrame,
    SceneRequest,
    SceneRoute,
    SceneUpdate,
)
from meshd.queries.scene.shard_history import ShardHistory
from meshd.scheduler.jobs.lateness import describe_cause
from protocols.errors import InputError, MeshError
from protocols.types import MILLISECOND, SECOND, Instant
from sim.outcomes.result import has_unsaved_rule
from sim.report.run_folder import SavedRun, topology_of
from sim.report.run_states import outages_of, states_of, with_absent_sites
from sim.scenario.errors import ScenarioError
from sim.scenario.lattice_plan import ALL_WHOLE
from sim.scenario.topology import PLAN_MARGIN_NS, Topology, with_truth

EMBEDDED_FRAMES_MAX = 24
"""Maximum number of scene frames embedded in a report, which covers two hours of a run."""

EMBEDDED_SITE_FRAMES_MAX = 40_000
"""Limit on frames times sites embedded in a report, which is about 3 MB of orbit data."""

ROUTES_MAX = 4
"""Number of busiest node pairs whose routes the dashboard shows."""


class RunScene:
    """Implements the dashboard's `/v1/scene` endpoints for a finished run.

    Failures of nodes and links are taken from the run's timeline. If the contact plan cannot be
    rebuilt, only the start of the run is shown.

    Args:
        run_code: Allow the Python link policy or routing rule saved with the run to execute.
    """

    def __init__(self, run: SavedRun, run_code: bool = False) -> None:
        self._run = run
        self._outcome = run.outcome
        self.note = ""
        """A message that explains why only the start is shown, or "" if the whole run is."""
        self._start = run.outcome.start
        self._end = run.outcome.finish
        try:
            self._topology = run.topology or self._rebuilt_topology(run_code)
            if self._topology.is_lazy:
                raise ScenarioError(f"playing a run needs {ALL_WHOLE}")
            played = with_truth(self._topology, run.record.asked, run.outcome.seed)
            self._topology = dataclasses.replace(played, plan=played.truth or played.plan)
        except MeshError as error:
            self.note = f"Only the start is shown: {error.message}."
            self._end = self._start
            self._topology = _start_alone(run)
        self._plan = self._plan_with_cables()
        self._end = min(self._end, self._plan.end)  # a script may outlast the contact plan
        self._outages = outages_of(run.record.asked, run.outcome)
        if true_sky := self._topology.true_sky:
            self._outages = with_absent_sites(self._outages, true_sky, self._end)
        self._skies: dict[Instant, Sky] = {}

    def _sky_at(self, at: Instant) -> Sky | None:
        """Return the sites of the run's plan, with the orbits that they have at an instant."""
        true_sky = self._topology.true_sky
        if true_sky is None:
            return self._topology.sky
        since = true_sky.period_at(at)[0]
        if since not in self._skies:
            sky = true_sky.union_at(since)
            is_same_order = sky.names == true_sky.union.names  # a catalogue number may change
            self._skies[since] = sky if is_same_order else true_sky.union
        return self._skies[since]

    def _rebuilt_topology(self, run_code: bool) -> Topology:
        return topology_of(self._run, run_code)

    def _busiest_pairs(self) -> list[tuple[str, str]]:
        """Return the pairs of nodes that exchanged traffic, with the busiest first."""
        pairs = Counter(
            (min(e.source, e.destination), max(e.source, e.destination))
            for sent in (self._outcome.packets, self._outcome.all_letters)
            for e in sent
        )
        busiest = [pair for pair, _ in pairs.most_common()]
        return busiest or list(pairwise(self._topology.stations[:2]))

    def _plan_with_cables(self) -> ContactPlan:
        """Return the run's contact plan, with each cable added as a permanent contact."""
        topology = self._topology
        window = (self._start, self._end + PLAN_MARGIN_NS)
        if topology.plan is not None and not topology.cables:
            return topology.plan
        site = {name: number for number, name in enumerate(topology.names)}
        cables = {
            (min(site[a], site[b]), max(site[a], site[b])): ns for a, b, ns in topology.cables
        }
        contacts = topology.plan.all_contacts() if topology.plan else ()
        rows = [row[:4] for row in contacts if row[:2] not in cables]
        rows += [(*pair, *window) for pair in cables]
        light = FixedLightTimes(parse_duration(self._run.record.asked.contact_light), cables)
        return plan_from_contacts(topology.kinds, rows, light, window, topology.names)

    def scene(self, request: SceneRequest) -> SceneUpdate:
        """Return the run's time span, node and link states, events and shard history."""
        record = self._run.record
        outcome = self._outcome
        history = ShardHistory()
        events = [
            SceneEvent(e.at / SECOND, e.what, ", ".join(e.nodes[:12])) for e in outcome.happened
        ]
        for job in outcome.all_jobs:
            for step in job.steps:
                history.on_step(
                    step.at / SECOND, job.job, step.what, step.shard, step.node, step.code
                )
                if step.shard is None:
                    events.append(SceneEvent(step.at / SECOND, f"job-{step.what}", job.job))
        return SceneUpdate(
            title=f"{record.scenario}, seed {record.seed}",
            note=self.note,
            start_s=self._start / SECOND,
            now_s=self._end / SECOND,
            end_s=self._end / SECOND,
            sky=self._plan.digest,
            has_orbits=self._run.chart.has_orbits,
            routes=[] if self.note else self._busiest_pairs()[:ROUTES_MAX],
            states=list(
                states_of(record.asked, outcome, self._topology, self._outages, history.since(0))
            ),
            events=sorted(events, key=lambda event: event.at_s),
            shards=history.since(0),
        )

    def jobs(self) -> list[dict[str, Any]]:
        """Return a summary of each job in the run, in the format of `/v1/jobs`."""
        names = Counter(job.name for job in self._outcome.all_jobs)
        return [
            {
                "job": job.job,
                "name": job.name if job.name and names[job.name] == 1 else job.job,
                "status": job.status,
                "message": job.code,
                "late_message": describe_cause(job.late_cause),
                "shards": len(job.shards),
                "counts": dict(Counter(shard.phase for shard in job.shards)),
            }
            for job in self._outcome.all_jobs
        ]

    def frame(self, request: InstantRequest) -> SceneFrame:
        """Return the site positions and contacts for the time window that the request selects."""
        frame = frame_of(self._plan, self._sky_at(request.frame[0]), request.frame[0])
        if self.note and self._run.chart.has_orbits:
            places = [
                (p.latitude_deg, p.longitude_deg, p.altitude_km) for p in self._run.chart.places
            ]
            fixed = ecef_km([GroundStation("", *row) for row in np.array(places, dtype=float)])
            knot = np.hstack([fixed / EARTH_RADIUS_KM, np.zeros_like(fixed)])
            frame.knots = knot.astype("<f4").tobytes() * 2
        return frame

    def route(self, request: PairRequest) -> SceneRoute:
        """Return the predicted routes and measured latencies between two nodes during one frame."""
        ends = (request.a, request.b)
        spans = list[RouteSpan]()
        begin = max(request.frame[0], self._start)
        end = min(request.frame[1], self._end)
        edges = (begin, *(at for at in self._outages if begin < at < end), end)
        for window in pairwise(edges) if begin < end else ():
            first, *rest = self._spans(ends, window)
            if spans and first.path and first.path != spans[-1].path:
                first.why = "the timeline broke or restored a node or link"
            spans += first, *rest
        measured = [
            (each.sent_at / SECOND, each.latency_ns / MILLISECOND, each.port == "ping")
            for each in self._outcome.packets
            if each.latency_ns is not None
            and begin <= each.sent_at < end
            and {each.source, each.destination} == set(ends)
        ]
        return SceneRoute(spans, "members", measured[:: 1 + len(measured) // 2_000])

    def _spans(self, ends: tuple[str, str], window: tuple[Instant, Instant]) -> list[RouteSpan]:
        predictor = self._predictor_at(window[0])
        try:
            return predictor.route_spans(predictor.sites_of(*ends), window)
        except InputError as error:  # a user's routing rule failed; still show the run
            return [
                RouteSpan(window[0] / SECOND, window[1] / SECOND, [], None, None, error.message)
            ]

    def pair(self, request: PairRequest) -> PairReasons:
        """Explain why two sites can or cannot link at the requested instant."""
        at = min(max(request.at, self._start), self._end)
        predictor = self._predictor_at(at)
        sites = predictor.sites_of(request.a, request.b)
        sky = self._topology.sky_at(at)
        for name in (self._plan.names[site] for site in sites):
            if sky and name not in sky.names:
                return PairReasons(f"{name} is not in the sky at this time", [], None)
        return predictor.pair_reasons(sites, at)

    def _predictor_at(self, at: Instant) -> PlanPredictor:
        """Return a predictor without the nodes and links that are down at `at`."""
        since = max(change for change in self._outages if change <= at)
        plan = self._outages[since].applied(self._plan, frozenset(self._outcome.nodes))
        return PlanPredictor(plan, self._sky_at(at), self._topology.policy)

    def answers(self) -> list[tuple[Any, Any]]:
        """Precompute the (request, response) pairs that the dashboard needs without a server.

        They cover the scene, the jobs, the frames and the busiest routes. A long run is truncated.
        """
        scene = self.scene(SceneRequest())
        frames = range(
            self._start - self._start % FRAME_NS, max(self._end, self._start + 1), FRAME_NS
        )
        most = max(1, min(EMBEDDED_FRAMES_MAX, EMBEDDED_SITE_FRAMES_MAX // self._plan.n_sites))
        if len(frames) > most:
            scene.end_s = scene.now_s = frames[most] / SECOND
            scene.note = f"This page has only the first part of the run{_view_advice(self._run)}."
        answers: list[tuple[Any, Any]] = [(["/v1/scene", 0, 0], scene), (["/v1/jobs"], self.jobs())]
        for at_s in (begin // SECOND for begin in frames[:most]):
            answers.append((["/v1/scene/frame", at_s], self.frame(InstantRequest(at_s))))
            for ends in scene.routes:
                answers.append(
                    (["/v1/scene/route", at_s, *ends], self.route(PairRequest(at_s, *ends)))
                )
        return answers


def _view_advice(run: SavedRun) -> str:
    """Return a clause with the command that plays the whole run, or "" if none does."""
    if has_unsaved_rule(run.record):
        return ""
    option = " --run-code" if run.record.asked.link.sources else ""
    return f"; meshsim view{option} plays it all"


def _start_alone(run: SavedRun) -> Topology:
    """Build a fallback topology from `map.json`, which has only the links at the start."""
    chart = run.chart
    names = tuple(place.name for place in run.chart.places)
    kinds: list[Kind] = ["ground" if p.kind == "ground" else "satellite" for p in chart.places]
    window = chart.at, chart.at + FRAME_NS
    plan = plan_from_contacts(kinds, [(*pair, *window) for pair in chart.links], 1, window, names)
    return Topology(names, tuple(kinds), plan)
