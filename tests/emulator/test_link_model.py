"""The link model, compared with a naive simulation that has an event for every hop."""

from __future__ import annotations

from collections import defaultdict
from heapq import heapify, heappop, heappush
from itertools import pairwise
from random import Random

import pytest

from protocols.types import MICROSECOND, MILLISECOND, SECOND
from sim.emulator.links import PATH_IDLE_NS, Itinerary, LinkModel, Meter
from sim.emulator.schedule import Hop, LinkTrace

Traffic = list[tuple[int, tuple[Hop, ...], int]]
"""The time, hops and size of each packet, in order of time."""


def hops_of(sites, rate_bps=lambda link: 100e6, delay_ns=lambda link: MILLISECOND, **more):
    return tuple(Hop(ln, ln[1], delay_ns(ln), rate_bps(ln), **more) for ln in pairwise(sites))


def naive(traffic: Traffic, queue_packets: int) -> dict[int, int]:
    """Return the arrival time of each packet that is not dropped."""
    events = [(at, number, 0) for number, (at, _, _) in enumerate(traffic)]
    heapify(events)
    queues = defaultdict(list)
    arrivals = {}
    while events:
        now, number, index = heappop(events)
        _, hops, size = traffic[number]
        if index == len(hops):
            arrivals[number] = now
            continue
        hop = hops[index]
        queue = queues[hop.link] = [done for done in queues[hop.link] if done > now]
        if len(queue) <= queue_packets:
            queue.append(max([now, *queue]) + round(size * 8 * SECOND / hop.rate_bps))
            heappush(events, (queue[-1] + hop.delay_ns, number, index + 1))
    return arrivals


def carry(model: LinkModel, traffic: Traffic) -> dict[int, int]:
    """Return the arrival time of each packet that the model delivers, in order of delivery."""
    itineraries = {}
    flights = []
    for number, (at, hops, size) in enumerate(traffic):
        flights += model.advance(at)
        itinerary = itineraries.setdefault(id(hops), Itinerary(hops, Meter()))
        model.send(itinerary, [bytearray(number.to_bytes(size, "little"))], at)
    while (deadline := model.next_deadline()) is not None:
        flights += model.advance(deadline)
    return {int.from_bytes(flight[3], "little"): flight[0] for flight in flights}


def model_of(queue_packets=1000, seed=1, traces=()):
    return LinkModel(queue_packets, Random(seed), traces)


def steady(hops, packets, gap_ns, start=0) -> Traffic:
    return [(start + number * gap_ns, hops, 1500) for number in range(packets)]


def merged(*flows: Traffic) -> Traffic:
    return sorted((packet for flow in flows for packet in flow), key=lambda packet: packet[0])


def random_traffic(seed: int, sizes: tuple[int, ...], stagger_ns: int) -> Traffic:
    """Return flows that cross a grid on staircase paths, and so meet and part several times."""
    rng = Random(seed)
    rates = defaultdict(lambda: rng.choice((10e6, 20e6, 50e6, 100e6)))
    delays = defaultdict(lambda: rng.randrange(MILLISECOND, 4 * MILLISECOND))
    flows = []
    for flow in range(5):
        sites = [100 + flow, 0]
        for _ in range(10):
            sites.append(sites[-1] + rng.choice((1, 1, 5)))
        hops = hops_of(sites, rates.__getitem__, delays.__getitem__)
        start = flow * stagger_ns
        times = [start] + [start + rng.randrange(200 * MILLISECOND) for _ in range(120)]
        flows.append([(at, hops, rng.choice(sizes)) for at in times])
    return merged(*flows)


@pytest.mark.parametrize("seed", range(6))
def test_packets_of_one_size_arrive_and_drop_exactly_as_with_an_event_per_hop(seed):
    traffic = random_traffic(seed, (1500,), seed * 5 * MILLISECOND)
    expected = naive(traffic, 8)
    assert 100 < len(expected) < len(traffic)
    assert carry(model_of(8), traffic) == expected


