"""API handlers that supply a running daemon's dashboard with the data it draws."""

import zlib
from collections import Counter
from collections.abc import Iterable, Iterator
from functools import partial
from itertools import pairwise
from pathlib import Path

from msgspec.structs import replace

from meshd.daemon.context import DaemonContext
from meshd.daemon.handlers.events import EventLog
from meshd.daemon.handlers.nodes import known_loads, links_down, queue_waits_ns
from meshd.daemon.handlers.power import own_supply
from meshd.daemon.handlers.routes import RoutesApi
from meshd.daemon.health import rarest_problems
from meshd.daemon.work_log import WorkLog
from meshd.node.requests.job_admission import drained_nodes
from meshd.queries.predictor import Pair, Predictor
from meshd.queries.scene.schema import (
    FrameRequest,
    PairReasons,
    PairRequest,
    RouteSpan,
    SceneEvent,
    SceneFrame,
    SceneLink,
    SceneNode,
    SceneProblem,
    SceneRequest,
    SceneRoute,
    SceneState,
    SceneUpdate,
    ShardBar,
    WaitingRoute,
)
from meshd.scheduler.jobs.holder.held_shard import RunState
from meshd.scheduler.jobs.job_ids import parse_id
from meshd.scheduler.placement.constraints import advertised_by
from meshd.scheduler.power.spacecraft import ZERO_CELSIUS_K
from protocols.gpus import gpus_in
from protocols.types import MILLISECOND, SECOND, Instant, LinkId, NodeId

BARS_AT_ONCE = 10_000
"""Maximum number of shard runs (bars on the dashboard's timeline) in one scene update."""

PROBLEMS_SHOWN = 200
"""Maximum number of problems of nodes in one scene update."""

ROUTES_SHOWN = 6
"""Maximum number of pairs of endpoints that the dashboard suggests for drawing routes."""


