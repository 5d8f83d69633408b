"""The Prometheus metrics of a daemon."""

from collections import Counter
from collections.abc import Iterator, Mapping
from typing import get_args

from prometheus_client import CollectorRegistry, ProcessCollector, generate_latest
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    Metric,
)
from prometheus_client.registry import Collector

from meshd.daemon.api.schema.passes import PassOutcome
from meshd.daemon.applications.loader import Applications
from meshd.daemon.context import DaemonContext
from meshd.daemon.handlers.events import EventLog
from meshd.daemon.handlers.gpus import gpu_metrics
from meshd.daemon.handlers.link_totals import LinkTotals, saved_bytes
from meshd.daemon.handlers.nodes import queue_waits_ns
from meshd.daemon.handlers.power import own_supply
from meshd.daemon.handlers.resident_gauges import resident_gauges
from meshd.daemon.health import GROUPS_MAX, rarest_problems
from meshd.daemon.pass_log import PassLog
from meshd.daemon.sky_health import expiring_orbits
from meshd.host.adapters.libp2p.links import Libp2pLinks
from meshd.host.adapters.store import Store
from meshd.scheduler.jobs.holder.held_shard import RunState
from meshd.scheduler.jobs.states import JobStatus
from meshd.scheduler.power.spacecraft import ZERO_CELSIUS_K
from protocols.types import SECOND

SATELLITES_NAMED_MAX = 20
"""Maximum number of satellites that have a series of their own, to bound a scrape's size."""

PROBLEMS_NAMED_MAX = 1_000
"""Maximum number of problems of nodes that have a series of their own."""


