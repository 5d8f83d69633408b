"""Samples that read only what has changed equal those of a census of every node and link.

The authority for nodes is the census that the drivers of daemons take, and for links it is
`FullTraffic`, which reads all links that ever existed.
"""

from collections.abc import Iterator
from typing import Any

import pytest

from meshd.network.forwarding.neighbours import Neighbours
from meshd.scheduler.power import solar_supply
from meshd.scheduler.power.starting_state import first_state
from protocols.types import Instant, NodeId
from sim.drivers.heap.discrete_event import NodeMesh
from sim.engine.medium import Link
from sim.outcomes.outcome import Outcome, Sample
from sim.outcomes.samples import census_of, planned_pairs, samples_of, snapshot_nodes
from sim.outcomes.traffic import TrafficSampler
from tests.sim.modes.drawn_traffic import run_in

THIN = {"rate_bps": 200e3}
"""A rate at which frames are still being sent when a sample is taken."""

CABLES = [("a", "b"), ("d", "e")]
"""The cables of `MEMBERS`. The first pair also has a contact."""

MEMBERS: dict[str, Any] = {
    "members": ["a", "b", "c", "d", "e"],
    "cables": [{"between": list(ends), **THIN} for ends in CABLES],
    "contacts": [
        {"between": ["a", "b"], "from": "3s", "to": "9s"},
        {"between": ["b", "c"], "to": "12s", **THIN},
        {"between": ["b", "c"], "from": "12s", "to": "20s", "rate_bps": 400e3},
        {"between": ["b", "c"], "from": "24.1s", **THIN},
        {"between": ["a", "c"], "from": "6.1s", "to": "6.2s"},
        {"between": ["c", "d"], **THIN},
    ],
    "duration": "40s",
    "sample_every": "250ms",
    "packets": [{"count": 60, "rate_hz": 2.0, "pairs": [["a", "e"]], "size_bytes": 8_000}],
}
"""Five nodes whose links come, go, change their rate and are often busy."""

JOB = {"from": "a", "to": "b", "shards": 8, "estimate_s": 3.0, "model_bytes": 30_000, "at": "4s"}
"""A job that keeps several nodes busy."""

FAULTS = [
    {"do": "start", "nodes": ["e"], "at": "2s"},
    {"do": "kill", "nodes": ["c"], "at": "8s", "for": "2s"},
    {"do": "pause", "nodes": ["b"], "at": "13s", "for": "12s"},
    {"do": "skew", "nodes": ["e"], "by": "1s", "at": "15s"},
    {"do": "partition", "nodes": ["e"], "at": "17s", "for": "7s"},
    {"do": "disturb", "nodes": ["d"], "rate": 0.3, "corrupt": 0.1, "at": "27s", "for": "4s"},
    {"do": "wipe", "nodes": ["d"], "at": "33s", "for": "1s"},
]
"""Faults that change nodes and links, some of them without any event."""

SHELL: dict[str, Any] = {
    "constellation": "D:8000:55:12/3/1",
    "stations": ["London", "Sydney"],
    "duration": "30s",
    "packets": [{"count": 20, "rate_hz": 1.0, "pairs": [["London", "Sydney"]]}],
}
"""A small constellation with a trickle of packets."""


class FullTraffic(TrafficSampler):
    """A sampler that reads every link, and finds those that are up anew for each sample."""

    def _take_changed(self, now: Instant) -> list[Link]:
        self._up = {
            link.id
            for link in self._links
            if link.id in self._hosts[link.ends[0]].links and link.channel.open_at(now)
        }
        return list(self._links)


def full_census(mesh: NodeMesh, cables: list[tuple[str, str]]) -> Iterator[Sample]:
    world = mesh.world
    hosts = world.hosts_by_index
    planned = planned_pairs(world.plan, cables, world.now)
    nodes = {host.name: host.node for host in hosts if host.node}
    ids = {host.name: host.id for host in hosts}
    snapshots = list(snapshot_nodes(nodes, planned, ids, world.now))
    return samples_of(census_of(snapshots, planned), world.now)


def compared_run(
    monkeypatch: pytest.MonkeyPatch, mode: str, keys: dict[str, Any], skipped: tuple[str, ...] = ()
) -> Outcome:
    """Run a scenario, and compare each of its samples, except the `skipped` metrics."""
    sample_now = NodeMesh.sample_now
    cables = CABLES if "cables" in keys else []
    traffic: list[FullTraffic] = []

    def compare(mesh: NodeMesh) -> None:
        world = mesh.world
        if not traffic:
            interval_ns = mesh._traffic._window_min_ns
            links = world.links.all_links
            traffic.append(FullTraffic(links, world.hosts_by_index, set(), mesh.start, interval_ns))
        sample_now(mesh)
        expected = [*full_census(mesh, cables), *traffic[0].sample(world.now)]
        taken = mesh._log.samples[mesh._log._latest.start :]
        assert [each for each in taken if each.metric not in skipped] == [
            each for each in expected if each.metric not in skipped
        ]

    monkeypatch.setattr(NodeMesh, "sample_now", compare)
    return run_in(mode, keys | {"invariants": False})


