"""The link model, compared with a naive simulation that has an event for every hop."""

from collections import defaultdict
from heapq import heapify, heappop, heappush
from itertools import pairwise
from random import Random

import pytest
from msgspec.structs import replace

from protocols.types import MICROSECOND, MILLISECOND, SECOND
from sim.emulator.links import PATH_IDLE_NS, Itinerary, LinkModel, Meter
from sim.emulator.schedule import Hop, LinkTrace, Route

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


def naive_with_steps(traffic: Traffic, rates, step_ns: int, queue_packets: int) -> dict[int, int]:
    """Return what `naive` does if link `k` has the rate `rates[k][t // step_ns]` at time `t`."""
    events = [(at, number, 0) for number, (at, _, _) in enumerate(traffic)]
    queues = defaultdict(list)
    arrivals = {}
    while events:
        now, number, index = heappop(events)
        _, hops, size = traffic[number]
        if index == len(hops):
            arrivals[number] = now
            continue
        link = hops[index].link
        queue = queues[link] = [done for done in queues[link] if done > now]
        if len(queue) <= queue_packets:
            at = max([now, *queue])
            rest = size * 8 * SECOND
            while rest > (sent := (step_ns - at % step_ns) * rates[link][at // step_ns]):
                rest -= sent
                at += step_ns - at % step_ns
            queue.append(at + rest // rates[link][at // step_ns])
            heappush(events, (queue[-1] + hops[index].delay_ns, number, index + 1))
    return arrivals


@pytest.mark.long
@pytest.mark.parametrize("seed", range(8))
def test_rates_that_change_on_any_link_act_exactly_as_with_an_event_per_hop(seed):
    """The model learns each step of 20 ms only one step ahead, when packets are under way."""
    rng = Random(seed)
    step_ns = 20 * MILLISECOND
    traffic = random_traffic(seed, (1500,), 5 * MILLISECOND)
    flows = {id(hops): hops for _, hops, _ in traffic}
    rates = {hop.link: [int(hop.rate_bps)] * 100 for hops in flows.values() for hop in hops}
    for link in rng.choices(sorted(rates), k=25):
        first = rng.randrange(2, 12)
        rates[link][first : first + 3] = rng.choices((0, 0, 1_000_000, 100_000_000), k=3)
    model = model_of(30)
    itineraries = {key: Itinerary(hops, Meter()) for key, hops in flows.items()}
    flights = []
    for step in range(100):
        now = max(step - 2, 0) * step_ns
        for key, hops in flows.items():
            state = tuple(replace(hop, rate_bps=rates[hop.link][step]) for hop in hops)
            model.extend(
                itineraries[key], Route(0, 0, step * step_ns, (step + 1) * step_ns, state), now
            )
        for number, (at, hops, size) in enumerate(traffic):
            if at // step_ns == step - 2:
                model.send(itineraries[id(hops)], [bytearray(number.to_bytes(size, "little"))], at)
        flights += model.advance(max(step - 1, 0) * step_ns)
    arrivals = {int.from_bytes(flight[3], "little"): flight[0] for flight in flights}
    assert arrivals == naive_with_steps(traffic, rates, step_ns, 30) != naive(traffic, 30)
    assert [each.timeline.packets for each in itineraries.values()] == [0] * len(flows)


def test_change_of_every_link_costs_events_only_around_its_time():
    hops = hops_of(range(21))
    later = tuple(replace(hop, delay_ns=2 * MILLISECOND) for hop in hops)
    model = model_of()
    itinerary = Itinerary(hops, Meter())
    model.extend(itinerary, Route(0, 20, 0, 3 * SECOND, hops), 0)
    model.send(itinerary, [bytearray(1500)], 0)
    model.extend(itinerary, Route(0, 20, 3 * SECOND, 9 * SECOND, later), 0)
    flights = []
    for at in range(10 * MILLISECOND, 6 * SECOND, 10 * MILLISECOND):
        flights += model.advance(at)
        model.send(itinerary, [bytearray(1500)], at)
    delays_ms = {
        flight[4] // MILLISECOND: (flight[0] - flight[4]) / MILLISECOND for flight in flights
    }
    # A hop takes 1.12 ms or 2.12 ms. The packet of 2,990 ms leaves nine links before the change.
    assert [delays_ms[at] for at in (2970, 2990, 3000, 5000)] == [22.4, 33.4, 42.4, 42.4]
    assert model.events < 600 + 20 * 15


def test_packets_keep_moving_at_the_last_rate_while_the_next_step_is_overdue():
    hops = hops_of((0, 1), lambda link: 12e3, lambda link: 0)
    model = model_of()
    itinerary = Itinerary(hops, Meter())
    model.extend(itinerary, Route(0, 1, 0, SECOND, hops), 0)
    model.send(itinerary, [bytearray(1500)] * 4, 0)
    flights = [each for at in range(0, 5 * SECOND, SECOND // 2) for each in model.advance(at)]
    assert [flight[0] / SECOND for flight in flights] == [1, 2, 3, 4]


def test_packets_that_are_called_back_to_a_link_risk_each_loss_once():
    hops = hops_of(range(4), delay_ns=lambda link: SECOND, loss=0.2)
    model = model_of(5000)
    itinerary = Itinerary(hops, Meter())
    model.extend(itinerary, Route(0, 3, 0, SECOND, hops), 0)
    model.send(itinerary, [bytearray(100)] * 4000, 0)
    slower = (hops[0], replace(hops[1], rate_bps=10e6), hops[2])
    model.extend(itinerary, Route(0, 3, SECOND, 9 * SECOND, slower), 0)
    assert len(model.advance(8 * SECOND)) == pytest.approx(4000 * 0.8**3, abs=100)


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
