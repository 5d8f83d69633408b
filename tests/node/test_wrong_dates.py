"""Reboots with a date that is far off, and its correction, on simulated nodes with short passes."""

import pytest

from meshd.cluster.steady_clock import CLOCK_ROW
from meshd.core import FileRemoved, PlanLoaded
from meshd.core.storage import Retention
from meshd.orbits.contacts import plan_from_contacts
from meshd.orbits.sky import WALKER_EPOCH
from protocols.types import HOUR, MINUTE, SECOND, Duration, PacketId
from sim.world import World, post_letter
from sim.world_options import WorldOptions
from tests.scheduler.standing import standing_worlds
from tests.sim.sample_worlds import IDLE, LIGHT, WORKER, add_sites

DAY = 24 * HOUR
YEARS = 7_305 * DAY
ERRORS = pytest.mark.parametrize("error_ns", [-YEARS, -40 * DAY, 40 * DAY, YEARS])


def line(*contacts: tuple[int, int, int, int]) -> World:
    """A station n0 and further satellites, with contacts (a, b, from minute, to minute)."""
    rows = [(a, b, *(WALKER_EPOCH + m * MINUTE for m in minutes)) for a, b, *minutes in contacts]
    kinds = ["ground", *["satellite"] * max(b for _, b, _, _ in contacts)]
    plan = plan_from_contacts(kinds, rows, LIGHT, (WALKER_EPOCH, WALKER_EPOCH + 3 * HOUR))
    world = World(1, plan, physics=WorldOptions(roster="all"))
    add_sites(world, WORKER, IDLE)
    world.injector.waive_clocks()
    world.start()
    world.run_for(SECOND)
    return world


def three_passes() -> World:
    return line((0, 1, 1, 5), (0, 1, 30, 35), (0, 1, 60, 65))


def until(world: World, minute: int) -> None:
    world.run_until(WALKER_EPOCH + minute * MINUTE)


def set_date(world: World, name: str, error_ns: Duration, *, reboots: bool) -> None:
    if reboots:
        world.kill(name)
        world.run_for(5 * SECOND)
    world.set_clock(world.host(name), error_ns)
    world.start(name)
    world.run_for(5 * SECOND)


def post(world: World, lifetime_ns: Duration = HOUR) -> PacketId:
    letter = post_letter(world, "n1", "n0", b"hello", "stream", lifetime_ns)
    world.run_for(SECOND)
    return letter


def states(world: World, *letters: PacketId) -> list[str | None]:
    return [world.node("n1").letters.outbox.state(each) for each in letters]


@pytest.mark.long
@ERRORS
@pytest.mark.parametrize("reboots", [True, False])
def test_letters_from_before_and_under_a_wrong_date_arrive(error_ns: int, reboots: bool) -> None:
    world = three_passes()
    until(world, 10)
    before = post(world)
    set_date(world, "n1", error_ns, reboots=reboots)
    under = post(world)
    set_date(world, "n1", 0, reboots=reboots)
    until(world, 36)
    assert states(world, before, under) == ["ok", "ok"]


@ERRORS
def test_a_letter_lasts_its_lifetime_under_a_date_that_stays_wrong(error_ns: int) -> None:
    world = three_passes()
    until(world, 10)
    letter = post(world, 5 * MINUTE)
    set_date(world, "n1", error_ns, reboots=True)
    until(world, 14)
    assert states(world, letter) == ["sending"]
    until(world, 16)
    assert states(world, letter) == ["expired"]


@pytest.mark.long
@ERRORS
def test_a_relay_keeps_a_durable_packet_until_its_date_is_right(error_ns: int) -> None:
    world = line((0, 1, 1, 5), (1, 2, 1, 2), (1, 2, 30, 35))
    until(world, 3)
    world.send("n0", "n2", b"hello", lifetime_ns=HOUR, durable=True)
    until(world, 10)
    set_date(world, "n1", error_ns, reboots=True)
    set_date(world, "n1", 0, reboots=False)
    until(world, 36)
    assert world.count_packets()["delivered"] == 1


