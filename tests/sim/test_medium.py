"""Tests of the simulated medium: frame timing, queueing, loss, contact ends and partitions."""

from itertools import pairwise

from meshd.orbits.contacts import plan_from_contacts
from protocols.transfer_budget import DEFAULT_BUDGET
from protocols.types import SECOND, LinkId
from sim.engine.medium import CABLE_RATE_BPS, Link, Medium, Transmission
from tests.sim.sample_worlds import LIGHT, START


def cable(loss: float = 0.0, seed: int = 1) -> tuple[Medium, Link]:
    medium = Medium(seed, None, loss)
    medium.add_cable(0, 1, LIGHT)
    path = medium.channel_between(1, 0, START)
    assert path is not None
    return medium, Link(LinkId(1), (0, 1), path)


def test_a_frame_takes_its_transmission_and_the_light_time():
    medium, link = cable()
    sent = medium.transmit(link, 0, 996, START)
    transmission = 1_000 * 8 * SECOND // int(CABLE_RATE_BPS)
    assert sent == Transmission(START, START + transmission + LIGHT)


def test_frames_of_one_way_queue_and_the_other_way_is_free():
    medium, link = cable()
    transmissions = [medium.transmit(link, 0, 1_000_000, START) for _ in range(3)]
    back = medium.transmit(link, 1, 1_000_000, START)
    assert all(isinstance(sent, Transmission) for sent in transmissions)
    assert all(b.depart == a.arrive - LIGHT for a, b in pairwise(transmissions))
    assert back == transmissions[0]


def test_a_full_outbox_refuses():
    medium, link = cable()
    half = DEFAULT_BUDGET.outbox_bytes // 2 - 8
    results = [medium.transmit(link, 0, half, START) for _ in range(3)]
    assert [type(one) for one in results] == [Transmission, Transmission, str]
    assert results[2] == "outbox-full"
    assert isinstance(medium.transmit(link, 0, half, START + SECOND), Transmission)


def test_a_frame_never_passes_another_while_light_time_falls():
    def light(a: int, b: int, at: int) -> int:
        return LIGHT - (at - START) // 2  # unrealistically fast, to provoke reordering

    plan = plan_from_contacts(["satellite"] * 2, [(0, 1, START, START + SECOND)], light)
    medium = Medium(1, plan, 0.0)
    medium.set_site(0, 0)
    medium.set_site(1, 1)
    path = medium.channel_between(0, 1, START)
    assert path is not None
    link = Link(LinkId(1), (0, 1), path)
    transmissions = [medium.transmit(link, 0, 10, START + k) for k in (0, 1_000, 2_000)]
    arrivals = [sent.arrive for sent in transmissions if isinstance(sent, Transmission)]
    assert arrivals == sorted(arrivals)
    assert len(arrivals) == 3


def test_nothing_departs_at_or_after_the_contacts_end():
    plan = plan_from_contacts(["satellite"] * 2, [(0, 1, START, START + SECOND)], LIGHT)
    medium = Medium(1, plan, 0.0)
    medium.set_site(0, 0)
    medium.set_site(1, 1)
    path = medium.channel_between(0, 1, START)
    assert path is not None
    link = Link(LinkId(1), (0, 1), path)
    last = medium.transmit(link, 0, 10, START + SECOND - 1)
    assert isinstance(last, Transmission)
    assert last.arrive > START + SECOND
    assert medium.transmit(link, 1, 10, START + SECOND) == "contact-ended"
    assert medium.channel_between(0, 1, START + SECOND) is None


def test_loss_is_drawn_by_seed_link_and_number():
    def lost(seed: int) -> list[int]:
        medium, link = cable(0.1, seed)
        return [k for k in range(2_000) if medium.transmit(link, 0, 10, START) == "lost"]

    assert lost(1) == lost(1) != lost(2)
    assert 150 <= len(lost(1)) <= 250


def test_a_partition_parts_only_what_it_names():
    medium, link = cable()
    medium.add_cable(1, 2, LIGHT)
    medium.partitions.isolate_group(frozenset((1, 2)))
    assert medium.transmit(link, 0, 10, START) == "cut"
    assert medium.channel_between(0, 1, START) is None
    assert medium.channel_between(1, 2, START) is not None
    medium.partitions.rejoin_group(frozenset((1, 2)))
    assert isinstance(medium.transmit(link, 0, 10, START), Transmission)
