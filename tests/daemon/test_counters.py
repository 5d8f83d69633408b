"""Tests that every Prometheus counter only grows while a daemon runs, in bounded series."""

import pytest
from prometheus_client.parser import text_string_to_metric_families

from meshd.apps.serving.logic.chat_statistics import (
    MODELS_NAMED_MAX,
    OUTCOMES_NAMED_MAX,
    ChatStatistics,
)
from meshd.base.bounded_counts import OVERFLOW_LABEL
from meshd.core import Note
from meshd.daemon.api.schema import SendLetterRequest
from meshd.daemon.daemon import Daemon
from meshd.daemon.handlers.events import EVENTS_NAMED_MAX
from meshd.daemon.handlers.link_totals import PEERS_NAMED_MAX, LinkTotals
from meshd.host.adapters.libp2p.links import LinkInfo
from meshd.host.config import Config
from protocols.types import SECOND, LinkId, NodeId
from tests.daemon.conftest import DaemonGroup, until
from tests.daemon.daemon_jobs import reaches

LABELS = {
    "meshd_blobs_damaged": (),
    "meshd_saved_sent_bytes": (),
    "meshd_saved_received_bytes": (),
    "meshd_events_handled": (),
    "meshd_inbox_full": (),
    "meshd_store_commits": (),
    "meshd_link_bytes": ("direction", "peer"),
    "meshd_link_frames": ("direction", "peer"),
    "meshd_model_first_token_seconds": ("model",),
    "meshd_model_queue_seconds": ("model",),
    "meshd_model_requests": ("model", "outcome"),
    "meshd_model_tokens": ("kind", "model"),
    "meshd_passes": ("outcome",),
    "meshd_told": ("event",),
}
"""Every counter and histogram with its labels. A new label needs a bound, and a test of it here."""


class Scraper:
    """Scrapes a daemon, and checks that no series has fallen or vanished since the last scrape."""

    def __init__(self, daemon: Daemon) -> None:
        self._daemon = daemon
        self._last: dict[tuple[str, ...], float] = {}

    def scrape(self) -> dict[tuple[str, ...], float]:
        families = [
            family
            for family in text_string_to_metric_families(self._daemon.api.metrics.text())
            if family.type != "gauge" and family.name.startswith("meshd_")
        ]
        assert {family.name for family in families} == set(LABELS)
        series = {}
        for family in families:
            for sample in family.samples:
                assert sample.labels.keys() - {"le"} == set(LABELS[family.name])
                key = (sample.name, *(value for _, value in sorted(sample.labels.items())))
                assert key not in series
                series[key] = sample.value
        assert [key for key, value in self._last.items() if series.get(key, -1) < value] == []
        self._last = series
        return series


def count_request(daemon: Daemon, model: str) -> None:
    statistics = daemon.api.models.serving.chats._model(model).statistics
    statistics.outcomes["stop"] += 1
    statistics.tokens["prompt"] += 5
    statistics.queue_time.add(SECOND)
    statistics.first_token_time.add(SECOND)


def link(number: int, node: str, sent: int) -> LinkInfo:
    return LinkInfo(LinkId(number), NodeId(node), True, "", 0, 0, 1, 0, sent)


def sent_to(totals: LinkTotals) -> dict[str, int]:
    return {peer: counts["bytes_out"] for peer, counts in totals.by_peer.items()}


@pytest.mark.long
async def test_no_counter_falls_while_peers_come_and_go(group: DaemonGroup) -> None:
    a = await group.up("a")
    count_request(a, "tiny")
    scraper = Scraper(a)

    async def visit(home: str, name: str) -> NodeId:
        peer = await group.up(home, Config(name=name))
        node = peer.identity.node_id
        group.join(peer, a)
        await until(lambda: bool(scraper.scrape()) and reaches(a, peer) and reaches(peer, a))
        await until(lambda: a.context.names.name_of(node) == name)
        sent = await a.api.letters.send(SendLetterRequest(node, wait_s=20.0), bytes(50_000))
        assert sent.state == "delivered"
        await group.kill(home)  # No scrape has seen the letter on the open link.
        await until(lambda: not a.links.peers())
        return node

    await visit("first", "b")
    await visit("first", "renamed")
    namesake = await visit("second", "b")
    key = ("meshd_link_bytes_total", "out")
    await until(lambda: scraper.scrape().get((*key, f"b {namesake}"), 0) > 50_000)
    assert scraper.scrape()[*key, "b"] > 100_000

    for number in range(2 * EVENTS_NAMED_MAX):
        a.api.events.on_notification(Note(f"code-{number}", {}))
    told = [value for key, value in scraper.scrape().items() if key[0] == "meshd_told_total"]
    assert len(told) == EVENTS_NAMED_MAX + 1 and sum(told) > 2 * EVENTS_NAMED_MAX


@pytest.mark.long
async def test_the_counters_of_a_model_outlive_its_eviction(group: DaemonGroup) -> None:
    a = await group.up("a")
    count_request(a, "first")
    scraper = Scraper(a)
    scraper.scrape()
    for number in range(MODELS_NAMED_MAX + 4):
        count_request(a, f"model-{number}")
    assert "first" not in a.api.models.serving.chats.models
    count_request(a, "first")
    series = scraper.scrape()
    assert series["meshd_model_requests_total", "first", "stop"] == 2
    assert series["meshd_model_requests_total", OVERFLOW_LABEL, "stop"] == 5


def test_each_byte_counts_once_while_a_name_is_learnt_and_forgotten() -> None:
    names: dict[str, str] = {}
    totals = LinkTotals(lambda node: names.get(node, node))
    totals.update(link(1, "id", 10))
    names["id"] = "b"
    totals.update(link(1, "id", 110))
    totals.update(link(2, "id", 1_000))
    names.clear()
    totals.on_link_ended(link(1, "id", 210))
    totals.update(link(2, "id", 1_000))
    assert sent_to(totals) == {OVERFLOW_LABEL: 10, "b": 1_200}


def test_peers_beyond_the_limit_share_one_series() -> None:
    totals = LinkTotals(str.upper)
    for number in range(PEERS_NAMED_MAX + 5):
        totals.on_link_ended(link(number, f"n{number}", 1))
    assert len(totals.by_peer) == PEERS_NAMED_MAX + 1
    assert sent_to(totals)[OVERFLOW_LABEL] == 5


def test_a_replica_cannot_add_series_without_end_by_inventing_codes() -> None:
    outcomes = ChatStatistics().outcomes
    for number in [*range(OUTCOMES_NAMED_MAX + 5)] * 2:
        outcomes[f"code-{number}"] += 1
    assert len(outcomes) == OUTCOMES_NAMED_MAX + 1
    assert (outcomes["code-0"], outcomes[OVERFLOW_LABEL]) == (2, 10)
