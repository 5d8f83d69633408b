"""Nodes measure the rates of links outside their plan, and keep thin ones up under load."""

import pytest
from msgspec.structs import replace

from meshd.network.forwarding.failure_detector import HEARTBEAT_NS
from meshd.network.forwarding.rate_probes import THIN_RATES_MAX, RateProbe, RateProbes
from protocols.link import Hello
from protocols.types import HOUR, MILLISECOND, MINUTE, SECOND, Duration
from sim.world import World
from sim.world_options import WorldOptions
from tests.network.blobs.fetch_worlds import arrival, fetch
from tests.network.sky.sky_worlds import count_blob_bytes

FAST_BPS = 1e10
"""The default rate of a cable."""

UNEQUAL_RATES = [(500e3, 500e3), (32e3, 32e3), (4e3, 4e3), (4e3, 1e6), (1e6, 4e3), (32e3, 500e3)]
"""Rates from the dialler `ground` to `sat`, and back."""


def cabled(
    up_bps: float,
    down_bps: float,
    heartbeat_ns: Duration = HEARTBEAT_NS,
    delay_ns: Duration = 5 * MILLISECOND,
    near: str = "ground",
) -> World:
    """Return a world in which `near` has just begun to dial `sat` over a cable."""
    world = World(1, start=HOUR, physics=WorldOptions(heartbeat_ns=heartbeat_ns))
    for name in dict.fromkeys(("ground", near, "sat")):
        world.add(name)
    world.start()
    world.connect(near, "sat", delay_ns, (up_bps, down_bps))
    return world


def thin_rates(world: World) -> list[int | None]:
    return [n.thin_bps for name in ("ground", "sat") for n in world.node(name).neighbours.view()]


@pytest.mark.long
@pytest.mark.parametrize("delay_ns", [MILLISECOND, 300 * MILLISECOND])
@pytest.mark.parametrize("rates_bps", [*UNEQUAL_RATES, (1e6, 1e6), (FAST_BPS, FAST_BPS)])
def test_each_end_measures_its_own_direction(
    rates_bps: tuple[float, float], delay_ns: Duration
) -> None:
    world = cabled(*rates_bps, delay_ns=delay_ns)
    world.run_for(2 * MINUTE)
    expected = [pytest.approx(0.9 * rate, rel=0.12) if rate < 1e6 else None for rate in rates_bps]
    assert thin_rates(world) == expected


@pytest.mark.long
@pytest.mark.parametrize("heartbeat_ns", [0, HEARTBEAT_NS])
@pytest.mark.parametrize(("up_bps", "down_bps"), UNEQUAL_RATES)
def test_a_blob_crosses_a_thin_cable_at_its_rate(
    up_bps: float, down_bps: float, heartbeat_ns: Duration
) -> None:
    """Headers add up to a fifth, and the first request and the acknowledgements 3 s."""
    world = cabled(up_bps, down_bps, heartbeat_ns)
    world.run_for(30 * SECOND)
    begin = world.now
    took_s = (arrival(world, fetch(world, 200_000)) - begin) / SECOND
    assert took_s < 1.2 * 200_000 * 8 / down_bps + 3
    assert len(world.links.all_links) == 1


@pytest.mark.long
@pytest.mark.parametrize(("up_bps", "down_bps"), UNEQUAL_RATES)
def test_a_blob_arrives_that_was_requested_before_the_measurement(
    up_bps: float, down_bps: float
) -> None:
    world = cabled(up_bps, down_bps)
    world.run_for(MILLISECOND)
    arrival(world, fetch(world, 150_000))
    assert len(world.links.all_links) == 1


def test_no_piece_is_retransmitted_on_a_thin_cable_that_has_reconnected() -> None:
    """The cut loses at most two pieces of 64 KiB, and headers add under 1%."""
    world = cabled(64e3, 64e3)
    world.run_for(30 * SECOND)
    sent = count_blob_bytes(world)
    cid = fetch(world, 600_000)
    world.run_for(12 * SECOND)
    world.partition(["sat"])
    world.run_for(40 * SECOND)
    world.heal()
    arrival(world, cid)
    assert len(world.links.all_links) == 2
    assert 600_000 < sent["sat", "ground"] < 1.01 * (600_000 + 2 * 65_536)


@pytest.mark.parametrize("rate_bps", [8e3, 500e3, FAST_BPS])
def test_the_rate_of_an_earlier_link_gives_way_to_a_measurement(
    monkeypatch: pytest.MonkeyPatch, rate_bps: float
) -> None:
    start = RateProbe.start

    def start_with_assumption(probe: RateProbe, now: int) -> list:
        probe.assumed_bps = probe.assumed_bps if probe.is_started else 64_000
        return start(probe, now)

    monkeypatch.setattr(RateProbe, "start", start_with_assumption)
    monkeypatch.setattr(RateProbe, "looks_thin", True)
    world = cabled(rate_bps, rate_bps)
    world.run_for(10 * SECOND)
    expected = pytest.approx(rate_bps, rel=0.2) if rate_bps < FAST_BPS else None
    assert thin_rates(world) == [expected, expected]