class MetricsCollector(Collector):
    """A Prometheus collector that reads the daemon's state at each scrape.

    Between scrapes it only adds up the traffic of links that end. No series of a counter falls or
    vanishes while the daemon runs.
    """

    def __init__(
        self,
        context: DaemonContext,
        links: Libp2pLinks,
        store: Store,
        events: EventLog,
        applications: Applications,
        passes: PassLog,
    ) -> None:
        self._passes = passes
        self._store = store
        self._applications = applications
        self._context = context
        self._open_links = links
        self._events = events
        self._traffic = LinkTotals(context.names.name_of)
        links.on_link_ended = self._traffic.on_link_ended
        self._registry = CollectorRegistry()
        self._registry.register(self)
        ProcessCollector(registry=self._registry)

    def text(self) -> str:
        """Return all metrics in the Prometheus text format, version 0.0.4."""
        return generate_latest(self._registry).decode()

    def collect(self) -> Iterator[Metric]:
        yield from self._node()
        yield from self._sky()
        yield from self._problems()
        yield from self._storage()
        yield from self._links()
        yield from self._full_links()
        yield self._pass_counts()
        yield from self._packets()
        yield from self._work()
        yield from self._power()
        yield from gpu_metrics(self._context.gpus.states)
        programs = self._context.node.residents.views(self._context.clock.now())
        yield from resident_gauges(programs, self._context.names.name_of)
        for application in self._applications.all:
            yield from application.metrics()

    def _node(self) -> Iterator[Metric]:
        context = self._context
        node = self._context.node
        identity = GaugeMetricFamily(
            "meshd_info", "Always 1; the labels identify this node.", labels=("id", "name", "site")
        )
        identity.add_metric((context.me, node.config.name, context.site), 1.0)
        yield identity
        now = context.clock.now()
        yield _gauge(
            "meshd_mission_time_seconds",
            "Current mission time, in seconds since the Unix epoch.",
            now / SECOND,
        )
        yield _gauge(
            "meshd_members",
            "Nodes known to this daemon, including itself.",
            len(node.cluster.directory.members),
        )
        plan = node.router.plan
        if plan is not None:
            yield _gauge(
                "meshd_plan_contacts", "Contacts in the current contact plan.", plan.n_contacts
            )
            ends = plan.end / SECOND
            yield _gauge(
                "meshd_plan_end_seconds",
                "End of the current contact plan, in seconds since the Unix epoch.",
                ends,
            )
        handled = context.driver.handled
        yield _counter("meshd_events_handled", "Events that the node has handled.", handled)
        commits = self._store.transactions
        yield _counter("meshd_store_commits", "Transactions committed to the store.", commits)
        events = CounterMetricFamily(
            "meshd_told", "Events reported by `meshd events`, by event name.", labels=("event",)
        )
        for event, count in sorted(self._events.counts.items()):
            events.add_metric((event,), count)
        yield events

    def _sky(self) -> Iterator[Metric]:
        source = self._context.plan_source
        now = self._context.clock.now()
        found = expiring_orbits(source, now) if source else []
        expired = sum(each.at <= now for each in found)
        yield _labelled(
            "meshd_orbits_running_out",
            "Satellites whose elements or ephemeris have `expired`, or are `expiring` in a day.",
            "state",
            {"expired": expired, "expiring": len(found) - expired},
        )
        yield _labelled(
            "meshd_orbit_expiry_seconds",
            "Time at which an orbit runs out, in seconds since the Unix epoch, for the first "
            "20 satellites of `meshd_orbits_running_out`. `meshd elements` "
            "renews it.",
            "satellite",
            {each.name: each.at / SECOND for each in found[:SATELLITES_NAMED_MAX]},
        )
        behind = self._context.node.sky.behind(now)
        in_effect = sum(each.is_in_effect for each in behind)
        yield _labelled(
            "meshd_nodes_behind",
            "Nodes that lack a version of the sky, which is `in-effect` or still `pending`.",
            "version",
            {"in-effect": in_effect, "pending": len(behind) - in_effect},
        )

    def _links(self) -> Iterator[Metric]:
        context = self._context
        ready = sum(neighbour.ready for neighbour in context.node.neighbours.view())
        yield _gauge("meshd_links_ready", "Links that are up.", ready)
        missing = len(context.node.router.missing_neighbours)
        yield _gauge(
            "meshd_links_missing",
            "Links in the contact plan that should be up but are not.",
            missing,
        )
        frames = CounterMetricFamily(
            "meshd_link_frames",
            "Frames exchanged with each peer, including on links that have ended.",
            labels=("peer", "direction"),
        )
        sizes = CounterMetricFamily(
            "meshd_link_bytes",
            "Bytes exchanged with each peer, including on links that have ended.",
            labels=("peer", "direction"),
        )
        for info in self._open_links.peers():
            self._traffic.update(info)
        for peer, totals in self._traffic.by_peer.items():
            for direction in ("in", "out"):
                frames.add_metric((peer, direction), totals[f"frames_{direction}"])
                sizes.add_metric((peer, direction), totals[f"bytes_{direction}"])
        yield frames
        yield sizes

    def _full_links(self) -> Iterator[Metric]:
        waits_ns = queue_waits_ns(self._context)
        own = sum(sender == self._context.me for sender, _ in waits_ns)
        yield _labelled(
            "meshd_links_full",
            "Links whose queue persists: this node's own, and far ones that its packets have met.",
            "where",
            {"own": own, "far": len(waits_ns) - own},
        )
        yield _gauge(
            "meshd_queue_wait_seconds",
            "Longest time that a packet of this node waits for one full link; 0 if none is full.",
            max(waits_ns.values(), default=0) / SECOND,
        )

    def _pass_counts(self) -> Metric:
        passes = CounterMetricFamily(
            "meshd_passes",
            "Passes of this node that are over, by the outcome that `meshd links --past` shows.",
            labels=("outcome",),
        )
        for outcome in get_args(PassOutcome):
            if outcome != "in-progress":
                passes.add_metric((outcome,), self._passes.counts[outcome])
        return passes

    def _packets(self) -> Iterator[Metric]:
        context = self._context
        node = self._context.node
        held = node.forwarder.view()
        yield _gauge(
            "meshd_packets_held",
            "Packets in custody, which the next hop has not accepted yet.",
            len(held),
        )
        size = sum(len(custody.packet.payload) for custody in held)
        yield _gauge("meshd_packets_held_bytes", "Payload bytes of packets in custody.", size)
        waits = context.driver.inbox_full
        yield _counter(
            "meshd_inbox_full",
            "Times that reading from a link paused because the node had a backlog.",
            waits,
        )
        sending = len(node.letters.outbox.view())
        yield _gauge("meshd_letters_sending", "Outgoing letters not yet delivered.", sending)
        unread = node.letters.mailbox.ports()
        yield _labelled(
            "meshd_letters_unread",
            "Received letters waiting in the mailbox, by port.",
            "port",
            unread,
        )

    def _storage(self) -> Iterator[Metric]:
        blobs = self._context.blobs
        pins = self._context.node.blobs.pins
        yield _gauge("meshd_blob_bytes", "Bytes used in the blob store.", blobs.bytes_used)
        yield _gauge(
            "meshd_blob_bytes_max", "Capacity of the blob store in bytes.", blobs.bytes_max
        )
        yield _gauge(
            "meshd_blob_bytes_pinned",
            "Bytes in the blob store that are in use, so that eviction cannot free them.",
            pins.size_bytes,
        )
        yield _counter(
            "meshd_blobs_damaged", "Stored blobs that were found damaged.", pins.damaged_count
        )
        yield _gauge(
            "meshd_blobs_lost",
            "Damaged blobs that are still needed and have not been repaired.",
            len(pins.lost),
        )
        sent, received = saved_bytes(self._context.node)
        about = "Bytes that compression and differences have saved in"
        yield _counter("meshd_saved_sent_bytes", f"{about} sending.", sent)
        yield _counter("meshd_saved_received_bytes", f"{about} receiving.", received)

    def _problems(self) -> Iterator[Metric]:
        health = self._context.node.health
        view = health.view(self._context.clock.now())
        counts = Counter(each.code for known in view.values() for each in known)
        yield _labelled(
            "meshd_nodes_with_problem",
            "Nodes that have each kind of problem by their latest reports, including this one.",
            "code",
            dict(counts.most_common(GROUPS_MAX)),
        )
        occurrences = GaugeMetricFamily(
            "meshd_node_problem",
            "A node's problem: 1 for a lasting one, or how often a one-off event has occurred. "
            "At most 1,000 are listed, those of the rarest kinds first.",
            labels=("node", "code"),
        )
        ages = GaugeMetricFamily(
            "meshd_node_problem_age_seconds",
            "Age of the latest report of each problem in `meshd_node_problem`.",
            labels=("node", "code"),
        )
        names = Counter(map(health.name_of, view))
        for node, each in rarest_problems(self._context, view, PROBLEMS_NAMED_MAX):
            name = health.name_of(node)
            labels = (name if names[name] == 1 else f"{name} {node}", each.code)
            occurrences.add_metric(labels, each.count or 1)
            ages.add_metric(labels, each.age_s)
        yield occurrences
        yield ages

    def _work(self) -> Iterator[Metric]:
        scheduler = self._context.node.scheduler
        states = [run.state for _, run in scheduler.runner.view()]
        held = {state.value: states.count(state) for state in RunState}
        yield _labelled(
            "meshd_shards_held", "Shards assigned to this node, by run state.", "stage", held
        )
        status = [job.row.status for job in scheduler.catalogue.led.values()]
        jobs = {each.value: status.count(each) for each in JobStatus}
        yield _labelled("meshd_jobs", "Jobs that this node coordinates, by status.", "status", jobs)
        yield _gauge(
            "meshd_slots",
            "Maximum number of shards that this node runs at once.",
            self._context.config.slots,
        )

    def _power(self) -> Iterator[Metric]:
        """Yield the battery, temperature and sunlight metrics; a node on mains power has none."""
        power = own_supply(self._context.node, self._context.clock.now())
        if power is None:
            return
        yield _gauge("meshd_battery_charge", "Battery charge, from 0 to 1.", power.charge)
        yield _gauge(
            "meshd_battery_floor",
            "Battery charge, from 0 to 1, below which no work is scheduled.",
            power.floor,
        )
        heat = power.temperature_k - ZERO_CELSIUS_K
        yield _gauge(
            "meshd_temperature_celsius", "Temperature of the computers and radiator.", heat
        )
        yield _gauge(
            "meshd_throttle_speed",
            "Fraction of full speed that thermal throttling allows.",
            power.speed,
        )
        yield _gauge("meshd_sunlit", "1 in sunlight, 0 in shadow.", power.sunlit)


def _gauge(name: str, about: str, value: float) -> Metric:
    return GaugeMetricFamily(name, about, value)


def _counter(name: str, about: str, value: float) -> Metric:
    return CounterMetricFamily(name, about, value)


def _labelled(name: str, about: str, label: str, values: Mapping[str, float]) -> Metric:
    """Build a gauge with one label, which has a sample for each entry of `values`."""
    family = GaugeMetricFamily(name, about, labels=(label,))
    for value, amount in sorted(values.items()):
        family.add_metric((value,), amount)
    return family
