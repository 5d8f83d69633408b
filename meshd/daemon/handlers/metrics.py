"""What a daemon measures of itself, as Prometheus reads it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from itertools import product

from prometheus_client import CollectorRegistry, ProcessCollector, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from meshd.adapters.libp2p.links import Libp2pLinks
from meshd.daemon.context import DaemonContext
from meshd.daemon.handlers.events import EventLog
from meshd.daemon.handlers.power import own_supply
from meshd.jobs.shard_runner import RunState
from meshd.jobs.states import JobStatus
from meshd.power.spacecraft import ZERO_CELSIUS_K
from protocols.types import SECOND, NodeId


class MetricsCollector(Collector):
    """Reads frozen views at each scrape: nothing is counted twice, and idle costs nothing."""

    def __init__(self, context: DaemonContext, links: Libp2pLinks, events: EventLog) -> None:
        self._context = context
        self._open_links = links
        self._events = events
        self._names = context.names
        self._registry = CollectorRegistry()
        self._registry.register(self)
        ProcessCollector(registry=self._registry)

    def text(self) -> str:
        """All of them, in the text format 0.0.4."""
        return generate_latest(self._registry).decode()

    def collect(self) -> Iterator[Metric]:
        yield from self._node()
        yield from self._links()
        yield from self._packets()
        yield from self._work()
        yield from self._power()

    def _node(self) -> Iterator[Metric]:
        context = self._context
        node = self._context.node
        identity = GaugeMetricFamily("meshd_info", "This node.", labels=("id", "name", "site"))
        identity.add_metric((context.me, node.config.name, context.site), 1.0)
        yield identity
        now = context.clock.now()
        yield _gauge("meshd_mission_time_seconds", "Mission time, Unix epoch.", now / SECOND)
        yield _gauge("meshd_members", "Nodes known.", len(node.router.members))
        plan = node.router.plan
        if plan is not None:
            yield _gauge("meshd_plan_contacts", "Contacts of the plan.", plan.n_contacts)
            ends = plan.end / SECOND
            yield _gauge("meshd_plan_end_seconds", "Where the plan ends, Unix epoch.", ends)
        handled = context.driver.handled
        yield _counter("meshd_events_handled", "Events the node has handled.", handled)
        commits = context.store.transactions
        yield _counter("meshd_store_commits", "Transactions of the store.", commits)
        events = CounterMetricFamily("meshd_told", "Rows of `meshd events`.", labels=("event",))
        for event, count in sorted(self._events.counts.items()):
            events.add_metric((event,), count)
        yield events

    def _links(self) -> Iterator[Metric]:
        context = self._context
        ready = sum(neighbour.ready for neighbour in context.node.neighbours.view())
        yield _gauge("meshd_links_ready", "Links that are up.", ready)
        missing = len(context.node.router.missing_neighbours)
        yield _gauge("meshd_links_missing", "Planned links that are not there.", missing)
        frames = CounterMetricFamily(
            "meshd_link_frames", "Frames over links that are up.", labels=("peer", "direction")
        )
        sizes = CounterMetricFamily(
            "meshd_link_bytes", "Bytes over links that are up.", labels=("peer", "direction")
        )
        by_node: dict[NodeId, list[tuple[int, ...]]] = {}
        for info in self._open_links.peers():  # two, where both ends have dialled
            counts = info.frames_in, info.frames_out, info.bytes_in, info.bytes_out
            by_node.setdefault(info.node, []).append(counts)
        names = Counter(map(self._names.name_of, by_node))
        for node, links in by_node.items():
            name = self._names.name_of(node)
            peer = name if names[name] == 1 else f"{name} {node}"
            for column, (family, direction) in enumerate(product((frames, sizes), ("in", "out"))):
                family.add_metric((peer, direction), sum(link[column] for link in links))
        yield frames
        yield sizes

    def _packets(self) -> Iterator[Metric]:
        context = self._context
        node = self._context.node
        held = node.forwarder.view()
        yield _gauge("meshd_packets_held", "Packets in custody.", len(held))
        size = sum(len(custody.packet.payload) for custody in held)
        yield _gauge("meshd_packets_held_bytes", "Payload bytes of packets in custody.", size)
        waits = context.driver.inbox_full
        yield _counter("meshd_inbox_full", "Times that a link had to wait for the inbox.", waits)
        sending = len(node.letters.outbox.view())
        yield _gauge("meshd_letters_sending", "Letters posted and not delivered.", sending)
        unread = node.letters.mailbox.ports()
        yield _labelled("meshd_letters_unread", "Letters not taken yet.", "port", unread)
        yield _gauge("meshd_blob_bytes", "Bytes of blobs kept.", context.blobs.bytes_used)
        yield _gauge(
            "meshd_blob_bytes_max", "Bytes of blobs that may be kept.", context.blobs.bytes_max
        )

    def _work(self) -> Iterator[Metric]:
        scheduler = self._context.node.scheduler
        states = [run.state for _, run in scheduler.runner.view()]
        held = {state.value: states.count(state) for state in RunState}
        yield _labelled("meshd_shards_held", "Shards held here, by stage.", "stage", held)
        status = [view.row.status for view in scheduler.coordinator.view()]
        jobs = {each.value: status.count(each) for each in JobStatus}
        yield _labelled("meshd_jobs", "Jobs accepted here, by status.", "status", jobs)
        yield _gauge("meshd_slots", "Shards run at once.", self._context.config.slots)

    def _power(self) -> Iterator[Metric]:
        """None of these on mains power."""
        power = own_supply(self._context.node, self._context.clock.now())
        if power is None:
            return
        yield _gauge("meshd_battery_charge", "Share of the battery, 0 to 1.", power.charge)
        yield _gauge(
            "meshd_battery_floor",
            "Share of the battery below which no work is planned.",
            power.floor,
        )
        heat = power.temperature_k - ZERO_CELSIUS_K
        yield _gauge("meshd_temperature_celsius", "Of computers and radiator.", heat)
        yield _gauge("meshd_throttle_speed", "Share of full speed, for heat.", power.speed)
        yield _gauge("meshd_sunlit", "1 in the Sun, 0 in the dark.", power.sunlit)


def _gauge(name: str, about: str, value: float) -> Metric:
    return GaugeMetricFamily(name, about, value)


def _counter(name: str, about: str, value: float) -> Metric:
    return CounterMetricFamily(name, about, value)


def _labelled(name: str, about: str, label: str, values: Mapping[str, float]) -> Metric:
    family = GaugeMetricFamily(name, about, labels=(label,))
    for value, amount in sorted(values.items()):
        family.add_metric((value,), amount)
    return family