@pytest.mark.parametrize("seed", range(6))
def test_mixed_sizes_differ_by_less_than_a_full_packet_takes_to_be_sent_on_every_hop(seed):
    traffic = random_traffic(seed, (40, 576, 1500), 25 * MILLISECOND)
    expected = naive(traffic, 1000)
    arrivals = carry(model_of(), traffic)
    assert arrivals.keys() == expected.keys()
    for number, at in expected.items():
        tolerance_ns = sum(1500 * 8 * SECOND / hop.rate_bps for hop in traffic[number][1])
        assert abs(arrivals[number] - at) <= tolerance_ns


def test_new_flow_competes_with_packets_that_were_already_under_way():
    far = hops_of(range(60))
    near = hops_of((100, 50, 51, 101))
    traffic = merged(steady(far, 200, 150_000), steady(near, 200, 150_000, 45 * MILLISECOND + 7))
    expected = naive(traffic, 1000)
    assert expected[199] > naive(traffic[:200], 1000)[199] + 5 * MILLISECOND
    assert carry(model_of(), traffic) == expected


def test_cost_does_not_grow_with_hops_whether_or_not_another_flow_shares_them():
    one = hops_of((1000, *range(200), 1001))
    other = hops_of((2000, *range(50, 150), 2001))
    model = model_of()
    carry(model, merged(steady(one, 100, MILLISECOND), steady(other, 100, MILLISECOND)))
    assert model.events == 2 * 200


def test_link_costs_no_event_once_the_other_flow_has_ended():
    long_lived = hops_of(range(10))
    model = model_of()
    gap_ns = 100 * MILLISECOND
    carry(model, merged(steady(hops_of((20, 5, 6)), 1, 0), steady(long_lived, 30, gap_ns)))
    before = model.events
    carry(model, steady(long_lived, 10, gap_ns, 2 * PATH_IDLE_NS))
    assert model.events - before == 10


def test_shorter_path_reorders_packets_and_a_shorter_delay_on_one_path_does_not():
    old = hops_of((0, 1, 2, 3, 9))
    nearer = hops_of((0, 1, 2, 3, 9), delay_ns=lambda link: MILLISECOND // 2)
    for new, order in ((hops_of((0, 4, 9)), [1, 0]), (nearer, [0, 1])):
        assert list(carry(model_of(), [(0, old, 1500), (MILLISECOND, new, 40)])) == order


def test_loss_follows_the_seed_and_adds_up_over_the_hops():
    traffic = steady(hops_of(range(4), loss=0.1), 2000, MILLISECOND)
    model = model_of()
    arrivals = carry(model, traffic)
    assert len(arrivals) == pytest.approx(2000 * 0.9**3, abs=70)
    assert model.drops == {"loss": 2000 - len(arrivals)}
    assert carry(model_of(), traffic) == arrivals != carry(model_of(seed=2), traffic)


def test_packet_that_is_lost_takes_no_capacity_from_later_links():
    doomed = (Hop((0, 1), 1, 0, 100e6, loss=1.0), Hop((1, 2), 2, 0, 1e6))
    sound = (Hop((5, 1), 1, 0, 100e6), doomed[1])
    traffic = steady(doomed, 50, 0) + steady(sound, 1, 0, 10 * MILLISECOND)
    assert carry(model_of(), traffic) == {50: 22 * MILLISECOND + 120 * MICROSECOND}


def test_saturated_trace_delivers_its_capacity_in_each_step_and_repeats():
    step_ns = 10 * MILLISECOND
    trace = LinkTrace(step_ns, (12e6, 0.0, 0.0, 36e6, 0.0), SECOND, (3 * step_ns,))
    hops = (Hop((0, 1), 1, 0, 1.0, trace=0),)
    arrivals = carry(model_of(traces=[trace]), steady(hops, 80, 0))
    steps = [(at - 1) // step_ns - 3 for at in arrivals.values()]
    assert [steps.count(step) for step in range(10)] == [10, 0, 0, 30, 0] * 2


def test_trace_sets_the_delay_and_loss_of_each_step_and_unused_capacity_is_lost():
    trace = LinkTrace(SECOND, (12e6,), SECOND, (5 * MILLISECOND, 0, 9 * MILLISECOND), (0, 1, 0))
    traffic = steady((Hop((0, 1), 1, 0, 1.0, trace=0),), 3, SECOND)
    assert carry(model_of(traces=[trace]), traffic) == {
        0: 6 * MILLISECOND,
        2: 2 * SECOND + 10 * MILLISECOND,
    }