def varying(outcome: Outcome) -> set[str]:
    """Return the metrics that took more than one value, and whose comparison thus means much."""
    values = {(each.metric, each.value) for each in outcome.samples}
    first = dict(values)
    return {metric for metric, value in values if value != first[metric]}


@pytest.mark.long
@pytest.mark.parametrize("mode", ["full", "flows", "packets", "paths"])
def test_samples_equal_a_full_census_under_traffic_jobs_and_faults(
    monkeypatch: pytest.MonkeyPatch, mode: str
) -> None:
    jobs = [JOB] if mode in ("full", "flows") else []
    faults = [each for each in FAULTS if jobs or each["do"] in ("start", "kill", "partition")]
    keys = MEMBERS | {"timeline": faults, "jobs": jobs, "node": {"asleep": ["e"]}}
    metrics = varying(compared_run(monkeypatch, mode, keys))
    assert metrics >= {"alive", "links_planned", "links_up", "held", "known_share"}
    assert metrics >= {"traffic_bytes_s", "link_utilisation_mean", "link_utilisation"}
    assert ("shards_held" in metrics) == bool(jobs)


@pytest.mark.long
def test_samples_equal_a_full_census_with_batteries(monkeypatch: pytest.MonkeyPatch) -> None:
    keys = SHELL | {
        "node": {"craft": "odc", "start_charge": 0.8},
        "jobs": [JOB | {"from": "London", "to": "Sydney"}],
        "timeline": [{"do": "kill", "nodes": "holder", "at": "7s", "for": "3s"}],
    }
    metrics = varying(compared_run(monkeypatch, "full", keys))
    assert metrics >= {"alive", "shards_held", "charge_share", "temperature_c"}


@pytest.mark.long
def test_idle_batteries_are_sampled_alike_through_eclipses(monkeypatch: pytest.MonkeyPatch) -> None:
    idle = {"constellation": "D:780:20:2/1/0", "duration": "2h", "sample_every": "2m"}
    outcome = compared_run(monkeypatch, "full", idle | {"node": {"craft": "odc", "roster": "all"}})
    assert varying(outcome) >= {"charge_share", "temperature_c"}


def test_the_starting_charge_is_not_searched_for_each_sample(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    searches: list[object] = []

    def search(*arguments: Any) -> Any:
        searches.append(arguments)
        return first_state(*arguments)

    monkeypatch.setattr(solar_supply, "first_state", search)
    idle = {"constellation": "D:780:20:2/1/0", "duration": "100s", "invariants": False}
    run_in("full", idle | {"node": {"craft": "odc", "roster": "all"}})
    assert 2 <= len(searches) < 20


def test_traffic_that_is_computed_in_bulk_is_sampled(monkeypatch: pytest.MonkeyPatch) -> None:
    keys = SHELL | {"node": {"roster": "all"}}
    outcome = compared_run(monkeypatch, "paths", keys, ("held", "held_max"))
    assert outcome.counters["events"] < 200, "the links and packets must follow from the plan"
    assert "traffic_bytes_s" in varying(outcome)


@pytest.mark.long
def test_samples_follow_nodes_that_wake_and_retire(monkeypatch: pytest.MonkeyPatch) -> None:
    keys = SHELL | {
        "constellation": "D:1200:55:168/12/1",
        "link": {"isl": "lattice"},
        "node": {"whole": "reached", "craft": "odc"},
        "duration": "100s",
        "timeline": [{"do": "kill", "nodes": ["Sydney"], "at": "20s", "for": "3s"}],
    }
    of_the_fleet = ("alive", "links_planned", "links_up", "known_share")
    outcome = compared_run(monkeypatch, "full", keys, of_the_fleet)
    counts = [each.at for each in outcome.samples if each.metric == "charge_share"]
    assert counts.count(outcome.finish) < max(map(counts.count, set(counts)))


def test_a_sample_of_a_mesh_without_events_reads_no_link(monkeypatch: pytest.MonkeyPatch) -> None:
    sample_now = NodeMesh.sample_now
    reads: list[object] = []

    def ready_link(neighbours: Neighbours, node: NodeId) -> None:
        reads.append(node)

    def sample_later_too(mesh: NodeMesh) -> None:
        sample_now(mesh)
        if mesh.now > mesh.start:
            with monkeypatch.context() as patch:
                patch.setattr(Neighbours, "ready_link", ready_link)
                patch.setattr(Link, "sent_bytes", lambda link, side, now: reads.append(link))
                assert mesh._census.take(mesh.now + 1).links_up == 1
                assert len(list(mesh._traffic.sample(mesh.now + 1))) == 3

    monkeypatch.setattr(NodeMesh, "sample_now", sample_later_too)
    pair = {"members": ["a", "b"], "cables": [{"between": ["a", "b"]}]}
    run_in("full", pair | {"duration": "3s", "sample_every": "3s"})
    assert not reads