def upgrade(world: World, error_ns: Duration) -> None:
    """Restart n1 from a store without a steady clock, as releases up to 0.4.0 leave it."""
    world.kill("n1")
    host = world.host("n1")
    world.replace_rows(
        host, {key: row for key, row in host.rows.items() if key != CLOCK_ROW.prefix}
    )
    set_date(world, "n1", error_ns, reboots=False)


@ERRORS
@pytest.mark.parametrize("minute", [0, 10], ids=["before any contact", "after a pass"])
def test_a_wrong_date_at_an_upgrade_expires_no_letter(error_ns: int, minute: int) -> None:
    world = three_passes()
    world.run_for(minute * MINUTE)
    letter = post(world)
    upgrade(world, error_ns)
    assert states(world, letter) == ["sending"]
    set_date(world, "n1", 0, reboots=False)
    until(world, 32)
    assert states(world, letter) == ["ok"]


@pytest.mark.parametrize("error_ns", [0, 40 * DAY, YEARS])
def test_a_file_lasts_its_time_whatever_the_date_at_an_upgrade(error_ns: int) -> None:
    world = line((0, 1, 60, 65))
    standing_worlds.publish(world, "image")
    world.set_storage("n1", 0, Retention(age_ns=10 * MINUTE))
    upgrade(world, error_ns)
    until(world, 9)
    assert world.node("n1").files.count == 1
    until(world, 11)
    assert world.node("n1").files.count == 0


def test_a_read_letter_is_remembered_over_a_date_in_the_future() -> None:
    world = three_passes()
    letter = post_letter(world, "n0", "n1")
    until(world, 10)
    set_date(world, "n1", YEARS, reboots=True)
    set_date(world, "n1", 0, reboots=False)
    mailbox = world.node("n1").letters.mailbox
    assert mailbox.knows(world.host("n0").id, letter)
    until(world, 75)
    assert mailbox.usage().remembered == 1
    assert world.now + 6 * DAY < mailbox.next_deadline() < world.now + 7 * DAY


@pytest.mark.long
@ERRORS
def test_the_station_sees_a_wrong_date_at_the_next_pass_until_it_is_right(error_ns: int) -> None:
    world = three_passes()
    until(world, 10)
    set_date(world, "n1", error_ns, reboots=True)
    until(world, 32)
    (link,) = world.node("n1").neighbours.view()
    world.inject(world.host("n1"), PlanLoaded(world.plan))
    until(world, 34)
    assert [each.link for each in world.node("n1").neighbours.view()] == [link.link]
    errors = world.node("n0").cluster.clocks.errors
    assert abs(errors[world.host("n1").id].ahead_ns + error_ns) < SECOND
    assert abs(world.node("n1").cluster.steady.unconfirmed_ns - error_ns) < 10 * MINUTE
    until(world, 40)
    set_date(world, "n1", 0, reboots=False)
    until(world, 62)
    assert errors == {} and world.node("n1").cluster.steady.unconfirmed_ns == 0


@pytest.mark.long
@ERRORS
@pytest.mark.parametrize("reboots", [True, False])
@pytest.mark.parametrize("wrong", ["n0", "n1"])
def test_a_standing_job_misses_no_file(error_ns: int, reboots: bool, wrong: str) -> None:
    world = three_passes()
    standing_worlds.start(world)
    until(world, 10)
    standing_worlds.publish(world, "images/waits")
    until(world, 11)
    world.inject(world.host("n1"), FileRemoved("images/waits"))
    standing_worlds.publish(world, "images/runs")
    set_date(world, wrong, error_ns, reboots=reboots)
    standing_worlds.publish(world, "images/under")
    set_date(world, wrong, 0, reboots=reboots)
    standing_worlds.publish(world, "images/after")
    until(world, 36)
    outcomes = sorted(
        (each.outcome.file, each.outcome.code) for each in standing_worlds.results(world)
    )
    assert outcomes == [(f"images/{name}", "ok") for name in ("after", "runs", "under", "waits")]


def test_a_step_of_the_clock_does_not_make_a_node_forget_the_packets_it_has_seen() -> None:
    world = three_passes()
    until(world, 2)
    packet = world.send("n0", "n1", b"once")
    world.run_for(SECOND)
    delivered = world.node("n1").forwarder._delivered
    assert packet in delivered
    set_date(world, "n1", 40 * DAY, reboots=False)
    assert packet in delivered
