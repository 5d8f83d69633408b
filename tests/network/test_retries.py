"""The retry queue backs off, waits for passes, and retries early within bounds."""

from collections import Counter

import pytest

from meshd.base.waits import Backoff, Pace
from meshd.core import JobForgotten, LinkReady, RoutesChanged, VerdictChanged
from meshd.network.courier import Courier
from meshd.network.retries import DUE_PER_SECOND_MAX, RetryQueue
from protocols.codecs import FILE
from protocols.files import FILE_PORT, ListFiles
from protocols.jobspec import JobSpec, PlacementSpec, ShardSpec
from protocols.packet_labels import PacketLabel
from protocols.types import HOUR, MINUTE, SECOND
from tests.sim.sample_worlds import cabled, planned


class Asker:
    """The owner of a queue whose requests are never answered. It borrows a node's router."""

    def __init__(self, world, here="a", there="b", keys=1):
        world.run_for(5 * SECOND)
        self.start = self.now = world.now
        self.peer = world.host(there).id
        self.router = world.node(here).router
        label = PacketLabel.SIMULATED_APPLICATION
        courier = Courier(
            world.host(here).id, label, FILE_PORT, FILE, self.router, self.router.cluster
        )
        self.queue = RetryQueue(courier, Backoff(5 * SECOND, 6 * HOUR))
        for key in range(keys):
            self.queue.add(key, self.now)

    def run_for(self, duration_ns):
        """Return the second of each try, counted from the start."""
        end = self.now + duration_ns
        seconds = []
        while (at := self.queue.next_deadline()) is not None and at < end:
            for key in self.queue.due(at):
                (packet,) = self.queue.send(key, [self.peer], ListFiles(0), at)
                assert at + packet.lifetime_ns > self.queue.due_at(key)
                seconds.append((at - self.start) // SECOND)
        self.now = end
        return seconds

    def link_up(self):
        self.queue.on_event(LinkReady(1, self.peer, False, 0), self.now)


@pytest.mark.parametrize("pace", [1, 10])
def test_the_delay_doubles_and_follows_the_pace(pace):
    asker = Asker(cabled("ab"))
    asker.router.cluster.pace = Pace(pace)
    assert asker.run_for(pace * MINUTE) == [0, 5 * pace, 15 * pace, 35 * pace]


def test_a_gap_costs_one_packet_which_gets_time_to_be_answered():
    asker = Asker(planned((0, 1, 0, 3), (0, 1, 805, 900)), "n0", "n1")
    assert asker.run_for(800 * SECOND) == [0]
    asker.link_up()
    assert asker.run_for(10 * SECOND) == [805]


@pytest.mark.parametrize(("verdict", "retry_s"), [("alive", 25), ("gone", 840)])
def test_a_retry_waits_for_a_later_pass_only_while_its_relay_is_gone(verdict, retry_s):
    world = planned((0, 1, 0, 900), (1, 2, 0, 900), (0, 2, 805, 900))
    asker = Asker(world, "n0", "n2")
    relay = world.host("n1").id
    asker.queue.add(0, asker.now, timeouts=3)
    asker.router.handle(VerdictChanged(relay, "gone"), asker.now)
    assert asker.run_for(10 * SECOND) == [0]
    asker.queue.on_event(RoutesChanged(), asker.now)
    assert asker.run_for(10 * SECOND) == []

    asker.router.handle(VerdictChanged(relay, verdict), asker.now)
    asker.queue.on_event(RoutesChanged(), asker.now)
    assert asker.run_for(830 * SECOND)[0] == retry_s


def test_an_early_retry_does_not_double_the_delay():
    asker = Asker(cabled("ab"))
    assert asker.run_for(40 * SECOND) == [0, 5, 15, 35]
    asker.link_up()
    assert asker.run_for(3 * MINUTE) == [45, 85, 165]
    assert asker.queue.timeouts(0) == 6


def test_a_peer_that_flaps_every_second_is_asked_every_two_minutes():
    asker = Asker(cabled("ab"))
    asker.run_for(12 * HOUR)
    tries = []
    for _ in range(1_200):
        asker.link_up()
        tries += asker.run_for(SECOND)
    assert tries[0] == 12 * 3_600 + 5
    assert tries[-1] - tries[-2] == 120 and len(tries) < 20


def test_a_thousand_keys_leave_at_a_bounded_rate_also_when_their_peer_returns():
    asker = Asker(cabled("ab"), keys=1_000)
    for key in range(1_000):
        asker.queue.add(key, asker.now, timeouts=20)
    for _ in range(2):
        per_second = Counter(asker.run_for(MINUTE))
        assert (per_second.total(), max(per_second.values())) == (1_000, DUE_PER_SECOND_MAX)
        asker.link_up()


def test_a_removed_key_leaves_nothing_behind():
    asker = Asker(cabled("ab", "cd"), there="c")
    asker.run_for(MINUTE)
    asker.queue.remove(0)
    assert asker.queue.next_deadline() is None and not asker.queue.awaited


@pytest.mark.long
@pytest.mark.parametrize("absent", ["d", "b"], ids=["sink", "relay"])
def test_a_removal_reaches_a_sink_as_soon_as_it_is_back(absent):
    world = cabled("ba", "bc", "dc")
    world.run_for(15 * SECOND)
    here = PlacementSpec(nodes=(world.host("a").id,))
    spec = JobSpec("job", "onnx", (ShardSpec(),), world.host("d").id, placement=here)
    job = world.submit("a", spec)
    world.run_for(MINUTE)
    assert world.node("d").scheduler.sink.rows
    world.kill(absent)
    world.inject(world.host("a"), JobForgotten(job, everywhere=True))
    world.run_for(25 * MINUTE)
    world.start(absent)
    world.run_for(30 * SECOND)
    assert not world.node("d").scheduler.sink.rows
    assert not world.node("a").scheduler.removals.awaited(job)