def test_the_rates_of_earlier_links_are_remembered_up_to_a_limit() -> None:
    probes = RateProbes()

    def link_to(peer: int) -> int | None:
        """Open and close a thin link, and return the rate that was assumed at its start."""
        probe = probes.by_link[1] = RateProbe(1, 200, 0)
        probe.on_hello(Hello(5, "a", "a", "", "", True, 2, answers=1), 200, True, 3)
        probes.start(1, f"n{peer}", 3)
        probe.thin_bps = 64_000
        probes.end(1, f"n{peer}")
        return probe.assumed_bps

    assert {link_to(peer) for peer in range(THIN_RATES_MAX + 1)} == {None}
    assert [link_to(1), link_to(0)] == [64_000, None]


def test_a_node_learns_of_a_thin_cable_between_two_others() -> None:
    world = cabled(32e3, 32e3, near="relay")
    world.connect("ground", "relay")
    world.run_for(30 * SECOND)
    begin = world.now
    assert arrival(world, fetch(world, 200_000)) - begin < 1.2 * 50 * SECOND
    assert len(world.links.all_links) == 2


@pytest.mark.parametrize("rate_bps", [1e6, FAST_BPS])
def test_a_fast_cable_that_is_cut_is_closed_after_two_heartbeat_intervals(rate_bps: float) -> None:
    world = cabled(rate_bps, rate_bps)
    world.run_for(SECOND)
    assert thin_rates(world) == [None, None]
    world.partition(["sat"])
    world.run_for(2 * HEARTBEAT_NS + 50 * MILLISECOND)
    assert thin_rates(world) == []


def test_a_peer_that_does_not_probe_gets_no_allowance(monkeypatch: pytest.MonkeyPatch) -> None:
    """Release 0.4.0 answers a probe like any heartbeat, and sends none."""
    start = RateProbe.start
    first: list[RateProbe] = []

    def start_at_one_end(probe: RateProbe, now: int) -> list:
        first[:] = first or [probe]
        return start(probe, now) if probe is first[0] else []

    monkeypatch.setattr(RateProbe, "start", start_at_one_end)
    monkeypatch.setattr(RateProbe, "looks_thin", True)
    world = cabled(FAST_BPS, FAST_BPS)
    world.run_for(SECOND)
    assert (first[0].queue_ns, first[0].thin_bps, first[0].due_at) == (0, None, None)


@pytest.mark.parametrize("held_ms", [15, 40, 250])
@pytest.mark.parametrize("rate_bps", [300e3, FAST_BPS])
def test_a_hello_that_was_held_up_does_not_hide_a_thin_cable(
    monkeypatch: pytest.MonkeyPatch, rate_bps: float, held_ms: int
) -> None:
    """At 300 kb/s the padding of the first probe takes 27 ms, and that of the largest 218 ms."""
    on_hello = RateProbe.on_hello

    def on_late_hello(probe: RateProbe, hello: Hello, size: int, dialled: bool, now: int) -> None:
        held_ns = held_ms * MILLISECOND
        sent_at = hello.sent_at + (held_ns if hello.answers else -held_ns)
        on_hello(probe, replace(hello, sent_at=sent_at), size, dialled, now)

    monkeypatch.setattr(RateProbe, "on_hello", on_late_hello)
    monkeypatch.setattr(RateProbe, "looks_thin", True)
    world = cabled(rate_bps, rate_bps)
    world.run_for(5 * SECOND)
    expected = pytest.approx(rate_bps, rel=0.2) if rate_bps < FAST_BPS else None
    assert thin_rates(world) == [expected, expected]


def test_a_fast_cable_that_was_slow_at_first_is_not_thin_for_long() -> None:
    world = cabled(32e3, 32e3)
    world.run_for(5 * SECOND)
    assert None not in thin_rates(world)
    (link,) = world.links.all_links
    object.__setattr__(link.channel, "rate_bps", FAST_BPS)
    object.__setattr__(link.channel, "back_bps", FAST_BPS)
    world.run_for(2 * MINUTE)
    assert thin_rates(world) == [None, None]
    assert not world.node("ground").router.thin_links


def test_a_fast_cable_that_is_busy_from_the_start_is_not_taken_for_thin(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Each probe but the first waits up to 0.5 s behind a piece, and alone would seem thin."""
    monkeypatch.setattr(RateProbe, "looks_thin", True)
    world = cabled(2e6, 2e6)
    world.run_for(MILLISECOND)
    fetch(world, 3_000_000)
    for _ in range(20):
        world.run_for(SECOND // 2)
        assert thin_rates(world) == [None, None]