class SceneApi:
    """The handlers for the dashboard's `/v1/scene` requests.

    Everything is computed on request except the shard history, which is recorded continuously.
    """

    def __init__(self, context: DaemonContext, routes: RoutesApi, events: EventLog) -> None:
        self._context = context
        self._predictions = routes.predictions
        self._events = events
        self._node = context.node
        self._router = context.node.router
        self._cluster = context.node.cluster
        self.work = WorkLog(context)
        self._counted: tuple[Instant, dict[tuple[NodeId, NodeId, LinkId], int]] = (0, {})
        self._rates: dict[tuple[NodeId, NodeId], float] = {}

    def scene(self, request: SceneRequest) -> SceneUpdate:
        """Return the current nodes and links, and the events and shard runs since the given
        cursors.
        """
        context = self._context
        keys = self._keys()
        now = context.clock.now()
        config = context.config
        history = self.work.history()
        bars = history.since(request.shards)
        has_more = len(bars) > BARS_AT_ONCE
        bars = bars[:BARS_AT_ONCE]
        events, count = self._events.marks_since(request.events)
        faults = sorted(
            (sorted(self._key(keys, node) for node in fault.ends), fault.describe())
            for fault in context.laboratory.state.faults
        )
        update = SceneUpdate(
            title=config.constellation or ", ".join(Path(file).name for file in config.catalog),
            me=keys.get(context.me, context.me),
            start_s=context.started_at / SECOND,
            now_s=now / SECOND,
            end_s=now / SECOND,
            speed=context.clock.speed,
            sky="",
            has_orbits=context.plan_source is not None,
            has_passes=bool(context.site) and context.plan_source is not None,
            routes=self._suggested(keys),
            states=[SceneState(now / SECOND, list(self._nodes(keys, now)), self._links(keys))],
            events=[self._with_names(event, keys) for event in events],
            shards=[_shown(bar, keys) for bar in bars],
            cursors=SceneRequest(count, bars[-1].version if has_more else history.version),
            has_more=has_more,
            waits=self.work.waits(),
            faults=[ends for ends, _ in faults] if context.takes_faults else None,
            fault_kinds=[kind for _, kind in faults],
        )
        update = self._predictions.complete(self._with_problems(update, keys))
        return replace(update, sky=update.sky + self._pending_key(now)) if update.sky else update

    def _with_problems(self, update: SceneUpdate, keys: dict[NodeId, str]) -> SceneUpdate:
        health = self._node.health
        view = health.view(self._context.clock.now())
        problems = [
            SceneProblem(
                node=keys.get(node) or self._former_key(node) or health.name_of(node),
                code=each.code,
                message=each.message,
                advice=each.advice,
                age_s=each.age_s,
                witness=each.witness,
            )
            for node, each in rarest_problems(self._context, view, PROBLEMS_SHOWN)
        ]
        return replace(update, problems=problems, troubled=len(view))

    def _pending_key(self, now: Instant) -> str:
        """Return a fingerprint of the pending changes to the sky, which later frames show."""
        source = self._context.plan_source
        if source is None or all(at <= now for at in source.updates.instants):
            return ""
        versions = [each.order for each in source.updates.versions]
        updates = [
            (each.at, each.words[-1:], len(each.elements)) for each in source.updates.updates
        ]
        return f" {zlib.crc32(repr((versions, updates)).encode()):08x}"

    def _keys(self) -> dict[NodeId, str]:
        """Return the key that identifies each node on the dashboard: its site, or else its name.

        A name that is empty, shared by several nodes or equal to a site's name gets the last six
        characters of the node's id appended. A living node keeps a name whose other bearers are
        gone.
        """
        directory = self._cluster.directory
        keys = {node: member.presence.site for node, member in directory.members.items()}
        placeless = {node: directory.name_of(node) for node in keys if directory.site(node) is None}
        counts = Counter(placeless.values())
        living = Counter(name for node, name in placeless.items() if not directory.is_gone(node))
        for node, name in placeless.items():
            is_shared = (counts if directory.is_gone(node) else living)[name] > 1
            is_taken = is_shared or self._cluster.geometry.site_of(name) is not None
            keys[node] = f"{name} {node[-6:]}" if is_taken or not name else name
        return keys

    def _key(self, keys: dict[NodeId, str], node: NodeId) -> str:
        """Return a node's key, or its name if a fault keeps this daemon from hearing of it."""
        names = self._context.laboratory.state.names
        known = keys.get(node) or names.get(node) or self._former_key(node)
        return known or self._cluster.directory.name_of(node)

    def _former_key(self, node: NodeId) -> str:
        """Return the key of a removed member, whose name may have a new bearer, or else ""."""
        name = self._cluster.directory.former_names.get(node)
        return f"{name} {node[-6:]}" if name else ""

    def _with_names(self, event: SceneEvent, keys: dict[NodeId, str]) -> SceneEvent:
        """Replace the ids of nodes that were no members at the time of an event with their keys."""
        words = map(NodeId, event.text.split(" "))
        named = (keys.get(word) or self._former_key(word) or word for word in words)
        return replace(event, text=" ".join(named))

    def _suggested(self, keys: dict[NodeId, str]) -> list[tuple[str, str]]:
        """Return the pairs of endpoints whose routes the dashboard offers, preferring ground
        stations.
        """
        source = self._context.plan_source
        me = keys.get(self._context.me, "")
        sky = source.at(self._context.clock.now()).sky if source else None
        places = [station.name for station in sky.stations] if sky else []
        places = places if places[1:] else [me, *places, *sorted(keys.values())]
        first = me if me in places else places[0]
        return [(first, other) for other in dict.fromkeys(places) if other != first][:ROUTES_SHOWN]

    def _nodes(self, keys: dict[NodeId, str], now: Instant) -> Iterator[SceneNode]:
        membership = self._node.membership
        beacons = known_loads(self._context, now)
        drained = drained_nodes(self._context)
        behind = {each.node for each in self._node.sky.behind(now)}
        for node, key in keys.items():
            row = SceneNode(
                key,
                membership.verdict(node) or "alive",
                self._cluster.directory.name_of(node),
                node,
            )
            row.drained = node in drained
            row.behind = node in behind
            row.gpus, row.gpu_memory_mb = gpus_in(advertised_by(self._cluster, node))
            if row.state != "alive":
                row.accusers = sorted(keys.get(n, n) for n in membership.suspecting(node, now))
            if node == self._context.me:
                self._add_own_load(row, now)
            elif node in beacons:
                beacon = beacons[node][0]
                row.slots = beacon.slots
                row.used = beacon.running
                row.allocated = beacon.running + beacon.queued
                if beacon.power is not None:
                    row.reserve = beacon.power.charge / 100
                    row.temperature_c = round(beacon.power.temperature_k - ZERO_CELSIUS_K)
            yield row

    def _add_own_load(self, row: SceneNode, now: Instant) -> None:
        states = Counter(run.state for run in self._node.scheduler.runner.held.values())
        row.slots = self._context.config.slots
        row.used = states[RunState.RUNNING]
        row.allocated = row.used + states[RunState.QUEUED] + states[RunState.FETCHING]
        if power := own_supply(self._node, now):
            row.charge = round(power.charge, 2)
            row.temperature_c = round(power.temperature_k - ZERO_CELSIUS_K)

    def _links(self, keys: dict[NodeId, str]) -> list[SceneLink]:
        links: dict[tuple[str, str], SceneLink] = {}
        key = partial(self._key, keys)

        def link(*ends: NodeId) -> SceneLink:
            a, b = sorted(map(key, ends))
            return links.setdefault((a, b), SceneLink(a, b))

        overlay = self._router.overlay
        neighbours = self._node.neighbours
        node_at = {vertex: node for node, vertex in self._router.node_index.vertex.items()}
        reports: Counter[tuple[str, str]] = Counter()
        for vertex, peers in overlay.standing.items():
            for peer, delay_ns in peers:
                row = link(node_at[vertex], node_at[peer])
                reports[row.a, row.b] += 1
                row.standing = True
                row.rtt_ms = round(2 * delay_ns / MILLISECOND, 1)
        faults = self._context.laboratory.link_faults()
        for pair, fault in faults.items():
            link(*pair).fault = fault
        for pair in self._expected_standing(faults):
            row = link(*pair)
            if reports[row.a, row.b] < 2:  # An end that is cut off cannot withdraw its report.
                row.standing = row.failed = True
                row.rtt_ms = None
        for a, b in overlay.dead:
            link(node_at[a], node_at[b]).failed = True
        for each in neighbours.view():
            if (measured_ns := neighbours.measured_delay_ns(each.link)) is not None:
                link(self._context.me, each.node).rtt_ms = round(2 * measured_ns / MILLISECOND, 1)
        for ends, rate in self._traffic().items():
            link(*ends).bytes_s = float(f"{rate:.2g}")
        for (sender, receiver), wait_ns in queue_waits_ns(self._context).items():
            link(sender, receiver).full_ms[key(sender)] = float(f"{wait_ns / MILLISECOND:.2g}")
        return list(links.values())

    def _expected_standing(
        self, faulty: Iterable[frozenset[NodeId]]
    ) -> Iterator[frozenset[NodeId]]:
        """Yield the ends of the standing links that are drawn even while they are down.

        They are this node's own, those with an injected fault, and the cables of silent nodes.
        """
        context = self._context
        for down in links_down(context, context.clock.now()):
            yield frozenset((context.me, NodeId(down.node)))
        yield from (ends for ends in faulty if None in map(self._cluster.directory.site, ends))
        for cable in context.laboratory.state.cables:
            if any(map(self._node.membership.verdict, cable.ends)):
                yield frozenset(cable.ends)

    def _traffic(self) -> dict[tuple[NodeId, NodeId], float]:
        """Return the bytes per real second on each link of this process's daemons.

        The rates are averaged since the previous sample, which all dashboard pages share.
        """
        now = self._context.clock.real()
        (then, before) = self._counted
        if abs(now - then) > SECOND // 2:
            counts = {
                (node, info.node, info.link): info.bytes_in + info.bytes_out
                for node, links in self._context.laboratory.links.items()
                for info in links.peers()
            }
            self._counted = now, counts
            self._rates = {
                key[:2]: (count - before.get(key, count)) * SECOND / abs(now - then)
                for key, count in counts.items()
            }
        return self._rates

    # --- predictions ----------------------------------------------------------------------------

    async def frame(self, request: FrameRequest) -> SceneFrame:
        """Return the orbits and contacts for the five-minute frame that contains an instant."""
        return await self._predictions.frame(request)

    async def route(self, request: PairRequest) -> SceneRoute:
        """Return the routes between two sites or nodes during a five-minute frame."""
        window = (request.at, request.at + MILLISECOND) if request.brief else request.frame

        def predict(predictor: Predictor, sites: Pair) -> SceneRoute:
            return SceneRoute(predictor.route_spans(sites, window), predictor.basis)

        if route := self._over_standing_links(request):
            return route
        return await self._predictions.consult(window, (request.a, request.b), predict)

    def _over_standing_links(self, request: PairRequest) -> SceneRoute | None:
        """Return the router's own route between two nodes if the contact plan cannot predict it.

        That is the case if the route uses a standing link or an endpoint has no site. Otherwise the
        result is None.
        """
        router = self._router
        keys = self._keys()
        at = max(self._context.clock.now(), request.frame[0])
        nodes = {key: node for node, key in keys.items()}
        if request.a not in nodes or request.b not in nodes:
            return None
        a = nodes[request.a]
        b = nodes[request.b]
        there = router.predict(a, b, at)
        back = router.predict(b, a, there.arrive) if there else None
        vertices = (
            router.node_index.vertex.get(node, -1) for node in (there.path if there else ())
        )
        standing = any(v in dict(router.overlay.standing.get(u, ())) for u, v in pairwise(vertices))
        if not standing and None not in (
            self._cluster.directory.site(a),
            self._cluster.directory.site(b),
        ):
            return None
        begin_s, finish_s = (edge / SECOND for edge in request.frame)
        span = RouteSpan(
            begin_s, finish_s, [], None, None, "no chain of links that are up joins them"
        )
        path = [keys.get(node, node) for node in there.path] if there else []
        if there is not None and there.wait_ns:
            span.waiting = WaitingRoute.of(path, (hop.depart for hop in there.hops), there.arrive)
        elif there is not None and back is not None:
            span.path = path
            span.why = ""
            span.rtt_ms = span.rtt_end_ms = (back.arrive - at) / MILLISECOND
        return SceneRoute([span], "standing")

    async def pair(self, request: PairRequest) -> PairReasons:
        """Explain why two sites are or are not linked at an instant."""
        return await self._predictions.consult(
            request.frame,
            (request.a, request.b),
            lambda predictor, sites: predictor.pair_reasons(sites, request.at),
        )


def _shown(bar: ShardBar, keys: dict[NodeId, str]) -> ShardBar:
    """Return a bar with its node's key, and with the id that all attempts at its job share."""
    return replace(bar, job=parse_id(bar.job).first, node=keys.get(NodeId(bar.node), bar.node))
