"""Shows a run of the emulator on the map and the globe, from the paths that it recorded.

No contact plan is computed and no code of the user runs, so this works on a million satellites and
for any routing rule. The links shown are those that a flow used.
"""

from itertools import pairwise
from pathlib import Path

import numpy as np
from msgspec.structs import replace

from meshd.orbits.contacts.plan import plan_from_contacts
from meshd.orbits.sky import Kind, Sky
from meshd.queries.scene.prediction import frame_of_states
from meshd.queries.scene.schema import (
    InstantRequest,
    PairReasons,
    PairRequest,
    RouteSpan,
    SceneFrame,
    SceneRequest,
    SceneRoute,
    SceneUpdate,
)
from protocols.errors import InputError
from protocols.types import MILLISECOND, SECOND, Instant
from sim.outcomes.flows import busiest_flows, flow_name
from sim.outcomes.outcome import Outcome
from sim.report.map_data import WHOLE_PLACES_MAX
from sim.report.run_folder import SavedRun, catalog_of
from sim.report.run_scene import RunScene
from sim.scenario.schema import LinkRules, Scenario
from sim.scenario.topology import PLAN_MARGIN_NS, Topology, sky_and_policy


def scene_of(run: SavedRun, run_code: bool = False) -> RunScene:
    """Return the scene that plays a run of any driver."""
    return (FlowScene if run.outcome.programs else RunScene)(run, run_code)


def flow_topology(scenario: Scenario, folder: Path, outcome: Outcome) -> Topology:
    """Return the sites of an emulation, with a contact for each link while a flow used it.

    Of a large constellation, it has the satellites on the paths and an even sample of the others.
    """
    sky = None
    names = scenario.members
    kinds: tuple[Kind, ...] = tuple("satellite" for _ in names)
    if not names:
        plain = replace(scenario, link=LinkRules(rules=scenario.link.rules))
        sky = sky_and_policy(plain, folder)[0].sky
        sites = _shown_sites(sky, outcome)
        names = tuple(sky.names[site] for site in sites)
        kinds = tuple(sky.kinds[site] for site in sites)
    index = {name: number for number, name in enumerate(names)}
    uses = sorted(
        (min(index[a], index[b]), max(index[a], index[b]), span.begin, span.finish)
        for span in outcome.paths
        for a, b in pairwise(span.path)
    )
    window = (outcome.start, outcome.finish + PLAN_MARGIN_NS)
    return Topology(names, kinds, plan_from_contacts(kinds, _merged(uses), 1, window, names), sky)


def _shown_sites(sky: Sky, outcome: Outcome) -> list[int]:
    sample = range(0, sky.n_satellites, 1 + sky.n_satellites // WHOLE_PLACES_MAX)
    used = map(sky.index_of, outcome.nodes)
    return sorted({*sample, *used, *range(sky.n_satellites, sky.n_sites)})


def _merged(uses: list[tuple[int, int, int, int]]) -> list[tuple[int, int, int, int]]:
    """Join the overlapping periods of each link, given sorted rows of (a, b, begin, finish)."""
    rows: list[tuple[int, int, int, int]] = []
    for a, b, begin, finish in uses:
        if rows and rows[-1][:2] == (a, b) and begin <= rows[-1][3]:
            rows[-1] = (a, b, rows[-1][2], max(finish, rows[-1][3]))
        else:
            rows.append((a, b, begin, finish))
    return rows


class FlowScene(RunScene):
    """Plays a run of the emulator, with the recorded paths and round-trip times of its flows."""

    def _rebuilt_topology(self, run_code: bool) -> Topology:
        scenario = self._run.record.asked
        if scenario.catalog:
            scenario = replace(scenario, catalog=str(catalog_of(self._run)))
        return flow_topology(scenario, Path(), self._outcome)

    def _busiest_pairs(self) -> list[tuple[str, str]]:
        ends = {flow_name(s.source, s.destination): s for s in self._outcome.paths}
        pairs: dict[frozenset[str], tuple[str, str]] = {}
        for flow in filter(ends.__contains__, busiest_flows(self._outcome.samples)):
            pair = (ends[flow].source, ends[flow].destination)
            pairs.setdefault(frozenset(pair), pair)
        return list(pairs.values())

    def scene(self, request: SceneRequest) -> SceneUpdate:
        """Return the run's time span and states, with a note if not all satellites are shown."""
        scene = super().scene(request)
        sky = self._topology.sky
        if sky is not None and sky.n_sites > self._plan.n_sites:
            scene.note = f"Only a sample of the {sky.n_satellites:,} satellites is shown."
        return scene

    def frame(self, request: InstantRequest) -> SceneFrame:
        """Return the positions of the sites shown, and the links that flows used."""
        sky = self._topology.sky
        plan = self._plan
        if sky is None or sky.n_sites == plan.n_sites:
            return super().frame(request)
        sites = [sky.index_of(name) for name in plan.names]
        states = np.array([each[:, sites] for each in sky.states_at(np.array(request.frame))])
        contacts = np.column_stack([plan.a, plan.b, plan.begin, plan.finish]).astype(np.int64)
        span = (request.frame[0], plan.end)
        return frame_of_states(span, plan.names, plan.kinds.count("satellite"), states, contacts)

    def route(self, request: PairRequest) -> SceneRoute:
        """Return the paths and the measured round-trip times of a flow during one frame."""
        begin = max(request.frame[0], self._start)
        end = min(request.frame[1], self._end)
        spans = []
        covered = begin
        for each in self._outcome.paths:
            is_ours = (each.source, each.destination) == (request.a, request.b)
            if is_ours and each.begin < end and each.finish > begin:
                spans += _idle(covered, each.begin)
                covered = min(each.finish, end)
                rtt_ms = 2 * each.delay_ns / MILLISECOND if each.path else None
                why = "the flow took this path from then on" if each.path else "there was no route"
                times = (max(each.begin, begin) / SECOND, covered / SECOND)
                spans.append(RouteSpan(*times, list(each.path), rtt_ms, rtt_ms, why))
        flow = flow_name(request.a, request.b)
        measured = [
            (sample.at / SECOND, sample.value, True)
            for sample in self._outcome.samples
            if sample.subject == flow and sample.metric == "rtt_ms" and begin <= sample.at < end
        ]
        spans += _idle(covered, end)
        return SceneRoute(spans, "members", measured[:: 1 + len(measured) // 2_000])

    def pair(self, request: PairRequest) -> PairReasons:
        """Refuse to explain a link, since the run knows nothing of those that it did not use."""
        raise InputError("bad-run", "a run of the emulator records only the links that it used")


def _idle(begin: Instant, finish: Instant) -> list[RouteSpan]:
    """Return the span of a period in which a flow had no recorded path, if it is not empty."""
    why = "no program sent packets between these sites"
    return [RouteSpan(begin / SECOND, finish / SECOND, [], None, None, why)] * (begin < finish)
